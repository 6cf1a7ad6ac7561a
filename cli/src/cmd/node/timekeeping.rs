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

/// Passes the offset of mesh time to the restarted process. Without it, a process with a wrong
/// system clock would restart again.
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

/// Watches the system clock, and restarts the process if the time jumps back. Returns only if that
/// restart fails.
pub(super) async fn watch(data_dir: &Path) -> Error {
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

/// Re-executes this process's command under the same process id. The node gets no graceful
/// shutdown, so it recovers as after a crash.
fn exec(restart: Restart, data_dir: &Path) -> Error {
    // Prefer the real path, which preserves the process name. Fall back if an update has replaced
    // that file.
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
