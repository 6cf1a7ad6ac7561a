//! Controls one service through `systemctl` on Linux or `launchctl` on macOS.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context as _, Result, anyhow, ensure};
use mesh30k_terminal::sentence;
use mesh30k_text::CommandLine;
use rustix::process::geteuid;

use super::unit::{self, Unit};
use crate::files::replace;

const IS_LAUNCHD: bool = mesh30k_platform::IS_MACOS;

/// One service of the system's or the user's service manager.
pub(super) struct Manager {
    name: String,
    file: PathBuf,
    is_system: bool,
}

impl Manager {
    /// Selects the service `name`. An installed user service takes precedence over `is_system`.
    pub(super) fn new(name: String, is_system: bool) -> Result<Self> {
        let home = env::home_dir().context("cannot find the home directory; set HOME")?;
        let (system, user, extension) = if IS_LAUNCHD {
            (
                "/Library/LaunchDaemons",
                home.join("Library/LaunchAgents"),
                "plist",
            )
        } else {
            let config = env::var_os("XDG_CONFIG_HOME")
                .map(PathBuf::from)
                .filter(|path| path.is_absolute());
            (
                "/etc/systemd/system",
                config
                    .unwrap_or_else(|| home.join(".config"))
                    .join("systemd/user"),
                "service",
            )
        };

        let file = format!("{name}.{extension}");
        let is_system = is_system && !user.join(&file).exists();
        Ok(Self {
            name,
            file: if is_system {
                Path::new(system).join(file)
            } else {
                user.join(file)
            },
            is_system,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn file(&self) -> &Path {
        &self.file
    }

    pub(super) fn render(&self, unit: &Unit) -> String {
        if IS_LAUNCHD {
            unit.launchd(&self.name, &self.launchd_log())
        } else {
            unit.systemd(&self.name, self.is_system)
        }
    }

    /// Fails, with the alternatives, if the service manager does not run.
    pub(super) fn check_available(&self, dir: &Path) -> Result<()> {
        let asked = if IS_LAUNCHD {
            run("launchctl", &["print", &self.domain()])
        } else {
            self.systemctl(&["show-environment"])
        };
        asked.map(drop).map_err(|error| {
            let reason = sentence(&error);
            let join = CommandLine::new("mesh30k join --dir").path(dir);
            anyhow!(
                "no service manager is available ({reason}); nothing was installed. If this \
                 machine has systemd, log in directly instead of with su or sudo. Otherwise, let \
                 your init system, your container's restart policy or an @reboot line in crontab \
                 run: {join}"
            )
        })
    }

    /// Writes the service's file and makes the service start at boot.
    pub(super) fn add(&self, text: &str) -> Result<()> {
        if let Some(folder) = self.file.parent() {
            fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
        }
        replace(&self.file, text)?;
        if !IS_LAUNCHD {
            self.systemctl(&["daemon-reload"])?;
            self.systemctl(&["enable", &self.name])?;
        }
        Ok(())
    }

    /// Makes systemd run this user's services while the user is logged out.
    pub(super) fn linger(&self) -> Result<()> {
        if IS_LAUNCHD || self.is_system {
            return Ok(());
        }

        // Without polkit, loginctl refuses to enable lingering even if it is already on.
        let user = geteuid().as_raw().to_string();
        let shown = run("loginctl", &["show-user", "--property=Linger", &user]);
        if !shown.is_ok_and(|shown| shown.trim() == "Linger=yes") {
            run("loginctl", &["--no-ask-password", "enable-linger"])?;
        }
        Ok(())
    }

    /// Returns after how many seconds of a shutdown systemd kills all services of this user, or
    /// `None` if no such limit is known.
    pub(super) fn shutdown_limit_s(&self) -> Option<u32> {
        if IS_LAUNCHD || self.is_system {
            return None;
        }
        let property = "--property=TimeoutStopUSec";
        let shown = run(
            "systemctl",
            &["--system", "show", property, &user_manager()],
        )
        .ok()?;
        unit::whole_seconds(shown.strip_prefix("TimeoutStopUSec=")?)
    }

    /// Starts the service, and stops it first if it runs.
    pub(super) fn restart(&self) -> Result<()> {
        if IS_LAUNCHD {
            // This fails if the service is not loaded.
            let _ = run("launchctl", &["bootout", &self.target()]);
            return run(
                "launchctl",
                &["bootstrap", &self.domain(), &self.file.to_string_lossy()],
            )
            .map(drop);
        }
        self.systemctl(&["restart", &self.name]).map(drop)
    }

    /// Stops and removes the service. Lingering stays on, because other services may need it.
    pub(super) fn remove(&self) -> Result<()> {
        if IS_LAUNCHD {
            // This fails if the service is not loaded.
            let _ = run("launchctl", &["bootout", &self.target()]);
        } else {
            self.systemctl(&["disable", "--now", &self.name])?;
        }
        self.discard()
    }

    /// Deletes the service's file.
    pub(super) fn discard(&self) -> Result<()> {
        fs::remove_file(&self.file).with_context(|| format!("removing {}", self.file.display()))?;
        if !IS_LAUNCHD {
            self.systemctl(&["daemon-reload"])?;
        }
        Ok(())
    }

    /// Returns the id of the service's process, if it runs.
    pub(super) fn pid(&self) -> Option<u32> {
        let (shown, key) = if IS_LAUNCHD {
            (run("launchctl", &["print", &self.target()]), "pid = ")
        } else {
            (
                self.systemctl(&["show", "--property=MainPID", &self.name]),
                "MainPID=",
            )
        };
        shown
            .ok()?
            .lines()
            .find_map(|line| line.trim().strip_prefix(key)?.parse::<u32>().ok())
            .filter(|pid| *pid != 0)
    }

    /// Returns the command that shows the service's log.
    pub(super) fn log_command(&self) -> CommandLine {
        match (IS_LAUNCHD, self.is_system) {
            (true, _) => CommandLine::new("tail").path(self.launchd_log()),
            (false, true) => CommandLine::new("journalctl --unit").arg(&self.name),
            (false, false) => CommandLine::new("journalctl --user-unit").arg(&self.name),
        }
    }

    fn systemctl(&self, arguments: &[&str]) -> Result<String> {
        let scope = if self.is_system { "--system" } else { "--user" };
        run("systemctl", &[&[scope][..], arguments].concat())
    }

    fn domain(&self) -> String {
        if self.is_system {
            "system".to_owned()
        } else {
            format!("gui/{}", geteuid().as_raw())
        }
    }

    fn target(&self) -> String {
        format!("{}/{}", self.domain(), self.name)
    }

    fn launchd_log(&self) -> String {
        let library = self.file.ancestors().nth(2).unwrap_or(&self.file);
        format!("{}/Logs/{}.log", library.display(), self.name)
    }
}

/// Returns the system unit that runs this user's service manager.
pub(super) fn user_manager() -> String {
    format!("user@{}.service", geteuid().as_raw())
}

/// Runs a program and returns its stdout. The error contains its stderr.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    ensure!(
        output.status.success(),
        "`{program} {}` failed: {stderr}",
        arguments.join(" ")
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
