//! Checks that the README and the tutorial show no command that their tests do not run.

use mesh30k_tests::guide::{Commands, blocks};
use mesh30k_tests::readme::{FIRST_ANSWER, GOVERN, README, TEST_NETWORK, section};

use super::{ASK, CONNECT, FIRST_TASK, INSTALL, TUTORIAL};

/// The command that no test can run, because it runs the tests.
const TEST_RUNNER: &str = "make test";

/// Returns the commands of a page that are not in one of the `tested` parts, and all code in other
/// than `sh` blocks that looks like a command. The tutorial's commands count as tested.
fn untested(page: &str, tested: &[&str]) -> Vec<String> {
    let scripts: Vec<String> = tested
        .iter()
        .map(|part| Commands::of(part).script())
        .collect();
    let tutorial = Commands::of(TUTORIAL).script();
    let run: Vec<&str> = scripts
        .iter()
        .chain([&tutorial])
        .flat_map(|script| script.lines())
        .chain([TEST_RUNNER])
        .collect();
    let is_command = |code: &&str| code.contains("mesh30k ") || code.contains("make ");
    let is_run = |code: &str| run.iter().any(|line| line.starts_with(code));
    let prose = || page.split("```").step_by(2).flat_map(str::lines);

    let shown = Commands::of(page).script();
    let in_sh_blocks = shown.lines().filter(|line| !run.contains(line));
    let other_blocks = blocks(page).filter(|(language, _)| *language != "sh");
    let in_other_blocks = other_blocks
        .flat_map(|(_, text)| text.lines())
        .filter(is_command);
    let indented = prose().filter_map(|line| line.strip_prefix("    "));
    let spans = prose().flat_map(|line| line.split('`').skip(1).step_by(2));
    let in_sentences = spans.filter(is_command).filter(|code| !is_run(code));
    in_sh_blocks
        .chain(in_other_blocks)
        .chain(indented)
        .chain(in_sentences)
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_command_is_run_by_a_test() {
    let mut found = untested(
        README,
        &[
            INSTALL,
            FIRST_ANSWER,
            CONNECT,
            FIRST_TASK,
            ASK,
            TEST_NETWORK,
            GOVERN,
        ]
        .map(section),
    );
    found.extend(untested(TUTORIAL, &[TUTORIAL]));
    assert!(
        found.is_empty(),
        "put these into an `sh` block of a tested section: {found:#?}"
    );
}

#[test]
fn untested_command_is_found_in_every_notation() {
    let tested = "Run `mesh30k doctor`:\n```sh\nmesh30k doctor --json  # a comment\n```\n";
    assert!(untested(tested, &[tested]).is_empty());
    for addition in [
        "```sh\nmake book\n```",
        "```bash\nmake book\n```",
        "    make book",
        "Run `make book`.",
    ] {
        assert_eq!(
            untested(&format!("{tested}\n{addition}\n"), &[tested]),
            ["make book"],
            "{addition}"
        );
    }
}
