//! `/v1/freezes`: active freezes, and orders that are collecting signatures.

use std::fmt;

use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Scope, TimeMs, TxId};
use mesh30k_membership_core::freeze::orders::closes_at;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/freezes`. A scope has one row for each authority that froze it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeRow {
    /// The frozen scope.
    pub scope: Scope,
    /// The authority that ordered the freeze.
    pub by: Freezer,
    /// The operators' reason, or the title of the proposal.
    pub reason: String,
    /// Time at which the freeze expires.
    pub until: TimeMs,
    /// True once the freeze is recorded in a final block. A node applies a freeze before that, as
    /// soon as it receives it.
    pub recorded: bool,
    /// True if the command expired before a block recorded it. The freeze then applies only on the
    /// nodes that received it in time. To record it, the operators repeat the command.
    #[serde(default)]
    pub unrecordable: bool,
}

impl FreezeRow {
    /// Returns the CLI command that ends the freeze. Operators can thaw only their own freeze;
    /// others take a vote.
    pub fn thaw_command(&self) -> String {
        match self.by {
            Freezer::Operators => format!("mesh30k thaw --scope {} --reason WHY", self.scope),
            Freezer::Guardians(_) | Freezer::Vote(_) => {
                format!("mesh30k gov propose thaw --scope {}", self.scope)
            }
        }
    }
}

/// Response of `GET /v1/freezes/orders`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeOrders {
    pub operators: Operators,
    pub orders: Vec<FreezeOrderRow>,
}

/// A freeze or thaw that several operators must sign.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FreezeOrderRow {
    /// The id of its transaction.
    pub id: TxId,
    pub scope: Scope,
    /// The first operator's reason.
    pub reason: String,
    /// End of the freeze. Absent for a thaw.
    pub until: Option<TimeMs>,
    /// Time at which the order stops collecting signatures.
    pub closes: TimeMs,
    pub signed_by: Vec<PublicKey>,
    /// Number of signatures that it still needs. At 0, it is in force.
    pub missing: usize,
    /// The canonical encoding of the transaction, with its signatures.
    pub hex: String,
}

impl FreezeOrderRow {
    /// Describes an order whose signatures are verified. Returns `None` for another operation.
    pub fn of(order: &SignedTransaction, operators: &Operators) -> Option<Self> {
        let (scope, reason, until) = match &order.tx.op {
            Operation::Freeze(freeze) => (freeze.scope, &freeze.reason, Some(freeze.until)),
            Operation::Thaw(thaw) => (thaw.scope, &thaw.reason, None),
            _ => return None,
        };
        Some(Self {
            id: order.id(),
            scope,
            reason: reason.clone(),
            until,
            closes: closes_at(&order.tx),
            signed_by: order.signatures.iter().map(|keyed| keyed.key).collect(),
            missing: usize::from(operators.threshold).saturating_sub(order.signatures.len()),
            hex: hex::encode(order.to_bytes()),
        })
    }

    /// Returns the name of the CLI command that signs the order.
    pub const fn command(&self) -> &'static str {
        match self.until {
            Some(_) => "freeze",
            None => "thaw",
        }
    }
}

impl fmt::Display for FreezeOrderRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "order to {} {}", self.command(), self.scope)?;
        if let Some(until) = self.until {
            write!(f, " until {until}")?;
        }
        write!(
            f,
            " ({}): {} more must sign before {}",
            self.reason, self.missing, self.closes
        )
    }
}
