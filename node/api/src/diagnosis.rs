//! Diagnostic findings: what is wrong, how that is known, and what to do about it.
//!
//! The alerts in `GET /v1/status`, the answers under `/v1/why` and the checks of `mesh30k doctor`
//! are all [`Finding`]s.

use std::fmt;

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{AccountId, ProposalId, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of one check. The strings are for people, and may contain untrusted text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    pub kind: FindingKind,
    pub severity: Severity,
    /// What is wrong. If the severity is `ok`, what the check observed.
    pub cause: String,
    /// Sentences that support the cause or give details.
    pub facts: Vec<String>,
    /// What to do. Absent if nothing can or must be done.
    pub remedy: Option<String>,
    /// A command that fixes the problem or shows more detail.
    pub command: Option<String>,
    /// Scope of the related freeze or open circuit breaker. Absent for other findings.
    pub scope: Option<Scope>,
}

/// The findings that answer one question. Response of every route under `/v1/why`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// The block, event or network that was examined.
    pub source: String,
    /// Causes come before their consequences. If all findings are `ok`, no problem was found.
    pub findings: Vec<Finding>,
}

/// Severity of a finding, most severe first.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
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
    /// Nothing is wrong. An alert never has this severity.
    Ok,
}

/// What a finding is about. Among alerts, causes sort before their consequences.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    Disk,
    Upgrade,
    Clock,
    /// Other nodes are down.
    Down,
    /// Too few validators of a private mesh are online to make blocks.
    Paused,
    /// The node cannot reach other nodes, or they cannot reach it.
    Unreachable,
    /// The node's ledger is halted, stalled or catching up.
    Behind,
    /// A component of the node is not running yet.
    NotReady,
    Frozen,
    /// The node cannot pay fees, or it is jailed.
    Unpaid,
    /// A duty could not get its transaction onto the ledger.
    Duty,
    /// A carbon intensity feed or the disaster feed is failing.
    Feed,
    /// A validator is not voting, or a validator or sector voter misbehaves.
    Validator,
    /// Cluster leads or coordinators are missing.
    Mesh,
    Breaker,
    Conflict,
    /// Too few agents acted on time in the last event, or a timing attack is suspected.
    Arrival,
    /// A role's term of office or the network's lifetime ends soon.
    Expiring,
    /// This node takes no new jobs until its owner resumes it.
    Draining,
    /// A model has scored significantly worse than before in `mesh30k model check`, or a repeated
    /// check has failed.
    Model,

    // Only in the answers under `/v1/why`.
    Work,
    Vote,
    Transaction,

    // Only in the checks of `doctor`, `init` and `join`.
    Network,
    Fingerprint,
    Invitation,
    Region,
    Keys,
    Ports,
    Dns,
    Bootstrap,
    Proxy,
    Node,
    Peers,
    Ledger,
    Registration,
    Service,
    Nat,
    Reachability,
    Paths,
    Agents,
    Hub,
    Hosts,
    Programs,
    Market,
    Balance,
    Dashboard,
    Native,
    Confinement,
    Gpus,
    Environments,
}

impl Severity {
    /// Creates a finding with this severity.
    pub fn of(self, kind: FindingKind, cause: impl Into<String>) -> Finding {
        Finding {
            kind,
            severity: self,
            cause: cause.into(),
            facts: Vec::new(),
            remedy: None,
            command: None,
            scope: None,
        }
    }

    /// Creates a finding from an error message, which by convention has the form `cause; remedy`.
    pub fn of_error(self, kind: FindingKind, error: impl fmt::Display) -> Finding {
        let message = error.to_string();
        match message.rsplit_once("; ") {
            Some((cause, remedy)) => self.of(kind, cause).with_remedy(remedy),
            None => self.of(kind, message),
        }
    }
}

impl Finding {
    /// Adds supporting sentences.
    #[must_use]
    pub fn with_facts(mut self, facts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.facts.extend(facts.into_iter().map(Into::into));
        self
    }

    /// Sets the suggested action.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self {
            remedy: Some(remedy.into()),
            ..self
        }
    }

    /// Sets the suggested command.
    #[must_use]
    pub fn with_command(self, command: impl Into<String>) -> Self {
        Self {
            command: Some(command.into()),
            ..self
        }
    }

    /// Returns the cause, followed by the facts.
    pub fn description(&self) -> String {
        self.facts
            .iter()
            .fold(self.cause.clone(), |text, fact| format!("{text} {fact}"))
    }
}

/// Formats the finding as one paragraph, without its command.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let description = self.description();
        match &self.remedy {
            None => f.write_str(&description),
            Some(remedy) if description.ends_with('.') => write!(f, "{description} {remedy}"),
            Some(remedy) => write!(f, "{description}; {remedy}"),
        }
    }
}

/// Query parameters of `GET /v1/why/no-work`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoWorkParams {
    /// Name or id of one of this node's agents. Defaults to all of them.
    pub agent: Option<String>,
}

/// Query parameters of `GET /v1/why/late`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LateParams {
    /// The event to explain. Defaults to the last action that has ended.
    pub event: Option<EventId>,
}

/// Query parameters of `GET /v1/why/vote`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VoteParams {
    pub proposal: ProposalId,
    pub account: AccountId,
}
