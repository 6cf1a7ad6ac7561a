//! SLI reports, the `mesh say` command and the public status page, on a mesh of real processes.

use std::time::Duration;

use mesh30k_api::report::{SliReport, SliRow};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_membership_core::sli::Sli;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Waits until every voter responds and the SLI has at least `samples` samples, then returns it.
fn figure(mesh: &TestMesh, node: u32, figure: Sli, samples: u64) -> SliRow {
    wait_until(
        &format!("{figure:?} has {samples} samples at node {node}"),
        WAIT_MAX,
        || {
            let SliReport { total, .. } = mesh
                .api(node)
                .get("/v1/report")
                .map_err(|error| error.to_string())?;
            let row = total.rows.iter().find(|row| {
                row.sli == figure && row.samples >= samples && total.unresponsive.is_empty()
            });
            row.cloned().ok_or_else(|| format!("{total:?}"))
        },
    )
}

#[test]
fn slis_are_reported_published_and_survive_restart() {
    let mut mesh = TestMesh::start_with_open_votes(2, 1, 24);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let nothing = figure(&mesh, 1, Sli::Arrival, 0);
    assert_eq!((nothing.value, nothing.met), (None, None));

    // Start the event on node 2, to check that node 1's status page shows events from other nodes.
    let operator = mesh.wallet(OPERATOR, 2);
    let enrolled = wait_until("a cascade arrives", WAIT_MAX, || {
        let (_, report) = events::run(&operator, &EventRequest::cascade(Strategy::Hold), WAIT_MAX)
            .map_err(|error| error.to_string())?;
        if report.acted > 0 {
            Ok(report.selected)
        } else {
            Err(format!("{report:?}"))
        }
    });
    let arrival = figure(&mesh, 1, Sli::Arrival, enrolled);
    vote_with_say(&shell);
    assert!(
        shell
            .run_ok("mesh say what are the slow ones stuck on")
            .contains("routed around")
    );
    assert!(
        shell
            .run_ok("mesh say are we meeting our targets?")
            .contains("availability")
    );

    shell.run_ok("network page --out public");
    let page = std::fs::read_to_string(home.path().join("public/index.html")).unwrap();
    for wanted in [
        &format!("of {enrolled} agents acted"),
        "Emulated agents: ",
        "<b>2 of 2</b>",
        "What joining does to your machine",
    ] {
        assert!(
            page.contains(wanted) && !page.contains("<script>"),
            "{wanted} in {page}"
        );
    }

    for node in mesh.numbers() {
        assert!(
            mesh.stop(node),
            "node {node} did not stop: {}",
            mesh.log(node)
        );
    }
    for node in mesh.numbers() {
        mesh.restart(node);
    }
    figure(&mesh, 2, Sli::Arrival, arrival.samples);
    figure(&mesh, 2, Sli::SectorRecovery, 1);
}

fn vote_with_say(shell: &Shell) {
    shell.run_ok("gov propose parameters <script> hold_margin_ms=40 --key alice");
    let unasked = shell.run(&["mesh", "say", "vote against proposal 1 as alice"]);
    assert!(
        unasked.code == Some(1) && unasked.stderr.contains("gov vote 1 no --key alice"),
        "{unasked:?}"
    );
    shell.run_ok("mesh say --yes vote against proposal 1 as bob");
    let against = shell.run_ok("mesh say who voted against proposal 1?");
    assert!(
        against.contains("bob") && !against.contains("alice"),
        "{against}"
    );
    assert!(
        shell
            .run_ok("mesh say who voted for proposal 1?")
            .contains("0 of 1 votes")
    );
}
