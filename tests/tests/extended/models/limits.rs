//! Large requests, clients that leave early, and network gaps, between two nodes of a public
//! network.

use std::time::Duration;

use mesh30k_client::ApiClient;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, pause, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::call::Buyer;
use super::faults::{BUYER, SELLER, Setup};

const REQUEST_BYTES_MAX: usize = 32 << 20;

#[test]
fn large_image_passes_and_a_disconnect_frees_the_slot() {
    let setup = Setup::start(3);
    let shell = setup.shell(SELLER);
    let server = StandIn::start(&shell, "--model tiny --slots 1");
    let _agent = server.attach(&shell, "--model tiny --no-trial");
    wait_for_servers(&setup.mesh.api(BUYER), "tiny", 1);
    disconnect_before_the_first_token(&setup.buyer, &server);
    largest_image_arrives_unchanged(&setup.buyer, &server);
}

/// The model has one slot, and the first request would keep it for ten minutes.
fn disconnect_before_the_first_token(buyer: &Buyer, server: &StandIn) {
    let silent = buyer.begin("tiny", "#stall=0", json!({ "stream": true }));
    wait_until("the request runs", OUTCOME_TIMEOUT, || {
        match server.stats() {
            stats if stats.active == 1 => Ok(()),
            stats => Err(format!("{stats:?}")),
        }
    });
    drop(silent);
    assert_eq!(buyer.ask("tiny", "hello", false).tokens(), 8);
    assert_eq!(server.stats().disconnects, 1);
}

fn largest_image_arrives_unchanged(buyer: &Buyer, server: &StandIn) {
    // Its length is a prime, so a piece in the wrong place changes the image.
    const PATTERN: &str = "0123456789abcdefghijklmnopqrstuvwxyz+";
    let url = format!(
        "data:image/jpeg;base64,{}",
        PATTERN.repeat((REQUEST_BYTES_MAX - 1_000) / PATTERN.len())
    );
    let image = json!({ "type": "image_url", "image_url": { "url": url } });
    let request = json!({ "model": "tiny", "messages": [{ "role": "user", "content": [image] }] });
    let answer: Value = buyer
        .api()
        .post("/openai/v1/chat/completions", &request)
        .unwrap();
    assert_eq!(answer["usage"]["completion_tokens"], 8, "{answer}");
    let stats: Value = ApiClient::new(&server.url)
        .without_token()
        .get("/stats")
        .unwrap();
    assert!(stats["last"].as_str().unwrap().contains(&url));
}

/// A suspended node is silent for its peer. The gaps exceed the agent's lease, and its usual
/// request timeout.
#[test]
#[ignore = "suspends nodes for 66 s: make soak"]
fn paid_stream_survives_network_gaps() {
    let mut setup = Setup::start(3);
    let shell = setup.shell(SELLER);
    let server = StandIn::start(&shell, "--model tiny --rate 100");
    let _agent = server.attach(&shell, "--model tiny --no-trial");
    wait_for_servers(&setup.mesh.api(BUYER), "tiny", 1);
    let mut call = setup
        .buyer
        .begin("tiny", "#tokens=3000", json!({ "stream": true }));
    for (node, tokens) in [(SELLER, 10), (BUYER, 1_000)] {
        call.read_until(|seen| seen.tokens() >= tokens);
        let pid = Pid::from_raw(setup.mesh.pid(node).cast_signed()).unwrap();
        kill_process(pid, Signal::STOP).unwrap();
        pause(Duration::from_secs(33));
        kill_process(pid, Signal::CONT).unwrap();
    }
    let seen = call.finish();
    let words: String = (0..3_000).map(|number| format!("w{number} ")).collect();
    assert!(seen.content == words && seen.error.is_none(), "{seen:?}");
}
