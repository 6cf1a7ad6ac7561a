//! Runs the benchmarks that are written in Python.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::folder::Folder;

/// The module with which a script starts a private mesh.
pub(crate) const LAB: (&str, &str) = (
    "lab.py",
    include_str!("../../../tests/tests/extended/serving/lab.py"),
);

/// A script's file name and text.
type Source = (&'static str, &'static str);

/// A benchmark's script and the files beside it, in a temporary directory that is deleted on drop.
pub(crate) struct Script {
    pub(crate) folder: Folder,
    /// The command that runs the script. The caller adds its arguments.
    pub(crate) command: Command,
}

impl Script {
    pub(crate) fn write(main: Source, others: &[Source]) -> Result<Self> {
        let folder = Folder::of(None)?;
        fs::create_dir_all(&folder.path)
            .with_context(|| format!("cannot create {}", folder.path.display()))?;
        for (name, text) in others.iter().chain([&main]) {
            fs::write(folder.path.join(name), text)
                .with_context(|| format!("cannot write {name}"))?;
        }
        let mut command = Command::new("python3");
        command.arg(folder.path.join(main.0));
        Ok(Self { folder, command })
    }

    /// Runs the script, which prints its own report. Fails unless it exits with status 0.
    pub(crate) fn run(mut self) -> Result<()> {
        let status = self.command.status().context("cannot start python3")?;
        ensure!(status.success(), "the benchmark failed ({status})");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_finds_its_files_and_its_exit_status_decides() {
        for (status, is_success) in [("0", true), ("3", false)] {
            let main = ("main.py", "import helper, sys\nhelper.end(sys.argv[1])");
            let helper = (
                "helper.py",
                "def end(status): raise SystemExit(int(status))",
            );
            let mut script = Script::write(main, &[helper]).unwrap();
            script.command.arg(status);
            assert_eq!(script.run().is_ok(), is_success);
        }
    }
}
