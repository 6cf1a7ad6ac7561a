//! The verdict on health: a node's alerts, summarised as one level and a few words.
//!
//! The node computes it. `status`, `doctor`, the dashboard and the metrics only display it. A
//! viewer may add one thing, which is that its data is stale.

use mesh30k_ledger::types::Scope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::diagnosis::{Finding, FindingKind as Kind, Severity};
use crate::status::Status;

/// The health of a node and its network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// The severity of the worst alert. Without an alert, it is `warn` if an SLO is missed, and
    /// otherwise `ok`.
    pub level: Severity,
    /// A few words for people, such as `All is well` or `2 failures, 1 warning`.
    pub summary: String,
}

impl Verdict {
    /// Summarises all alerts of a status.
    pub fn of(status: &Status) -> Self {
        let level = worst(status.alerts.iter());
        let alerts_at = |severity: Severity| {
            let alerts = status.alerts.iter();
            alerts.filter(|alert| alert.severity == severity).count()
        };
        let warnings = alerts_at(Severity::Warn);
        let is_all_frozen = status.freezes.iter().any(|row| row.scope == Scope::Global);

        let mut summary = match level {
            Severity::Ok => return Self::without_alerts(status),
            Severity::Fail => count(alerts_at(Severity::Fail), "failure"),
            Severity::Frozen if is_all_frozen => "Frozen".to_owned(),
            Severity::Frozen => "Partly frozen".to_owned(),
            Severity::Wait => "Getting ready".to_owned(),
            Severity::Warn => count(warnings, "warning"),
        };
        if level != Severity::Warn && warnings > 0 {
            summary = format!("{summary}, {}", count(warnings, "warning"));
        }
        Self { level, summary }
    }

    /// Summarises the alerts about the chain and its validators, for the public. It ignores the
    /// node's own problems, and quotes no alert, because an alert may name a path or an address.
    pub fn of_network(status: &Status) -> Self {
        let public = || {
            status.alerts.iter().filter(|alert| {
                matches!(
                    alert.kind,
                    Kind::Down | Kind::Paused | Kind::Behind | Kind::Validator | Kind::Frozen
                )
            })
        };
        let level = worst(public());

        let chain = match (level, status.freezes.first()) {
            (Severity::Fail, _) if status.halted.is_some() => {
                "The chain has halted on this node".to_owned()
            }
            (Severity::Fail | Severity::Wait, _) => "This node sees no new blocks".to_owned(),
            (_, Some(freeze)) => format!(
                "Frozen: {} until {}, “{}”",
                freeze.scope, freeze.until, freeze.reason
            ),
            (Severity::Ok, None) => "The chain is running".to_owned(),
            (Severity::Frozen | Severity::Warn, None) => "Degraded".to_owned(),
        };
        let summary = if public().any(|alert| alert.severity == Severity::Warn) {
            format!("{chain}: a validator or hub is down or faulty")
        } else {
            chain
        };
        Self { level, summary }
    }

    /// Returns the level as the value of the metric `mesh30k_health_level`.
    pub const fn metric(&self) -> i64 {
        match self.level {
            Severity::Ok => 0,
            Severity::Warn => 1,
            Severity::Wait => 2,
            Severity::Frozen => 3,
            Severity::Fail => 4,
        }
    }

    fn without_alerts(status: &Status) -> Self {
        let missed = status.slis.missed().filter(|row| row.is_conclusive());
        let missed = missed.count();

        // The members of a private mesh sleep and restart routinely, so only `report` shows its
        // SLOs.
        if missed == 0 || status.kind.is_membership_closed() {
            return Self {
                level: Severity::Ok,
                summary: "All is well".to_owned(),
            };
        }
        Self {
            level: Severity::Warn,
            summary: format!("Running, {} missed", count(missed, "SLO")),
        }
    }
}

fn worst<'a>(alerts: impl Iterator<Item = &'a Finding>) -> Severity {
    let severities = alerts.map(|alert| alert.severity);
    severities.min().unwrap_or(Severity::Ok)
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use mesh30k_membership_core::sli::{Counts, Share, Sli};
    use serde_json::json;

    use super::*;
    use crate::report::SliRow;

    /// Returns a status as a node of release 0.1 sends it, without a verdict.
    fn status(alerts: &[(Severity, Kind)]) -> Status {
        let alerts: Vec<Finding> = alerts
            .iter()
            .map(|(severity, kind)| severity.of(*kind, "in /home/ana"))
            .collect();
        serde_json::from_value(json!({
            "version": "", "chain": "test", "genesis": "00".repeat(32), "peer_id": "", "role": "observer", "peers": 3,
            "final_height": 9, "final_time": 0, "clock": 0, "ordered_height": 9, "mempool": 0, "hosted_agents": 2, "duties": [],
            "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "replay": "", "not_ready": [], "alerts": alerts,
        }))
        .unwrap()
    }

    #[test]
    fn worst_alert_decides_in_any_order() {
        assert_eq!(status(&[]).verdict().summary, "All is well");

        let alerts = [(Severity::Warn, Kind::Down), (Severity::Fail, Kind::Behind)];
        let verdict = status(&alerts).verdict();
        assert_eq!(verdict.level, Severity::Fail);
        assert_eq!(verdict.summary, "1 failure, 1 warning");
    }

    #[test]
    fn public_verdict_shows_the_chain_and_hides_the_nodes_own_problems() {
        let public = |severity, kind| Verdict::of_network(&status(&[(severity, kind)]));
        for kind in [Kind::Disk, Kind::Unpaid, Kind::Model] {
            let healthy = Verdict::of_network(&status(&[]));
            assert_eq!(public(Severity::Fail, kind), healthy);
        }
        for (severity, kind) in [
            (Severity::Warn, Kind::Down),
            (Severity::Warn, Kind::Validator),
            (Severity::Fail, Kind::Behind),
            (Severity::Fail, Kind::Paused),
        ] {
            let Verdict { level, summary } = public(severity, kind);
            assert_eq!(level, severity);
            assert!(!summary.contains("running") && !summary.contains("/home"));
        }
    }

    #[test]
    fn slo_counts_only_with_enough_samples() {
        for (whole, level) in [(5, Severity::Ok), (100, Severity::Warn)] {
            let counts = Counts {
                arrival: Share { part: 1, whole },
                ..Counts::default()
            };
            let mut status = status(&[]);
            status.slis.rows.push(SliRow::new(Sli::Arrival, &counts));
            assert_eq!(Verdict::of(&status).level, level);
        }
    }
}
