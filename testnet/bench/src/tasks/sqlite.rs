//! `bench sqlite`: the same SQL in a paid task on another node, and in a native build of the same
//! source.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use super::timed::Timed;
use crate::tools::median;

/// The script that builds the programs. It prints their directory.
const BUILD_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.tools/wasi-programs.sh");
/// Number of runs of each side. The median is reported.
const RUNS: usize = 3;

/// The two builds of SQLite.
pub(super) struct Builds {
    module: Vec<u8>,
    native: PathBuf,
}

impl Builds {
    /// Finds the builds in `dir`, or else builds them.
    pub(super) fn find(dir: Option<PathBuf>) -> Result<Self> {
        let dir = match dir {
            Some(dir) => std::path::absolute(dir)?,
            None => {
                let built =
                    Timed::run(&mut Command::new(BUILD_SCRIPT)).context("cannot build SQLite")?;
                String::from_utf8(built.stdout)?
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .into()
            }
        };
        let path = dir.join("sqlite.wasm");
        let module = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self {
            module,
            native: dir.join("sqlite-native"),
        })
    }
}

pub(super) fn run(bed: &Testbed, builds: &Builds, rows: u64) -> Result<TaskReport> {
    let mut report = TaskReport::new("at most 2.2 times the native time, without verification");
    bed.write("sqlite.wasm", &builds.module)?;
    bed.write("query.sql", sql(rows))?;
    bed.warm_up(&builds.module, &[], b"select 1;")?;

    let run_native = || {
        Timed::run(
            bed.command(&builds.native, "")
                .stdin(File::open(bed.dir().join("query.sql"))?),
        )
    };
    let native = if builds.native.is_file() {
        Some(repeat(run_native)?)
    } else {
        None
    };
    let native_s = native.as_ref().map(|(seconds, _)| *seconds);
    report.add_baseline(
        "native SQLite",
        native_s,
        "Build the native SQLite with .tools/wasi-programs.sh.",
    );

    for (_, verify) in VERIFY_MODES {
        let args = format!("run sqlite.wasm --input query.sql --remote --rerun --verify {verify}");
        let (seconds, stdout) = repeat(|| Timed::run(&mut bed.mesh30k(&args)))?;
        ensure!(
            native.as_ref().is_none_or(|native| native.1 == stdout),
            "the task's output differs from native SQLite"
        );
        report.compare(format!("run --verify {verify}"), seconds, "s", native_s);
    }
    Ok(report)
}

/// Returns the median time in seconds, and the stdout of the last run.
fn repeat(run: impl Fn() -> Result<Timed>) -> Result<(f64, Vec<u8>)> {
    let mut runs = (0..RUNS).map(|_| run()).collect::<Result<Vec<_>>>()?;
    let seconds = median(runs.iter().map(|run| run.seconds).collect());
    Ok((
        seconds,
        runs.pop().map(|run| run.stdout).unwrap_or_default(),
    ))
}

/// Returns statements that fill a table in memory, index it, group it and join it with itself.
fn sql(rows: u64) -> String {
    format!(
        "pragma temp_store = memory;
         create table t(id integer primary key, k integer, v text);
         with recursive n(i) as (select 1 union all select i + 1 from n where i < {rows})
           insert into t select i, i * 7919 % 100003, printf('%x', i * 2654435761) from n;
         create index by_k on t(k);
         select k % 10, count(*), max(v) from t group by 1 order by 1;
         select count(*), sum(length(b.v)) from t a join t b on b.id = a.k;\n"
    )
}
