//! Opening escrows.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS, Mandate, mandate_record};
use crate::features::market::revenue::royalty_ppm;
use crate::features::pricing::ChargeTerms;
use crate::movement::Reason;
use crate::records::Due;
use crate::rejection::{Field, Rejection, within};
use crate::types::{AccountId, Capabilities, EscrowId, Hash, PolicyTarget, Purpose, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Opens an escrow that locks `parts` times (`amount_per_part` + `reserve_per_part`). The escrow id
/// is this transaction's id.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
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
    /// Reserve for one part's carbon charge, premium and royalty. Rejected if below the expected
    /// charges ([`crate::query::needed_reserve`]). The charges never exceed the reserve.
    pub reserve_per_part: Uftns,
    /// Block time at which unreleased funds are automatically refunded to the opener.
    pub release_deadline: TimeMs,
    /// If set, the mandate's payer funds the escrow and is its opener. The sender is the manager in
    /// either case.
    pub mandate: Option<Mandate>,
    /// The listing of the program or agent. The task pays the program's royalty, and the opener may
    /// rate the listing.
    pub listing: Option<Hash>,
    /// What the task is for. It affects the priority on a busy host, and never the price.
    pub purpose: Purpose,
}

/// An escrow was opened.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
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
    pub fn total(&self) -> Option<Uftns> {
        self.amount_per_part
            .checked_add(self.reserve_per_part)?
            .checked_mul(u64::from(self.parts))
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<EscrowOpened, ExecError> {
        self.capability.must_be_one()?;
        working.must_be_allowed(PolicyTarget::of_module(self.module))?;
        within(Field::Parts, u64::from(self.parts), 1, u64::from(MAX_PARTS))?;
        working.must_be_ahead(self.release_deadline, working.now.plus_ms(MAX_ESCROW_MS))?;

        let locked = self.total().ok_or(Rejection::AmountOverflow)?;

        // With a mandate, the funds come from its payer, and the sender only manages the escrow.
        let opener = self
            .mandate
            .as_ref()
            .map_or(call.account, |mandate| mandate.terms.payer);
        let draw =
            |mandate| mandate_record::draw(working, mandate, &call.account, &self.task, locked);
        let mandate = self.mandate.as_ref().map(draw).transpose()?;
        let terms = self.terms(working, &opener)?;
        working.lock(&opener, locked, Reason::Escrow)?;

        let bytes = usize::try_from(self.parts.div_ceil(8)).unwrap_or(0);
        let escrow = Escrow {
            opener,
            manager: call.account,
            mandate,
            listing: self.listing,
            purpose: self.purpose,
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
            last_release: None,
            deadline: working.set_deadline(self.release_deadline, &Due::EscrowDeadline(call.id)),
            status: EscrowStatus::Open,
        };
        working.write(Escrow::key(&call.id), &escrow);
        Ok(EscrowOpened {
            escrow: call.id,
            locked,
        })
    }

    /// Returns the rates of the charges, and rejects a reserve that cannot cover them.
    fn terms(
        &self,
        working: &WorkingState<'_>,
        opener: &AccountId,
    ) -> Result<ChargeTerms, ExecError> {
        let royalty_ppm = match self.listing {
            Some(listing) => royalty_ppm(working, &listing, &self.module)?,
            None => 0,
        };
        let access = working
            .regions()?
            .has_access(working.attested_region(opener)?);
        let terms = ChargeTerms::now(&working.chain.parameters, access, royalty_ppm);
        let needed = terms.reserve(self.amount_per_part).total();
        let reserved = self.reserve_per_part;
        if reserved < needed {
            Err(Rejection::ReserveShort { needed, reserved }.into())
        } else {
            Ok(terms)
        }
    }
}
