//! The shell in which a workload's commands run, with the servers that they need.
//!
//! The commands start in an empty directory. They can use the functions in `functions.sh`, and:
//!
//! | name | meaning |
//! |---|---|
//! | `mesh30k`, `on_host` | the command line of the requester, and that of the host |
//! | `$API`, `$TOKEN`, `$HOST_API`, `$HOST_TOKEN`, `$HOST_ID` | their nodes |
//! | `$SSH host`, `rsync host:PATH`, `$REMOTE` | the baseline's host, and a directory on it |
//! | `$SIZE`, `$ROUND` | the scaled size, and the round's number |
//! | `$RANDOM_BYTES` | a command that prints `$SIZE` incompressible bytes, which depend on the round |
//! | `$OUT` | an empty directory for the result |
//! | `$TIME_FILE` | a command that times itself writes its seconds there |
//! | `$PORT_1` to `$PORT_3` | free ports |
//! | `$TOOLS`, `$SDK`, `$WHEELS` | the directories of the scripts, the Python SDK and NumPy's wheel |

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use mesh30k_testnet::ports::Ports;

use super::sshd::Sshd;
use super::toolbox::Toolbox;
use super::workload::{Need, Workload};
use crate::baseline_server::BaselineServer;
use crate::tasks::native::SDK_DIR;
use crate::tasks::private_mesh::PrivateMesh;
use crate::tasks::testbed::TestbedArgs;

/// A command that takes longer is killed, and fails its workload.
const TIME_LIMIT: &str = "10m";
const SERVERS_LOG: &str = "servers.log";

/// Dropping it kills the servers, in the order of these fields.
pub(super) struct Shell {
    dir: PathBuf,
    size: u64,
    variables: Vec<(String, OsString)>,
    servers: Vec<BaselineServer>,
    sshd: Option<Sshd>,
    mesh: Option<PrivateMesh>,
}

impl Shell {
    /// Starts what `workload` needs in the new directory `dir`, and runs its setup.
    pub(super) fn start(
        dir: &Path,
        tools: &Toolbox,
        workload: &Workload,
        size: u64,
    ) -> Result<Self> {
        for name in ["work", "remote"] {
            fs::create_dir_all(dir.join(name))?;
        }
        let mut shell = Self {
            dir: dir.to_owned(),
            size,
            variables: Vec::new(),
            servers: Vec::new(),
            sshd: None,
            mesh: None,
        };

        let mut path = vec![tools.dir.clone(), tools.venv.join("bin")];
        path.extend(std::env::split_paths(
            &std::env::var_os("PATH").unwrap_or_default(),
        ));
        shell.set("PATH", std::env::join_paths(path)?);
        shell.set("HOME", dir);
        shell.set("TMPDIR", dir);
        shell.set("TOOLS", &tools.dir);
        shell.set("REMOTE", dir.join("remote"));
        shell.set("WHEELS", tools.venv.join("wheels"));
        shell.set("SDK", SDK_DIR);

        // The mesh allocates its ports first, so that the others are certain to be free.
        if workload.needs.contains(&Need::Mesh) {
            shell.start_mesh(tools)?;
        }
        let mut ports = Ports::default();
        if workload.needs.contains(&Need::Ssh) {
            let sshd = Sshd::start(&dir.join("ssh"), ports.free()?)?;
            shell.set("SSH", &sshd.ssh);
            shell.set("RSYNC_RSH", &sshd.ssh);
            shell.sshd = Some(sshd);
        }
        for number in 1..=3 {
            shell.set(&format!("PORT_{number}"), ports.free()?.to_string());
        }

        for server in &workload.servers {
            let mut bash = Command::new("bash");
            let script = format!("exec 2>>../{SERVERS_LOG}\n{server}");
            let started = BaselineServer::start(shell.prepare(&mut bash, &script, 0), || true)?;
            shell.servers.extend(started);
        }
        shell.run(&workload.setup, 0)?;
        Ok(shell)
    }

    /// Runs an untimed command. If it fails, the error contains its stderr.
    pub(super) fn run(&self, script: &str, round: u32) -> Result<()> {
        self.execute(script, round, Stdio::null())
    }

    /// Times a command, and returns its seconds. Its stdout and its files are in [`Self::out`].
    pub(super) fn time(&self, script: &str, round: u32) -> Result<f64> {
        self.run(
            r#"rm -rf "$OUT" "$TIME_FILE"; mkdir "$OUT"; sync -f ."#,
            round,
        )?;
        let stdout = File::create(self.out().join("stdout"))?;
        let timed = format!("start_timer\n{script}\nstop_timer $?");
        self.execute(&timed, round, stdout.into())
            .with_context(|| format!("`{}`", script.trim()))?;

        let seconds = fs::read_to_string(self.dir.join("seconds"))?;
        seconds
            .trim()
            .parse()
            .with_context(|| format!("{seconds:?} is not a time"))
    }

    pub(super) fn out(&self) -> PathBuf {
        self.dir.join("out")
    }

    fn start_mesh(&mut self, tools: &Toolbox) -> Result<()> {
        let args = TestbedArgs {
            dir: Some(self.dir.clone()),
            program: Some(tools.program.clone()),
        };
        let mesh = PrivateMesh::with_tools(&args, 2, &[tools.venv.join("bin/uv")])?;

        for (prefix, member) in [("", &mesh.requester), ("HOST_", &mesh.host)] {
            let token = String::from_utf8(member.run("node token owner")?.stdout)?;
            self.set(&format!("{prefix}HOME"), &member.home);
            self.set(&format!("{prefix}API"), member.api.base());
            self.set(&format!("{prefix}TOKEN"), token.trim());
        }
        let host = mesh.host.api.status()?.node.context("the host has no id")?;
        self.set("HOST_ID", host.0.to_string());

        // The first job waits until the members know each other.
        mesh.requester.run("run --remote -- true")?;
        self.mesh = Some(mesh);
        Ok(())
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.push((name.to_owned(), value.into()));
    }

    fn execute(&self, script: &str, round: u32, stdout: Stdio) -> Result<()> {
        // Stderr goes to a file, because a background process of ssh may hold a pipe open.
        let log = self.dir.join("stderr");
        let mut command = Command::new("timeout");
        command.args(["--foreground", "--verbose", TIME_LIMIT, "bash"]);
        let status = self
            .prepare(&mut command, script, round)
            .stdout(stdout)
            .stderr(File::create(&log)?)
            .status()
            .context("cannot start `timeout`")?;
        if status.success() {
            return Ok(());
        }

        let mut stderr = String::from_utf8_lossy(&fs::read(log)?).into_owned();
        if let Ok(servers) = fs::read_to_string(self.dir.join(SERVERS_LOG)) {
            stderr += &format!("\nThe servers have written:\n{servers}");
        }
        bail!("a command failed ({status}): {}", stderr.trim())
    }

    /// Completes a command line that ends with `bash`.
    fn prepare<'a>(&self, bash: &'a mut Command, script: &str, round: u32) -> &'a mut Command {
        let size = self.size;
        let random_bytes = format!(
            "head -c {size} /dev/zero | openssl enc -aes-128-ctr -K {round:032x} -iv {:032x}",
            0
        );
        bash.arg("-c")
            .arg(format!("source \"$TOOLS/functions.sh\"\n{script}"))
            .current_dir(self.dir.join("work"))
            .stdin(Stdio::null())
            .env_clear()
            .envs(self.variables.iter().cloned())
            .env("SIZE", size.to_string())
            .env("ROUND", round.to_string())
            .env("RANDOM_BYTES", random_bytes)
            .env("OUT", self.out())
            .env("TIME_FILE", self.dir.join("seconds"))
    }
}
