//! Canaries and suggestions, on a mesh of real processes.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use mesh30k_api::tuning::{CanaryRow, Suggestions};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_home::config::datadir::DataDir;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::features::governance::canary::SectorVerdict;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AgentClass, SectorId};
use mesh30k_membership_core::sli::{Counts, Share, SliHistory};
use mesh30k_runtime::{clock, private_file};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};
use mesh30k_types::time::TimeUs;

const AGENTS_PER_SECTOR: u32 = 12;
/// The mesh-wide hold margin at the start. It is far too large, so that lowering it helps.
const MARGIN_MS: u64 = 2_000;
const CANARY_TIMEOUT: Duration = Duration::from_secs(150);
const DAY_US: i64 = 86_400_000_000;

/// Starts a mesh with one node in each sector.
fn start(sectors: u32, validators: usize, voting_ms: u64) -> TestMesh {
    TestMesh::start_with(
        sectors as usize,
        validators,
        sectors * AGENTS_PER_SECTOR,
        |layout| {
            layout.genesis.parameters.extend([
                (Parameter::SectorCapacity, AGENTS_PER_SECTOR.into()),
                (Parameter::HoldMarginMs, MARGIN_MS),
                (Parameter::VotingMs, voting_ms),
                (Parameter::TimelockMs, 1_000),
            ]);
            layout.write().unwrap();
        },
    )
}

fn cascade(sector: u32) -> EventRequest {
    let sector = Some(SectorId(sector));
    let classes = vec![AgentClass::A];
    EventRequest {
        sector,
        classes,
        ..EventRequest::cascade(Strategy::Hold)
    }
}

/// Waits until the lead time of a sector's events lies in `range_ms`.
fn wait_lead_time(mesh: &TestMesh, sector: u32, range_ms: std::ops::Range<i64>) {
    let operator = mesh.wallet(OPERATOR, 1);
    wait_until(
        &format!("sector {sector} needs {range_ms:?} ms"),
        OUTCOME_TIMEOUT,
        || {
            let plan = events::start(&operator, &cascade(sector))
                .map_err(|error| error.to_string())?
                .plan;
            if range_ms.contains(&(plan.needs_us / 1_000)) {
                Ok(())
            } else {
                Err(format!("{} us", plan.needs_us))
            }
        },
    );
}

/// Proposes a canary in sectors 0 to 2 and votes for it. From then on, only sends events until the
/// ledger has decided.
fn try_margin(
    mesh: &TestMesh,
    shell: &Shell,
    proposal: u64,
    margin_ms: u64,
    bound_ms: u64,
) -> CanaryRow {
    let canary =
        format!("--canary 0,1,2 --metric cascade_p95_ms --bound {bound_ms} --duration 30s");
    shell.run_ok(&format!(
        "gov propose parameters margin hold_margin_ms={margin_ms} {canary} --key alice"
    ));
    shell.run_ok(&format!("gov vote {proposal} yes --key alice"));
    let operators = [1, 2, 3].map(|node| mesh.wallet(OPERATOR, node));
    let began = Stopwatch::start();
    loop {
        for (sector, operator) in (0..).zip(&operators) {
            // A refused event only means one sample less.
            let _ = events::start(operator, &cascade(sector));
        }
        match mesh
            .api(1)
            .get::<CanaryRow>(&format!("/v1/canaries/{proposal}"))
        {
            Ok(row) if row.status != ProposalStatus::Canary => return row,
            running => assert!(began.elapsed() < CANARY_TIMEOUT, "no decision: {running:?}"),
        }
        thread::sleep(Duration::from_millis(500));
    }
}

/// Returns the values of the sectors with the given verdict.
fn values_ms(row: &CanaryRow, verdict: SectorVerdict) -> Vec<u64> {
    row.sectors
        .iter()
        .filter(|sector| sector.verdict == verdict)
        .filter_map(|sector| sector.value)
        .collect()
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn harmful_canary_is_rolled_back_and_helpful_one_is_widened() {
    let mesh = start(6, 4, 5_000);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    for sector in 0..6 {
        wait_lead_time(&mesh, sector, 2_000..3_000);
    }

    // The unchanged mesh meets this bound, so only the canary's margin can violate it.
    let harmful = try_margin(&mesh, &shell, 1, 3_800, 3_500);
    println!("{}", shell.run_ok("gov show 1"));
    let outside = values_ms(&harmful, SectorVerdict::Outside);
    assert!(
        harmful.status == ProposalStatus::RolledBack && outside.len() >= 2,
        "{harmful:?}"
    );
    for sector in 0..6 {
        wait_lead_time(&mesh, sector, 2_000..3_000);
    }

    // The unchanged mesh cannot meet this bound, because its margin alone exceeds it.
    let helpful = try_margin(&mesh, &shell, 2, 0, MARGIN_MS - 100);
    println!("{}", shell.run_ok("gov show 2"));
    let within = values_ms(&helpful, SectorVerdict::Within);
    assert!(
        helpful.status == ProposalStatus::Executed && within.len() >= 2,
        "{helpful:?}"
    );
    for sector in 0..6 {
        wait_lead_time(&mesh, sector, 0..1_000);
    }
}

/// Returns 20 days of history. The arrival rate was about 99 %, and has been 94 % for the last
/// three days.
fn worsened_history() -> SliHistory {
    let mut history = SliHistory::default();
    let now = TimeUs(clock::wall_us());
    for days_ago in (1..=20_u32).rev() {
        let on_time = if days_ago <= 3 {
            94_000
        } else {
            98_900 + days_ago % 3 * 100
        };
        let counts = Counts {
            arrival: Share::new(on_time, 100_000_u32),
            ..Counts::default()
        };
        history.add(now.minus_us(i64::from(days_ago) * DAY_US), &counts);
    }
    history
}

#[test]
fn worsened_metric_gives_a_command_that_proposes_the_draft() {
    let mut mesh = start(2, 1, 600_000);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    assert!(unwrapped(&shell.run_ok("gov suggest")).contains("no suggestion"));

    assert!(mesh.stop(1));
    let file = DataDir::open(&mesh.node(1).data_dir).unwrap().figures();
    private_file::save(
        &file,
        &BTreeMap::from([0, 1].map(|sector| (SectorId(sector), worsened_history()))),
    )
    .unwrap();
    mesh.restart(1);
    let draft = || {
        mesh.api(1)
            .get::<Suggestions>("/v1/suggestions")
            .map(|answer| answer.draft)
    };
    wait_until("the node has a draft", OUTCOME_TIMEOUT, || match draft() {
        Ok(Some(_)) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(unwrapped(&shell.run_ok("status")).contains("mesh30k gov suggest"));

    let said = shell.run_ok("gov suggest --key alice");
    assert!(
        said.contains("94 %") && said.contains("hold_margin_ms=4000"),
        "{said}"
    );
    let command = said
        .lines()
        .find_map(|line| line.trim().strip_prefix("mesh30k "))
        .unwrap();
    shell
        .paste("propose", &format!("mesh30k {command}\necho succeeded"))
        .wait_for("succeeded");
    assert_eq!(
        draft().unwrap().unwrap().proposed_as,
        Some(1),
        "the command proposes exactly the draft"
    );
    assert!(!unwrapped(&shell.run_ok("status")).contains("mesh30k gov suggest"));
}
