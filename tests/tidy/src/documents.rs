//! Lints for the documentation, data directories and clippy configuration.

use std::collections::BTreeSet;

use crate::mask::mask;
use crate::tree::Tree;

/// Finds documentation pages that are missing from SUMMARY.md, and listed pages that do not exist.
pub(crate) fn summary(tree: &Tree) -> Vec<String> {
    let Some(summary) = tree.files.get("docs/SUMMARY.md") else {
        return vec!["docs/SUMMARY.md: missing".to_owned()];
    };
    let listed: BTreeSet<String> = summary
        .split("](")
        .skip(1)
        .filter_map(|link| link.split_once(')'))
        .map(|(target, _)| format!("docs/{}", target.trim_start_matches("./")))
        .collect();
    let pages: BTreeSet<String> = tree
        .ending(".md")
        .map(|(path, _)| path.to_owned())
        .filter(|path| path.starts_with("docs/") && path != "docs/SUMMARY.md")
        .collect();
    let unlisted = pages
        .difference(&listed)
        .map(|page| format!("{page}: not in SUMMARY.md"));
    unlisted
        .chain(
            listed
                .difference(&pages)
                .map(|page| format!("{page}: in SUMMARY.md, but does not exist")),
        )
        .collect()
}

/// Finds broken relative links in Markdown files.
pub(crate) fn links(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".md") {
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let targets = text
            .split("](")
            .skip(1)
            .filter_map(|link| link.split_once(')'))
            .map(|(target, _)| target);
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = if file.is_empty() {
                Some(text)
            } else {
                tree.files.get(&resolve(folder, file)).map(|it| &**it)
            };
            if !page
                .is_some_and(|page| anchor.is_empty() || anchors(page).any(|known| known == anchor))
            {
                violations.push(format!("{path}: links to {target}, which does not exist"));
            }
        }
    }
    violations
}

/// Returns the anchor of each heading, as mdBook and GitHub derive it.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    page.lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let heading = line
                .trim_start_matches('#')
                .trim()
                .to_lowercase()
                .replace(' ', "-");
            heading.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
        })
}

/// Finds references to missing files and folders. Checks every backticked repository path in
/// Markdown files and comments.
pub(crate) fn source_paths(tree: &Tree) -> Vec<String> {
    let tops = [
        "cli/",
        "consensus/",
        "docs/",
        "ledger/",
        "node/",
        "p2p/",
        "testnet/",
        "tests/",
        ".ci/",
        ".tools/",
    ];
    let is_path = |quoted: &&str| {
        tops.iter().any(|top| quoted.starts_with(top))
            && quoted
                .chars()
                .all(|c| c.is_alphanumeric() || "/._-".contains(c))
    };
    let exists = |path: &str| {
        let folder = format!("{}/", path.trim_end_matches('/'));
        tree.files.contains_key(path) || tree.files.keys().any(|file| file.starts_with(&folder))
    };
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".md").chain(tree.ending(".rs")) {
        let prose = text
            .lines()
            .enumerate()
            .filter(|(_, line)| path.ends_with(".md") || line.trim().starts_with("//"));
        for (number, line) in prose {
            let missing = line
                .split('`')
                .skip(1)
                .step_by(2)
                .filter(is_path)
                .filter(|cited| !exists(cited));
            violations.extend(
                missing.map(|cited| format!("{path}:{}: {cited} does not exist", number + 1)),
            );
        }
    }
    violations
}

/// Finds comments that cite a missing page, decision record or section.
pub(crate) fn citations(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree.ending(".rs") {
        for (number, (code, raw)) in mask(text).lines().zip(text.lines()).enumerate() {
            let Some((at, _)) = raw
                .match_indices("//")
                .find(|(at, _)| starts_comment(raw, code, *at))
            else {
                continue;
            };
            let words: Vec<&str> = raw[at..]
                .split([' ', '`', '"', ',', ';', ':'])
                .filter(|word| !word.is_empty())
                .collect();
            let foreign = words.iter().enumerate().filter(|(at, word)| {
                let word = word.trim_end_matches('.');
                match word.rsplit_once('.') {
                    Some((_, "md")) => !tree
                        .files
                        .keys()
                        .any(|file| format!("/{file}").ends_with(&format!("/{word}"))),
                    _ if *at > 0 && words[at - 1].ends_with("ADR") => {
                        let start = format!("docs/adr/{}-", word.trim_end_matches(')'));
                        !tree.files.keys().any(|file| file.starts_with(&start))
                    }
                    _ => is_section(word),
                }
            });
            violations.extend(foreign.map(|(_, word)| {
                format!(
                    "{path}:{}: cites {word}, which is not in the repository",
                    number + 1
                )
            }));
        }
    }
    violations
}

/// Returns whether the slashes at `at` start a comment, and are not in a string that ends the line.
fn starts_comment(line: &str, masked: &str, at: usize) -> bool {
    masked[at..].trim().is_empty() && mask(&line[..=at]).ends_with('/')
}

/// Returns whether a word looks like a citation: a section number in parentheses, or a file name
/// that starts with a two-digit chapter number.
fn is_section(word: &str) -> bool {
    const UNITS: [&str; 4] = ["bit", "byte", "minute", "day"];
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let section = word
        .strip_prefix('(')
        .map(|rest| rest.trim_end_matches(')'))
        .and_then(|rest| rest.split_once('.'));
    let chapter = word
        .trim_start_matches('(')
        .split_once('-')
        .filter(|(number, name)| number.len() == 2 && !UNITS.contains(name));
    section.is_some_and(|(chapter, number)| {
        chapter != "0" && number != "0" && is_number(chapter) && is_number(number)
    }) || chapter
        .is_some_and(|(number, name)| is_number(number) && name.starts_with(char::is_alphabetic))
}

/// Resolves a relative link against `folder`.
fn resolve(folder: &str, link: &str) -> String {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in link.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." => {}
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// Finds `data` directories without a README.md that states the source and the licence.
pub(crate) fn data(tree: &Tree) -> Vec<String> {
    let folders: BTreeSet<&str> = tree
        .files
        .keys()
        .filter(|path| !path.ends_with(".rs"))
        .filter_map(|path| path.rsplit_once('/'))
        .map(|(folder, _)| folder)
        .filter(|folder| folder.ends_with("/data"))
        .collect();
    let told = |folder: &str| {
        let text = tree
            .files
            .get(&format!("{folder}/README.md"))
            .map(String::as_str)
            .unwrap_or_default();
        text.contains("Source") && text.contains("Licence:")
    };
    folders
        .into_iter()
        .filter(|folder| !told(folder))
        .map(|folder| format!("{folder}: needs a README.md with Source and Licence"))
        .collect()
}

/// Finds clippy bans that are in the top-level configuration but missing from a nested one. Nested
/// files must repeat them, because clippy reads only the nearest file.
pub(crate) fn shared_bans(tree: &Tree) -> Vec<String> {
    let lines = |path: &str| -> BTreeSet<&str> {
        let text = tree.files.get(path).map(String::as_str).unwrap_or_default();
        text.lines()
            .map(str::trim)
            .filter(|line| line.starts_with("{ path"))
            .collect()
    };
    let top = lines(".clippy.toml");
    if top.is_empty() {
        return vec![".clippy.toml: no bans".to_owned()];
    }
    let others = ["ledger/.clippy.toml", "node/.clippy.toml"].map(|path| (path, lines(path)));
    let lacks = |(path, bans): &(&str, BTreeSet<&str>)| -> Vec<String> {
        top.difference(bans)
            .map(|ban| format!("{path} lacks {ban}"))
            .collect()
    };
    others.iter().flat_map(lacks).collect()
}

#[test]
fn finds_page_missing_from_summary() {
    let book = (
        "docs/SUMMARY.md",
        "# Summary\n- [A](a.md)\n  - [B](./adr/b.md)\n",
    );
    crate::passes(summary, &[book, ("docs/a.md", ""), ("docs/adr/b.md", "")]);
    crate::finds(
        summary,
        &[
            book,
            ("docs/a.md", ""),
            ("docs/adr/b.md", ""),
            ("docs/c.md", ""),
        ],
        "docs/c.md: not in",
    );
    crate::finds(
        summary,
        &[book, ("docs/a.md", "")],
        "docs/adr/b.md: in SUMMARY.md",
    );
}

#[test]
fn finds_broken_link() {
    let page = |link: &str| format!("see [this]({link}) and [that](https://example.org/x)");
    let files = |text: &'static str| {
        [
            ("docs/adr/b.md", "## The `first` part"),
            ("docs/op/a.md", text),
        ]
    };
    crate::passes(
        links,
        &files("# Top\n[b](../adr/b.md#the-first-part), [top](#top), [a](./a.md)"),
    );
    crate::finds(
        links,
        &files("[b](../adr/b.md#part)"),
        "links to ../adr/b.md#part",
    );
    crate::finds(
        links,
        &[("docs/op/a.md", &page("../adr/b.md"))],
        "docs/op/a.md: links to ../adr/b.md",
    );
}

#[test]
fn finds_citation_of_missing_document() {
    let cites = |comment: &str| {
        [
            ("a.rs", format!("\n{comment}")),
            ("docs/adr/0001-b.md", String::new()),
        ]
    };
    for comment in [
        "//! As `plan.md` has it.",
        "fn a() {} // see ADR 0002.",
        "/// Why (2.10).",
        "// (2.7; x)",
        "// so 05-decisions",
    ] {
        let files = cites(comment);
        crate::finds(
            citations,
            &files.each_ref().map(|(path, text)| (*path, text.as_str())),
            "a.rs:2: cites",
        );
    }
    let files = cites(
        "// `docs/adr/0001-b.md`, 0001-b.md (ADR 0001), 32-byte, (0.90), 2.5 s\n\
         let a = \"// plan.md\";",
    );
    crate::passes(
        citations,
        &files.each_ref().map(|(path, text)| (*path, text.as_str())),
    );
}

#[test]
fn finds_data_without_source() {
    crate::passes(
        data,
        &[
            ("a/data/x.csv", ""),
            ("a/data/README.md", "- Source: S\n- Licence: L"),
            ("a/src/data/mod.rs", ""),
            ("a/src/x.csv", ""),
        ],
    );
    crate::finds(data, &[("a/data/x.csv", "")], "a/data");
    crate::finds(
        data,
        &[("a/data/x.csv", ""), ("a/data/README.md", "- Source: S")],
        "a/data",
    );
}

#[test]
fn finds_missing_clippy_ban() {
    let ban = "    { path = \"std::a\", reason = \"b\" },\n";
    let top = (".clippy.toml", ban);
    let ledger = ("ledger/.clippy.toml", ban);
    let node = ("node/.clippy.toml", ban);
    crate::passes(shared_bans, &[top, ledger, node]);
    crate::finds(shared_bans, &[top, ledger], "node/.clippy.toml lacks");
    crate::finds(shared_bans, &[top, node], "ledger/.clippy.toml lacks");
    crate::finds(shared_bans, &[(".clippy.toml", "")], "no bans");
}

#[test]
fn finds_missing_source_path() {
    let source = ("node/src/a.rs", "let a = \"`node/b.rs`\"; // `node/src`");
    crate::passes(
        source_paths,
        &[
            source,
            (
                "README.md",
                "`node/src/a.rs`, `node/`, `node/<name>`, `target/debug`",
            ),
        ],
    );
    crate::finds(
        source_paths,
        &[source, ("README.md", "\n`node/src/b.rs`")],
        "README.md:2: node/src/b.rs",
    );
    crate::finds(
        source_paths,
        &[("node/a.rs", "//! See `docs/a.md`.")],
        "docs/a.md does not exist",
    );
}
