//! Repository-wide lints that the compiler and clippy cannot check. Run them with
//! `cargo test -p mesh30k-tidy`.
//!
//! Each rule is a function from the file tree to a list of violations. The tests in this file run
//! the rules on the real repository. They cover:
//!
//! - the top-level layout and leftover markers;
//! - dependencies between crates, import cycles and unreachable source files;
//! - copies of shared mechanisms;
//! - unused parameters and settings, duplicate key prefixes and unknown metrics;
//! - doc comments, links, citations and data licences;
//! - the tests that the security policy names.
//!
//! Each rule is also tested on an injected violation, so a rule that stops detecting anything
//! fails.
#![cfg(test)]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod api;
mod bindings;
mod cycles;
mod dependencies;
mod documents;
mod errors;
mod labels;
mod lines;
mod mask;
mod mechanisms;
mod metrics;
mod modules;
mod names;
mod parameters;
mod peer_rules;
mod prefixes;
mod promises;
mod settings;
mod tree;

use tree::Tree;

/// A lint rule: takes the file tree and returns one message per violation.
type Rule = fn(&Tree) -> Vec<String>;

/// Asserts that the repository has no violations of a rule.
fn enforce(rule: Rule) {
    let tree = Tree::of_repository();
    assert!(
        tree.files.len() > 50,
        "found only {} files in the repository",
        tree.files.len()
    );
    let violations = rule(&tree);
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

/// Asserts that the rule finds exactly one violation in these files, and that its message contains
/// `named`.
fn finds(rule: Rule, files: &[(&str, &str)], named: &str) {
    let violations = rule(&Tree::of(files));
    assert!(
        violations.len() == 1 && violations[0].contains(named),
        "expected one violation with {named}, got {violations:?}"
    );
}

/// Asserts that the rule finds no violation in these files.
fn passes(rule: Rule, files: &[(&str, &str)]) {
    let violations = rule(&Tree::of(files));
    assert!(
        violations.is_empty(),
        "expected no violations, got {violations:?}"
    );
}

#[test]
fn top_level_matches_list() {
    enforce(names::top_level);
}

#[test]
fn bindings_are_not_packed() {
    enforce(bindings::packed);
}

#[test]
fn shared_mechanisms_exist_once() {
    enforce(mechanisms::copies);
    enforce(mechanisms::unused_exemptions);
}

#[test]
fn crate_dependencies_are_allowed() {
    enforce(dependencies::direction);
}

#[test]
fn dashboards_and_alerts_use_existing_metrics() {
    enforce(metrics::unknown);
}

#[test]
fn logic_crates_have_no_heavy_dependencies() {
    enforce(dependencies::light_crates);
}

#[test]
fn ledger_has_no_large_import_cycles() {
    enforce(cycles::ledger_files);
}

#[test]
fn folders_have_no_cycles() {
    enforce(cycles::folders);
}

#[test]
fn unit_tests_are_in_tests_modules() {
    enforce(modules::test_locations);
}

#[test]
fn cited_source_paths_exist() {
    enforce(documents::source_paths);
}

#[test]
fn labels_are_pinned() {
    enforce(labels::changed);
}

#[test]
fn state_key_prefixes_are_unique() {
    enforce(prefixes::shared);
}

#[test]
fn every_parameter_is_read() {
    enforce(parameters::unread);
}

#[test]
fn every_peer_rule_is_enforced() {
    enforce(peer_rules::unenforced);
}

#[test]
fn every_setting_is_read() {
    enforce(settings::unread);
}

#[test]
fn binary_does_not_contain_simulator() {
    enforce(dependencies::simulator_in_binary);
}

#[test]
fn only_testnet_command_uses_testnet_crate() {
    enforce(dependencies::testnet_from_cli);
}

#[test]
fn errors_are_typed() {
    enforce(errors::strings);
}

#[test]
fn no_decision_depends_on_wording() {
    enforce(errors::wording);
}

#[test]
fn no_leftover_markers() {
    enforce(names::leftovers);
}

#[test]
fn shipped_code_has_no_print_macros() {
    enforce(names::printing);
}

#[test]
fn ignored_tests_have_reason() {
    enforce(names::ignored_without_reason);
}

#[test]
fn every_source_file_is_compiled() {
    enforce(modules::dead_files);
}

#[test]
fn libraries_are_documented() {
    enforce(api::undocumented);
}

#[test]
fn one_integration_test_binary_per_crate() {
    enforce(modules::test_programs);
}

#[test]
fn summary_lists_every_page() {
    enforce(documents::summary);
}

#[test]
fn links_resolve() {
    enforce(documents::links);
}

#[test]
fn comments_cite_existing_documents() {
    enforce(documents::citations);
}

#[test]
fn security_promises_name_their_tests() {
    enforce(promises::untested);
}

#[test]
fn data_has_source_and_licence() {
    enforce(documents::data);
}

#[test]
fn clippy_files_share_bans() {
    enforce(documents::shared_bans);
}
