//! Worker loop: polls the node for a job, runs it and submits the result.
//!
//! A second thread renews the job's lease while it runs. An agent runs one loop per concurrent job.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_api::work::{Accepted, FailRequest, HeartbeatRequest, Job, StateRequest};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::SpanMs;
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_terminal::millis;

use super::attempt::{Answer, Attempt, Backend, retryable_failure};
use crate::output::note;

/// Long-poll route for the next job. Its `wait_ms` is shorter than the client's request timeout.
const NEXT: &str = "/v1/work/next?wait_ms=25000";
/// Heartbeat interval. Heartbeat responses also notify the agent of freezes, so the interval is much shorter than the
/// lease.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const DELIVERY_TRIES: usize = 3;

/// State shared by all worker threads of an agent.
pub(super) struct Server {
    /// A client that authenticates with the agent's token.
    pub(super) client: ApiClient,
    pub(super) backend: Box<dyn Backend>,
    pub(super) limit: SpanMs,
    /// Whether to print each result. False during the trial task, which prints its own result.
    pub(super) prints_results: AtomicBool,
    pub(super) is_stopping: AtomicBool,
}

impl Server {
    /// Serves work until the agent is detached. Survives restarts of the node.
    pub(super) fn serve(&self) {
        // A client keeps only a few connections alive, so each slot has its own.
        let client = self.client.with_new_timeout(REQUEST_TIMEOUT);
        let mut is_unreachable = false;
        while !self.is_stopping.load(Ordering::Relaxed) {
            match client.post::<_, Option<Job>>(NEXT, &()) {
                Ok(job) => {
                    is_unreachable = false;
                    job.iter().for_each(|job| self.work(&client, job));
                }
                Err(ClientError::Refused(problem)) if problem.status == 401 => return,
                Err(_) => {
                    if !std::mem::replace(&mut is_unreachable, true) {
                        note("The node is unreachable; retrying.");
                    }
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    fn work(&self, client: &ApiClient, job: &Job) {
        let attempt = &Attempt::begin(self.limit).with_node(client.clone(), job.lease);
        let begun_us = monotonic_us();
        let prints_result = self.prints_results.load(Ordering::Relaxed);
        attempt.state().clone_from(&job.state);
        let answer = thread::scope(|scope| {
            let (_working, ended) = sync_channel(0);
            scope.spawn(move || self.renew(client, job, attempt, &ended));
            let done = self.backend.answer(&job.offer, attempt)?;
            let state = std::mem::take(&mut *attempt.state());
            if state != job.state {
                let kept = client.post(&format!("/v1/work/{}/state", job.lease), &StateRequest { state });
                let Accepted {} =
                    kept.map_err(|error| retryable_failure(format!("cannot save the agent's state: {error}")))?;
            }
            Ok(done)
        });
        let took = millis(monotonic_us().saturating_sub(begun_us));
        let said = match (deliver(client, job, &answer), answer) {
            (Err(ClientError::Refused(problem)), Err(_)) if problem.status == 409 => {
                format!("ended after {took}: it was cancelled, or answered elsewhere")
            }
            (_, Err(FailRequest { exit_code: Some(code), .. })) => format!("exited with code {code} after {took}"),
            (_, Err(failed)) => format!("failed after {took}: {}", failed.reason),
            (Ok(_), Ok(_)) => format!("done in {took}"),
            (Err(error), Ok(_)) => format!("done in {took}, but the node did not accept the result: {error}"),
        };
        if prints_result {
            note(format_args!("  {}  {said}", job.offer.key.short()));
        }
    }

    /// Sends heartbeats to renew the job's lease until the job ends.
    ///
    /// A failed heartbeat is retried. If the node refuses a heartbeat, or none succeeds for a whole lease duration, the
    /// lease is lost and the attempt is cancelled.
    fn renew(&self, client: &ApiClient, job: &Job, attempt: &Attempt, ended: &Receiver<()>) {
        let mut renewed = monotonic();
        loop {
            let is_last = ended.recv_timeout(HEARTBEAT_INTERVAL) != Err(RecvTimeoutError::Timeout);
            let log = attempt.take_log();
            if is_last && log.is_empty() {
                break;
            }
            log.lines().for_each(|line| note(format_args!("  | {line}")));
            match client.post(&format!("/v1/work/{}/heartbeat", job.lease), &HeartbeatRequest { log }) {
                Ok(Accepted {}) => renewed = monotonic(),
                Err(ClientError::Refused(problem)) if problem.status < 500 => break,
                Err(_) => {}
            }
            if is_last || self.is_stopping.load(Ordering::Relaxed) || monotonic().since_ms(renewed) >= job.lease_ms {
                break;
            }
        }
        attempt.end();
    }
}

/// Submits the result, with retries. Retrying is safe, because the node accepts only one result per lease.
fn deliver(client: &ApiClient, job: &Job, answer: &Answer) -> Result<Accepted, ClientError> {
    let post = || match answer {
        Ok(done) => client.post(&format!("/v1/work/{}/done", job.lease), done),
        Err(failed) => client.post(&format!("/v1/work/{}/fail", job.lease), failed),
    };
    for _ in 1..DELIVERY_TRIES {
        match post() {
            Err(ClientError::Unreachable { .. }) => thread::sleep(RETRY_PAUSE),
            answered => return answered,
        }
    }
    post()
}
