//! The founder of a test network loses a file or the whole disk.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::types::{ProposalId, Uftns};
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, unwrapped};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use tempfile::TempDir;

use super::{Person, READY};

/// A test network with one stranger, and a backup of the founder's node.
struct Network {
    founder: Person,
    stranger: Person,
    server: Option<Background>,
    laptop: Option<Background>,
    _root: TempDir,
}

impl Network {
    fn launch() -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut ports = Ports::default();
        let [founder, stranger] =
            ["ana", "ben"].map(|name| Person::new(&root.path().join(name), &mut ports));
        let server = founder.starts(&format!(
            "mesh30k network launch harbour --address 127.0.0.1 --parameter voting_ms=5s \
             --parameter timelock_ms=0s --set network.publish=127.0.0.1:{}",
            ports.free().unwrap()
        ));
        server.wait_for(READY);
        let said = server.said();
        let laptop = stranger.starts(
            said.lines()
                .map(str::trim)
                .find(|it| it.starts_with("mesh30k join"))
                .unwrap(),
        );
        laptop.wait_for(READY);
        founder.shell.run_ok("node backup --out node.backup");
        Self {
            founder,
            stranger,
            server: Some(server),
            laptop: Some(laptop),
            _root: root,
        }
    }

    fn server_dir(&self) -> PathBuf {
        self.founder
            .shell
            .home()
            .join("data/mesh30k/harbour-testnet")
    }

    /// Pays the stranger, and returns the balance that the stranger's node then shows.
    #[track_caller]
    fn pay_stranger(&self) -> Uftns {
        let before = self.stranger.account();
        self.founder
            .shell
            .run_ok(&format!("wallet send 5 {}", before.account));
        wait_until(
            "the stranger sees the payment",
            OUTCOME_TIMEOUT,
            || match self.stranger.account().balance_uftns {
                balance if balance.0 > before.balance_uftns.0 + Uftns::ftns(4).0 => Ok(balance),
                balance => Err(balance.to_string()),
            },
        )
    }

    /// Checks that the stranger's node keeps its `balance` until its owner accepts the restart.
    fn stranger_accepts(&mut self, balance: Uftns) {
        status_says(&self.stranger, "run `mesh30k node recover --accept`");
        assert_eq!(self.stranger.account().balance_uftns, balance);
        self.stranger.shell.run_ok("node recover --accept --yes");
        self.laptop.take().unwrap().ended();
        self.laptop = Some(self.stranger.starts("mesh30k join"));
        self.laptop.as_ref().unwrap().wait_for(READY);
        assert!(self.stranger.account().balance_uftns < balance);
        self.pay_stranger();
    }

    fn lose_disk_and_restore(&mut self) {
        self.server = None;
        fs::remove_dir_all(self.server_dir()).unwrap();
        self.founder
            .shell
            .run_ok("node restore node.backup --keep all");
        self.server = Some(self.founder.starts("mesh30k join"));
    }

    #[track_caller]
    fn wait_until_founder_votes(&self) {
        wait_until(
            "the founder votes",
            OUTCOME_TIMEOUT + Duration::from_secs(20),
            || match self.founder.client.status() {
                Ok(status) if status.leader.is_some() && status.leader == status.node => Ok(()),
                other => Err(format!("{other:?}")),
            },
        );
        self.server.as_ref().unwrap().wait_for(READY);
    }
}

#[track_caller]
fn status_says(person: &Person, words: &str) {
    wait_until(words, OUTCOME_TIMEOUT, || {
        let said = unwrapped(&person.shell.run(&["status"]).stdout);
        if said.contains(words) {
            Ok(())
        } else {
            Err(said)
        }
    });
}

#[test]
fn restored_founder_fetches_the_newest_blocks_and_continues() {
    let mut network = Network::launch();
    let after_backup = network.pay_stranger();
    network.lose_disk_and_restore();
    network.wait_until_founder_votes();
    assert!(network.pay_stranger() > after_backup);
    let output = network
        .stranger
        .shell
        .run_ok("run builtin:toolbox --host 1 --text restored -- upper");
    assert_eq!(output.trim(), "RESTORED");
}

/// The server stays behind the stranger, so block sync shows the fork to neither.
#[test]
#[ignore = "is slow: make soak"]
fn both_sides_name_the_fork_after_a_disk_snapshot_and_reunite() {
    let mut network = Network::launch();
    network.server = None;
    network.founder.shell.script_ok("cp -a data snapshot");
    network.server = Some(network.founder.starts("mesh30k join"));
    network.wait_until_founder_votes();
    let [.., after_snapshot] = [(); 8].map(|()| network.pay_stranger());
    network.laptop = None;
    network.server = None;
    network
        .founder
        .shell
        .script_ok("rm -r data && mv snapshot data");
    network.server = Some(network.founder.starts("mesh30k join"));
    network.wait_until_founder_votes();
    network.founder.shell.run_ok("wallet send 0.001 node:2");

    network.laptop = Some(network.stranger.starts("mesh30k join"));
    for side in [&network.founder, &network.stranger] {
        status_says(side, "the ledger has forked");
    }
    status_says(&network.founder, "`mesh30k node recover --force`");
    network.founder.shell.run_ok("node recover --force --yes");
    network.stranger_accepts(after_snapshot);
}

#[test]
#[ignore = "waits for three recoveries: make soak"]
fn founder_repairs_a_damaged_file_without_a_command() {
    let mut network = Network::launch();
    for name in ["signlog", "db/CURRENT"] {
        let before = network.pay_stranger();
        network.server = None;
        fs::write(network.server_dir().join(name), "").unwrap();
        network.server = Some(network.founder.starts("mesh30k join"));
        network.wait_until_founder_votes();
        assert!(network.pay_stranger() > before, "{name}");
    }
    // Any other node downloads the ledger again.
    network.laptop = None;
    fs::write(
        network
            .stranger
            .shell
            .home()
            .join("data/mesh30k/harbour-testnet/db/CURRENT"),
        "damaged",
    )
    .unwrap();
    network.laptop = Some(network.stranger.starts("mesh30k join"));
    network.laptop.as_ref().unwrap().wait_for(READY);
    network.pay_stranger();
}

#[test]
#[ignore = "waits for a recovery: make soak"]
fn node_that_missed_the_restore_keeps_its_final_blocks_until_its_owner_agrees() {
    let mut network = Network::launch();
    let after_backup = network.pay_stranger();
    network.laptop = None;
    network.lose_disk_and_restore();
    status_says(&network.founder, "run `mesh30k node recover`");
    network.founder.shell.run_ok("node recover --yes");

    network.laptop = Some(network.stranger.starts("mesh30k join"));
    network.stranger_accepts(after_backup);
}

#[test]
#[ignore = "waits for a vote and a recovery: make soak"]
fn old_backup_has_no_power_once_there_is_another_operator() {
    let mut network = Network::launch();
    network.stranger.shell.run_ok("wallet key add operator");
    let key: serde_json::Value = serde_json::from_str(
        &network
            .stranger
            .shell
            .run_ok("wallet key show operator --json"),
    )
    .unwrap();
    let key = key["public_key"].as_str().unwrap();
    network
        .founder
        .shell
        .run_ok(&format!("gov propose operators --add {key} --threshold 2"));
    network.founder.shell.run_ok("gov vote 1 yes");
    wait_until("the operators change", OUTCOME_TIMEOUT, || {
        match network.stranger.client.proposal(ProposalId(1)) {
            Ok(detail) if detail.row.status == ProposalStatus::Executed => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    network.lose_disk_and_restore();
    status_says(
        &network.founder,
        "operators must restart the chain in four steps",
    );
    let refused = network
        .founder
        .shell
        .run(&["node", "recover", "--force", "--yes"]);
    assert!(
        refused.code == Some(4) && unwrapped(&refused.stderr).contains("cannot recover"),
        "{refused:?}"
    );

    // Together, the operators can still do it.
    network.server = None;
    let order = network.founder.shell.home().join("order.json");
    network
        .founder
        .shell
        .run_ok("node recover state --out state.json");
    network
        .founder
        .shell
        .run_ok("node recover order --statement state.json --out order.json");
    for operator in [&network.founder, &network.stranger] {
        operator
            .shell
            .run_ok(&format!("node recover sign {}", order.display()));
    }
    network
        .founder
        .shell
        .run_ok("node recover apply order.json");
    network.server = Some(network.founder.starts("mesh30k join"));
    network.wait_until_founder_votes();
    network.pay_stranger();
}
