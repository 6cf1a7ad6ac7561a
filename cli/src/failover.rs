//! Liveness checks and failover when choosing a node.
//!
//! A busy node and a suspended one look the same at first. A short timeout therefore only selects
//! another node or prints a note. A command fails only after the timeout of an ordinary request.

use std::thread;
use std::time::Duration;

use mesh30k_api::problem::STARTING;
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, ClientError, Liveness, REQUEST_TIMEOUT};
use mesh30k_home::config::running::RunningTestnet;
use mesh30k_ledger::types::SpanMs;
use mesh30k_runtime::clock::monotonic;

use crate::output::note;

/// Probe timeout for a local testnet node, before failing over to the next node.
const FAILOVER_AFTER: Duration = Duration::from_millis(500);
/// Time after which a command says that it is waiting for its node.
const NOTE_AFTER: Duration = Duration::from_secs(3);
/// How long a command waits for a node that is starting.
const START_MAX: SpanMs = SpanMs(60_000);
const START_POLL: Duration = Duration::from_millis(200);

/// The node did not answer a liveness probe in time.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node at {0} did not answer within {seconds} s; it may be suspended or overloaded. Resume \
     or restart it, or choose another node with --api",
    seconds = REQUEST_TIMEOUT.as_secs()
)]
pub(crate) struct UnresponsiveError(String);

/// Returns a client for `base`, or an error if the node hangs. A closed port is not an error here,
/// because the first request will report it immediately.
pub(crate) fn responsive(base: &str) -> Result<ApiClient, UnresponsiveError> {
    let client = ApiClient::new(base);
    if client.probe(NOTE_AFTER) != Liveness::Unresponsive {
        return Ok(client);
    }

    note(format_args!(
        "The node at {} has not answered yet; waiting up to {} s for it.",
        client.base(),
        REQUEST_TIMEOUT.as_secs()
    ));
    match client.probe(REQUEST_TIMEOUT.saturating_sub(NOTE_AFTER)) {
        Liveness::Up | Liveness::Down => Ok(client),
        Liveness::Unresponsive => Err(UnresponsiveError(client.base().to_owned())),
    }
}

/// Returns a client for the first testnet node that answers.
pub(crate) fn first_responsive(testnet: &RunningTestnet) -> Result<ApiClient, UnresponsiveError> {
    for node in &testnet.nodes {
        let client = ApiClient::new(&node.api);
        match client.probe(FAILOVER_AFTER) {
            Liveness::Up => return Ok(client),
            Liveness::Down => {}
            Liveness::Unresponsive => note(format_args!(
                "{} does not answer; trying the next node.",
                node.name
            )),
        }
    }
    responsive(&testnet.api)
}

/// Waits for up to [`START_MAX`] while the node is starting. The next request reports any failure.
///
/// `is_running` says whether the node's process exists, because it does not listen at once.
pub(crate) fn wait_for_start(client: &ApiClient, is_running: &dyn Fn() -> bool) {
    let is_starting = || match client.call_text(routes::READINESS) {
        Err(ClientError::Refused(problem)) => problem.kind == STARTING,
        Err(ClientError::Unreachable { .. }) => is_running(),
        _ => false,
    };
    if !is_starting() {
        return;
    }

    note(format_args!(
        "The node is starting; waiting up to {START_MAX} for it."
    ));
    let deadline = monotonic().plus_ms(START_MAX.0);
    while is_starting() && monotonic() < deadline {
        thread::sleep(START_POLL);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::path::PathBuf;

    use mesh30k_home::config::running::RunningNode;

    use super::*;

    fn answer_all(listener: &TcpListener) {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 1_024]);
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    }

    #[test]
    fn waits_for_a_busy_node() {
        let busy = TcpListener::bind("127.0.0.1:0").unwrap();
        let api = format!("http://{}", busy.local_addr().unwrap());
        std::thread::spawn(move || {
            let _unanswered = busy.accept();
            answer_all(&busy);
        });
        assert!(responsive(&api).is_ok());
    }

    #[test]
    fn fails_over_past_closed_and_suspended_nodes() {
        let [suspended, healthy] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [suspended_api, healthy_api] = [&suspended, &healthy]
            .map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        std::thread::spawn(move || answer_all(&healthy));
        let closed = "http://127.0.0.1:1";
        let chosen = |apis: &[&str]| {
            let node = |api: &&str| RunningNode {
                name: String::new(),
                pid: 0,
                api: (*api).to_owned(),
            };
            let [dir, keys, passphrase_file, genesis] = [(); 4].map(|()| PathBuf::new());
            let api = closed.to_owned();
            let nodes = apis.iter().map(node).collect();
            let testnet = RunningTestnet {
                pid: 0,
                dir,
                api,
                keys,
                passphrase_file,
                genesis,
                nodes,
            };
            first_responsive(&testnet).unwrap().base().to_owned()
        };
        assert_eq!(chosen(&[closed, &suspended_api, &healthy_api]), healthy_api);
        assert_eq!(chosen(&[closed]), closed);
    }
}
