//! The binary as a person at a shell uses it, away from whatever else runs on this machine.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::mesh::TestMesh;
use crate::program::program;
use crate::wait::wait_until;

/// How long a command may take.
const COMMAND_MAX: Duration = Duration::from_secs(60);

/// What a command said.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its exit code; none when a signal ended it.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// A shell with a home of its own, so that no running testnet and no key of this machine is found.
#[derive(Debug)]
pub struct Shell {
    home: PathBuf,
    program: PathBuf,
    variables: Vec<(String, String)>,
}

impl Shell {
    /// A shell whose home is `home`.
    ///
    /// # Panics
    /// When there is no binary.
    #[must_use]
    pub fn new(home: &Path) -> Self {
        Self { home: home.to_owned(), program: program(), variables: Vec::new() }
    }

    /// A shell whose home is `home` and whose commands talk to the first node of `mesh`, with its keys.
    ///
    /// # Panics
    /// When there is no binary, or the mesh's passphrase can't be read.
    #[must_use]
    pub fn of(home: &Path, mesh: &TestMesh) -> Self {
        let layout = mesh.layout();
        let passphrase = fs::read_to_string(layout.passphrase_file()).expect("the mesh has a passphrase");
        Self::new(home)
            .with("MESH30K_API", &layout.nodes.first().expect("a mesh has a node").api_url())
            .with("MESH30K_KEYS", layout.keys_dir().to_str().expect("its folder is UTF-8"))
            .with("MESH30K_PASSPHRASE", passphrase.trim())
    }

    /// Where its commands run.
    #[must_use]
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Sets a variable for all commands.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs `mesh30k arguments..` to its end.
    ///
    /// # Panics
    /// When it can't be started or does not end.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> Answer {
        let (out, err) = (self.home.join("stdout"), self.home.join("stderr"));
        let mut child = self.spawn(arguments, &out, &err);
        let pid = Pid::from_child(&child);
        let (ended, told) = mpsc::sync_channel(1);
        thread::spawn(move || ended.send(child.wait()));
        let Ok(status) = told.recv_timeout(COMMAND_MAX) else {
            // Nothing may go on in the background of a test that failed.
            let _ = kill_process(pid, Signal::KILL);
            let (arguments, said) = (arguments.join(" "), read(&err));
            panic!("`mesh30k {arguments}` did not end within {} s; it said: {said}", COMMAND_MAX.as_secs());
        };
        let status = status.expect("own child");
        Answer { code: status.code(), stdout: read(&out), stderr: read(&err) }
    }

    /// Runs a command whose words hold no spaces, and gives what it printed.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn does(&self, command: &str) -> String {
        let answer = self.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(answer.code, Some(0), "{command}: {answer:?}");
        answer.stdout
    }

    /// Starts `mesh30k arguments..` as in another terminal; one at a time.
    #[must_use]
    pub fn start(&self, arguments: &[&str]) -> Background {
        let (out, err) = (self.home.join("background.stdout"), self.home.join("background.stderr"));
        Background { child: self.spawn(arguments, &out, &err), out, err }
    }

    /// Starts lines of shell in a terminal called `name`, with `mesh30k` on the path. Signals reach what is begun with `exec`.
    #[must_use]
    pub fn paste(&self, name: &str, lines: &str) -> Background {
        let (out, err) = (self.home.join(format!("{name}.stdout")), self.home.join(format!("{name}.stderr")));
        let script = format!("PATH='{}':$PATH\n{lines}", self.program.with_file_name("").display());
        Background { child: self.spawn_as(Command::new("sh"), &["-ec", &script], &out, &err), out, err }
    }

    fn spawn(&self, arguments: &[&str], out: &Path, err: &Path) -> Child {
        self.spawn_as(Command::new(&self.program), arguments, out, err)
    }

    fn spawn_as(&self, mut command: Command, arguments: &[&str], out: &Path, err: &Path) -> Child {
        let file = |path: &Path| File::create(path).expect("a file for the command's output");
        command.args(arguments).stdin(Stdio::null()).stdout(file(out)).stderr(file(err)).current_dir(&self.home);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MESH30K_")) {
            command.env_remove(name);
        }
        command.env("HOME", &self.home).env("XDG_DATA_HOME", self.home.join("data")).env_remove("RUST_LOG");
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.spawn().expect("the binary starts")
    }
}

/// A command that runs beside the test; killed without warning when dropped.
#[derive(Debug)]
pub struct Background {
    child: Child,
    out: PathBuf,
    err: PathBuf,
}

impl Background {
    /// What it has printed so far, then its log.
    #[must_use]
    pub fn said(&self) -> String {
        format!("{}\n{}", read(&self.out), read(&self.err))
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("own child");
    }

    /// Waits until it has printed these words, however they are broken into lines.
    ///
    /// # Panics
    /// When it does not.
    #[track_caller]
    pub fn wait_for(&self, words: &str) {
        wait_until(&format!("it says `{words}`"), COMMAND_MAX, || {
            if unwrapped(&read(&self.out)).contains(words) { Ok(()) } else { Err(self.said()) }
        });
    }

    /// Presses Ctrl-C and waits for its end.
    ///
    /// # Panics
    /// When it does not end.
    #[track_caller]
    pub fn interrupt(self) -> Answer {
        self.signal(Signal::INT);
        self.ended()
    }

    /// Waits for its end.
    ///
    /// # Panics
    /// When it does not end.
    #[track_caller]
    pub fn ended(mut self) -> Answer {
        let ended = || self.child.try_wait().expect("own child").ok_or_else(|| read(&self.err));
        let code = wait_until("it ends", COMMAND_MAX, ended).code();
        Answer { code, stdout: read(&self.out), stderr: read(&self.err) }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Both fail only when it is gone already.
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// A text with one space between its words.
#[must_use]
pub fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
