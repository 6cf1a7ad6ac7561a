//! `troubles` of `GET /v1/status`: what is wrong and what to do, the same for page and terminal.

use mesh30k_ledger::types::Scope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Trouble {
    pub kind: TroubleKind,
    pub severity: Severity,
    /// What is wrong, for people. It may quote strangers.
    pub what: String,
    /// What to do; empty when there is only waiting.
    pub advice: String,
    /// A command line that helps.
    pub command: Option<String>,
    /// What is frozen, or behind an open breaker.
    pub scope: Option<Scope>,
}

/// How bad a trouble is, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Somebody has to act.
    Fail,
    /// Somebody's will, and no fault.
    Frozen,
    /// The node does not serve yet, and may by itself.
    Wait,
    /// It serves all the same.
    Warn,
}

/// What a trouble is about; causes stand before what follows from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TroubleKind {
    Disk,
    Upgrade,
    Clock,
    /// Other nodes are down.
    Down,
    /// It does not reach others, or they not it.
    Unreachable,
    /// Its ledger is halted, stands still or catches up.
    Behind,
    /// A part of it does not run yet.
    NotReady,
    Frozen,
    /// It can't pay fees, or is paid nothing.
    Unpaid,
    /// The ledger did not take what it owes.
    Duty,
    /// A validator does not vote.
    Validator,
    /// Leads or coordinators are missing.
    Mesh,
    Mode,
    Breaker,
    Conflict,
    /// Too few acted at the last T.
    Arrival,
    /// An office, or the network itself, ends soon.
    Expiring,
}

impl Trouble {
    /// Of a sentence as errors and logs have them: what is wrong and, after a semicolon, what to do.
    #[must_use]
    pub fn new(kind: TroubleKind, severity: Severity, told: &str) -> Self {
        let (what, advice) = told.rsplit_once("; ").unwrap_or((told, ""));
        Self { kind, severity, what: sentence(what), advice: sentence(advice), command: None, scope: None }
    }

    /// The same, with a command line that helps.
    #[must_use]
    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self { command: Some(command.into()), ..self }
    }
}

/// With a capital and a full stop.
#[must_use]
pub fn sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    letters.next().map(|first| format!("{}{}.", first.to_uppercase(), letters.as_str())).unwrap_or_default()
}
