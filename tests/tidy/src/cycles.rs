//! Lints for import cycles. A cycle forces readers to understand all of its files at once.
//!
//! An import is attributed to the file that defines the item, even if it goes through a re-export.
//! Imports in tests are ignored.

use std::collections::{BTreeMap, BTreeSet};

use crate::mask::mask;
use crate::tree::Tree;

/// The folder that is exempt from the folder cycle check. The ledger's features depend on each
/// other: for example, releasing an escrow settles quota, which reads the escrow. [`ledger_files`]
/// limits the size of these cycles instead.
const LEDGER_FEATURES: &str = "ledger/src/features/";
const CYCLE_FILES_MAX: usize = 5;

type Graph<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Finds sibling folders that import each other, at any depth of any crate. A file `a.rs` counts as
/// part of the folder `a/`.
pub(crate) fn folders(tree: &Tree) -> Vec<String> {
    let is_folder = |path: &str| {
        let prefix = format!("{path}/");
        let files = tree
            .files
            .range(prefix.clone()..)
            .take_while(|(file, _)| file.starts_with(&prefix));
        !path.starts_with(LEDGER_FEATURES) && files.into_iter().any(|(file, _)| !is_test(file))
    };
    let mut violations = Vec::new();
    for (manifest, _) in tree.ending("/Cargo.toml") {
        let modules = Modules::of(tree, &manifest.replace("Cargo.toml", "src/"));
        let mut graph = Graph::new();
        for (importer, imported) in modules.graph() {
            let edges = imported
                .into_iter()
                .filter_map(|imported| siblings(importer, imported));
            for (from, to) in edges.filter(|(from, to)| is_folder(from) && is_folder(to)) {
                graph.entry(from).or_default().push(to);
            }
        }
        violations.extend(
            cycles(&graph)
                .iter()
                .map(|cycle| format!("folders import each other: {}", cycle.join(", "))),
        );
    }
    violations
}

/// Finds cycles of more than five files in the ledger.
pub(crate) fn ledger_files(tree: &Tree) -> Vec<String> {
    let modules = Modules::of(tree, "ledger/src/");
    let large = cycles(&modules.graph())
        .into_iter()
        .filter(|cycle| cycle.len() > CYCLE_FILES_MAX);
    let describe = |cycle: Vec<&str>| {
        format!(
            "{} files import each other, at most {CYCLE_FILES_MAX} may: {}",
            cycle.len(),
            cycle.join(", ")
        )
    };
    large.map(describe).collect()
}

/// Returns the sibling modules at which the paths of two files diverge. Returns `None` if one
/// file's module is an ancestor of the other's.
fn siblings<'a>(left: &'a str, right: &'a str) -> Option<(&'a str, &'a str)> {
    let ancestors = |file: &'a str| {
        let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
        module
            .match_indices('/')
            .map(move |(at, _)| &module[..at])
            .chain([module])
    };
    ancestors(left)
        .zip(ancestors(right))
        .find(|(left, right)| left != right)
}

/// Returns the strongly connected components that contain a cycle.
fn cycles<'a>(graph: &Graph<'a>) -> BTreeSet<Vec<&'a str>> {
    let reached: BTreeMap<&str, BTreeSet<&str>> = graph
        .keys()
        .map(|node| (*node, reached_from(node, graph)))
        .collect();
    let component = |(node, others): (&&str, &BTreeSet<&'a str>)| -> Vec<&'a str> {
        others
            .iter()
            .copied()
            .filter(|other| reached.get(other).is_some_and(|back| back.contains(*node)))
            .collect()
    };
    reached
        .iter()
        .map(component)
        .filter(|cycle| !cycle.is_empty())
        .collect()
}

fn is_test(file: &str) -> bool {
    file.split_once("/src/")
        .is_some_and(|(_, path)| path.split(['/', '.']).any(|part| part == "tests"))
}

type Path = Vec<String>;

/// Maps each module path, relative to the crate root, to its module.
struct Modules(BTreeMap<Path, Module>);

struct Module {
    file: String,
    /// The code without its `use` statements.
    code: String,
    /// Maps each imported name to its path as written, and to whether it is re-exported.
    uses: BTreeMap<String, (Path, bool)>,
}

/// The name under which a glob import is stored.
const ALL: &str = "*";

impl Modules {
    fn of(tree: &Tree, source: &str) -> Self {
        let sources = tree.ending(".rs").filter(|(file, _)| !is_test(file));
        let sources =
            sources.filter_map(|(file, text)| Some((file, file.strip_prefix(source)?, text)));
        let module = |(file, name, text): (&str, &str, &str)| {
            let mut path: Path = name
                .trim_end_matches(".rs")
                .split('/')
                .map(str::to_owned)
                .collect();
            if matches!(
                path.last().map(String::as_str),
                Some("mod" | "lib" | "main")
            ) {
                path.pop();
            }
            let masked = mask(text);
            let (code, uses) = take_uses(
                masked
                    .split("#[cfg(test)]\nmod tests {")
                    .next()
                    .unwrap_or_default(),
            );
            (
                path,
                Module {
                    file: file.to_owned(),
                    code,
                    uses,
                },
            )
        };
        Self(sources.map(module).collect())
    }

    fn graph(&self) -> Graph<'_> {
        self.0
            .iter()
            .map(|(home, module)| (&*module.file, self.imports(home, module)))
            .collect()
    }

    /// Returns the files that a module depends on. These are the files that define its imported
    /// items.
    fn imports<'a>(&'a self, home: &Path, module: &Module) -> Vec<&'a str> {
        let imported = module
            .uses
            .values()
            .filter(|(path, handed_on)| !handed_on && !self.is_module(home, path));
        let imported = imported.map(|(path, _)| path.clone());
        let in_code = paths(&module.code).map(|path| match module.uses.get(&path[0]) {
            Some((known, _)) if self.is_module(home, known) => [known, &path[1..]].concat(),
            _ => path,
        });
        let absolute = imported
            .chain(in_code)
            .filter_map(|path| self.absolute(home, &path));
        absolute
            .filter_map(|path| self.defining(&path, 0))
            .filter(|found| *found != module.file)
            .collect()
    }

    fn is_module(&self, home: &Path, path: &Path) -> bool {
        self.absolute(home, path)
            .is_some_and(|path| self.0.contains_key(&path))
    }

    /// Resolves a path written in module `home` against the crate root. Returns `None` for paths
    /// outside the crate.
    fn absolute(&self, home: &Path, path: &[String]) -> Option<Path> {
        let ups = path.iter().take_while(|part| *part == "super").count();
        let rest = &path[ups..];
        match rest.first().map(String::as_str) {
            Some("crate") => Some(rest[1..].to_vec()),
            Some("self") => Some([home, &rest[1..]].concat()),
            _ if ups > 0 => Some([home.get(..home.len().checked_sub(ups)?)?, rest].concat()),
            Some(child) if self.has_child(home, child) => Some([home, rest].concat()),
            Some(child) => {
                let (all, _) = self.0.get(home)?.uses.get(ALL)?;
                matches!(&*all[0], "crate" | "super" | "self").then_some(())?;
                let within = self.absolute(home, &all[..all.len() - 1])?;
                self.has_child(&within, child)
                    .then(|| [&within, rest].concat())
            }
            None => None,
        }
    }

    fn has_child(&self, home: &Path, child: &str) -> bool {
        self.0
            .contains_key(&[home.as_slice(), &[child.to_owned()]].concat())
    }

    /// Returns the file that defines the item at `path`, following re-exports.
    fn defining(&self, path: &[String], followed: usize) -> Option<&str> {
        let (home, module) = (0..=path.len())
            .rev()
            .find_map(|end| self.0.get_key_value(&path[..end]))?;
        let next = path
            .get(home.len())
            .and_then(|name| module.uses.get(name))
            .filter(|_| followed < 8);
        let behind = next.and_then(|(target, _)| self.absolute(home, target));
        let behind = behind.and_then(|target| {
            self.defining(&[&target, &path[home.len() + 1..]].concat(), followed + 1)
        });
        Some(behind.unwrap_or(&module.file))
    }
}

/// Returns the transitive imports of a file. The file itself is included only if it is part of a
/// cycle.
fn reached_from<'a>(file: &str, imports: &Graph<'a>) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut open = vec![file];
    while let Some(file) = open.pop() {
        for next in imports.get(file).into_iter().flatten() {
            if reached.insert(*next) {
                open.push(next);
            }
        }
    }
    reached
}

/// Splits masked code into the remaining code and its parsed `use` statements.
fn take_uses(masked: &str) -> (String, BTreeMap<String, (Path, bool)>) {
    let mut code = String::new();
    let mut uses = BTreeMap::new();
    let mut statement = String::new();
    for line in masked.lines() {
        let start = line.trim_start();
        let begins =
            start.starts_with("use ") || start.starts_with("pub") && start.contains(" use ");
        // Skip `use` statements with macro variables, because their paths depend on the call site.
        if statement.is_empty() && (!begins || line.contains('$')) {
            code.push_str(line);
            code.push('\n');
            continue;
        }
        statement.push_str(line);
        if line.trim_end().ends_with(';') {
            let (before, tree) = statement.split_once("use ").unwrap_or_default();
            let handed_on = before.trim_start().starts_with("pub");
            leaves(
                tree.trim_end().trim_end_matches(';'),
                &[],
                &mut |name, path| {
                    uses.insert(name, (path, handed_on));
                },
            );
            statement.clear();
        }
    }
    (code, uses)
}

/// Calls `each` with the local name and the path of every leaf of a `use` tree.
fn leaves(tree: &str, before: &[String], each: &mut impl FnMut(String, Path)) {
    let (head, group) = tree
        .split_once('{')
        .map_or((tree, None), |(head, group)| (head, Some(group)));
    let (head, alias) = head
        .split_once(" as ")
        .map_or((head, None), |(head, alias)| (head, Some(alias.trim())));
    let parts = head
        .split("::")
        .map(str::trim)
        .filter(|part| !part.is_empty() && *part != "self" || head == "self");
    let path = [before, &parts.map(str::to_owned).collect::<Path>()].concat();
    let Some(group) = group.and_then(|group| group.rsplit_once('}')) else {
        if let Some(last) = path.last() {
            each(alias.unwrap_or(last).to_owned(), path.clone());
        }
        return;
    };
    let mut depth = 0_usize;
    let mut from = 0;
    for (at, c) in group.0.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                leaves(group.0[from..at].trim(), &path, each);
                from = at + 1;
            }
            _ => {}
        }
    }
    if !group.0[from..].trim().is_empty() {
        leaves(group.0[from..].trim(), &path, each);
    }
}

/// Returns every multi-segment path in masked code.
fn paths(code: &str) -> impl Iterator<Item = Path> {
    let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let whole = words
        .map(|word| word.trim_matches(':'))
        .filter(|word| word.contains("::"));
    whole.map(|word| word.split("::").map(str::to_owned).collect())
}

#[test]
fn finds_large_cycle_through_any_import_style() {
    // Six files form a cycle, each using a different import style.
    let circle = [
        ("ledger/src/lib.rs", "mod a;\nmod b;\nmod c;\nmod d;"),
        (
            "ledger/src/a.rs",
            "use crate::b::{B, Other as _};\nstruct A(B);",
        ),
        (
            "ledger/src/b/mod.rs",
            "mod deep;\nmod near;\npub use deep::B;\npub use near::Near;",
        ),
        (
            "ledger/src/b/deep.rs",
            "use super::Near;\npub struct B(Near);",
        ),
        (
            "ledger/src/b/near.rs",
            "use crate::{\n    c,\n};\npub struct Near(c::C);",
        ),
        ("ledger/src/c.rs", "use crate::*;\ntable! { d::D }"),
        (
            "ledger/src/d/mod.rs",
            "pub mod last;\npub struct D(last::L);",
        ),
        (
            "ledger/src/d/last.rs",
            "pub struct L(Box<super::super::a::A>);",
        ),
    ];
    crate::finds(ledger_files, &circle, "6 files");
    let [rest @ .., _] = circle;
    let open = |last| [rest.as_slice(), &[("ledger/src/d/last.rs", last)]].concat();
    crate::passes(ledger_files, &open("// crate::a::A\npub struct L;"));
    crate::passes(
        ledger_files,
        &open("pub struct L;\n#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}"),
    );
    // A cycle of five files is allowed.
    crate::passes(ledger_files, &open("pub struct L(crate::b::B);"));
}

#[test]
fn finds_folder_cycle() {
    let files = |last| {
        [
            ("x/Cargo.toml", ""),
            ("x/src/lib.rs", "mod a;\nmod b;\nmod c;"),
            ("x/src/a.rs", "mod inner;\npub struct A;"),
            ("x/src/a/inner.rs", "use super::A;\nuse crate::b::B;"),
            ("x/src/b/mod.rs", "pub struct B(crate::c::C);"),
            ("x/src/c/mod.rs", "mod last;\npub struct C;"),
            ("x/src/c/last.rs", last),
            ("x/src/c/tests.rs", "use crate::a::A;"),
        ]
    };
    crate::finds(
        folders,
        &files("use crate::a::A;"),
        "x/src/a, x/src/b, x/src/c",
    );
    crate::passes(folders, &files("use super::C;"));
}
