//! Runs commands as Alice, Bob or a node's owner. Each node's account is an oracle and a reviewer.

use std::path::Path;

use mesh30k_api::status::Status;
use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::mesh::TestMesh;
use serde_json::Value;

pub(crate) struct People<'a> {
    pub(crate) mesh: &'a TestMesh,
    pub(crate) home: &'a Path,
    shell: Shell,
}

impl<'a> People<'a> {
    pub(crate) fn new(home: &'a Path, mesh: &'a TestMesh) -> Self {
        Self { mesh, home, shell: Shell::of(home, mesh).with_wasi_programs() }
    }

    /// Returns the path of a node's account key.
    pub(crate) fn operator(&self, number: u32) -> String {
        self.mesh.node(number).data_dir.join("keys/account.key").to_str().unwrap().to_owned()
    }

    pub(crate) fn run(&self, words: &[&str]) -> CommandOutput {
        self.shell.run(words)
    }

    /// Asserts that a command succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn done(&self, words: &[&str]) -> String {
        let answer = self.run(words);
        assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
        answer.stdout
    }

    #[track_caller]
    pub(crate) fn json(&self, words: &[&str]) -> Value {
        let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
        serde_json::from_str(&self.done(&words)).unwrap()
    }

    /// Asserts that the node or the ledger rejects a command (exit code 4) with a message that contains `part`.
    #[track_caller]
    pub(crate) fn refused(&self, words: &[&str], part: &str) {
        let answer = self.run(words);
        assert!(answer.code == Some(4) && answer.stderr.contains(part), "`{part}` is not in {words:?}: {answer:?}");
    }

    /// Asserts that a command fails with a usage error (exit code 2) that contains `part`.
    #[track_caller]
    pub(crate) fn misused(&self, words: &[&str], part: &str) {
        let answer = self.run(words);
        assert!(answer.code == Some(2) && answer.stderr.contains(part), "`{part}` is not in {words:?}: {answer:?}");
    }

    pub(crate) fn reputation(&self, account: &str) -> u64 {
        self.json(&["contribution", "reputation", account])["reputation"].as_u64().unwrap()
    }

    /// Returns the number of the node whose ledger id is `id`.
    pub(crate) fn number_of(&self, id: u64) -> u32 {
        let is_it = |status: Status| status.node.is_some_and(|node| node.0 == id);
        let mut numbers = self.mesh.numbers().into_iter();
        numbers.find(|number| self.mesh.status(*number).is_ok_and(is_it)).expect("a node of the mesh")
    }
}

/// Returns the id of the object that a transaction created.
pub(crate) fn made(row: &Value) -> String {
    row["created"][0].as_str().unwrap_or_else(|| panic!("nothing was made: {row}")).to_owned()
}

/// Borrows owned arguments as string slices.
pub(crate) fn words(owned: &[String]) -> Vec<&str> {
    owned.iter().map(String::as_str).collect()
}
