//! Snapshots of the whole output of `task show`.

use insta::assert_snapshot;
use mesh30k_api::tasks::{
    CallEstimate, Choice, LeftCopy, LeftReason, PartResult, PartRun, PartTime, WorkSource,
};
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::{NodeId, TxId, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::output::Exit;

use super::*;
use crate::cmd::task::fixtures::{self, ANA, BEN, CREATED, NOW};

fn view(task: TaskStatus, command: &[&str], rows: Vec<PartRow>) -> TaskView {
    let mut overview = PartsOverview::new(CREATED, command.iter().copied());
    for row in rows {
        overview.add(row);
    }
    TaskView {
        now: NOW,
        task,
        overview,
        usage: Vec::new(),
        errors: BTreeMap::new(),
        timeline: vec![entry(0, None, Stage::Queued, "submitted by node 1")],
        revisions: Vec::new(),
        names: fixtures::names(),
        user: None,
        via: None,
        payer: None,
    }
}

fn entry(after_ms: u64, part: Option<u32>, stage: Stage, detail: &str) -> TimelineEntry {
    TimelineEntry {
        at: CREATED.plus_ms(after_ms),
        part,
        stage,
        detail: detail.to_owned(),
        choice: None,
    }
}

fn run_on(host: NodeId) -> PartRun {
    PartRun {
        host,
        agent: None,
        fuel: 0,
        wall_us: 20_000_000,
        cpu_us: 38_000_000,
        peak_memory_bytes: 900 << 20,
        reported_energy_mj: 0,
        energy_method: EnergyMethod::Tdp,
        footprint: None,
        usage: None,
        cost_uftns: Uftns::ZERO,
        payment: None,
        is_verified: false,
    }
}

fn finished(part: u32, exit: Exit, run: PartRun) -> PartRow {
    let status = if exit.code() == 0 {
        PartStatus::Done
    } else {
        PartStatus::Failed
    };
    let cause = (exit.code() != 0).then(|| exit.to_string());
    let result = Some(PartResult {
        output: BlobRef::of(b""),
        exit,
        run: Some(run),
    });
    PartRow {
        status,
        cause,
        result,
        host: Some(run.host),
        ..PartRow::queued(part)
    }
}

fn shown(view: &TaskView, is_verbose: bool) -> String {
    let mut out = Output::empty();
    view.render(&mut out, is_verbose);
    out.text_transcript()
}

fn sweep() -> TaskView {
    let time = Some(PartTime {
        started: CREATED.plus_ms(78_000),
        ran_ms: 12_000,
    });
    let row = |part: u32| {
        let row = match part {
            2 => finished(part, Exit::Code(1), run_on(BEN)),
            0..8 => finished(part, Exit::Code(0), run_on(ANA)),
            8..10 => PartRow {
                status: PartStatus::Running,
                time,
                host: Some(NodeId(u64::from(part) - 7)),
                ..PartRow::queued(part)
            },
            _ => PartRow::queued(part),
        };
        PartRow {
            name: (part + 1).to_string(),
            ..row
        }
    };
    let command = ["python3", "train.py", "-s", "1", "-m", "it's new"];
    let mut view = view(fixtures::sweep(), &command, (0..40).map(row).collect());
    view.usage = vec![PartUsage {
        part: 8,
        wall_us: 12_000_000,
        cpu_us: 12_000_000,
        peak_memory_bytes: 1 << 30,
    }];
    view.errors.insert(
        2,
        vec![
            "Traceback (most recent call last):".to_owned(),
            "ValueError: loss is NaN".to_owned(),
        ],
    );
    view.timeline
        .push(entry(200, Some(0), Stage::Placed, "on node 1, best of 2"));
    view.timeline.push(entry(
        41_000,
        Some(5),
        Stage::Retried,
        "node 2 has stopped answering",
    ));
    view
}

#[test]
fn running_task_with_a_failed_part() {
    assert_snapshot!(shown(&sweep(), false));
}

#[test]
fn verbose_output_adds_routine_steps_and_carbon_sources() {
    assert_snapshot!(shown(&sweep(), true));
}

#[test]
fn call_shows_why_it_left_a_copy() {
    let task = fixtures::task(0x57, TaskState::Running, &[(PartStatus::Queued, 1)]);
    let mut view = view(task, &["shout"], vec![PartRow::queued(0)]);
    let estimate = |host, work_ms| CallEstimate {
        host,
        agent: None,
        network_ms: 3,
        queue_ms: 0,
        work_ms,
        work_source: WorkSource::Measured,
    };
    let left = LeftCopy {
        reason: LeftReason::Slower,
        estimate: estimate(BEN, 6_020),
    };
    view.timeline.push(TimelineEntry {
        choice: Some(Box::new(Choice {
            chosen: estimate(ANA, 21),
            left: vec![left],
        })),
        ..entry(12, Some(0), Stage::Placed, "on node 1, best of 2")
    });
    assert_snapshot!(shown(&view, false));
}

#[test]
fn part_that_waits_for_a_second_attempt_shows_its_first_error() {
    let task = fixtures::task(0x56, TaskState::Running, &[(PartStatus::Queued, 30)]);
    let mut rows: Vec<_> = (0..30).map(PartRow::queued).collect();
    rows[25].host = Some(ANA);
    rows[25].cause = Some(
        "needs an attempt on another host, because the one on node 2 exited with code 7".to_owned(),
    );
    let mut view = view(task, &["python3", "train.py"], rows);
    view.errors
        .insert(25, vec!["ValueError: loss is NaN".to_owned()]);
    assert_snapshot!(shown(&view, false));
}

#[test]
fn queued_task() {
    assert_snapshot!(shown(
        &view(
            fixtures::waiting(),
            &["python3", "train.py"],
            vec![PartRow::queued(0)]
        ),
        false
    ));
}

#[test]
fn task_that_ran_out_of_memory() {
    let task = fixtures::task(0xef, TaskState::Done, &[(PartStatus::Failed, 1)]);
    let exit = Exit::OutOfMemory {
        limit_bytes: 4 << 30,
    };
    let task = TaskStatus {
        ended: Some(CREATED.plus_ms(21_000)),
        exit_code: Some(exit.code()),
        ..task
    };
    let rows = vec![finished(
        0,
        exit,
        PartRun {
            peak_memory_bytes: 4 << 30,
            ..run_on(BEN)
        },
    )];
    assert_snapshot!(shown(&view(task, &["python3", "train.py"], rows), false));
}

#[test]
fn paid_task() {
    let cost_uftns = Uftns::ftns(2);
    let bill = Bill {
        cost_uftns,
        fees_uftns: Uftns(2_000),
        fuel: 5_000_000,
        energy_mj: 40,
        carbon_ug: 5,
        baseline_ug: 2,
        extra_runs: 1,
        extra_carbon_ug: 2,
        reported_energy_mj: 900,
        reported_carbon_ug: 110,
        intensity_source: Some(IntensitySource::Oracles),
        energy_method: Some(EnergyMethod::Counters),
        ..Bill::default()
    };
    let task = TaskStatus {
        resources: None,
        ended: Some(CREATED.plus_ms(2_000)),
        exit_code: Some(0),
        bill,
        ..fixtures::task(0x12, TaskState::Done, &[(PartStatus::Done, 1)])
    };
    let payment = Some(TxId::default());
    let run = PartRun {
        fuel: 5_000_000,
        wall_us: 3_000,
        cpu_us: 0,
        cost_uftns,
        payment,
        is_verified: true,
        ..run_on(NodeId(7))
    };
    let view = view(
        task,
        &["toolbox", "upper"],
        vec![finished(0, Exit::Code(0), run)],
    );
    let view = TaskView {
        names: MemberNames::default(),
        payer: Some("alice".to_owned()),
        ..view
    };
    assert_snapshot!(shown(&view, true));
}

#[test]
fn work_without_energy_has_no_carbon_estimate() {
    let call = Bill {
        intensity_source: Some(IntensitySource::Oracles),
        ..Bill::default()
    };
    assert!(carbon(&call).is_some_and(|text| text.starts_with("not estimated")));
    assert_eq!(carbon(&Bill::default()), None);
}
