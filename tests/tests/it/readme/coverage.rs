//! Checks that the README and the tutorial show no command that their tests do not run.

use mesh30k_tests::guide::{Commands, blocks};
use mesh30k_tests::readme::{GOVERN, README, TEST_NETWORK, section};

use super::{CONNECT, DEMO, INSTALL, TUTORIAL};

/// Returns the commands of a page that are not in an `sh` block of its `tested` parts.
fn untested(page: &str, tested: &[&str]) -> Vec<String> {
    let script = Commands::of(&tested.concat()).script();
    let mut run: Vec<&str> = script.lines().collect();
    run.push(DEMO);

    let shown = Commands::of(page).script();
    let in_sh_blocks = shown.lines().filter(|line| !run.contains(line));
    let in_sentences = spans_with_arguments(page)
        .filter(|span| !run.iter().any(|command| command.starts_with(span)));
    in_sh_blocks
        .chain(in_other_blocks(page))
        .chain(in_sentences)
        .map(str::to_owned)
        .collect()
}

/// Returns the lines outside fenced blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the inline code that has several words. One word is the name of something.
fn spans_with_arguments(page: &str) -> impl Iterator<Item = &str> {
    prose(page)
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .filter(|span| span.contains(' '))
}

/// Returns the code of the blocks that no test reads. A `text` block is sample output, so only its
/// lines that name one of our programs count.
fn in_other_blocks(page: &str) -> Vec<&str> {
    let mut code: Vec<&str> = prose(page)
        .filter_map(|line| line.strip_prefix("    "))
        .collect();
    for (language, text) in blocks(page) {
        match language {
            "sh" => {}
            "text" => code.extend(
                text.lines()
                    .filter(|line| line.contains("mesh30k ") || line.contains("make ")),
            ),
            _ => code.extend(text.lines()),
        }
    }
    code
}

#[test]
fn every_command_is_run_by_a_test() {
    let sections = [INSTALL, CONNECT, TEST_NETWORK, GOVERN].map(section);
    let mut found = untested(README, &sections);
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
    for (command, addition) in [
        ("make book", "```sh\nmake book\n```"),
        ("make book", "```bash\nmake book\n```"),
        ("make book", "```text\nmake book\n```"),
        ("make book", "    make book"),
        ("make book", "Run `make book`."),
        ("git pull", "```bash\ngit pull\n```"),
        ("node stop", "Run the subcommand `node stop`."),
    ] {
        assert_eq!(
            untested(&format!("{tested}\n{addition}\n"), &[tested]),
            [command],
            "{addition}"
        );
    }
}
