//! The launched network of each release opens whole, and keeps working.
//!
//! `tests/fixtures/generate-network.sh` records it. What the release itself printed is the oracle.
//! All clocks are set to two hours after the recording, so that the fixtures never age.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_runtime::clock;
use mesh30k_tests::clock::FakeClock;
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::{check_nothing_was_repaired, fixtures, saved, unpack};

const DIR: &str = "data/mesh30k/harbour-testnet";
const SINCE_RECORDING_S: i64 = 2 * 3_600;
const FTNS: u64 = 1_000_000;

/// The founder and the second member of a recorded network.
struct Network {
    fay: Member,
    max: Member,
    clock: FakeClock,
}

impl Network {
    fn unpack(archive: &Path) -> Self {
        let fay = unpack(archive, "fay");
        let clock = FakeClock::new(fay.shell.home().join("clock"));
        let recorded_s = fay
            .shell
            .home()
            .join("ledger.jsonl")
            .metadata()
            .unwrap()
            .mtime();
        let now_s = (clock::system_ms() / 1_000).cast_signed();
        clock.set(recorded_s + SINCE_RECORDING_S - now_s);
        Self {
            fay: on_clock(fay, &clock),
            max: on_clock(unpack(archive, "max"), &clock),
            clock,
        }
    }

    fn start(&mut self) {
        let address = format!("/ip4/127.0.0.1/tcp/{}", self.fay.p2p_port);
        let flags =
            format!("--dir {DIR} --set p2p.announce={address} --set network.publish=127.0.0.1:0");
        join(&mut self.fay, &flags);
        // Only the start migrates a directory, and the identity is read from it.
        self.fay.prints("node identity", "peer");
        let flags = format!("--dir {DIR} {}", self.bootstrap_flag());
        join(&mut self.max, &flags);
        self.fay.wait_ready();
        self.max.wait_ready();
    }

    fn bootstrap_flag(&self) -> String {
        let identity = query(&self.fay, "node identity");
        let peer = identity["peer"].as_str().unwrap();
        format!(
            "--set network.bootstrap=/ip4/127.0.0.1/tcp/{}/p2p/{peer}",
            self.fay.p2p_port
        )
    }

    /// Returns what the release has printed.
    fn printed(&self, name: &str) -> Value {
        let path = self.fay.shell.home().join(format!("printed/{name}.json"));
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    /// Returns the first release's scheduled payments, which are refunded.
    fn scheduled_uftns(&self, name: &str) -> u64 {
        let has_schedule = self.printed(&format!("history-{name}"))[0]["operation"] == "schedule";
        if has_schedule { 15 * FTNS } else { 0 }
    }

    /// Checks an account on both nodes. Since the recording, it may only have paid fees, and have
    /// received block rewards and `income_uftns`.
    fn check_account(&self, name: &str, income_uftns: u64) {
        let account = saved(&self.fay, name);
        let old = self.printed(&format!("balance-{name}"));
        let old_transactions = transactions(&self.printed(&format!("history-{name}")));
        let expected = number(&old["balance_uftns"])
            + old["locked_earnings_uftns"].as_u64().unwrap_or(0)
            + self.scheduled_uftns(name)
            + income_uftns;

        for member in [&self.fay, &self.max] {
            wait_until(name, OUTCOME_TIMEOUT, || {
                let history = query(member, &format!("wallet history {account} --limit 100"));
                let new = query(member, &format!("wallet balance {account}"));
                let change = fees_and_rewards_after(&history, number(&old["height"]));
                if number(&new["balance_uftns"]) != expected.saturating_add_signed(change) {
                    return Err(format!("expected {expected} and {change}: {new} {history}"));
                }

                assert_eq!(new["staked_uftns"], old["staked_uftns"]);
                let new_transactions = transactions(&history);
                for (id, transaction) in &old_transactions {
                    assert_contains(&new_transactions[id], transaction);
                }
                Ok(())
            });
        }
    }

    fn check_ledger(&self) {
        // The stream pays its last two instalments, and the open vote misses its quorum.
        self.fay
            .prints("gov show 2 --json", r#""status":"Defeated""#);
        self.check_account("cold", 20 * FTNS);
        for name in ["alice", "max", "fay"] {
            self.check_account(name, 0);
        }

        let old = self.printed("proposals");
        let new = query(&self.fay, "gov list");
        assert_eq!(old["proposals"][0]["status"], "Active");
        assert_contains(&new["proposals"][1], &old["proposals"][1]);
        assert_eq!(new["proposals"][0]["title"], old["proposals"][0]["title"]);
        assert_eq!(new["proposals"][0]["tally"]["voters"], 1);
        assert_contains(&query(&self.fay, "gov votes 1"), &self.printed("votes"));

        let stake = query(&self.max, "wallet stake show");
        assert_contains(&stake["record"], &self.printed("stake")["record"]);
        let listings = query(&self.max, "market list");
        let listing = &self.printed("listings")["rows"][0];
        assert_contains(&listings["rows"][0]["record"], &listing["record"]);
    }

    fn check_own_state(&self) {
        let mut tasks = self.printed("tasks");
        for task in tasks.as_array_mut().unwrap() {
            task.as_object_mut().unwrap().remove("version");
        }
        assert_contains(&query(&self.fay, "task list"), &tasks);

        for (task, result) in [("agent", "PAID"), ("job", "computed")] {
            let command = format!("task result {}", saved(&self.fay, task));
            assert_eq!(self.fay.shell.run_ok(&command), result);
        }
        self.fay.prints("chat transcript notes", "w0 w1 w2");
        for member in [&self.fay, &self.max] {
            check_nothing_was_repaired(member, &dir(member));
        }
    }

    fn check_new_payment(&self) {
        self.fay
            .shell
            .run_ok("wallet send 2 cold --key alice --passphrase-file passphrase.txt");
        self.check_account("cold", 22 * FTNS);
    }
}

fn on_clock(mut member: Member, clock: &FakeClock) -> Member {
    member.shell = clock.apply_to(member.shell);
    member
}

fn dir(member: &Member) -> PathBuf {
    member.shell.home().join(DIR)
}

fn join(member: &mut Member, flags: &str) {
    let line = format!(
        "join {flags} --listen /ip4/127.0.0.1/tcp/{} --api-listen 127.0.0.1:{}",
        member.p2p_port, member.api_port
    );
    member.node = Some(member.shell.start(&Vec::from_iter(line.split(' '))));
}

fn query(member: &Member, command: &str) -> Value {
    serde_json::from_str(&member.shell.run_ok(&format!("{command} --json"))).unwrap()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

/// Returns the transactions of a history by id, in a form that does not depend on the release.
fn transactions(history: &Value) -> BTreeMap<String, Value> {
    // The first release printed a list of transactions. Later ones print the changes of the balance.
    let all: Vec<&Value> = match history.as_array() {
        Some(list) => list.iter().collect(),
        None => rows(history)
            .map(|row| &row["transaction"])
            .filter(|it| !it.is_null())
            .collect(),
    };
    all.into_iter()
        .map(|it| (it["id"].to_string(), facts(it)))
        .collect()
}

fn facts(transaction: &Value) -> Value {
    let mut facts = json!({});
    for name in ["height", "account", "nonce", "fee_uftns"] {
        facts[name] = transaction[name].clone();
    }
    if let Some(memo) = transaction
        .get("memo")
        .or(transaction["payment"].get("memo"))
    {
        facts["memo"] = memo.clone();
    }
    facts
}

fn rows(history: &Value) -> impl Iterator<Item = &Value> {
    history["rows"].as_array().unwrap().iter()
}

/// Returns what the blocks above `height` have added in fees and block rewards. The nodes announce
/// their new addresses, and the founder sponsors that.
fn fees_and_rewards_after(history: &Value, height: u64) -> i64 {
    rows(history)
        .filter(|row| row["reason"] == "fee" || row["reason"] == "block-reward")
        .filter(|row| row["height"].as_u64() > Some(height))
        .map(|row| row["amount_uftns"].as_i64().unwrap())
        .sum()
}

/// Asserts that `new` has all the values of `old`. Its objects may have more fields.
#[track_caller]
fn assert_contains(new: &Value, old: &Value) {
    assert!(contains(new, old), "{new}\nlacks a value of\n{old}");
}

fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, old)| contains(&new[name], old))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn network_of_each_release_keeps_its_data_and_takes_a_payment_a_task_a_vote_and_a_member() {
    for archive in fixtures("network.tar.gz") {
        let mut network = Network::unpack(&archive);
        network.start();

        // The newcomer has only the release's network file.
        let mut newcomer = on_clock(Member::new("new"), &network.clock);
        let file = network.fay.shell.home().join("network.json");
        let flags = format!("{} --agents 1 {}", file.display(), network.bootstrap_flag());
        join(&mut newcomer, &flags);

        network.check_ledger();
        network.check_own_state();
        network.check_new_payment();
        let Network { fay, max, .. } = &network;
        fay.prints("mesh find --capability attached", "shout");
        let task = fay.shell.run_ok("run shout --detach --text again");
        assert_eq!(
            fay.shell.run_ok(&format!("task wait {}", task.trim())),
            "AGAIN"
        );
        fay.shell.run_ok("gov propose text Later");
        fay.shell.run_ok("gov vote 3 yes");
        max.prints("gov show 3 --json", r#""status":"Executed""#);
        network.check_account("max", FTNS / 4);

        newcomer.wait_ready();
        let balance = query(&newcomer, &format!("wallet balance {}", saved(fay, "cold")));
        assert!(number(&balance["balance_uftns"]) >= 30 * FTNS);
    }
}

#[test]
fn founders_backup_and_export_of_each_release_are_readable() {
    for archive in fixtures("network.tar.gz") {
        let mut network = Network::unpack(&archive);
        let shell = &network.fay.shell;
        shell.run_ok("node init --network network.json --dir imported");
        shell.run_ok("node import ledger.jsonl --dir imported");

        fs::remove_dir_all(dir(&network.fay)).unwrap();
        shell.run_ok("node restore fay.backup --passphrase-file passphrase.txt --keep all");
        network.start();
        network.check_ledger();
        network.check_own_state();
        network.check_new_payment();
    }
}
