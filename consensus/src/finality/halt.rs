//! Chain halts and halt reports. Only operators can resume a halted chain.

use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use serde::{Deserialize, Serialize};

use super::evidence::Evidence;

/// The command that operators run to resume a halted chain.
pub const RECOVER_COMMAND: &str = "mesh30k node recover";
/// Placeholder in the halt message. `invariant_violated` replaces it with a description of the
/// violated invariant.
const INVARIANT_PLACEHOLDER: &str = "unspecified invariant";
/// Maximum number of evidence items in a report.
pub const MAX_REPORT_EVIDENCE: usize = 32;

/// The reason that the chain halted on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HaltCause {
    /// A certificate contradicts this node's execution result.
    ExecutionDiverged,
    /// The votes at one height can no longer reach a quorum.
    NoQuorum,
    /// Two different blocks or results were certified at the same height.
    ConflictingFinals,
    /// Enough validators have provably equivocated to fork the chain.
    TooManyOffenders,
    /// Executing a block on this node violated a ledger invariant.
    InvariantViolated,
    /// The validators have certified a block that is not on the chain of this node's final blocks.
    Forked,
}

/// Describes why the chain halted. A halted node persists this report and serves it as JSON. The
/// evidence is included as hex-encoded canonical bytes, so that tools can verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltReport {
    pub cause: HaltCause,
    /// Human-readable summary: the cause, the height, the responsible validators and the recovery
    /// steps.
    pub sentence: String,
    /// Genesis hash of the chain.
    pub genesis: Hash,
    /// Last final height, from which recovery starts.
    pub final_height: Height,
    /// Id of the last final block.
    pub final_block: Hash,
    /// Height at which the fault was detected.
    pub height: Height,
    /// Local time of the halt, in Unix ms.
    pub halted_at: TimeMs,
    /// The reporting node, or `None` if it has no node id yet.
    pub reporter: Option<NodeId>,
    /// The validators implicated by the evidence.
    pub culprits: Vec<NodeId>,
    /// Hex-encoded canonical evidence, at most `MAX_REPORT_EVIDENCE` items.
    pub evidence_hex: Vec<String>,
}

/// The state of the reporting node at the time of a halt.
#[derive(Clone, Copy, Debug)]
pub struct HaltContext<'a> {
    pub context: &'a ChainContext,
    /// Height and id of the last final block.
    pub last_final: (Height, Hash),
    pub reporter: Option<NodeId>,
    pub now: TimeMs,
}

impl HaltReport {
    /// Creates a report, including its human-readable summary.
    pub fn new(
        cause: HaltCause,
        height: Height,
        culprits: Vec<NodeId>,
        evidence: &[Evidence],
        at: &HaltContext<'_>,
    ) -> Self {
        let (final_height, final_block) = at.last_final;
        let (what, next) = match evidence.iter().find_map(proposer_of_other_block) {
            Some(proposer) => explain_split_order(height, proposer),
            None => explain(cause, height, &culprits, at.reporter),
        };
        let sentence = format!(
            "The chain is halted here after final block {final_height}: {what}; {next} For the \
             recovery procedure, see `{RECOVER_COMMAND}` and docs/guides/recovery.md."
        );

        let evidence_hex = evidence
            .iter()
            .take(MAX_REPORT_EVIDENCE)
            .map(|one| hex::encode(one.encode()))
            .collect();
        Self {
            cause,
            sentence,
            genesis: at.context.genesis,
            final_height,
            final_block,
            height,
            halted_at: at.now,
            reporter: at.reporter,
            culprits,
            evidence_hex,
        }
    }

    /// Creates a report for a block that violated a ledger invariant. `what` describes the
    /// violation.
    pub fn invariant_violated(height: Height, what: &str, at: &HaltContext<'_>) -> Self {
        let mut report = Self::new(HaltCause::InvariantViolated, height, Vec::new(), &[], at);
        report.sentence = report.sentence.replace(INVARIANT_PLACEHOLDER, what);
        report
    }

    /// Decodes the evidence, skipping items that fail to decode.
    pub fn evidence(&self) -> Vec<Evidence> {
        let bytes = self
            .evidence_hex
            .iter()
            .filter_map(|text| hex::decode(text).ok());
        bytes
            .filter_map(|bytes| Evidence::decode(&bytes).ok())
            .collect()
    }
}

/// Holds the first halt report. Later reports do not replace it.
#[derive(Clone, Debug, Default)]
pub struct HaltLatch(Option<Box<HaltReport>>);

impl HaltLatch {
    /// Stores the report. Returns `false` and keeps the existing report if already halted.
    pub fn latch(&mut self, report: HaltReport) -> bool {
        let first = self.0.is_none();
        if first {
            self.0 = Some(Box::new(report));
        }
        first
    }

    /// Returns the report if halted.
    pub fn report(&self) -> Option<&HaltReport> {
        self.0.as_deref()
    }

    pub fn is_halted(&self) -> bool {
        self.0.is_some()
    }
}

/// Returns the proposer of the block that this node executed, if the evidence shows that another
/// block was certified.
fn proposer_of_other_block(evidence: &Evidence) -> Option<NodeId> {
    let Evidence::RefutedCertificate {
        certificate,
        header,
        ..
    } = evidence
    else {
        return None;
    };
    (certificate.block != header.id()).then_some(header.proposer)
}

fn explain_split_order(height: Height, proposer: NodeId) -> (String, &'static str) {
    let what = format!(
        "this node executed a block {height} from validator {proposer}, but a different block was \
         certified, so the validators were given different logs (a split order)"
    );
    (
        what,
        "the chain continues while the other validators have a quorum. Otherwise the operators \
         must restart it.",
    )
}

/// Returns the cause of a halt and the next step.
fn explain(
    cause: HaltCause,
    height: Height,
    culprits: &[NodeId],
    reporter: Option<NodeId>,
) -> (String, &'static str) {
    let this = match reporter {
        Some(node) => format!("this node ({node})"),
        None => "this node".to_owned(),
    };
    let named = names(culprits);

    let what = match cause {
        HaltCause::ExecutionDiverged => format!(
            "the result of executing block {height} on {this} differs from the certified result. \
             Either this node's state or build is faulty, or {named} certified a wrong result"
        ),
        HaltCause::Forked => format!(
            "the ledger has forked. Block {height} from {named} conflicts with the final blocks of \
             {this}, as happens when a validator is restored from a disk snapshot"
        ),
        HaltCause::NoQuorum => {
            format!("the votes for block {height} are split and no result can reach a quorum")
        }
        HaltCause::ConflictingFinals => {
            format!(
                "two different blocks or results were certified at height {height}, and {named} \
                 signed both"
            )
        }
        HaltCause::TooManyOffenders => {
            format!(
                "{named} signed conflicting votes or headers (double signing), and that many \
                 faulty validators can fork the chain"
            )
        }
        HaltCause::InvariantViolated => format!(
            "executing block {height} on {this} violated a ledger invariant \
             ({INVARIANT_PLACEHOLDER}), so the node discarded the block. The cause is a defect of \
             this build or damage to its state, not validator misbehaviour"
        ),
    };

    let next = match cause {
        HaltCause::Forked => "a recovery must choose one branch, which undoes the other.",
        HaltCause::ConflictingFinals | HaltCause::TooManyOffenders => {
            "this chain cannot be resumed. The operators must choose a final block, export the \
             state at that block, and start a new network with a new chain id."
        }
        HaltCause::ExecutionDiverged => {
            "to find out which result is correct, re-execute the block from the last final state. \
             If this node is wrong, replace it. If the certified result is wrong, the operators \
             must restart the chain."
        }
        HaltCause::NoQuorum => {
            "to resume, the operators must either install a build that fixes the disagreement, or \
             restart the chain in a new round that leaves the block out."
        }
        HaltCause::InvariantViolated => {
            "to resume, install a build that fixes the defect. Alternatively, if the other nodes \
             are still running, move this node's data directory away and join as a new node. If \
             all nodes halted, the operators can restart the chain in a new round that leaves the \
             block out."
        }
    };
    (what, next)
}

fn names(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "unidentified validators".to_owned(),
        [one] => format!("validator {one}"),
        many => {
            let list: Vec<String> = many.iter().map(ToString::to_string).collect();
            format!("validators {}", list.join(", "))
        }
    }
}
