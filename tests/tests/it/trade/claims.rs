//! Claims for unpaid work: disputes, panel rulings and automatic payment of undisputed claims. Also task cancellation.

use std::time::Duration;

use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{Bond, Operation};
use mesh30k_ledger::types::Uftns;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

use super::people::{People, made, words};

/// The timeout for a transaction to become final.
const FINAL_MAX: Duration = Duration::from_secs(20);
/// The time allowed for a due event on the ledger to execute.
const DUE_MAX: Duration = Duration::from_secs(60);

/// A part that was completed but not paid for.
struct Unpaid {
    escrow: String,
    /// The number of the node that ran the part. `key` is the path of that node's account key.
    host: u32,
    key: String,
}

fn unpaid(people: &People<'_>, input: &str) -> Unpaid {
    let file = people.home.join("input.txt");
    std::fs::write(&file, input).unwrap();
    let input = ["--input", file.to_str().unwrap()];
    let opened = people.json(&[&["task", "open", "hello", "--key", "alice"][..], &input].concat());
    let escrow = opened["escrow"].as_str().unwrap().to_owned();
    let work = ["task", "work", &escrow, "hello", "--unpaid", "--key", "alice"];
    people.misused(&["task", "work", &escrow, "carbon_aggregate", "--unpaid", "--key", "alice"], "pays for");
    let done = people.json(&[&work[..], &input].concat());
    let host = people.number_of(done[0]["answer"]["host"].as_u64().unwrap());
    Unpaid { escrow, host, key: people.operator(host) }
}

/// Returns the arguments that claim the task's only part. They name the node that ran it, which stores the receipt.
fn claim(people: &People<'_>, unpaid: &Unpaid, key: &str) -> Vec<String> {
    let api = people.mesh.node(unpaid.host).api_url();
    ["market", "claim", "part", &unpaid.escrow, "0", "--key", key, "--api", &api].map(str::to_owned).to_vec()
}

fn bond(people: &People<'_>, host: u32) {
    // Only one part in ten is checked, so a claim needs a bond of ten times the part's price. A refused claim costs a
    // tenth of the bond.
    let op = Operation::Bond(Bond { role: StakeRole::Host, amount: Uftns::ftns(20) });
    people.operators_wallet(host).execute(op, FINAL_MAX).unwrap();
}

fn record(people: &People<'_>, escrow: &str) -> Value {
    people.json(&["market", "claim", "show", escrow])["claims"][0]["record"].clone()
}

/// Waits until the dispute panel is selected, and returns the key paths of its members: all nodes except the worker.
fn panel(people: &People<'_>, unpaid: &Unpaid) -> Vec<String> {
    let drawn = wait_until("a panel is drawn", DUE_MAX, || {
        let record = record(people, &unpaid.escrow);
        if record["panel"].as_array().is_some_and(|panel| !panel.is_empty()) {
            Ok(record)
        } else {
            Err(record.to_string())
        }
    });
    let others = people.mesh.others(unpaid.host);
    assert_eq!(
        drawn["panel"].as_array().unwrap().len(),
        others.len(),
        "all who are neither opener nor worker: {drawn}"
    );
    others.into_iter().map(|number| people.operator(number)).collect()
}

fn dispute(people: &People<'_>, escrow: &str) {
    people.refused(&["market", "claim", "dispute", escrow, "--key", "bob"], "belongs to");
    people.done(&["market", "claim", "dispute", escrow, "--key", "alice"]);
    people.refused(&["market", "claim", "dispute", escrow, "--key", "alice"], "already disputed or decided");
}

pub(crate) fn panel_rules_for_either_side(people: &People<'_>) {
    let first = unpaid(people, "one");
    people.refused(&words(&claim(people, &first, &first.key)), "insufficient host stake");
    people.mesh.numbers().into_iter().for_each(|number| bond(people, number));
    people.refused(&words(&claim(people, &first, "bob")), "belongs to");
    let elsewhere = ["market", "claim", "part", &first.escrow, "7", "--key", &first.key];
    people.misused(&elsewhere, "remembers no receipt of part 7");
    people.done(&words(&claim(people, &first, &first.key)));
    assert!(people.done(&["market", "claim", "list"]).contains("may be disputed"));
    assert!(people.done(&["market", "claim", "show", &first.escrow]).contains("unless its opener disputes it"));
    dispute(people, &first.escrow);
    let reviewers = panel(people, &first);
    let rule = |unpaid: &Unpaid, ruling: &str, key: &str| {
        ["market", "claim", "rule", &unpaid.escrow, ruling, "--key", key].map(str::to_owned).to_vec()
    };
    people.refused(&words(&rule(&first, "pay", &first.key)), "is not on the panel");
    let (before, reputation) = (people.balance(&first.key), people.reputation(&first.key));
    for key in &reviewers {
        assert!(people.done(&["market", "claim", "list", "--panel", key]).contains(&first.escrow));
        people.done(&words(&rule(&first, "pay", key)));
        assert!(!people.done(&["market", "claim", "list", "--panel", key]).contains(&first.escrow));
    }
    assert_eq!(record(people, &first.escrow)["status"], "paid");
    let said = people.done(&["market", "claim", "show", &first.escrow]);
    assert!(said.contains("1 of 1 parts paid") && said.contains("ruled for the worker"), "{said}");
    // The worker receives the part's price and Alice's dispute bond of 1 FTNS.
    assert!(people.balance(&first.key) > before + 1_000_000);
    assert_eq!(people.reputation(&first.key), reputation + 2);

    let second = unpaid(people, "two");
    people.done(&words(&claim(people, &second, &second.key)));
    dispute(people, &second.escrow);
    let reputation = people.reputation(&second.key);
    for key in panel(people, &second) {
        people.done(&words(&rule(&second, "refuse", &key)));
    }
    assert_eq!(record(people, &second.escrow)["status"], "refused");
    assert_eq!(people.reputation(&second.key), reputation - 100);
    people.refused(&words(&claim(people, &second, &second.key)), "already claimed");
}

/// Checks that a claim is paid automatically if the requester does not dispute it within the challenge window.
pub(crate) fn undisputed_claim_is_paid(people: &People<'_>) {
    let proposed = people.json(&["gov", "propose", "a second to dispute", "challenge_ms=1000", "--key", "alice"]);
    let proposal = made(&proposed);
    for key in ["alice", "bob"] {
        people.done(&["gov", "vote", &proposal, "yes", "--key", key]);
    }
    wait_until("the proposal is executed", DUE_MAX, || {
        let shown = people.json(&["gov", "show", &proposal]);
        if shown["status"] == "Executed" { Ok(()) } else { Err(shown.to_string()) }
    });
    let third = unpaid(people, "three");
    let before = people.balance(&third.key);
    people.done(&words(&claim(people, &third, &third.key)));
    wait_until("the undisputed claim is paid", DUE_MAX, || {
        let record = record(people, &third.escrow);
        if record["status"] == "paid" { Ok(()) } else { Err(record.to_string()) }
    });
    assert!(people.balance(&third.key) > before);
    assert!(people.done(&["market", "claim", "list"]).contains("No claim is undecided"));
}

pub(crate) fn only_opener_can_cancel_task(people: &People<'_>) {
    let opened = people.json(&["task", "open", "hello", "--key", "alice"]);
    let cancel = |key| ["task", "cancel", opened["escrow"].as_str().unwrap(), "--key", key];
    people.refused(&cancel("bob"), "escrow");
    assert!(people.done(&cancel("alice")).contains("unpaid funds are refunded at"));
}

/// A WebAssembly module that loads but traps when it runs: `alloc` returns 1024, and `run` executes `unreachable`.
const TRAPS: &[u8] = b"\0asm\x01\0\0\0\
    \x01\x0c\x02\x60\x01\x7f\x01\x7f\x60\x02\x7f\x7f\x01\x7e\
    \x03\x03\x02\x00\x01\
    \x05\x03\x01\x00\x01\
    \x07\x18\x03\x06memory\x02\x00\x05alloc\x00\x00\x03run\x00\x01\
    \x0a\x0b\x02\x05\x00\x41\x80\x08\x0b\x03\x00\x00\x0b";

pub(crate) fn failed_task_is_cancelled_automatically(people: &People<'_>) {
    let module = people.home.join("traps.wasm");
    std::fs::write(&module, TRAPS).unwrap();
    let answer = people.run(&["task", "run", module.to_str().unwrap(), "--key", "alice"]);
    assert!(answer.code != Some(0) && answer.stderr.contains("cancelled, unpaid funds"), "{answer:?}");
    let escrow = answer.stderr.split_whitespace().skip_while(|word| *word != "escrow").nth(1).unwrap().parse().unwrap();
    wait_until("nothing is locked any more", DUE_MAX, || {
        let seen = people.mesh.api(1).escrow(&escrow).map_err(|error| error.to_string())?.escrow;
        if seen.locked == Uftns(0) { Ok(()) } else { Err(format!("{seen:?}")) }
    });
}
