//! Help texts, shell completions and manual pages.

use mesh30k_tests::cli::Shell;

#[test]
fn every_command_help_has_example() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    let mut open = vec![Vec::new()];
    let mut leaves = Vec::new();
    let mut without = Vec::new();
    while let Some(command) = open.pop() {
        let words: Vec<&str> = command
            .iter()
            .map(String::as_str)
            .chain(["--help"])
            .collect();
        let answer = shell.run(&words);
        assert_eq!(
            (answer.code, answer.stderr.as_str()),
            (Some(0), ""),
            "{words:?}"
        );
        let below = subcommands(&answer.stdout);
        if below.is_empty() {
            if !answer.stdout.contains("Example") {
                without.push(command.join(" "));
            }
            leaves.push(command.join(" "));
        }
        open.extend(
            below
                .into_iter()
                .map(|name| [command.clone(), vec![name]].concat()),
        );
    }
    assert!(
        leaves.len() >= 25,
        "the walk found few commands: {leaves:?}"
    );
    for wanted in [
        "join",
        "doctor",
        "node init",
        "testnet up",
        "event cascade",
        "wallet verify",
        "gov vote",
        "freeze",
        "run",
    ] {
        assert!(
            leaves.iter().any(|leaf| leaf == wanted),
            "`{wanted}` is not among {leaves:?}"
        );
    }
    assert!(without.is_empty(), "without an example: {without:?}");
}

/// Returns the subcommand names in a help text, except `help`.
fn subcommands(help: &str) -> Vec<String> {
    let lines = help
        .lines()
        .skip_while(|line| !line.starts_with("Usage:"))
        .take_while(|line| !["Arguments:", "Options:"].contains(line));
    // Wrapped descriptions are indented more deeply than names.
    let names = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

#[test]
fn help_lists_exit_codes() {
    let home = tempfile::tempdir().unwrap();
    let help = Shell::new(home.path()).run(&["--help"]).stdout;
    for code in [
        "0 success",
        "1 failure",
        "2 usage error",
        "3 no node reachable",
        "4 refused",
    ] {
        assert!(help.contains(code), "`{code}` is not in:\n{help}");
    }
}

#[test]
fn release_completions_and_man_pages_work() {
    let home = tempfile::tempdir().unwrap();
    let share = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/release/share.sh");
    let tab = ". bash-completion/completions/mesh30k.bash; COMP_WORDS=(mesh30k event casc) \
        COMP_CWORD=2; _mesh30k mesh30k casc event; echo ${COMPREPLY[*]}";
    let answer = Shell::new(home.path())
        .paste("tab", &format!("'{share}' mesh30k .; bash -c '{tab}'"))
        .ended();
    assert_eq!(answer.stdout, "cascade\n", "{answer:?}");
    let page =
        std::fs::read_to_string(home.path().join("man/man1/mesh30k-event-cascade.1")).unwrap();
    assert!(page.contains(".nf\nExample"), "{page}");
}
