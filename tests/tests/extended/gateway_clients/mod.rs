//! Clients that use none of our code: the examples in `cli/examples/pay`, and a light client that
//! follows `docs/reference/transactions.md`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide::{self, Commands};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::tools::installed;

const HERE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/extended/gateway_clients"
);
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The timeout for all tests of `test_vectors.py`.
const TESTS_MAX: Duration = Duration::from_secs(300);

/// Copies the examples into the shell's home, and gives them the libraries of `.tools/checkers.sh`.
fn with_examples(shell: Shell) -> Shell {
    let tools = installed("checkers");
    for name in ["pay.py", "pay.js", "package.json"] {
        let example = Path::new(ROOT).join("cli/examples/pay").join(name);
        fs::copy(example, shell.home().join(name)).unwrap();
    }
    symlink(
        tools.join("node_modules"),
        shell.home().join("node_modules"),
    )
    .unwrap();

    let path = format!("{}/bin:{}", tools.display(), std::env::var("PATH").unwrap());
    shell
        .with("PATH", &path)
        .with("no_proxy", "127.0.0.1")
        .with("PYTHONDONTWRITEBYTECODE", "1")
}

#[test]
fn independent_clients_reproduce_the_vectors() {
    let home = tempfile::tempdir().unwrap();
    let shell = with_examples(Shell::new(home.path()));
    let tests = shell.paste("tests", &format!("exec python3 '{HERE}/test_vectors.py'"));
    let output = tests.ended_within(TESTS_MAX);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
}

#[test]
fn documented_commands_pay_through_a_gateway() {
    let page = fs::read_to_string(format!("{ROOT}/docs/reference/transactions.md")).unwrap();
    let mut commands = Commands::of(&page);
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start_with_gateways(1, 1, 6, |_| {});
    let shell = with_examples(guide::shell(home.path(), &mesh));
    let gateway = mesh.gateway_url(1);
    let fingerprint = &mesh.layout().genesis.hash().to_string()[..40];
    let recipient = KeyPolicy::single(SecretKey::from_seed([7; 32]).public()).account();
    let [python, javascript] = ["pay.py", "pay.js"].map(|name| {
        let (_install, pay) = commands.take(name).split_once(" && ").unwrap();
        pay.replace("GATEWAY", &gateway)
            .replace("FINGERPRINT", fingerprint)
            .replace("RECIPIENT", &recipient.to_string())
    });

    // Returns the line in which the light client gives the proven balance and payment.
    let pay_and_verify = |pay: &str| {
        let output = shell.script_ok(pay);
        let (id, result) = output.split_once('\n').unwrap();
        assert!(result.starts_with("final in block "), "{output}");
        shell.script_ok(&format!(
            "python3 '{HERE}/light_client.py' {gateway} {fingerprint} {recipient} {id}"
        ))
    };

    // A new key has no account until it is paid.
    shell.script_ok(commands.take("secrets"));
    let unfunded = shell.paste("unfunded", &javascript).ended();
    assert_eq!(unfunded.code, Some(1), "{unfunded:?}");
    let address = unfunded.stderr.split_whitespace().nth(1).unwrap();
    shell.script_ok(commands.take("wallet faucet"));
    shell.script_ok(&commands.take("wallet send").replace("ADDRESS", address));
    assert_eq!(
        pay_and_verify(&javascript),
        "balance 2500000, paid 2500000\n"
    );

    // The remaining commands move Alice's key out of the CLI, and in again.
    shell.script_ok(&commands.script());
    let copy = mesh.layout().unlock("copy").unwrap();
    let alice = mesh.layout().unlock("alice").unwrap();
    assert_eq!(copy.public(), alice.public());
    assert_eq!(pay_and_verify(&python), "balance 5000000, paid 2500000\n");

    let row = mesh.api(1).account(&recipient).unwrap();
    assert_eq!(row.balance_uftns.0, 5_000_000);
}
