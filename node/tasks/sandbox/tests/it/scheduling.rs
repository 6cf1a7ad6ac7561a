//! Pausing, priorities and cancellation.

use std::cell::RefCell;

use mesh30k_ledger::types::Purpose;
use mesh30k_platform::launch::{BootTimeUs, Progress};
use mesh30k_sandbox::{FUEL_SLICE, FuelMeter, Load, Run, SandboxError};
use mesh30k_tasks_core::host::queue::GivingWay;
use mesh30k_tasks_core::order::IN_PROGRESS_MAX;
use mesh30k_types::output::Exit;

use crate::host::{Host, import, until};

/// Runs a job while granting `step` more fuel at each pause. Returns by how much it exceeded each
/// grant.
async fn overshoots(host: &Host, run: Run, step: u64) -> Vec<u64> {
    let expected = host.run(run.clone()).await.result();
    let meter = FuelMeter::new(0);
    let mut overshoots = Vec::new();
    let granting = async {
        let mut granted = 0;
        loop {
            meter.paused().await;
            overshoots.push(meter.used() - granted);
            granted = meter.used() + step;
            meter.grant(granted);
            assert!(!meter.is_paused());
        }
    };
    tokio::select! {
        output = host.run(Run { meter: meter.clone(), ..run }) => assert_eq!(output.result(), expected),
        () = granting => {}
    }
    assert_eq!(meter.used(), expected.1);
    overshoots
}

#[tokio::test]
async fn pauses_do_not_change_the_result() {
    let host = Host::new();
    let mut host_calls = host.wat(
        &import("sched_yield", ""),
        "(loop (drop (call $sched_yield)) (br 0))",
    );
    host_calls.job.limits.fuel = 60_000_000;
    let count_up = "(local i32) (loop (local.set 0 (i32.add (local.get 0) (i32.const 1)))
        (drop (i32.div_u (i32.const 1) (i32.sub (local.get 0) (i32.const 7654321)))) (br 0))";
    for (run, step) in [
        (host.toolbox("spin 100"), 12_345_678),
        (host.toolbox("clock"), 0),
        (host_calls, 12_345_678),
        (host.wat("", count_up), 1),
    ] {
        let overshoots = overshoots(&host, run, step).await;
        assert!(
            overshoots.len() > 2 && overshoots.iter().all(|fuel| *fuel <= FUEL_SLICE + 100),
            "{overshoots:?}"
        );
    }
}

/// Each fill costs more than three slices. Counting slices instead of fuel would give away the
/// rest.
#[tokio::test]
async fn bulk_operations_cannot_outrun_the_grant() {
    let host = Host::new();
    let fill = "(memory.fill (i32.const 0) (i32.const 1) (i32.const 32000000))";
    let run = host.wat(
        "",
        &format!("(drop (memory.grow (i32.const 500))) {}", fill.repeat(6)),
    );
    assert!(overshoots(&host, run, 3 * FUEL_SLICE).await.len() >= 6);
}

#[tokio::test]
async fn paused_run_gives_up_its_slot() {
    let host = Host::new();
    let meter = FuelMeter::new(1_000);
    let (paused, ()) = tokio::join!(
        host.exit(Run {
            meter: meter.clone(),
            ..host.toolbox("spin 30")
        }),
        async {
            meter.paused().await;
            assert_eq!(host.run(host.toolbox("echo next")).await.stdout, "next\n");
            assert!(meter.is_paused());
            meter.grant(u64::MAX);
        }
    );
    assert_eq!(paused, Exit::Code(0));
}

#[tokio::test]
async fn queue_is_bounded_ordered_and_freed_by_cancellation() {
    let host = Host::new();
    host.run(host.toolbox("true")).await;
    let order = RefCell::new(Vec::new());
    let queued = async |purpose| {
        let mut run = host.toolbox("true");
        run.priority.purpose = purpose;
        let result = host.sandbox.run(run).await;
        order.borrow_mut().push(purpose);
        result
    };
    let mut endless = Box::pin(host.sandbox.run(host.toolbox("loop")));
    let mut low: Vec<_> = (0..64).map(|_| Box::pin(queued(Purpose::Luxury))).collect();
    let mut high = Box::pin(queued(Purpose::ClimateAdaptation));
    start(&mut endless).await;
    for run in &mut low {
        start(run).await;
    }
    assert_eq!(
        host.sandbox.load(),
        Load {
            slots: 1,
            running: 1,
            waiting: 64
        }
    );
    assert!(matches!(
        queued(Purpose::ProofOfWork).await,
        Err(SandboxError::Busy(_))
    ));
    start(&mut high).await;
    assert!(matches!(
        low.pop().unwrap().await,
        Err(SandboxError::Busy(_))
    ));

    low.truncate(1);
    order.take();
    drop(endless);
    let (low, high) = tokio::join!(low.remove(0), high);
    low.and(high).unwrap();
    assert_eq!(order.take(), [Purpose::ClimateAdaptation, Purpose::Luxury]);
    until(|| {
        host.sandbox.load()
            == Load {
                slots: 1,
                running: 0,
                waiting: 0,
            }
    })
    .await;
}

#[tokio::test]
async fn luxury_job_is_stopped_or_suspended_for_an_ordinary_one() {
    let host = Host::new();
    for giving_way in [GivingWay::Restart, GivingWay::Suspend] {
        let meter = FuelMeter::unlimited();
        let mut luxury = Run {
            giving_way,
            meter: meter.clone(),
            ..host.toolbox("loop")
        };
        luxury.priority.purpose = Purpose::Luxury;
        let ordinary = async {
            until(|| meter.used() > 0).await;
            assert_eq!(host.run(host.toolbox("echo next")).await.stdout, "next\n");

            // Only a suspended job gets past this.
            let used = meter.used();
            until(|| meter.used() > used).await;
        };

        let end = tokio::select! {
            result = host.sandbox.run(luxury) => Some(result),
            () = ordinary => None,
        };
        match (giving_way, end) {
            (GivingWay::Restart, Some(Err(SandboxError::Displaced(_))))
            | (GivingWay::Suspend, None) => {}
            unexpected => panic!("{unexpected:?}"),
        }
    }
}

#[tokio::test]
async fn small_host_queues_all_runs_that_one_task_may_order() {
    let host = Host::new();
    host.run(host.toolbox("true")).await;
    let foreign = || Run {
        is_foreign: true,
        ..host.toolbox("loop")
    };

    let mut runs: Vec<_> = (0..IN_PROGRESS_MAX)
        .map(|_| Box::pin(host.sandbox.run(foreign())))
        .collect();
    for run in &mut runs {
        start(run).await;
    }
    let load = host.sandbox.foreign_load();
    assert_eq!((load.running + load.waiting) as usize, IN_PROGRESS_MAX);
}

/// Polls a future once, and expects it not to finish.
async fn start(future: &mut (impl Future + Unpin)) {
    tokio::select! {
        biased;
        _ = future => panic!("the run ended"),
        () = std::future::ready(()) => {}
    }
}

#[tokio::test]
async fn held_run_starts_at_its_time_unless_it_is_late_or_frozen() {
    let host = Host::new();
    let expected = host.run(host.wat("", "")).await.execution;
    for (lead_us, is_frozen, starts) in [
        (100_000, false, true),
        (-2_000_000, false, false),
        (30_000_000, true, false),
    ] {
        let run = host.wat("", "");
        let gate = run.gate.clone();
        let progress = gate.hold();
        let (ended, ()) = tokio::join!(host.sandbox.run(run), async {
            until(|| progress.borrow().is_ready).await;
            progress.send_modify(|progress| progress.at = Some(BootTimeUs::now().plus_us(lead_us)));
            gate.set_frozen(is_frozen);
        });
        let Progress { at, started, .. } = *progress.borrow();
        if starts {
            assert!(started >= at);
            assert_eq!(
                ended.map(|it| (it.fuel, it.output)),
                Ok((expected.fuel, expected.output))
            );
        } else {
            assert!(
                started.is_none() && matches!(ended, Err(SandboxError::NotStarted(_))),
                "{ended:?}"
            );
        }
    }
}
