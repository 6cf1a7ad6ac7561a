//! The owner of a node, running task commands.

use std::fs;
use std::path::PathBuf;

use mesh30k_api::tasks::{PartRow, Stage, TaskStatus, TimelineEntry};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Background, CommandOutput, Shell, unwrapped};
use crate::mesh::TestMesh;
use crate::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};

/// A shell at one node. Its home directory contains `toolbox.wasm` and `colstats.wasm`.
pub struct Requester {
    pub shell: Shell,
    url: String,
    home: TempDir,
}

/// The output of `mesh30k run --json` and `task wait --json`.
#[derive(Debug)]
pub struct Report {
    pub task: TaskStatus,
    pub parts: Vec<PartRow>,
    /// The stdout of all parts, in order.
    pub stdout: String,
    pub timeline: Vec<TimelineEntry>,
}

impl Requester {
    pub fn at(mesh: &TestMesh, number: u32) -> Self {
        let home = tempfile::tempdir().unwrap();
        let url = mesh.node(number).api_url();
        Self {
            shell: Shell::of(home.path(), mesh)
                .with("MESH30K_API", &url)
                .with_wasi_programs(),
            url,
            home,
        }
    }

    /// Returns an API client with the owner token.
    pub fn api(&self) -> ApiClient {
        ApiClient::new(&self.url).as_owner().unwrap()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a file in the home directory, and creates its parent directories.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    #[track_caller]
    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Runs `mesh30k COMMAND` in a shell, so that the command may contain quotes and redirections.
    #[track_caller]
    pub fn run(&self, command: &str) -> CommandOutput {
        self.start("command", command).ended()
    }

    /// Starts `mesh30k COMMAND` in the background. Its output files are named after `name`.
    pub fn start(&self, name: &str, command: &str) -> Background {
        self.shell.paste(name, &format!("exec mesh30k {command}"))
    }

    /// Asserts that a command succeeds, and returns its stdout.
    #[track_caller]
    pub fn ok(&self, command: &str) -> String {
        self.exits(0, command, "").stdout
    }

    /// Asserts that a command exits with `code` and that its stderr contains `words`.
    #[track_caller]
    pub fn exits(&self, code: i32, command: &str, words: &str) -> CommandOutput {
        let answer = self.run(command);
        let is_expected = answer.code == Some(code) && unwrapped(&answer.stderr).contains(words);
        assert!(
            is_expected,
            "{command}: expected code {code} and `{words}`, got {:?}: {}",
            answer.code, answer.stderr
        );
        answer
    }

    /// Runs a task command with `--json`, and asserts that it exits with `code`.
    #[track_caller]
    pub fn report(&self, code: i32, command: &str) -> Report {
        let stdout = self.exits(code, &format!("--json {command}"), "").stdout;
        let json: Value =
            serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{error}: {stdout}"));
        Report {
            task: serde_json::from_value(json["task"].clone()).unwrap(),
            parts: serde_json::from_value(json["parts"].clone()).unwrap(),
            stdout: json["parts"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|part| part["stdout"].as_str())
                .collect(),
            timeline: serde_json::from_value(json["timeline"].clone()).unwrap(),
        }
    }

    /// Runs `mesh30k run --detach ARGUMENTS`, and returns the task's id.
    #[track_caller]
    pub fn detach(&self, arguments: &str) -> Hash {
        let printed = self.ok(&format!("run --detach {arguments}"));
        printed.trim().parse().unwrap()
    }

    /// Returns the node's tasks, newest first.
    pub fn tasks(&self) -> Vec<TaskStatus> {
        self.api().tasks().unwrap()
    }

    #[track_caller]
    pub fn wait_for_stage(&self, task: &Hash, stage: Stage) {
        let api = self.api();
        wait_closely(
            &format!("the task is {stage}"),
            OUTCOME_TIMEOUT,
            || match api.task_timeline(task).unwrap() {
                timeline if timeline.iter().any(|entry| entry.stage == stage) => Ok(()),
                timeline => Err(format!("{timeline:?}")),
            },
        );
    }

    /// Attaches an agent with `agent attach ARGUMENTS`. Anyone may call it, unless the arguments
    /// say otherwise. It stays attached until the result is dropped.
    #[track_caller]
    pub fn attach(&self, name: &str, arguments: &str) -> Background {
        let allow = if arguments.contains("--allow") {
            ""
        } else {
            "--allow anyone "
        };
        let command = format!("agent attach {name} --no-trial {allow}{arguments}");
        let attached = self.start(name, &command);
        attached.wait_for("is agent");
        attached
    }

    /// Waits until this node knows `count` attached agents called `name`.
    #[track_caller]
    pub fn wait_for_agents(&self, name: &str, count: usize) {
        wait_until(
            &format!("{count} agents are called {name}"),
            OUTCOME_TIMEOUT,
            || {
                let found = self.ok("mesh find --capability attached --json");
                if found.matches(&format!(r#""name":"{name}""#)).count() == count {
                    Ok(())
                } else {
                    Err(found)
                }
            },
        );
    }
}
