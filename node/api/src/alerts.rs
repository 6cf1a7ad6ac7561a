//! Alerts, as listed in `GET /v1/status`. The dashboard and the CLI show the same list.

use mesh30k_ledger::types::Scope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An alert: a problem and a suggested action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    pub kind: AlertKind,
    pub severity: Severity,
    /// Human-readable description of the problem. It may contain untrusted text.
    pub message: String,
    /// Suggested action. Empty if the only option is to wait.
    pub advice: String,
    /// A command that helps to diagnose or fix the problem.
    pub command: Option<String>,
    /// Scope of the related freeze or open circuit breaker. Absent for other alerts.
    pub scope: Option<Scope>,
}

/// Severity of an alert, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// An operator must act.
    Fail,
    /// Operators froze a scope deliberately. This is not a fault.
    Frozen,
    /// The node is not ready yet, but may become ready without intervention.
    Wait,
    /// The node keeps serving despite the problem.
    Warn,
}

/// The category of an alert. Causes sort before their consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertKind {
    Disk,
    Upgrade,
    Clock,
    /// Other nodes are down.
    Down,
    /// The node cannot reach other nodes, or they cannot reach it.
    Unreachable,
    /// The node's ledger is halted, stalled or catching up.
    Behind,
    /// A component of the node is not running yet.
    NotReady,
    Frozen,
    /// The node cannot pay fees, or its rewards are suspended.
    Unpaid,
    /// A background job could not get its transaction onto the ledger.
    BackgroundJob,
    /// A carbon intensity feed or the earthquake feed is failing.
    Feed,
    /// A validator is not voting, or a validator or sector voter misbehaves.
    Validator,
    /// Cluster leads or coordinators are missing.
    Mesh,
    Mode,
    Breaker,
    Conflict,
    /// Too few agents acted on time in the last event, or a timing attack is suspected.
    Arrival,
    /// A role's term of office or the network's lifetime ends soon.
    Expiring,
}

impl Alert {
    /// Creates an alert from a message of the form `problem; advice`, split at the last semicolon.
    #[must_use]
    pub fn new(kind: AlertKind, severity: Severity, told: &str) -> Self {
        let (message, advice) = told.rsplit_once("; ").unwrap_or((told, ""));
        Self { kind, severity, message: sentence(message), advice: sentence(advice), command: None, scope: None }
    }

    /// Adds a suggested command.
    #[must_use]
    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self { command: Some(command.into()), ..self }
    }
}

/// Formats `text` as a sentence, with a capital letter and a full stop.
#[must_use]
pub fn sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    letters.next().map(|first| format!("{}{}.", first.to_uppercase(), letters.as_str())).unwrap_or_default()
}
