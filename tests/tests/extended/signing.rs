//! Dry runs, offline and multisig signing, files that share a nonce, and keys in ssh-agent.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mesh30k_client::ssh_agent::parse_public_key;
use mesh30k_client::transaction_file::{DraftOptions, TransactionFile};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::Uftns;
use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command, and checks its exit code and that its output contains `words`.
#[track_caller]
fn says(shell: &Shell, command: &str, code: i32, words: &str) -> CommandOutput {
    let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
    let has_words = answer.stdout.contains(words) || answer.stderr.contains(words);
    assert!(
        answer.code == Some(code) && has_words,
        "`{command}` must exit with {code} and say `{words}`: {answer:?}"
    );
    answer
}

#[track_caller]
fn json(shell: &Shell, command: &str) -> Value {
    serde_json::from_str(&shell.run_ok(&format!("{command} --json"))).unwrap()
}

#[track_caller]
fn balance(shell: &Shell, name: &str) -> u64 {
    json(shell, &format!("wallet balance {name}"))["balance_uftns"]
        .as_u64()
        .unwrap()
}

#[test]
fn dry_runs_and_files_work_end_to_end() {
    let home = tempfile::tempdir().unwrap();
    let mesh = start_mesh(None);
    let shell = Shell::of(home.path(), &mesh);
    dry_run_changes_nothing(home.path(), &mesh);
    offline_and_multisig_signing(&shell, &mesh);
    g4_files_that_share_a_nonce(&shell, &mesh);
}

#[test]
fn keys_in_ssh_agent_work_end_to_end() {
    let home = tempfile::tempdir().unwrap();
    for kind in ["ed25519", "rsa"] {
        let mut command = Command::new("ssh-keygen");
        command
            .args(["-q", "-N", "", "-t", kind, "-f"])
            .arg(home.path().join(kind));
        assert!(command.status().expect("this test needs OpenSSH").success());
    }
    let ssh_key = fs::read_to_string(home.path().join("ed25519.pub")).unwrap();
    agent_key_signs(home.path(), &start_mesh(Some(&ssh_key)));
}

/// Starts a mesh in which alice and the owner of `ssh_key` are operators too. Any two operators can
/// freeze.
fn start_mesh(ssh_key: Option<&str>) -> TestMesh {
    TestMesh::start_with(1, 1, 5, |layout| {
        let alice = layout.unlock("alice").unwrap().public();
        layout.genesis.operators.keys.push(alice);
        layout
            .genesis
            .operators
            .keys
            .extend(ssh_key.map(|text| parse_public_key(text).unwrap()));
        layout.genesis.operators.threshold = 2;
        layout.use_defaults(&[]).unwrap();
    })
}

fn dry_run_changes_nothing(home: &Path, mesh: &TestMesh) {
    let locked = Shell::of(home, mesh).with("MESH30K_PASSPHRASE", "not the passphrase");
    let state = || {
        let nonces = ["alice", "operator"].map(|name| {
            mesh.api(1)
                .account(&mesh.account(name))
                .unwrap()
                .pending_nonce
        });
        (
            nonces,
            mesh.status(1).unwrap().freezes.len(),
            mesh.layout().keys_dir().read_dir().unwrap().count(),
        )
    };
    let before = state();
    says(
        &locked,
        "wallet send 5 bob --key alice",
        1,
        "wrong passphrase",
    );
    for command in [
        "wallet send 5 bob --key alice",
        "wallet stake add 1 --role host --key alice",
        "wallet key rotate bob",
    ] {
        says(
            &locked,
            &format!("{command} --dry-run"),
            0,
            "nothing was changed",
        );
    }
    says(
        &locked,
        "gov propose text Charter --key alice --dry-run",
        0,
        "nothing was changed",
    );
    says(
        &locked,
        "freeze --reason drill --dry-run",
        0,
        "global frozen",
    );
    let row = json(&locked, "wallet send 5 bob --key alice --dry-run");
    assert!(
        row["succeeded"] == true && row["fee_uftns"].as_u64().unwrap() > 0,
        "{row}"
    );
    says(
        &locked,
        "wallet send 900000000 bob --key alice --dry-run",
        4,
        "would be rejected",
    );
    says(&locked, "event broadcast hello --dry-run", 2, "--dry-run");
    assert_eq!(state(), before);
}

fn offline_and_multisig_signing(shell: &Shell, mesh: &TestMesh) {
    // This machine knows no node, and has only carol's key.
    let home = shell.home().join("offline");
    fs::create_dir_all(home.join("keys")).unwrap();
    fs::rename(
        mesh.layout().keys_dir().join("carol.key.json"),
        home.join("keys/carol.key.json"),
    )
    .unwrap();
    let passphrase = fs::read_to_string(mesh.layout().passphrase_file()).unwrap();
    let offline = Shell::new(&home)
        .with("MESH30K_KEYS", "keys")
        .with("MESH30K_PASSPHRASE", passphrase.trim());
    let public = json(&offline, "wallet key show carol")["public_key"]
        .as_str()
        .unwrap()
        .to_owned();

    shell.run_ok(&format!("wallet key add cold --watch-only {public}"));
    says(shell, "wallet send 2 bob --key cold", 1, "--offline FILE");
    shell.run_ok("wallet send 2 bob --key cold --memo rent --offline pay.json");
    says(shell, "wallet tx submit pay.json", 4, "1 more must sign");
    says(
        shell,
        "wallet tx sign pay.json --key alice --yes",
        4,
        "does not control account",
    );
    says(
        &offline,
        "wallet tx sign ../pay.json",
        1,
        "nothing was signed",
    );
    says(
        &offline,
        "wallet tx sign ../pay.json --yes",
        0,
        &format!("Pay 2.000000 FTNS to {}", mesh.account("bob")),
    );
    let signed = fs::read_to_string(shell.home().join("pay.json")).unwrap();
    // The memo "rent" becomes "lent".
    fs::write(
        shell.home().join("forged.json"),
        signed.replace("72656e74", "6c656e74"),
    )
    .unwrap();
    says(shell, "wallet tx show forged.json", 4, "was changed after");
    says(
        shell,
        "wallet tx submit pay.json --dry-run",
        0,
        "nothing was changed",
    );
    says(shell, "wallet tx submit pay.json", 0, "final in block");

    shell.run_ok("wallet key add team --multisig alice,bob,cold --threshold 2");
    shell.run_ok("wallet send 10 team --key alice");
    // Only the first transaction reveals the account's keys, so send two.
    for (file, left) in [("first.json", 7), ("second.json", 4)] {
        shell.run_ok(&format!("wallet send 3 bob --key team --offline {file}"));
        says(
            shell,
            &format!("wallet tx sign {file} --key bob --yes"),
            0,
            "1 more must sign",
        );
        says(
            &offline,
            &format!("wallet tx sign ../{file} --yes"),
            0,
            "has all signatures",
        );
        shell.run_ok(&format!("wallet tx submit {file}"));
        assert_eq!(balance(shell, "team").div_ceil(1_000_000), left);
    }
}

/// The old code gave no warning, and told a later signer the same thing whether or not the command
/// was in force.
fn g4_files_that_share_a_nonce(shell: &Shell, mesh: &TestMesh) {
    let sign = |file: &str| {
        ["operator", "alice"]
            .map(|key| shell.run_ok(&format!("wallet tx sign {file} --key {key} --yes")))
    };
    shell.run_ok("freeze --scope sector:0 --reason older --offline b.json");
    let first = json(
        shell,
        "freeze --scope sector:0 --reason first --offline a.json",
    );
    let nonce = first["nonce"].as_u64().unwrap();
    let next = nonce + 1;
    says(
        shell,
        &format!("freeze --scope sector:0 --reason second --offline h.json --nonce {nonce}"),
        0,
        &format!("--nonce {next}"),
    );
    shell.run_ok(&format!(
        "thaw --scope sector:0 --reason over --offline c.json --nonce {next}"
    ));
    sign("c.json");
    says(
        shell,
        "wallet tx submit c.json",
        4,
        "must wait for earlier ones",
    );
    sign("a.json");
    says(shell, "wallet tx submit a.json", 0, "sector:0 frozen");
    says(shell, "wallet tx submit c.json", 0, "sector:0 thawed");
    says(
        shell,
        "wallet tx sign a.json --key alice --yes",
        4,
        "was already executed in block",
    );
    let id = json(shell, "wallet tx show a.json")["id"]
        .as_str()
        .unwrap()
        .to_owned();
    says(
        shell,
        "wallet tx sign b.json --key alice --yes",
        4,
        &format!("superseded and never took effect: freeze {id}"),
    );

    shell.run_ok("freeze --reason third --offline g.json");
    shell.run_ok("wallet send 2 bob --key operator --offline d.json");
    says(
        shell,
        "wallet send 1 bob --key operator",
        0,
        "supersedes the transfer in",
    );
    says(
        shell,
        "wallet tx sign d.json --key alice --yes",
        4,
        "superseded and never took effect: transfer",
    );
    assert_eq!(json(shell, "wallet tx show g.json")["state"], "open");

    // The CLI's shortest validity is a minute, so the library writes the file that expires.
    let policy = KeyPolicy::single(mesh.layout().unlock("bob").unwrap().public());
    let op = Operation::Transfer(Transfer {
        to: mesh.account("alice"),
        amount: Uftns(1),
        memo: String::new(),
    });
    let options = DraftOptions {
        valid_ms: Some(0),
        nonce: None,
    };
    let file =
        TransactionFile::draft(&mesh.api(1), policy.account(), &policy, op, options).unwrap();
    fs::write(shell.home().join("e.json"), file.text()).unwrap();
    wait_until("the file expires", TIMEOUT, || {
        match json(shell, "wallet tx show e.json") {
            shown if shown["state"] == "expired" => Ok(()),
            shown => Err(shown.to_string()),
        }
    });
    says(
        shell,
        "wallet tx sign e.json --key bob --yes",
        4,
        "expired at",
    );
}

fn agent_key_signs(home: &Path, mesh: &TestMesh) {
    let socket = home.join("agent.socket");
    let shell = Shell::of(home, mesh).with("SSH_AUTH_SOCK", socket.to_str().unwrap());
    let ssh_add = |options: &str| {
        let answer = shell
            .paste("ssh-add", &format!("exec ssh-add {options} ed25519"))
            .ended();
        assert_eq!(answer.code, Some(0), "{answer:?}");
    };
    let pay = "wallet send 1 bob --key token";
    says(
        &shell,
        "wallet key add old --ssh-agent rsa.pub",
        2,
        "ssh-rsa key",
    );
    shell.run_ok("wallet key add token --ssh-agent ed25519.pub");
    shell.run_ok("wallet send 5 token --key alice");
    says(
        &Shell::of(home, mesh).with("SSH_AUTH_SOCK", ""),
        pay,
        1,
        "SSH_AUTH_SOCK is not set",
    );
    says(&shell, pay, 1, "cannot reach ssh-agent");

    // The agent's confirmation program always says no.
    let start = r#"SSH_ASKPASS=false SSH_ASKPASS_REQUIRE=force DISPLAY=none exec ssh-agent -D -a "$SSH_AUTH_SOCK""#;
    let agent = shell.paste("ssh-agent", start);
    wait_until("the agent listens", TIMEOUT, || {
        UnixStream::connect(&socket)
            .map(drop)
            .map_err(|_| agent.said())
    });
    says(&shell, pay, 1, "does not hold the key `ssh-ed25519 AAAA");
    ssh_add("-c");
    says(&shell, pay, 1, "refused to sign");
    ssh_add("-d");
    ssh_add("-q");
    says(&shell, pay, 0, "final in block");
    says(&shell, "wallet key rotate token", 1, "is in ssh-agent");

    shell.run_ok("mesh breaker open sector:0 --reason drill --key token");
    shell.run_ok("freeze --reason drill --key token --offline f.json");
    for key in ["token", "alice"] {
        shell.run_ok(&format!("wallet tx sign f.json --key {key} --yes"));
    }
    says(&shell, "wallet tx submit f.json", 0, "global frozen");
}
