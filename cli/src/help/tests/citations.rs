//! Checks the commands and options that any file of the repository cites against the parser.
//!
//! A citation may be incomplete and contain placeholders, so this checks names and not values:
//! subcommands, options, fixed choices, and words for which the command has no argument.

use std::fs;
use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};

use crate::help::find_option;

/// Paths that cite wrong or former names on purpose, are generated from checked sources, or are not
/// text.
const SKIPPED: [&str; 9] = [
    "CHANGELOG.md",
    "cli/src/help",
    "docs/reference/commands.md",
    "docs/openapi.json",
    "tests/fuzz/corpus",
    "names.txt",
    ".git",
    "target",
    "node_modules",
];
/// Code that passes arguments to the binary without naming it, in tests, benchmarks and the
/// dashboard.
const CALLS: [&str; 9] = [
    "run(",
    "ok(",
    "json(",
    "says(",
    "start(",
    "mesh(",
    "mesh30k(",
    "user_command(",
    ") => [",
];
/// Options of other programs that the documentation and the messages cite without their command.
const FOREIGN_OPTIONS: &str = "--batch-jobs --cap-add --cores --cpu-shares --delays --executor \
    --generate-hashes --grids --hash --install --jobs --llm-requests --locked --log-file --mean \
    --merge --mesh --media-path --new-session --now --path --rpc --scenario --skip \
    --slot-save-path --strategy --target --unit --user-unit --epochs --lora --reranking --threads \
    --dashboard-address --master-addr --memory-limit --nnodes --no-dashboard --node-rank \
    --no-same-owner --nthreads --git --sdm --script --system-site-packages --lead-ms --try \
    --servers-only";

/// Returns the parser, with the global options copied to every command.
fn built_parser() -> Command {
    let mut root = crate::Cli::command();
    root.build();
    root
}

/// Returns whether `word` can be a name in the command tree, and is not a placeholder, a number or
/// a path.
fn is_name(word: &str) -> bool {
    word.starts_with(char::is_lowercase) && word.chars().all(is_name_letter)
}

fn is_name_letter(letter: char) -> bool {
    letter.is_ascii_lowercase() || letter == '-'
}

/// Returns the name at the start of `text`.
fn leading_name(text: &str) -> &str {
    text.split(|letter| !is_name_letter(letter)).next().unwrap()
}

fn accepts(arg: &Arg, word: &str) -> bool {
    let choices = arg.get_possible_values();
    !is_name(word) || choices.is_empty() || choices.iter().any(|choice| choice.matches(word, false))
}

/// Returns the first of `words` that the parser does not know in its place.
fn rejected_word<'a>(root: &Command, words: &[&'a str]) -> Option<&'a str> {
    let mut command = root;
    let mut position = 0;
    let mut words = words
        .iter()
        .copied()
        .take_while(|word| leading_name(word) != "--")
        .peekable();
    while let Some(word) = words.next() {
        if word.starts_with('-') && word.contains(char::is_alphabetic) {
            let is_short = |arg: &&Arg| {
                arg.get_short()
                    .is_some_and(|short| word[1..].starts_with(short))
            };
            let option = find_option(command, leading_name(word))
                .or_else(|| command.get_arguments().find(is_short));
            let Some(option) = option else {
                return Some(word);
            };
            let takes_next = option.get_action().takes_values() && !word.contains('=');
            let value = words.next_if(|next| takes_next && !next.starts_with("--"));
            if value.is_some_and(|value| !accepts(option, value)) {
                return value;
            }
        } else if let Some(child) = command.find_subcommand(word) {
            command = child;
        } else if let Some(arg) = command
            .get_positionals()
            .filter(|arg| !arg.is_last_set())
            .nth(position)
        {
            if !accepts(arg, word) {
                return Some(word);
            }
            position += usize::from(arg.get_num_args().unwrap().max_values() == 1);
        } else if is_name(word) {
            return Some(word);
        } else if command.has_subcommands() {
            // A placeholder stands for the subcommand, so its options are unknown.
            return None;
        }
    }
    None
}

/// Returns whether a format string fills in a subcommand, as in `plan {next}`. No test could check
/// that name. A placeholder for the whole command is allowed.
fn has_formatted_subcommand(root: &Command, words: &[&str]) -> bool {
    let mut command = root;
    for (index, word) in words.iter().enumerate() {
        let Some(child) = command.find_subcommand(word) else {
            let needs_subcommand =
                command.has_subcommands() && command.get_positionals().next().is_none();
            return index > 0 && needs_subcommand && word.starts_with('{');
        };
        command = child;
    }
    false
}

/// Splits the command line at the start of `text` into words. Quoted text is one word.
fn shell_words(text: &str) -> Vec<&str> {
    let mut rest = text.lines().next().unwrap_or_default();
    let mut words = Vec::new();
    loop {
        rest = rest.trim_start_matches([' ', '[']);
        let length = match rest.chars().next() {
            Some(quote @ ('"' | '\'')) => rest[1..].find(quote).map_or(0, |end| end + 2),
            _ => rest
                .find(|letter| " `\"'”;()<>|&#".contains(letter))
                .unwrap_or(rest.len()),
        };
        let (word, after) = rest.split_at(length);
        let bare = word.trim_end_matches([',', '.', ':']);
        words.extend((!bare.is_empty()).then_some(bare));
        if bare != word || !after.starts_with(' ') {
            return words;
        }
        rest = after;
    }
}

/// Returns the words that a call passes, either in one string or as a list of strings.
fn call_words(text: &str) -> Vec<&str> {
    let text = text
        .trim_start()
        .trim_start_matches(['&', '['])
        .trim_start_matches("format!(")
        .trim_start();
    let Some(words) = text.strip_prefix(['"', '\'']).map(shell_words) else {
        return Vec::new();
    };
    if words.len() > 1 {
        return words;
    }
    let items = text.split([']', ')']).next().unwrap().split(',');
    items
        .map(|item| {
            item.trim()
                .strip_prefix(['"', '\''])
                .map_or("VALUE", |item| item.trim_end_matches(['"', '\'']))
        })
        .collect()
}

/// Returns the command lines that a file cites, without the name of the program.
fn cited_commands<'a>(root: &Command, path: &str, text: &'a str) -> Vec<Vec<&'a str>> {
    let is_command = |words: &Vec<&str>| {
        words
            .first()
            .is_some_and(|word| root.find_subcommand(word).is_some())
    };
    let mut cited = Vec::new();
    for (start, program) in text.match_indices("mesh30k ") {
        let before = &text[..start];
        let words = shell_words(&text[start + program.len()..]);
        let is_noun = before
            .trim_end_matches("exec ")
            .strip_suffix(' ')
            .is_some_and(|it| it.ends_with(char::is_alphabetic));
        let is_code = before.ends_with(['`', '(']) || before.matches("```").count() % 2 == 1;
        // Hashes and file formats have tags that start with the project's name.
        let is_derived = before.strip_suffix('"').is_some_and(|call| {
            ["derive(", "keyed("]
                .iter()
                .any(|it| call.trim_end().ends_with(it))
        });
        let is_tag =
            before.ends_with("b\"") || is_derived || matches!(words[..], [.., "v1" | "v2" | "v3"]);
        let has_option = words.iter().any(|word| word.starts_with("--"));
        if !is_tag
            && if is_noun {
                is_command(&words) && has_option
            } else {
                is_code || is_command(&words)
            }
        {
            cited.push(words);
        }
    }
    // In JavaScript, backticks delimit strings and not code.
    if !path.ends_with(".js") {
        let spans = text
            .lines()
            .flat_map(|line| line.split('`').skip(1).step_by(2));
        cited.extend(
            spans
                .map(shell_words)
                .filter(|words| words.len() > 1)
                .filter(is_command),
        );
    }
    let calls = CALLS.iter().flat_map(|call| text.split(call).skip(1));
    cited.extend(calls.map(call_words).filter(is_command));
    cited
}

/// Returns the options that a page, a help text or a message cites, with or without a command.
fn cited_options<'a>(path: &str, text: &'a str) -> Vec<&'a str> {
    let is_product =
        (path.contains("/src/") || path.contains("/sdk/")) && !path.starts_with("test");
    let markers: &[&str] = match is_product {
        true => &["`--", " --"],
        false if path.ends_with(".md") => &["`--"],
        false => &[],
    };
    // Module comments contain diagrams and cargo commands.
    let lines = text.lines().filter(|line| !line.starts_with("//!"));
    let in_line = |line: &'a str| {
        markers
            .iter()
            .flat_map(move |marker| line.match_indices(marker))
            .map(move |(at, _)| leading_name(&line[at + 1..]))
    };
    lines
        .flat_map(in_line)
        .filter(|option| is_name(&option[2..]))
        .collect()
}

/// Returns one message for each stale citation in a file.
fn stale_citations(root: &Command, path: &str, source: &str) -> Vec<String> {
    let product = source.split("\nmod tests {").next().unwrap();
    let joined: String = product.split("\\\n").map(str::trim_start).collect();
    let text = joined.replace("\\n", "\n").replace("\\\"", "\"");
    let mut stale = Vec::new();
    for words in cited_commands(root, path, &text) {
        stale.extend(
            rejected_word(root, &words)
                .map(|word| format!("{path}: `{word}` in `{}`", words.join(" "))),
        );
    }
    if path.contains("/src/") && path.ends_with(".rs") {
        for words in text.split("mesh30k ").skip(1).map(shell_words) {
            if has_formatted_subcommand(root, &words) {
                stale.push(format!(
                    "{path}: write out the subcommand in `{}`",
                    words.join(" ")
                ));
            }
        }
    }
    let mut options = cited_options(path, &text);
    options.retain(|option| {
        !FOREIGN_OPTIONS.split(' ').any(|foreign| foreign == *option) && !has_option(root, option)
    });
    stale.extend(
        options
            .iter()
            .map(|option| format!("{path}: no command has `{option}`")),
    );
    stale
}

fn has_option(command: &Command, option: &str) -> bool {
    find_option(command, option).is_some()
        || command
            .get_subcommands()
            .any(|child| has_option(child, option))
}

#[test]
fn repository_cites_only_what_the_parser_accepts() {
    let root = built_parser();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut pending = vec![repository.to_owned()];
    let mut citations = 0;
    let mut stale = Vec::new();
    while let Some(file) = pending.pop() {
        if file.is_dir() {
            let entries = fs::read_dir(file)
                .unwrap()
                .map(|entry| entry.unwrap().path());
            pending.extend(
                entries.filter(|entry| !SKIPPED.iter().any(|skipped| entry.ends_with(skipped))),
            );
            continue;
        }
        let Ok(text) = String::from_utf8(fs::read(&file).unwrap()) else {
            continue;
        };
        let path = file.strip_prefix(repository).unwrap().to_str().unwrap();
        // A test that always runs checks its own commands, and some of those are wrong on purpose.
        if !(path.contains("tests") && path.ends_with(".rs")) || text.contains("#[ignore") {
            citations += cited_commands(&root, path, &text).len();
            stale.extend(stale_citations(&root, path, &text));
        }
    }
    assert!(
        stale.is_empty(),
        "{} of {citations} citations are stale:\n{}",
        stale.len(),
        stale.join("\n")
    );
    assert!(citations > 1_000, "found only {citations} citations");
}

#[test]
fn stale_citation_is_found_in_every_form() {
    let root = built_parser();
    for (path, template, right, wrong) in [
        ("a.md", "```sh\nmesh30k @ | less\n```", "status", "state"),
        (
            "a.md",
            "A mesh30k node has `wallet @ alice`.",
            "balance",
            "funds",
        ),
        ("a.md", "Add `@ 5`.", "--max-cost", "--budget"),
        (
            "a.sh",
            "mesh30k freeze --reason \"a drill\" \\\n  @ 1h",
            "--duration",
            "--timeout",
        ),
        (
            "a.yml",
            "description: Run `mesh30k doctor @`.",
            "late",
            "early",
        ),
        (
            "a.html",
            "<pre>mesh30k run a.wasm --prefer @ -- --own-flag</pre>",
            "green",
            "clean",
        ),
        (
            "a.js",
            "words: ({ to }) => ['gov', '@', to],",
            "delegate",
            "entrust",
        ),
        (
            "a.py",
            "node.run(\"node\", \"token\", \"@\", name)",
            "add",
            "new",
        ),
        (
            "a/src/a.rs",
            "\"see `mesh30k task \\\n     @ {id}`\"",
            "show",
            "view",
        ),
        (
            "a/src/a.rs",
            "\"Next: mesh30k plan @ {id}\"",
            "wait",
            "{next}",
        ),
        (
            "soak.rs",
            "shell.run_ok(&format!(\"@ --api {api}\"))",
            "doctor --fix",
            "doctor --heal",
        ),
    ] {
        let count = |word| stale_citations(&root, path, &template.replace('@', word)).len();
        assert_eq!([count(right), count(wrong)], [0, 1], "{template}");
    }
}
