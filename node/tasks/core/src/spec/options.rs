//! Limits on the options of a task.

use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::transaction::MAX_SIGNATURES;

use super::group::GROUP_PARTS_MAX;
use super::{NAME_BYTES_MAX, SpecError, TaskOptions};

/// Maximum number of hosts that a task names. It is enough for the largest group.
const HOSTS_MAX: usize = GROUP_PARTS_MAX;
/// Maximum number of tasks that a task waits for.
const AFTER_MAX: usize = 1_000;

impl TaskOptions {
    /// Checks the lengths of the name and of the lists that any client can set.
    pub(super) fn check_lengths(&self) -> Result<(), SpecError> {
        self.name.as_deref().map_or(Ok(()), check_name)?;
        check_count("hosts", self.hosts.len(), HOSTS_MAX)?;
        check_count("dependencies", self.after.len(), AFTER_MAX)?;
        self.mandate.as_ref().map_or(Ok(()), check_mandate)
    }
}

/// Checks the name of a task. It has no wildcards, so as a pattern it matches only itself.
///
/// # Errors
/// Fails if the name is empty or too long, or has a wildcard or a control character.
pub fn check_name(name: &str) -> Result<(), SpecError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Err(SpecError::NameLength(name.len()));
    }
    let forbidden = name
        .chars()
        .find(|letter| letter.is_control() || matches!(letter, '*' | '?'));
    forbidden.map_or(Ok(()), |letter| Err(SpecError::NameCharacter(letter)))
}

/// Checks the size of a mandate. The ledger verifies its signatures.
///
/// # Errors
/// Fails if it has more signatures than any key policy needs.
pub fn check_mandate(mandate: &Mandate) -> Result<(), SpecError> {
    check_count(
        "signatures in its mandate",
        mandate.signatures.len(),
        MAX_SIGNATURES,
    )
}

const fn check_count(what: &'static str, count: usize, limit: usize) -> Result<(), SpecError> {
    if count > limit {
        Err(SpecError::TooMany { what, count, limit })
    } else {
        Ok(())
    }
}
