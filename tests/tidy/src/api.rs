//! Lint: public library items must be documented.

use std::collections::BTreeMap;

use crate::lines::unwrapped;
use crate::mask::mask;
use crate::tree::Tree;

/// Finds public types, traits, constants and functions that lack a doc comment. Only library crates
/// are checked.
///
/// Fields, variants and infallible functions without parameters are exempt, because their comments
/// would only repeat the name.
pub(crate) fn undocumented(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in tree
        .ending(".rs")
        .filter(|(path, _)| is_library(path, tree))
    {
        let mut documented = false;
        let mut brackets = 0;
        let mut in_trait = false;
        let masked = mask(text);
        let whole_lines = BTreeMap::from_iter(unwrapped(&masked));
        for (number, (code, raw)) in masked.lines().zip(text.lines()).enumerate() {
            let declaration = code.trim();
            // A macro passes on its caller's comment as an attribute.
            let is_passed_on =
                declaration.starts_with("$(#[") || declaration.starts_with("#[doc =");
            if raw.trim_start().starts_with("///") || is_passed_on {
                documented = true;
            } else if brackets > 0 || declaration.starts_with("#[") {
                brackets = (brackets + code.matches('[').count())
                    .saturating_sub(code.matches(']').count());
            } else {
                let declaration = whole_lines
                    .get(&(number + 1))
                    .map_or(declaration, String::as_str);
                if !documented && is_item(declaration, in_trait) {
                    violations.push(format!(
                        "{path}:{}: undocumented: {declaration}",
                        number + 1
                    ));
                }
                in_trait = code.starts_with("pub trait ") || in_trait && !code.starts_with('}');
                documented = false;
            }
        }
    }
    violations
}

fn is_library(path: &str, tree: &Tree) -> bool {
    let package = path
        .split_once("/src/")
        .map(|(package, _)| package)
        .filter(|package| !package.starts_with("tests"));
    package.is_some_and(|package| tree.files.contains_key(&format!("{package}/src/lib.rs")))
}

/// Returns whether a line declares an item that needs a doc comment.
fn is_item(declaration: &str, in_trait: bool) -> bool {
    let Some(item) = declaration
        .strip_prefix("pub ")
        .or(in_trait.then_some(declaration))
    else {
        return false;
    };
    if item
        .split(' ')
        .take_while(|word| !word.contains(['(', ':', '=']))
        .any(|word| word == "fn")
    {
        let takes_nothing = ["()", "(self)", "(&self)", "(&mut self)"]
            .iter()
            .any(|none| item.contains(none));
        return !takes_nothing || item.contains("Result<");
    }
    ["struct ", "enum ", "trait ", "type ", "const ", "static "]
        .iter()
        .any(|kind| item.starts_with(kind))
}

#[test]
fn finds_undocumented_item() {
    let library = |text: &'static str| [("a/src/lib.rs", ""), ("a/src/b.rs", text)];
    crate::finds(
        undocumented,
        &library("/// A.\npub struct A;\n\npub struct B {"),
        "a/src/b.rs:4: undocumented: pub struct B {",
    );
    crate::finds(
        undocumented,
        &library("impl A {\n    #[must_use]\n    pub const fn b(self, c: u8) -> u8 {"),
        "a/src/b.rs:3",
    );
    crate::finds(
        undocumented,
        &library("pub fn a() -> Result<(), B> {"),
        "a/src/b.rs:1",
    );
    crate::finds(
        undocumented,
        &library(
            "/// A.\npub trait A {\n    fn b(&self);\n    fn c(&self, d: u8);\n}\nfn e(f: u8) {}",
        ),
        ":4",
    );
    crate::finds(
        undocumented,
        &library("pub fn a()\n-> Result<B, C> {"),
        "a/src/b.rs:1",
    );
    crate::passes(undocumented, &library("pub fn a(\n    &self,\n) -> B {"));
    crate::passes(
        undocumented,
        &library("/// A.\n#[derive(\n    Debug,\n)]\npub struct A {\n    pub b: u8,\n}"),
    );
    crate::passes(
        undocumented,
        &library(
            "impl A {\n    pub fn b(&self) -> u8 {}\n}\npub mod c;\npub(crate) fn d(e: u8) {}",
        ),
    );
    crate::passes(undocumented, &[("a/src/main.rs", "pub struct A;")]);
}
