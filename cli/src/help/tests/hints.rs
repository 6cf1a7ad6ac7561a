//! Tests the hints in the error messages that a user sees.

use clap::CommandFactory as _;

use crate::Cli;
use crate::help::{hint, visible_commands};

/// Returns a function from a command line to its hint, which is empty if there is none.
fn hinter() -> impl FnMut(&str) -> String {
    let root = Cli::command();
    let mut parser = root.clone().no_binary_name(true);
    move |line| {
        let words: Vec<_> = line.split(' ').collect();
        let Err(error) = parser.try_get_matches_from_mut(&words) else {
            return String::new();
        };
        let message = hint::added(error, &root, &words).to_string();
        message
            .lines()
            .filter_map(|line| line.trim().strip_prefix("tip: "))
            .collect()
    }
}

#[test]
fn hint_names_the_intended_command() {
    let mut hint_for = hinter();
    for (typed, meant) in [
        ("balance alice", "wallet balance"),
        ("--api localhost --json balance alice", "wallet balance"),
        ("help balance", "wallet balance"),
        ("backup --help", "node backup"),
        ("late", "doctor late"),
        ("wallet key new bob", "wallet key add"),
        ("chat delete trip", "chat remove"),
        ("gov freeze", "gov propose freeze"),
        ("gov validators", "gov info validators"),
        ("gov enact 3", "gov signal enact"),
        ("backup", "node backup"),
        ("mesh invite", "invite"),
        ("list tasks", "task list"),
        ("task ls", "task list"),
        ("stauts", "status"),
        ("balanse", "wallet balance"),
    ] {
        assert_eq!(
            hint_for(typed),
            format!("did you mean `mesh30k {meant}`?"),
            "{typed}"
        );
    }
    assert_eq!(hint_for("node backup --output=a"), "did you mean `--out`?");
    assert!(
        hint_for("gov propose Faster voting_ms=1").starts_with("choose one of parameters, text")
    );
    assert!(hint_for("logs").contains("`mesh30k node logs`"));
    assert_eq!(hint_for("xyzzy"), "");
}

#[test]
fn doubled_letter_is_corrected_in_every_command() {
    let mut hint_for = hinter();
    for (name, _) in visible_commands(&Cli::command()) {
        let hint = hint_for(&format!("{name}{} trip", name.chars().last().unwrap()));
        assert!(
            hint.contains(&format!("`mesh30k {name}`")),
            "{name}: {hint}"
        );
    }
}
