//! Faulty model servers and clients on a public network. The ledger must show exactly what the
//! clients received.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use mesh30k_api::tasks::TaskState;
use mesh30k_client::in_parallel;
use mesh30k_tests::audit::{Audit, Statement};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::failure::FailureCode;
use serde_json::json;

use super::attach;
use super::call::{Buyer, Seen};

/// Node 1 is the validator. The buyer and the seller are observers, so that they earn no fees.
pub(super) const BUYER: u32 = 2;
pub(super) const SELLER: u32 = 3;
/// The default price, 0.01 FTNS for 1,000 tokens.
const TOKEN_UFTNS: u64 = 10;

pub(super) struct Setup {
    pub(super) mesh: TestMesh,
    pub(super) buyer: Buyer,
    home: tempfile::TempDir,
}

impl Setup {
    pub(super) fn start(nodes: u32) -> Self {
        let mesh = TestMesh::start(nodes as usize, 1, 2 * nodes);
        let buyer = Buyer::new(mesh.api(BUYER), "buyer", 10_000_000);
        Self {
            mesh,
            buyer,
            home: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn shell(&self, node: u32) -> Shell {
        let home = self.home.path().join(node.to_string());
        std::fs::create_dir_all(&home).unwrap();
        Shell::of(&home, &self.mesh).with("MESH30K_API", &self.mesh.node(node).api_url())
    }
}

#[test]
fn models_attach_and_fail_over() {
    let mut setup = Setup::start(4);
    let cases: [fn(&Setup); 3] = [
        attach::names_are_kept_exactly,
        attach::api_key_is_used_and_never_shown,
        attach::requester_cannot_lower_reliability,
    ];
    in_parallel(&cases, |case| case(&setup));
    killed_host_fails_only_the_answers_that_it_began(&mut setup);
}

#[test]
fn seller_earns_exactly_what_clients_received() {
    let setup = &Setup::start(3);
    let shell = setup.shell(SELLER);
    let node = setup.mesh.api(BUYER);
    let [server, slow] = [0, 10].map(|rate| {
        StandIn::start(
            &shell,
            &format!("--model tiny --context 2000 --rate {rate}"),
        )
    });
    let _agents = [
        server.attach(&shell, "--model tiny --no-trial"),
        slow.attach(&shell, "brief --model tiny --timeout 4s --no-trial"),
    ];
    let [seller, _] = ["tiny", "brief"].map(|name| wait_for_servers(&node, name, 1)[0].owner);
    let balance = || node.account(&seller).unwrap().balance_uftns.0;
    let before = balance();
    let audit = Audit::of(
        setup.mesh.api(BUYER),
        node.node_account(setup.mesh.id(BUYER)).unwrap(),
    );

    let tokens = thread::scope(|scope| {
        let overdue = scope.spawn(|| only_silent_answers_end(&setup.buyer, &slow));
        errors_keep_their_status(&setup.buyer);
        long_answers_are_complete(&setup.buyer)
            + broken_answers_fail(&setup.buyer)
            + disconnect_stops_the_generation(&setup.buyer, &server)
            + small_budget_holds(setup, &server)
            + overdue.join().unwrap()
    });
    let earned = tokens * TOKEN_UFTNS;
    wait_until("the seller is paid", OUTCOME_TIMEOUT, || {
        match balance() - before {
            paid if paid == earned => Ok(()),
            paid => Err(format!("{paid} of {earned} uFTNS")),
        }
    });
    let payments = audit.finish().payments;
    assert_eq!(
        payments
            .iter()
            .map(|it| it.receipt.report.tokens)
            .sum::<u64>(),
        tokens,
        "{payments:?}"
    );
    history_agrees_with_the_ledger(setup, earned);
    answer_above_the_credit_is_complete_and_paid_once(setup, &server);
}

/// At 1 FTNS for 1,000 tokens, the buyer's credit covers about a third of this answer.
fn answer_above_the_credit_is_complete_and_paid_once(setup: &Setup, server: &StandIn) {
    const DEAR_TOKEN_UFTNS: u64 = 1_000;
    let node = setup.mesh.api(BUYER);
    let _agent = server.attach(
        &setup.shell(SELLER),
        "dear --model tiny --price 1 --no-trial",
    );
    wait_for_servers(&node, "dear", 1);
    let account = node.node_account(setup.mesh.id(BUYER)).unwrap();
    let audit = Audit::of(node, account);

    let seen = setup.buyer.ask("dear", "#tokens=400", true);
    let words: String = (0..400).map(|number| format!("w{number} ")).collect();
    assert!(seen.content == words && seen.error.is_none(), "{seen:?}");

    let price_uftns = seen.bill.unwrap().usage.tokens() * DEAR_TOKEN_UFTNS;
    let paid_uftns =
        |statement: Statement| -> u64 { statement.payments.iter().map(|it| it.price.base.0).sum() };
    wait_until("the answer is paid", OUTCOME_TIMEOUT, || {
        match paid_uftns(audit.so_far()) {
            paid if paid >= price_uftns => Ok(()),
            paid => Err(format!("{paid} of {price_uftns} uFTNS")),
        }
    });
    assert_eq!(paid_uftns(audit.finish()), price_uftns);
}

fn history_agrees_with_the_ledger(setup: &Setup, earned_uftns: u64) {
    let calls = setup.mesh.api(BUYER).as_owner().unwrap().tasks().unwrap();
    assert_eq!(
        calls.iter().map(|call| call.bill.cost_uftns.0).sum::<u64>(),
        earned_uftns,
        "{calls:?}"
    );
    let codes: Vec<_> = calls
        .iter()
        .filter_map(|call| Some(call.failure.as_ref()?.code))
        .collect();
    for code in [
        FailureCode::Invalid,
        FailureCode::Busy,
        FailureCode::Incomplete,
        FailureCode::Budget,
    ] {
        assert!(codes.contains(&code), "{code:?} is not in {codes:?}");
    }
    assert!(
        calls.iter().any(|call| call.state == TaskState::Cancelled),
        "{calls:?}"
    );

    let own = setup.buyer.api().tasks().unwrap();
    let done = own
        .iter()
        .find(|call| call.state == TaskState::Done && call.label == "tiny")
        .unwrap();
    assert_eq!(done.model_call.unwrap().host, Some(setup.mesh.id(SELLER)));
    let shown = setup
        .shell(BUYER)
        .run_ok(&format!("task show {}", done.id.short()));
    assert!(
        shown.contains("tiny") && shown.contains("generated"),
        "{shown}"
    );
    let stranger = Buyer::new(setup.mesh.api(BUYER), "stranger", 1).api();
    assert_eq!(stranger.tasks().unwrap(), []);
    stranger.task(&done.id).unwrap_err();
}

/// Returns the billed tokens of a complete answer.
#[track_caller]
fn billed(seen: &Seen) -> u64 {
    let bill = seen.bill.unwrap_or_else(|| panic!("no bill: {seen:?}"));
    assert_eq!(
        (u64::from(bill.usage.completion_tokens), bill.cost_uftns.0),
        (seen.tokens(), bill.usage.tokens() * TOKEN_UFTNS)
    );
    bill.usage.tokens()
}

fn errors_keep_their_status(buyer: &Buyer) {
    for is_stream in [false, true] {
        for status in [400, 401, 429, 500] {
            let seen = buyer.ask("tiny", &format!("#status={status}"), is_stream);
            seen.assert_error(&format!("the stand-in answers {status}"));
            assert_eq!(seen.status, status, "{seen:?}");
        }
        buyer
            .ask("tiny", &"long ".repeat(2_000), is_stream)
            .assert_error("exceeds the available context size");
        buyer
            .ask("tiny", "#die=0", is_stream)
            .assert_error("model server");
    }
}

/// These answers exceed the host's credit of 512 tokens, so they end only if payments arrive on the
/// way.
fn long_answers_are_complete(buyer: &Buyer) -> u64 {
    let answers = in_parallel(&[false, true], |is_stream| {
        buyer.ask("tiny", "#tokens=1200", *is_stream)
    });
    let words: String = (0..1_200).map(|number| format!("w{number} ")).collect();
    assert!(
        answers
            .iter()
            .all(|seen| seen.content == words && seen.error.is_none()),
        "{answers:?}"
    );
    let tools = json!({ "tools": [{ "type": "function", "function": { "name": "add" } }] });
    let malformed = buyer.begin("tiny", "#tool=bad", tools).finish();
    assert_eq!(
        malformed.finish_reason.as_deref(),
        Some("tool_calls"),
        "the client judges a tool call: {malformed:?}"
    );
    answers.iter().map(billed).sum::<u64>() + malformed.bill.unwrap().usage.tokens()
}

/// A broken answer costs the tokens that arrived. Its prompt is free.
fn broken_answers_fail(buyer: &Buyer) -> u64 {
    let cases = [
        ("#die=3", true, "broke in mid-answer"),
        ("#cut=3", true, "ended in mid-answer"),
        ("#die=3", false, "did not answer"),
    ];
    let cost = |(prompt, is_stream, words)| {
        let seen = buyer.ask("tiny", prompt, is_stream);
        seen.assert_error(words);
        assert_eq!(seen.finish_reason, None);
        seen.tokens()
    };
    cases.into_iter().map(cost).sum()
}

/// The agent's timeout is 4 s, and the complete answer takes 5 s.
fn only_silent_answers_end(buyer: &Buyer, server: &StandIn) -> u64 {
    let cases = [
        ("#stall=0", Some("did not answer within")),
        ("#stall=3", Some("stalled")),
        ("#tokens=50", None),
    ];
    let costs = in_parallel(&cases, |(prompt, error)| {
        let seen = buyer.ask("brief", prompt, true);
        let Some(words) = error else {
            assert_eq!(seen.tokens(), 50, "{seen:?}");
            return billed(&seen);
        };
        seen.assert_error(words);
        assert_eq!(
            seen.status == 200,
            seen.tokens() > 0,
            "a late error before the first token sets the status: {seen:?}"
        );
        seen.tokens()
    });
    wait_for_idle(server, 2);
    costs.into_iter().sum()
}

/// The server is silent when the client disconnects, so only a closed connection can stop it.
fn disconnect_stops_the_generation(buyer: &Buyer, server: &StandIn) -> u64 {
    let mut calls = [true, false]
        .map(|is_stream| buyer.begin("tiny", "#stall=5", json!({ "stream": is_stream })));
    calls[0].read_until(|seen| seen.tokens() == 5);
    wait_until("both requests run", OUTCOME_TIMEOUT, || {
        match server.stats() {
            stats if stats.active == 2 => Ok(()),
            stats => Err(format!("{stats:?}")),
        }
    });
    drop(calls);
    wait_for_idle(server, 2);
    // The prompt of the stream is estimated at four bytes per token. The other request is free.
    5 + 2
}

#[track_caller]
fn wait_for_idle(server: &StandIn, disconnects: u64) {
    wait_until(
        "the agent closes its connections",
        OUTCOME_TIMEOUT,
        || match server.stats() {
            stats if (stats.active, stats.disconnects) == (0, disconnects) => Ok(()),
            stats => Err(format!("{stats:?}")),
        },
    );
}

fn small_budget_holds(setup: &Setup, server: &StandIn) -> u64 {
    const LIMIT_UFTNS: u64 = 60_000;
    let buyer = Buyer::new(setup.mesh.api(BUYER), "small", LIMIT_UFTNS);
    let before = server.stats().requests;
    let calls: Vec<_> = (0..200)
        .map(|_| buyer.begin("tiny", "#tokens=50", json!({ "max_tokens": 50 })))
        .collect();
    let answers = calls
        .into_iter()
        .map(|call| call.finish())
        .inspect(|_| assert!(buyer.spent_uftns() <= LIMIT_UFTNS));
    let (served, refused): (Vec<_>, Vec<_>) = answers.partition(|seen| seen.status == 200);
    for seen in &refused {
        seen.assert_error("insufficient_quota");
    }
    let tokens: u64 = served.iter().map(billed).sum();
    assert!(
        tokens > 0 && !refused.is_empty() && tokens * TOKEN_UFTNS <= buyer.spent_uftns(),
        "{tokens} tokens"
    );
    assert_eq!(server.stats().requests - before, served.len() as u64);
    tokens
}

/// The victim marks its answers with a reasoning token and then hangs, so other calls wait in its
/// queue.
fn killed_host_fails_only_the_answers_that_it_began(setup: &mut Setup) {
    const VICTIM: u32 = 4;
    let _servers = [1, SELLER, VICTIM].map(|node| {
        let always = if node == VICTIM {
            "#think=1 #stall=2"
        } else {
            ""
        };
        let server = StandIn::start(
            &setup.shell(node),
            &format!("--model pool --slots 2 --rate 50 --always '{always}'"),
        );
        (
            server.attach(&setup.shell(node), "--model pool --no-trial"),
            server,
        )
    });
    wait_for_servers(&setup.mesh.api(BUYER), "pool", 3);
    let begun = AtomicUsize::new(0);
    let ended = AtomicUsize::new(0);
    let Setup { mesh, buyer, .. } = setup;
    let ask = |(): &()| {
        let mut call = buyer.begin("pool@*", "hello", json!({ "stream": true }));
        call.read_until(|seen| seen.tokens() > 0);
        begun.fetch_add(
            usize::from(!call.seen.reasoning.is_empty()),
            Ordering::Relaxed,
        );
        let seen = call.finish();
        ended.fetch_add(1, Ordering::Relaxed);
        seen
    };
    let answers = thread::scope(|scope| {
        let answers = scope.spawn(|| in_parallel(&[(); 24], ask));
        wait_until(
            "the victim has begun two answers",
            OUTCOME_TIMEOUT,
            || match begun.load(Ordering::Relaxed) {
                2 => Ok(()),
                count => Err(count.to_string()),
            },
        );
        mesh.kill(VICTIM);
        wait_until(
            "the other calls have failed over",
            OUTCOME_TIMEOUT,
            || match ended.load(Ordering::Relaxed) {
                22 => Ok(()),
                count => Err(count.to_string()),
            },
        );
        // Until the victim says that it has lost the two answers, the buyer takes its absence for a
        // network gap.
        mesh.restart(VICTIM);
        answers.join().unwrap()
    });
    for seen in &answers {
        if seen.reasoning.is_empty() {
            assert!(seen.tokens() == 8 && seen.error.is_none(), "{seen:?}");
        } else {
            seen.assert_error("the answer is incomplete");
        }
    }
}
