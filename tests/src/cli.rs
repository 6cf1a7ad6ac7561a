//! Runs the `mesh30k` binary as a user would, isolated from everything else on this machine.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::mesh::TestMesh;
use crate::program::program;
use crate::tasks::wasi_program;
use crate::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};

/// The exit code of `mesh30k run` if the task is refused, or a part has no result.
pub const MESH_FAILED: i32 = 125;

/// The timeout for one command.
const COMMAND_MAX: Duration = Duration::from_secs(60);

/// The exit code and output of a command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The exit code, or `None` if a signal ended the command.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs commands in an isolated home directory, so that they cannot find this machine's testnet or
/// keys.
#[derive(Debug)]
pub struct Shell {
    home: PathBuf,
    program: PathBuf,
    variables: Vec<(String, String)>,
}

impl Shell {
    /// Creates a shell with `home` as its home directory.
    ///
    /// # Panics
    /// Panics if the binary is missing.
    pub fn new(home: &Path) -> Self {
        Self {
            home: home.to_owned(),
            program: program(),
            variables: Vec::new(),
        }
    }

    /// Creates a shell whose commands use the first node of `mesh` and the mesh's keys.
    ///
    /// # Panics
    /// Panics if the binary is missing or the mesh's passphrase cannot be read.
    pub fn of(home: &Path, mesh: &TestMesh) -> Self {
        let layout = mesh.layout();
        let passphrase =
            fs::read_to_string(layout.passphrase_file()).expect("the mesh has a passphrase");
        Self::new(home)
            .with(
                "MESH30K_API",
                &layout.nodes.first().expect("a mesh has a node").api_url(),
            )
            .with(
                "MESH30K_KEYS",
                layout.keys_dir().to_str().expect("its folder is UTF-8"),
            )
            .with("MESH30K_PASSPHRASE", passphrase.trim())
    }

    /// Like [`Self::of`], but the commands use node `number`.
    pub fn at(home: &Path, mesh: &TestMesh, number: u32) -> Self {
        Self::of(home, mesh).with("MESH30K_API", &mesh.node(number).api_url())
    }

    /// Returns the home directory, which is also the working directory of commands.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Sets an environment variable for all commands.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs all commands with another binary.
    #[must_use]
    pub fn with_program(mut self, program: &Path) -> Self {
        program.clone_into(&mut self.program);
        self
    }

    /// Copies `toolbox.wasm` and `colstats.wasm` into the home directory.
    ///
    /// # Panics
    /// Panics if a copy fails.
    #[must_use]
    pub fn with_wasi_programs(self) -> Self {
        for name in ["toolbox.wasm", "colstats.wasm"] {
            fs::copy(wasi_program(name), self.home.join(name)).expect("a copy of the program");
        }
        self
    }

    /// Runs `mesh30k arguments..` to completion.
    ///
    /// # Panics
    /// Panics if the command cannot start or times out.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> CommandOutput {
        let out = self.home.join("stdout");
        let err = self.home.join("stderr");
        let mut child = self.spawn(arguments, &out, &err);
        let pid = Pid::from_child(&child);
        let (ended, told) = mpsc::sync_channel(1);
        thread::spawn(move || ended.send(child.wait()));
        let Ok(status) = told.recv_timeout(COMMAND_MAX) else {
            // Do not leave a process running after a failed test.
            let _ = kill_process(pid, Signal::KILL);
            let arguments = arguments.join(" ");
            let said = read(&err);
            panic!(
                "`mesh30k {arguments}` did not end within {} s; it said: {said}",
                COMMAND_MAX.as_secs()
            );
        };
        let status = status.expect("own child");
        CommandOutput {
            code: status.code(),
            stdout: read(&out),
            stderr: read(&err),
        }
    }

    /// Splits `command` at spaces, runs it, and returns its standard output.
    ///
    /// # Panics
    /// Panics if the command fails.
    #[track_caller]
    pub fn run_ok(&self, command: &str) -> String {
        let answer = self.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(answer.code, Some(0), "{command}: {answer:?}");
        answer.stdout
    }

    /// Runs a shell script that must succeed, and returns its standard output.
    #[track_caller]
    pub fn script_ok(&self, script: &str) -> String {
        let output = self.paste("script", script).ended();
        assert_eq!(output.code, Some(0), "{script}: {output:?}");
        output.stdout
    }

    /// Repeats `command` until it prints `words`, and returns that output. Each run must succeed.
    #[track_caller]
    pub fn wait_for_output(&self, command: &str, words: &str) -> String {
        wait_until(
            &format!("`{words}` from `{command}`"),
            OUTCOME_TIMEOUT,
            || {
                let said = self.run_ok(command);
                if unwrapped(&said).contains(words) {
                    Ok(said)
                } else {
                    Err(said)
                }
            },
        )
    }

    /// Starts `mesh30k arguments..` in the background. Only one such command may run at a time.
    #[must_use]
    pub fn start(&self, arguments: &[&str]) -> Background {
        let out = self.home.join("background.stdout");
        let err = self.home.join("background.stderr");
        Background {
            child: self.spawn(arguments, &out, &err),
            out,
            err,
        }
    }

    /// Starts a shell script in the background with `mesh30k` on the `PATH`. Its output files are
    /// named after `name`. Use `exec` in the script for a command that must receive signals.
    #[must_use]
    pub fn paste(&self, name: &str, lines: &str) -> Background {
        let out = self.home.join(format!("{name}.stdout"));
        let err = self.home.join(format!("{name}.stderr"));
        let script = format!(
            "PATH='{}':$PATH\n{lines}",
            self.program.with_file_name("").display()
        );
        Background {
            child: self.spawn_as(Command::new("sh"), &["-ec", &script], &out, &err),
            out,
            err,
        }
    }

    fn spawn(&self, arguments: &[&str], out: &Path, err: &Path) -> Child {
        self.spawn_as(Command::new(&self.program), arguments, out, err)
    }

    fn spawn_as(&self, mut command: Command, arguments: &[&str], out: &Path, err: &Path) -> Child {
        let file = |path: &Path| File::create(path).expect("a file for the command's output");
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(file(out))
            .stderr(file(err))
            .current_dir(&self.home);
        // The tester's settings of OpenBLAS would make a local result differ from that of a job.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("MESH30K_") || text.starts_with("OPENBLAS_") {
                command.env_remove(name);
            }
        }
        command
            .env("HOME", &self.home)
            .env("XDG_DATA_HOME", self.home.join("data"))
            .env_remove("VIRTUAL_ENV")
            .env_remove("CONDA_PREFIX")
            // `make` sets it for its options and variables, and `run` would ask about it.
            .env_remove("MAKEFLAGS")
            .env_remove("RUST_LOG");
        // The tests must also pass on a hot laptop that runs on battery.
        command
            .env("MESH30K_RESOURCES_BACK_OFF_WHEN_HOT", "false")
            .env("MESH30K_RESOURCES_BACK_OFF_ON_BATTERY", "false");
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.spawn().expect("the binary starts")
    }
}

/// A background command. It is killed with SIGKILL when dropped.
#[derive(Debug)]
pub struct Background {
    child: Child,
    out: PathBuf,
    err: PathBuf,
}

impl Background {
    /// Returns the command's output so far: standard output, then standard error.
    pub fn said(&self) -> String {
        format!("{}\n{}", read(&self.out), read(&self.err))
    }

    /// Returns whether the command has exited.
    pub fn has_ended(&mut self) -> bool {
        self.exit_status().is_some()
    }

    /// Returns the exit code or the fatal signal, or `None` if the command is still running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("own child")
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to the command.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("own child");
    }

    /// Waits until the standard output contains `words`, ignoring line wrapping.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_for(&self, words: &str) {
        self.wait_until_written(&self.out, words);
    }

    /// Like [`Self::wait_for`], for the standard error.
    #[track_caller]
    pub fn wait_for_stderr(&self, words: &str) {
        self.wait_until_written(&self.err, words);
    }

    #[track_caller]
    fn wait_until_written(&self, file: &Path, words: &str) {
        wait_until(&format!("it says `{words}`"), COMMAND_MAX, || {
            if unwrapped(&read(file)).contains(words) {
                Ok(())
            } else {
                Err(self.said())
            }
        });
    }

    /// Sends SIGINT (Ctrl-C) and waits for the command to exit.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn interrupt(self) -> CommandOutput {
        self.signal(Signal::INT);
        self.ended()
    }

    /// Waits for the command to exit.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn ended(self) -> CommandOutput {
        self.ended_within(COMMAND_MAX)
    }

    /// Like [`Self::ended`], with another timeout.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn ended_within(mut self, timeout: Duration) -> CommandOutput {
        let ended = || {
            self.child
                .try_wait()
                .expect("own child")
                .ok_or_else(|| self.said())
        };
        let code = wait_closely("it ends", timeout, ended).code();
        CommandOutput {
            code,
            stdout: read(&self.out),
            stderr: read(&self.err),
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Collapses all whitespace in `text` to single spaces.
pub fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
