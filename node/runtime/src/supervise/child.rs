//! Prevents orphaned child processes.

use std::process::Command;

use mesh30k_platform::control::kill_on_parent_death;

/// Makes the kernel kill the child when the thread that spawned it exits. Logs a warning if this
/// system cannot.
pub fn die_with_parent(command: &mut Command) {
    if let Err(error) = kill_on_parent_death(command) {
        tracing::warn!(%error, program = ?command.get_program(), "the program will keep running if this process crashes");
    }
}
