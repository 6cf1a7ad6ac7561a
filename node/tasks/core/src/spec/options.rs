//! Limits on the options of a task.

use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::transaction::MAX_SIGNATURES;
use mesh30k_ledger::types::NodeId;
use serde::{Deserialize, Deserializer};

use super::group::GROUP_PARTS_MAX;
use super::{NAME_BYTES_MAX, SpecError, TaskOptions};

/// Maximum number of hosts that a task names, and that it excludes. It is enough for the largest group.
const HOSTS_MAX: usize = GROUP_PARTS_MAX;
/// Maximum number of tasks that a task waits for.
const AFTER_MAX: usize = 1_000;

impl TaskOptions {
    /// Checks the lengths of the name and of the lists that any client can set.
    ///
    /// # Errors
    /// Returns the first limit that is exceeded.
    pub fn check_lengths(&self) -> Result<(), SpecError> {
        self.name.as_deref().map_or(Ok(()), check_name)?;
        check_count("hosts", self.hosts.len(), HOSTS_MAX)?;
        check_count("excluded hosts", self.excluded_hosts.len(), HOSTS_MAX)?;
        check_count("dependencies", self.after.len(), AFTER_MAX)?;
        self.mandate.as_ref().map_or(Ok(()), check_mandate)
    }

    /// Checks that the options which control a sweep fit the others.
    pub(super) fn check_controls(&self) -> Result<(), SpecError> {
        if self.is_group() && self.max_fails.is_some() {
            return Err(SpecError::LimitOfGroup("--max-fails"));
        }
        if self.is_group() && self.max_running.is_some() {
            return Err(SpecError::LimitOfGroup("--max-running"));
        }
        if self.allow_failed && self.after.is_empty() {
            return Err(SpecError::AllowFailedWithoutAfter);
        }
        if !self.hosts.is_empty() && !self.hosts.iter().any(|host| self.allows(*host)) {
            return Err(SpecError::NoHostLeft);
        }
        Ok(())
    }

    /// Adds nodes that must not run parts, and skips those that are excluded already.
    pub fn exclude(&mut self, hosts: &[NodeId]) {
        self.excluded_hosts.extend(hosts);
        self.excluded_hosts.sort_unstable();
        self.excluded_hosts.dedup();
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

/// Reads a list of nodes, or the optional node of `excluded_host`, which stored tasks have.
pub(super) fn one_or_many<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<NodeId>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of node ids")]
    enum Hosts {
        Many(Vec<NodeId>),
        One(Option<NodeId>),
    }

    Ok(match Hosts::deserialize(deserializer)? {
        Hosts::Many(hosts) => hosts,
        Hosts::One(host) => Vec::from_iter(host),
    })
}

pub(super) const fn check_count(
    what: &'static str,
    count: usize,
    limit: usize,
) -> Result<(), SpecError> {
    if count > limit {
        Err(SpecError::TooMany { what, count, limit })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> TaskOptions {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn single_excluded_host_is_still_read() {
        assert_eq!(parse(r#"{"excluded_host": null}"#), TaskOptions::default());
        for json in [r#"{"excluded_host": 7}"#, r#"{"excluded_hosts": [7]}"#] {
            assert_eq!(parse(json).excluded_hosts, [NodeId(7)]);
        }
    }

    #[test]
    fn controls_that_cannot_work_are_refused() {
        for (json, expected) in [
            (
                r#"{"all": true, "max_fails": 1}"#,
                Err(SpecError::LimitOfGroup("--max-fails")),
            ),
            (
                r#"{"together": true, "max_running": 1}"#,
                Err(SpecError::LimitOfGroup("--max-running")),
            ),
            (
                r#"{"allow_failed": true}"#,
                Err(SpecError::AllowFailedWithoutAfter),
            ),
            (
                r#"{"hosts": [1], "excluded_hosts": [1, 2]}"#,
                Err(SpecError::NoHostLeft),
            ),
            (r#"{"all": true, "excluded_hosts": [1]}"#, Ok(())),
        ] {
            assert_eq!(parse(json).check_controls(), expected, "{json}");
        }
    }
}
