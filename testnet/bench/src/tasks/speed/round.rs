//! One round of a workload: times both sides, and compares their results.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

use super::shell::Shell;
use super::workload::Workload;

/// The hash of each file that a side has produced. Empty files are left out.
type Files = BTreeMap<PathBuf, blake3::Hash>;

/// The seconds of both sides, whose results were equal.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct Round {
    pub ours_s: f64,
    pub baseline_s: f64,
}

impl Round {
    /// Runs a round. The side that goes first alternates with `number`.
    pub(super) fn run(shell: &Shell, workload: &Workload, number: u32) -> Result<Self> {
        shell.run(&workload.before, number)?;
        let mut sides = [
            (&workload.ours, &workload.ours_after),
            (&workload.baseline, &workload.baseline_after),
        ];
        let turn = number as usize % sides.len();
        sides.rotate_left(turn);

        let [first, second] = sides;
        let mut results = [
            run_side(shell, first, number)?,
            run_side(shell, second, number)?,
        ];
        results.rotate_right(turn);

        let [(ours_s, ours), (baseline_s, baseline)] = results;
        check_equal(&ours, &baseline)?;
        Ok(Self { ours_s, baseline_s })
    }
}

fn run_side(shell: &Shell, (timed, after): (&String, &String), round: u32) -> Result<(f64, Files)> {
    let seconds = shell.time(timed, round)?;
    shell
        .run(after, round)
        .with_context(|| format!("`{}`", after.trim()))?;

    let mut files = Files::new();
    hash_files(&shell.out(), Path::new(""), &mut files)?;
    Ok((seconds, files))
}

fn hash_files(root: &Path, dir: &Path, files: &mut Files) -> Result<()> {
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let path = dir.join(entry.file_name());
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            hash_files(root, &path, files)?;
        } else if metadata.len() > 0 {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(File::open(entry.path())?)?;
            files.insert(path, hasher.finalize());
        }
    }
    Ok(())
}

fn check_equal(ours: &Files, baseline: &Files) -> Result<()> {
    ensure!(!baseline.is_empty(), "the baseline has no result");
    for path in ours.keys().chain(baseline.keys()) {
        if ours.get(path) != baseline.get(path) {
            bail!("the results of the two sides differ in {}", path.display());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::toolbox::Toolbox;
    use super::*;

    /// Runs two rounds of these commands.
    fn run(ours: &str, baseline: &str) -> Result<[Round; 2]> {
        let dir = tempfile::tempdir().unwrap();
        let tools = Toolbox::create(dir.path().join("tools"), "mesh30k".into()).unwrap();
        let workload: Workload = toml::from_str(&format!(
            "name = ''\ninput = ''\nneeds = []\nbaseline_name = ''\ntarget = 1\n\
             ours = '{ours}'\nbaseline = '{baseline}'"
        ))
        .unwrap();
        let shell = Shell::start(dir.path(), &tools, &workload, 1).unwrap();
        Ok([
            Round::run(&shell, &workload, 0)?,
            Round::run(&shell, &workload, 1)?,
        ])
    }

    #[test]
    fn each_side_gets_its_own_time_in_either_order() {
        for round in run("echo 9999 >$TIME_FILE; echo same", "echo same").unwrap() {
            assert_eq!(round.ours_s, 9999.0);
            assert!(round.baseline_s > 0.0 && round.baseline_s < 9999.0);
        }
    }

    #[test]
    fn wrong_result_is_never_timed() {
        for (ours, baseline, expected) in [
            ("echo wrong", "echo right", "differ in stdout"),
            ("echo a; echo b >$OUT/more", "echo a", "differ in more"),
            ("echo a", "echo a; echo b >$OUT/lost", "differ in lost"),
            (
                "false | echo a; echo a",
                "echo a; echo a",
                "a command failed",
            ),
            ("true", "true", "no result"),
        ] {
            let error = format!("{:#}", run(ours, baseline).unwrap_err());
            assert!(error.contains(expected), "{ours}: {error}");
        }
    }
}
