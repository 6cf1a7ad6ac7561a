//! Key figures, plain words and the public page, on a mesh of real processes.

use std::time::Duration;

use mesh30k_api::client::events::{self, EventOrder};
use mesh30k_api::report::{FigureReport, FigureRow};
use mesh30k_core::event::Strategy;
use mesh30k_core::figures::KeyFigure;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Once every voter answers, and it rests on so many samples.
fn figure(mesh: &TestMesh, node: u32, figure: KeyFigure, samples: u64) -> FigureRow {
    wait_until(&format!("{figure:?} has {samples} samples at node {node}"), WAIT_MAX, || {
        let FigureReport { total, .. } = mesh.api(node).get("/v1/report").map_err(|error| error.to_string())?;
        let row =
            total.rows.iter().find(|row| row.figure == figure && row.samples >= samples && total.silent.is_empty());
        row.cloned().ok_or_else(|| format!("{total:?}"))
    })
}

#[test]
fn what_happened_is_counted_told_and_published_and_outlives_the_nodes() {
    let mut mesh = TestMesh::start_with(2, 1, 24, |layout| layout.use_defaults(&[Parameter::VotingMs]).unwrap());
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let nothing = figure(&mesh, 1, KeyFigure::Arrival, 0);
    assert_eq!((nothing.value, nothing.met), (None, None));

    // At the second node, so that the page of the first shows an event that was started elsewhere.
    let operator = mesh.wallet(OPERATOR, 2);
    let enrolled = wait_until("a cascade arrives", WAIT_MAX, || {
        let (_, report) = events::run(&operator, &EventOrder::cascade(Strategy::Hold), WAIT_MAX)
            .map_err(|error| error.to_string())?;
        if report.ready > 0 { Ok(report.enrolled) } else { Err(format!("{report:?}")) }
    });
    let arrival = figure(&mesh, 1, KeyFigure::Arrival, enrolled);
    a_vote_in_plain_words(&shell);
    assert!(shell.does("say what are the slow ones stuck on").contains("routed around"));
    assert!(shell.does("say are we meeting our targets?").contains("availability"));

    shell.does("network page --out public");
    let page = std::fs::read_to_string(home.path().join("public/index.html")).unwrap();
    for wanted in [&format!("of {enrolled} agents acted"), "&lt;script&gt;", "data-node=\"2\""] {
        assert!(page.contains(wanted) && !page.contains("<script>"), "{wanted} in {page}");
    }

    for node in mesh.numbers() {
        assert!(mesh.stop(node), "node {node} did not stop: {}", mesh.log(node));
    }
    mesh.numbers().into_iter().for_each(|node| mesh.restart(node));
    figure(&mesh, 2, KeyFigure::Arrival, arrival.samples);
    figure(&mesh, 2, KeyFigure::SectorRecovery, 1);
}

fn a_vote_in_plain_words(shell: &Shell) {
    shell.does("gov propose <script> hold_margin_ms=40 --key alice");
    let unasked = shell.run(&["say", "vote against proposal 1 as alice"]);
    assert!(unasked.code == Some(1) && unasked.stderr.contains("gov vote 1 no --key alice"), "{unasked:?}");
    shell.does("say --yes vote against proposal 1 as bob");
    let against = shell.does("say who voted against proposal 1?");
    assert!(against.contains("bob") && !against.contains("alice"), "{against}");
    assert!(shell.does("say who voted for proposal 1?").contains("0 of 1 votes"));
}
