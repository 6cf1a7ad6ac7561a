//! Tests of the runner's scheduling order, queue limit and cancellation.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::features::purpose::{Purpose, SchedulingPriority, priority_milli};
use mesh30k_runtime::supervise;

use crate::tests::{ENDLESS, ROOMY, with_run};
use crate::*;

fn job(wasm: Vec<u8>, wall_ms: u64) -> Job {
    Job {
        module: wasm.into(),
        input: Bytes::new(),
        limits: Limits { wall_ms, fuel: ROOMY.fuel, ..Limits::default() },
        grants: Vec::new(),
        cancel: Cancel::default(),
        standing: standing(Purpose::GeneralResearch),
    }
}

fn standing(purpose: Purpose) -> SchedulingPriority {
    SchedulingPriority { purpose, access: false, vulnerable: false, emergency: false, renewable_ppm: 0, waited_ms: 0 }
}

/// Engine wrapper that records the order in which tasks start. The test cannot use completion order, because a caller
/// may wake up after the next task has already run.
struct RecordingEngine {
    engine: WasmiEngine,
    begun: Mutex<Vec<Bytes>>,
}

impl TaskEngine for RecordingEngine {
    fn id(&self) -> &'static str {
        self.engine.id()
    }

    fn check(&self, module: &[u8], grants: &[HostFunction]) -> Result<(), ExecutionError> {
        self.engine.check(module, grants)
    }

    fn execute(&self, request: Request<'_>) -> Result<Execution, ExecutionError> {
        self.begun.lock().unwrap().push(Bytes::copy_from_slice(request.input));
        self.engine.execute(request)
    }
}

/// While the only slot is occupied, nine jobs arrive, lowest priority first.
#[tokio::test]
async fn busy_host_runs_highest_priority_first() {
    let engine = Arc::new(RecordingEngine { engine: WasmiEngine::new(), begun: Mutex::default() });
    let runner = Runner::new(engine.clone(), ROOMY, 1);
    let first = job(with_run(ENDLESS), 60_000);
    let switch = first.cancel.clone();
    let busy = supervise::spawn("busy", {
        let runner = runner.clone();
        async move { runner.run(first).await }
    });
    tokio::task::yield_now().await;
    let mut waiting = tokio::task::JoinSet::new();
    for (place, purpose) in Purpose::ALL.into_iter().enumerate().rev() {
        let runner = runner.clone();
        let input = Bytes::from(vec![u8::try_from(place).unwrap()]);
        let work = Job { standing: standing(purpose), input, ..job(with_run("(i64.const 0)"), 60_000) };
        waiting.spawn(async move { runner.run(work).await });
        tokio::task::yield_now().await;
    }
    switch.cancel();
    assert_eq!(busy.await.unwrap(), Err(ExecutionError::Cancelled));
    waiting.join_all().await.into_iter().for_each(|ended| drop(ended.unwrap()));
    let begun = engine.begun.lock().unwrap();
    let factors = begun[1..].iter().map(|input| priority_milli(&standing(Purpose::ALL[usize::from(input[0])])));
    assert!(factors.clone().is_sorted_by(|earlier, later| earlier >= later), "{:?}", factors.collect::<Vec<_>>());
    assert_eq!(begun.len(), 1 + Purpose::ALL.len());
}

#[tokio::test]
async fn full_queue_refuses_new_jobs() {
    let runner = Runner::new(Arc::new(WasmiEngine::new()), ROOMY, 1);
    let endless: Vec<_> = (0..17).map(|_| job(with_run(ENDLESS), 60_000)).collect();
    let mut running = tokio::task::JoinSet::new();
    let switches: Vec<_> = endless.iter().map(|job| job.cancel.clone()).collect();
    for job in endless {
        let runner = runner.clone();
        running.spawn(async move { runner.run(job).await });
    }
    tokio::task::yield_now().await;
    let refused = runner.run(job(with_run(ENDLESS), 60_000)).await;
    assert_eq!(refused, Err(ExecutionError::Busy { running: 1, waiting: 16 }));
    switches.iter().for_each(Cancel::cancel);
    while let Some(result) = running.join_next().await {
        assert_eq!(result.unwrap(), Err(ExecutionError::Cancelled));
    }
    assert!(runner.run(job(with_run("(i64.const 0)"), 1_000)).await.is_ok());
}

#[tokio::test]
async fn dropping_future_cancels_job() {
    let runner = Runner::new(Arc::new(WasmiEngine::new()), ROOMY, 1);
    let endless = job(with_run(ENDLESS), 60_000);
    let cancel = endless.cancel.clone();
    assert!(tokio::time::timeout(Duration::from_millis(30), runner.run(endless)).await.is_err());
    assert!(cancel.is_cancelled());
    // This job runs only if the cancelled job released the single slot, well before its one-minute timeout.
    assert!(runner.run(job(with_run("(i64.const 0)"), 1_000)).await.is_ok());
}

/// Engine that panics the given number of times and then returns `Cancelled`.
struct Crashing(AtomicI32);

impl TaskEngine for Crashing {
    fn id(&self) -> &'static str {
        "crashing"
    }

    fn check(&self, _: &[u8], _: &[HostFunction]) -> Result<(), ExecutionError> {
        Ok(())
    }

    fn execute(&self, _: Request<'_>) -> Result<Execution, ExecutionError> {
        assert!(self.0.fetch_sub(1, Ordering::Relaxed) <= 0, "planted");
        Err(ExecutionError::Cancelled)
    }
}

#[tokio::test]
async fn panicking_worker_is_retried_once_and_frees_slot() {
    let runner = Runner::new(Arc::new(Crashing(AtomicI32::new(3))), ROOMY, 1);
    assert!(matches!(runner.run(job(Vec::new(), 1_000)).await, Err(ExecutionError::Engine { .. })));
    assert!(matches!(runner.run(job(Vec::new(), 1_000)).await, Err(ExecutionError::Cancelled)));
}
