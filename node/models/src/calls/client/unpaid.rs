//! Decides whose fault it is that a host waits for a payment.
//!
//! A host can make a payment fail, for example with a receipt that the ledger rejects. So the
//! caller's node takes the blame only for causes that no host can produce.

use mesh30k_ledger::types::{NodeId, SpanMs};
use mesh30k_types::failure::{Failure, FailureCode};

/// A transaction that is not final after this long is late. A host can keep short payments in
/// flight, but cannot delay one.
const OVERDUE_MS: u64 = 5_000;

/// What this node knows about a payment for which a host waits.
#[derive(Debug, Default)]
pub(super) struct Unpaid {
    /// Why this node follows no blocks until its owner acts, such as a full disk.
    pub(super) stopped: Option<String>,
    /// How long the payment's current transaction has waited for the ledger.
    pub(super) submitted_ms: Option<u64>,
    /// Whether the node's account has less than the debt and its fees.
    pub(super) lacks_funds: bool,
    /// The latest error of the payment.
    pub(super) failure: Option<Failure>,
}

/// Why a payment is missing.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// This node could not pay any other host either.
    Local(Failure),
    Host(Failure),
}

impl Unpaid {
    pub(super) fn cause(self, host: NodeId) -> Cause {
        let local = if let Some(reason) = self.stopped {
            Failure::unavailable(reason)
        } else if let Some(waited_ms @ OVERDUE_MS..) = self.submitted_ms {
            Failure::unavailable(format!(
                "its payment is not final after {}; see `mesh30k status`",
                SpanMs(waited_ms)
            ))
        } else {
            match self.failure {
                Some(failure) if failure.code == FailureCode::Internal => failure,
                Some(failure) if failure.code == FailureCode::Budget && self.lacks_funds => failure,
                failure => {
                    let failure = failure.unwrap_or_else(excessive_claim);
                    let waiting = format_args!("node {host} waits for a payment");
                    return Cause::Host(failure.context(waiting));
                }
            }
        };
        Cause::Local(local.context("this node cannot pay for the model"))
    }
}

fn excessive_claim() -> Failure {
    Failure::budget(
        "it claims more tokens than this node has read, and forgets such a debt after ten minutes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: NodeId = NodeId(1);

    #[test]
    fn full_disk_is_named_instead_of_the_host() {
        let unpaid = Unpaid {
            stopped: Some("the disk is full".to_owned()),
            submitted_ms: Some(20_000),
            ..Unpaid::default()
        };
        let expected = Failure::unavailable("this node cannot pay for the model: the disk is full");
        assert_eq!(unpaid.cause(HOST), Cause::Local(expected));
    }

    #[test]
    fn only_what_no_host_can_produce_is_local() {
        for (submitted_ms, lacks_funds, failure, is_local) in [
            (Some(OVERDUE_MS), false, None, true),
            (None, false, Some(Failure::internal("no space")), true),
            (None, true, Some(Failure::budget("no funds")), true),
            (None, false, None, false),
            (Some(OVERDUE_MS - 1), true, None, false),
            (None, false, Some(Failure::budget("bad receipt")), false),
            (None, true, Some(Failure::unavailable("no receipt")), false),
        ] {
            let unpaid = Unpaid {
                stopped: None,
                submitted_ms,
                lacks_funds,
                failure,
            };
            let case = format!("{unpaid:?}");
            assert_eq!(
                matches!(unpaid.cause(HOST), Cause::Local(_)),
                is_local,
                "{case}"
            );
        }
    }
}
