//! What the payer needs to know about the ledger.

use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::PartReleased;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, TimeMs, TxId, Uftns};

use crate::order::Slot;

/// This node's copy of the final state. It may lag behind the network, and may advance between two
/// reads.
pub trait LedgerView {
    /// Returns whether no further block can execute a transaction that this node signed at
    /// `signed_at`. The time of the last block decides, because the node's clock says nothing about
    /// the blocks that the node has not seen.
    fn has_expired(&self, signed_at: TimeMs) -> Result<bool, StateError>;

    /// Returns an escrow's status, or `None` if it has not been opened, or the ledger has deleted
    /// it long after closing it.
    fn status(&self, escrow: &EscrowId) -> Result<Option<EscrowStatus>, StateError>;

    /// Returns whether a slot of an existing escrow has paid a host.
    fn is_released(&self, slot: &Slot) -> Result<bool, StateError>;

    /// Returns a transaction's outcome, or `None` if it is not final or this node has skipped its
    /// block. An outcome may be visible shortly before its effect on the state.
    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError>;

    /// Returns the premium that a payment would have included, if its payer's region were not on
    /// the access list.
    fn waived_premium(&self, paid: &PartReleased) -> Result<Uftns, StateError>;
}
