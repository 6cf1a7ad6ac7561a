//! The loop of one slot: ask the node for work, have it done while another thread renews the lease, answer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_api::client::{ApiClient, ClientError};
use mesh30k_api::work::{Accepted, Beat, Job, StateRequest};
use mesh30k_ledger::types::SpanMs;
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_terminal::millis;

use super::attempt::{Answer, Attempt, Door, broke};
use crate::output::note;

/// Within the client's own patience.
const NEXT: &str = "/v1/work/next?wait_ms=25000";
/// Far more often than a lease needs it: the answer to a beat is what tells of a freeze.
const BEAT_EVERY: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const DELIVERY_TRIES: usize = 3;

/// What the slots of an agent share.
pub(super) struct Server {
    /// With the agent's token.
    pub(super) client: ApiClient,
    pub(super) door: Box<dyn Door>,
    pub(super) limit: SpanMs,
    /// Set when the trial is over, which tells its own outcome.
    pub(super) is_telling: AtomicBool,
    pub(super) is_leaving: AtomicBool,
}

impl Server {
    /// Serves until the agent is detached, through restarts of the node.
    pub(super) fn serve(&self) {
        let mut is_cut_off = false;
        while !self.is_leaving.load(Ordering::Relaxed) {
            match self.client.post::<_, Option<Job>>(NEXT, &()) {
                Ok(job) => {
                    is_cut_off = false;
                    job.iter().for_each(|job| self.work(job));
                }
                Err(ClientError::Refused(problem)) if problem.status == 401 => return,
                Err(_) => {
                    if !std::mem::replace(&mut is_cut_off, true) {
                        note("The node does not answer; asking again until it does.");
                    }
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    fn work(&self, job: &Job) {
        let (attempt, begun_us) = (&Attempt::begin(self.limit), monotonic_us());
        attempt.state().clone_from(&job.state);
        let answer = thread::scope(|scope| {
            let (_working, ended) = sync_channel(0);
            scope.spawn(move || self.renew(job, attempt, &ended));
            let done = self.door.answer(&job.offer, attempt)?;
            let state = std::mem::take(&mut *attempt.state());
            if state != job.state {
                let kept = self.client.post(&format!("/v1/work/{}/state", job.lease), &StateRequest { state });
                let Accepted {} = kept.map_err(|error| broke(format!("its state was not taken: {error}")))?;
            }
            Ok(done)
        });
        let took = millis(monotonic_us().saturating_sub(begun_us));
        let said = match (deliver(&self.client, job, &answer), answer) {
            (_, Err(failed)) => format!("failed after {took}: {}", failed.reason),
            (Ok(_), Ok(_)) => format!("done in {took}"),
            (Err(error), Ok(_)) => format!("done in {took}, and not taken: {error}"),
        };
        if self.is_telling.load(Ordering::Relaxed) {
            note(format_args!("  {}  {said}", job.offer.key.short()));
        }
    }

    /// A beat that fails is no lost lease. One that is refused is, and so is silence for all its length: the work is somebody else's then.
    fn renew(&self, job: &Job, attempt: &Attempt, ended: &Receiver<()>) {
        let mut renewed = monotonic();
        loop {
            let is_last = ended.recv_timeout(BEAT_EVERY) != Err(RecvTimeoutError::Timeout);
            let log = attempt.take_log();
            log.lines().for_each(|line| note(format_args!("  | {line}")));
            match self.client.post(&format!("/v1/work/{}/beat", job.lease), &Beat { log }) {
                Ok(Accepted {}) => renewed = monotonic(),
                Err(ClientError::Refused(problem)) if problem.status < 500 => break,
                Err(_) => {}
            }
            if is_last || self.is_leaving.load(Ordering::Relaxed) || monotonic().since_ms(renewed) >= job.lease_ms {
                break;
            }
        }
        attempt.end();
    }
}

/// Saying it again is harmless: a lease takes one answer.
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
