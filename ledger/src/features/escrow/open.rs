//! Opening escrows.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::reserve::check_reserve;
use super::{Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS, Mandate, mandate_record};
use crate::records::Due;
use crate::rejection::{Field, Rejection, within};
use crate::types::{Capabilities, EscrowId, Hash, PolicyTarget, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Opens an escrow that locks `parts` times (`amount_per_part` + `reserve_per_part`). The escrow id is this
/// transaction's id.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct EscrowOpen {
    /// Task id, chosen by the opener. Receipts must carry the same id.
    pub task: Hash,
    /// Hash of the WebAssembly module to run.
    pub module: Hash,
    /// The agent capability required by the task. Exactly one must be set.
    pub capability: Capabilities,
    /// Number of parts. Each part is executed and paid separately.
    pub parts: u32,
    /// Maximum payment to a worker for one part. It is 0 for a free task.
    pub amount_per_part: Uftns,
    /// Reserve for one part's carbon charge, premium and royalty. Rejected if below the expected charges
    /// ([`crate::query::needed_reserve`]). The charges never exceed the reserve.
    pub reserve_per_part: Uftns,
    /// Block time at which unreleased funds are automatically refunded to the opener.
    pub release_deadline: TimeMs,
    /// If set, the mandate's payer funds the escrow and is its opener. The sender is the manager in either case.
    pub mandate: Option<Mandate>,
}

/// An escrow was opened.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{locked} locked in escrow {escrow}")]
pub struct EscrowOpened {
    pub escrow: EscrowId,
    pub locked: Uftns,
}

impl EscrowOpen {
    /// Returns the total amount to lock, or `None` on overflow.
    #[must_use]
    pub fn total(&self) -> Option<Uftns> {
        self.amount_per_part.checked_add(self.reserve_per_part)?.checked_mul(u64::from(self.parts))
    }

    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<EscrowOpened, ExecError> {
        self.capability.must_be_one()?;
        working.must_be_allowed(PolicyTarget::of_module(self.module))?;
        within(Field::Parts, u64::from(self.parts), 1, u64::from(MAX_PARTS))?;
        let (deadline, time) = (self.release_deadline, working.now);
        if deadline <= time {
            return Err(Rejection::DeadlinePassed { deadline, time }.into());
        }
        let latest = time.plus_ms(MAX_ESCROW_MS);
        if deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }
        let locked = self.total().ok_or(Rejection::AmountOverflow)?;
        let opener = self.mandate.as_ref().map_or(call.account, |mandate| mandate.terms.payer);
        let draw = |mandate| mandate_record::draw(working, mandate, &call.account, &self.task, locked);
        let mandate = self.mandate.as_ref().map(draw).transpose()?;
        let terms = check_reserve(working, &opener, self.amount_per_part, self.reserve_per_part, &self.module)?;
        working.lock(&opener, locked)?;
        let bytes = usize::try_from(self.parts.div_ceil(8)).unwrap_or(0);
        let escrow = Escrow {
            opener,
            manager: call.account,
            mandate,
            task: self.task,
            module: self.module,
            capability: self.capability,
            parts: self.parts,
            amount_per_part: self.amount_per_part,
            reserve_per_part: self.reserve_per_part,
            terms,
            locked,
            released: vec![0; bytes],
            released_parts: 0,
            release_deadline: deadline,
            frozen_ms_at_open: working.globals().frozen_ms_at(time),
            status: EscrowStatus::Open,
        };
        working.write(Escrow::key(&call.id), &escrow);
        working.schedule(deadline, &Due::EscrowDeadline(call.id));
        Ok(EscrowOpened { escrow: call.id, locked })
    }
}
