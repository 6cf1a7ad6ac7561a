//! Runs the node clock, and restarts the process in place when the time has jumped back.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Error, Result};
use mesh30k_ledger::types::SpanMs;
use mesh30k_platform::process::own_executable;
use mesh30k_runtime::clock::{self, Restart};
use mesh30k_runtime::output::flush_log;
use mesh30k_runtime::shared_tick;

/// Passes mesh time to the new process. With a wrong system clock, it would otherwise restart
/// again.
const OFFSET_VARIABLE: &str = "MESH30K_RESTART_OFFSET_US";
const DIR_VARIABLE: &str = "MESH30K_RESTART_DIR";

/// Returns the data directory that this process used before it restarted itself, if it did.
pub(crate) fn dir_before_restart() -> Option<PathBuf> {
    env::var_os(DIR_VARIABLE).map(PathBuf::from)
}

/// Switches this process to the node clock.
pub(super) fn start() -> Result<()> {
    let inherited = env::var_os(OFFSET_VARIABLE)
        .map(|text| text.to_string_lossy().parse::<i64>())
        .transpose();
    clock::start_node_clock(
        inherited.with_context(|| format!("{OFFSET_VARIABLE} is not a number; unset it"))?,
    );
    Ok(())
}

/// Keeps the node clock. Completes only if a restart fails.
pub(super) async fn keep(data_dir: &Path) -> Error {
    loop {
        shared_tick::sleep(clock::CHECK_INTERVAL).await;
        if let Some(restart) = clock::check_system_clock() {
            let back = SpanMs(restart.back_ms);
            return exec(restart, data_dir).context(format!(
                "cannot restart after the time went back by {back}; start the node again"
            ));
        }
    }
}

/// Repeats this process's command under the same process id. For the node, this is a crash.
fn exec(restart: Restart, data_dir: &Path) -> Error {
    // The real path keeps the name of the process, but an update may have replaced that file.
    let program = match env::current_exe()
        .and_then(std::fs::canonicalize)
        .or_else(|_| own_executable())
    {
        Ok(program) => program,
        Err(error) => return error.into(),
    };

    let mut command = Command::new(program);
    command
        .args(crate::ARGUMENTS.iter().skip(1))
        .env(DIR_VARIABLE, data_dir)
        .env_remove(OFFSET_VARIABLE);
    command.envs(
        restart
            .mesh_offset_us
            .map(|offset_us| (OFFSET_VARIABLE, offset_us.to_string())),
    );

    flush_log();
    command.exec().into()
}
