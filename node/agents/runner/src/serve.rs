//! Worker loop: polls the node for a call, runs it and submits the result.
//!
//! A second thread renews the call's lease while it runs. An agent runs one loop per concurrent
//! call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_api::routes;
use mesh30k_api::start_barrier::{StartReport, StartWindow};
use mesh30k_api::wait::Wait;
use mesh30k_api::work::{Accepted, FailRequest, HeartbeatRequest, LeasedCall, StateRequest};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::SpanMs;
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_terminal::{millis, note};

use super::attempt::{Answer, Attempt, Backend, CHUNK_TIMEOUT};
use super::gate::{self, NoStart};

/// The long poll for the next call. It is shorter than the client's request timeout.
const POLL: Wait = Wait { wait_ms: 25_000 };
/// Heartbeat interval. Heartbeat responses also notify the agent of freezes, so the interval is
/// much shorter than the lease.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
const DELIVERY_TRIES: usize = 3;

/// State shared by all worker threads of an agent.
pub struct Server {
    /// A client that authenticates with the agent's token.
    pub client: ApiClient,
    pub backend: Arc<dyn Backend>,
    pub limit: SpanMs,
    /// Whether to print each result. False during the trial task, which prints its own result.
    pub prints_results: AtomicBool,
    pub is_stopping: AtomicBool,
}

impl Server {
    /// Runs [`Backend::watch`] until this process ends.
    pub fn spawn_watch(&self) {
        let backend = Arc::clone(&self.backend);
        let client = self.client.with_new_timeout(REQUEST_TIMEOUT);
        thread::spawn(move || backend.watch(&client));
    }

    /// Serves work until the agent is detached. Survives restarts of the node.
    pub fn serve(&self) {
        // A client keeps only a few connections alive, so each slot has its own. The answer goes
        // back on the connection that brought the call, because a new one costs milliseconds: the
        // client first checks who listens on the port.
        let client = self.client.with_new_timeout(REQUEST_TIMEOUT);
        let mut is_unreachable = false;
        while !self.is_stopping.load(Ordering::Relaxed) {
            match client.call(routes::NEXT_CALL.query(&POLL)) {
                Ok(call) => {
                    is_unreachable = false;
                    if let Some(call) = &call {
                        self.work(&client, call);
                    }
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

    fn work(&self, client: &ApiClient, call: &LeasedCall) {
        let attempt = if call.has_barrier {
            Attempt::paused(self.limit)
        } else {
            Attempt::begin(self.limit)
        };
        let attempt = &attempt
            .with_node(client.clone(), call.lease)
            .with_context(call.context.clone());
        let begun_us = monotonic_us();
        let prints_result = self.prints_results.load(Ordering::Relaxed);
        attempt.state().clone_from(&call.state);

        let answer = thread::scope(|scope| {
            // Dropping `_working` ends the heartbeats, on every way out of this scope.
            let (_working, ended) = sync_channel(0);
            scope.spawn(move || self.renew(client, call, attempt, &ended));

            let done = if call.has_barrier {
                self.answer_gated(client, call, attempt)?
            } else {
                self.backend.answer(&call.offer, attempt)?
            };

            // Save the state before the result is delivered.
            let state = std::mem::take(&mut *attempt.state());
            if state != call.state {
                let saved = client.call(
                    routes::WORK_STATE
                        .at(&call.lease)
                        .with(&StateRequest { state }),
                );
                let Accepted {} = saved.map_err(|error| {
                    FailRequest::retryable(format!("cannot save the agent's state: {error}"))
                })?;
            }
            Ok(done)
        });

        let took = millis(monotonic_us().saturating_sub(begun_us));
        let summary = match (deliver(client, call, &answer), answer) {
            (Err(ClientError::Refused(problem)), Err(_)) if problem.status == 409 => {
                format!("ended after {took}: it was cancelled, or answered elsewhere")
            }
            (
                _,
                Err(FailRequest {
                    exit_code: Some(code),
                    ..
                }),
            ) => format!("exited with code {code} after {took}"),
            (_, Err(failed)) => format!("failed after {took}: {}", failed.reason),
            (Ok(_), Ok(_)) => format!("done in {took}"),
            (Err(error), Ok(_)) => {
                format!("done in {took}, but the node did not accept the result: {error}")
            }
        };

        if prints_result {
            note(format_args!("  {}  {summary}", call.offer.key.short()));
        }
    }

    /// Runs a call that starts at one instant with others. The node learns of the start before this
    /// returns.
    fn answer_gated(&self, client: &ApiClient, call: &LeasedCall, attempt: &Attempt) -> Answer {
        let (control, gate) = gate::pair()
            .map_err(|error| FailRequest::retryable(format!("cannot create a socket: {error}")))?;
        let control = attempt.set_control(control);
        thread::scope(|scope| {
            let work = scope.spawn(|| self.backend.answer_gated(&call.offer, attempt, gate));
            let is_waiting = || !attempt.is_over() && !work.is_finished();
            let start = attempt.release(&control, || await_window(client, call, is_waiting));

            if let Ok(started_us) = start {
                let report = routes::WORK_STARTED
                    .at(&call.lease)
                    .with(&StartReport { started_us });
                if let Err(error) = with_retries(|| client.call(report.clone())) {
                    attempt.log(format!("cannot report the start: {error}\n").as_bytes());
                }
            }

            let answer = work
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            match start {
                Ok(_) | Err(NoStart::Ended) => answer,
                Err(why) => Err(FailRequest::retryable(why.to_string())),
            }
        })
    }

    /// Sends heartbeats to renew the call's lease until the call ends.
    ///
    /// A failed heartbeat is retried. If the node refuses a heartbeat, or none succeeds for a whole
    /// lease duration, the lease is lost and the attempt is cancelled.
    fn renew(
        &self,
        client: &ApiClient,
        call: &LeasedCall,
        attempt: &Attempt,
        ended: &Receiver<()>,
    ) {
        let timeout = if call.offer.endpoint.is_some() {
            CHUNK_TIMEOUT
        } else {
            REQUEST_TIMEOUT
        };

        let mut renewed = monotonic();
        loop {
            let is_last = ended.recv_timeout(HEARTBEAT_INTERVAL) != Err(RecvTimeoutError::Timeout);
            let log = attempt.take_log();
            if is_last && log.is_empty() {
                break;
            }

            for line in log.lines() {
                note(format_args!("  | {line}"));
            }

            let heartbeat = routes::WORK_HEARTBEAT
                .at(&call.lease)
                .with(&HeartbeatRequest { log });
            match client.call_within(heartbeat, timeout) {
                Ok(Accepted {}) => renewed = monotonic(),
                Err(ClientError::Refused(problem)) if problem.status < 500 => break,
                Err(_) => {}
            }

            if is_last
                || self.is_stopping.load(Ordering::Relaxed)
                || monotonic().since_ms(renewed) >= call.lease_ms
            {
                break;
            }
        }

        attempt.end();
    }
}

/// Reports that a call is ready, and polls for its start time. Returns `None` if the call must not
/// start.
fn await_window(
    client: &ApiClient,
    call: &LeasedCall,
    is_waiting: impl Fn() -> bool,
) -> Option<StartWindow> {
    let wait = Wait { wait_ms: 1_000 };
    while is_waiting() {
        match client.call(routes::WORK_READY.at(&call.lease).query(&wait)) {
            Ok(Some(window)) => return Some(window),
            Ok(None) => {}
            Err(error) if is_transient(&error) => thread::sleep(RETRY_PAUSE),
            Err(_) => break,
        }
    }
    None
}

/// Returns whether a failed request may succeed if it is repeated.
pub(super) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(problem) => problem.status == 429 || problem.status >= 500,
        other => matches!(other, ClientError::Unreachable { .. }),
    }
}

/// Submits the result, with retries. Retrying is safe, because the node accepts only one result per
/// lease.
fn deliver(
    client: &ApiClient,
    call: &LeasedCall,
    answer: &Answer,
) -> Result<Accepted, ClientError> {
    with_retries(|| match answer {
        Ok(done) => client.call(routes::WORK_DONE.at(&call.lease).with(done)),
        Err(failed) => client.call(routes::WORK_FAIL.at(&call.lease).with(failed)),
    })
}

fn with_retries(post: impl Fn() -> Result<Accepted, ClientError>) -> Result<Accepted, ClientError> {
    for _ in 1..DELIVERY_TRIES {
        match post() {
            Err(ClientError::Unreachable { .. }) => thread::sleep(RETRY_PAUSE),
            answered => return answered,
        }
    }
    post()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use mesh30k_agents_core::{LeaseId, Offer, OfferKind};
    use mesh30k_api::work::DoneRequest;
    use mesh30k_ledger::types::Hash;
    use mesh30k_models::upstream::Call as _;

    use super::*;

    struct OneToken;

    impl Backend for OneToken {
        fn answer(&self, _: &Offer, attempt: &Attempt) -> Answer {
            attempt.send(None, b"token")?;
            Ok(DoneRequest::new(Vec::new()))
        }
    }

    /// Answers the next request with `body`, and returns the request's first line.
    fn respond(connection: &mut BufReader<TcpStream>, body: &str) -> String {
        let head: Vec<String> = connection
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "))
            .unwrap();
        connection
            .read_exact(&mut vec![0; length.parse().unwrap()])
            .unwrap();
        write!(
            connection.get_mut(),
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        head[0].clone()
    }

    #[test]
    fn first_token_needs_no_new_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Arc::new(Server {
            client: ApiClient::new(&listener.local_addr().unwrap().to_string()).without_token(),
            backend: Arc::new(OneToken),
            limit: SpanMs(60_000),
            prints_results: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        });
        let slot = Arc::clone(&server);
        thread::spawn(move || slot.serve());
        let mut connection = BufReader::new(listener.accept().unwrap().0);
        drop(listener);
        server.is_stopping.store(true, Ordering::Relaxed);
        let offer = Offer::new(OfferKind::Task, Hash::ZERO, Vec::new());
        let call = LeasedCall {
            lease: LeaseId(1),
            lease_ms: 60_000,
            state: String::new(),
            context: None,
            has_barrier: false,
            offer,
        };
        respond(&mut connection, &serde_json::to_string(&call).unwrap());
        let request = respond(&mut connection, "{}");
        assert!(request.contains("/chunk "), "{request}");
    }
}
