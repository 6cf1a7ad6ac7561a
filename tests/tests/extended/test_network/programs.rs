//! A founder publishes programs, and a newcomer runs them by name.

use std::fs;

use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

use super::{PARAMETERS, Person, READY};

/// Publishes the example `toolbox` as `python`, with a data file that contains `version`. Returns
/// the listing's id.
fn publish(person: &Person, version: &str) -> String {
    let home = person.shell.home();
    fs::create_dir_all(home.join(version).join("lib")).unwrap();
    fs::copy(
        home.join("toolbox.wasm"),
        home.join(version).join("python.wasm"),
    )
    .unwrap();
    fs::write(home.join(version).join("lib/version"), version).unwrap();
    person
        .shell
        .run_ok(&format!("market offer program {version} --name python"))
        .trim()
        .to_owned()
}

/// Waits until `mesh30k run PROGRAM` prints the version, or an error, that contains `expected`.
#[track_caller]
fn runs(person: &Person, program: &str, expected: &str) {
    wait_until(expected, OUTCOME_TIMEOUT, || {
        let answer = person
            .shell
            .run(&["run", program, "--local", "--", "cat", "/lib/version"]);
        let said = if answer.code == Some(0) {
            &answer.stdout
        } else {
            &answer.stderr
        };
        assert!(
            !answer.stdout.contains("forged") || expected == "forged",
            "{answer:?}"
        );
        if unwrapped(said).contains(expected) {
            Ok(())
        } else {
            Err(format!("{answer:?}"))
        }
    });
}

#[test]
fn newcomer_runs_the_operators_programs_by_name() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, newcomer] = ["ana", "ben"].map(|name| {
        let person = Person::new(&root.path().join(name), &mut ports);
        Person {
            shell: person.shell.with_wasi_programs(),
            ..person
        }
    });
    let public = format!("--set network.publish=127.0.0.1:{}", ports.free().unwrap());
    let server = founder.starts(&format!(
        "mesh30k network launch harbour --address 127.0.0.1 {PARAMETERS} {public}"
    ));
    server.wait_for(READY);
    publish(&founder, "first");
    founder
        .shell
        .run_ok("market offer program toolbox.wasm --name tools");

    let said = server.said();
    let node = newcomer.starts(
        said.lines()
            .find(|line| line.trim().starts_with("mesh30k join http"))
            .unwrap(),
    );
    node.wait_for(READY);
    let said = unwrapped(&node.said());
    for words in [
        "ok hosts",
        "ok programs python, tools",
        "ok balance",
        "mesh30k run python -- --help",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert_eq!(
        newcomer
            .shell
            .run_ok("run python --remote -- cat /lib/version"),
        "first"
    );
    assert_eq!(
        newcomer.shell.run_ok("run tools --text hello -- upper"),
        "HELLO"
    );

    // The founder's host needs no probation. All eight parts are checked once in 16^8 runs.
    let words: Vec<&str> = "run tools --remote --array 1-8 -- echo {index}"
        .split(' ')
        .collect();
    let rented = newcomer.shell.run(&words);
    assert!(
        rented.code == Some(0) && unwrapped(&rented.stderr).contains("not verified"),
        "{rented:?}"
    );

    // A stranger's newer listing needs its publisher. The founder can replace a program, and go
    // back.
    publish(&newcomer, "forged");
    runs(
        &newcomer,
        &format!("python@{}", newcomer.account().account),
        "forged",
    );
    runs(&newcomer, "python", "first");
    publish(&founder, "second");
    runs(&newcomer, "python", "second");
    let listing = publish(&founder, "first");
    runs(&newcomer, "python", "first");

    // The bare name passes to the next operator.
    newcomer.follows("wallet key add operator", &[]);
    let key: Value =
        serde_json::from_str(&newcomer.shell.run_ok("wallet key show operator --json")).unwrap();
    let field = |name: &str| key[name].as_str().unwrap();
    let replace = format!(
        "gov propose operators --remove node --add {} --threshold 1",
        field("public_key")
    );
    founder.shell.run_ok(&replace);
    founder.shell.run_ok("gov vote 1 yes");
    founder
        .shell
        .run_ok(&format!("wallet send 10 {}", field("account")));
    runs(
        &newcomer,
        "python",
        &format!("write python@{}", founder.account().account),
    );
    newcomer.follows("market buy LISTING", &[("LISTING".to_owned(), listing)]);
    runs(&newcomer, "python", "first");
}
