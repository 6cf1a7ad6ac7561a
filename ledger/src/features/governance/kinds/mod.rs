//! The changes that a proposal can make.
//!
//! Each kind has a read-only `check`, which runs when the proposal opens and again before it
//! executes, and an `apply`, which returns the change that would undo it.

mod carbon_tables;
mod credit_import;
pub(crate) mod operators;
pub(crate) mod parameters;
mod role;
pub(crate) mod seat;
pub(crate) mod treasury;

pub use carbon_tables::CarbonTableChange;
pub use credit_import::CreditImport;
pub use parameters::{MAX_CHANGES, ParameterChange};
pub use role::RoleChange;
pub use seat::{SeatChange, StandbyApproval};
pub use treasury::{Stream, TREASURY_PERIOD_MS, TreasuryPayment};

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Canary, Proposal, canary};
use crate::features::freeze::{FreezeChange, Freezer, voted};
use crate::features::policy::PolicyChange;
use crate::features::validators::seats;
use crate::operators::Operators;
use crate::parameters::Parameters;
use crate::state::StateError;
use crate::types::{ElectedRole, ProposalId, Scope, Topic, Track};
use crate::working::{ExecError, WorkingState};

/// Interval at which a payment that waits for a thaw is retried.
const FROZEN_RETRY_MS: u64 = 5_000;

/// The change that a proposal makes.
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
#[serde(rename_all = "snake_case")]
pub enum ProposalKind {
    /// Changes nothing. It records the voters' opinion on the title and the description.
    Text,
    /// Sets 1 to 16 distinct parameters.
    Parameter(Vec<ParameterChange>),
    /// Tries parameter values in some sectors, and then applies them everywhere or rolls them back.
    Canary(Canary),
    /// Appoints an account to a role, or removes it.
    Role(RoleChange),
    /// Approves, re-elects or removes a validator.
    Seat(SeatChange),
    /// Imports carbon credits from an external carbon registry.
    CreditImport(CreditImport),
    /// Pays from the treasury, at once or as a stream.
    Treasury(TreasuryPayment),
    /// Stops the stream that a proposal started, and returns the rest to the treasury.
    StopStream(ProposalId),
    /// Changes the grid intensities, the access list or the vulnerable list.
    CarbonTables(CarbonTableChange),
    /// Freezes a part of the mesh.
    Freeze(FreezeChange),
    /// Lifts a freeze, and bars operators and guardians from renewing it for a while.
    Thaw(Scope),
    /// Replaces the operator keys and their threshold.
    Operators(Operators),
    /// Denies a module, an agent or a skill, or allows it again.
    Policy(PolicyChange),
    /// Approves a standby validator. It needs protocol version 3.
    Standby(StandbyApproval),
}

impl ProposalKind {
    /// Describes the proposal, one line per change. Shows the current parameter values too if
    /// `in_force` is given.
    pub fn sentences(&self, in_force: Option<&Parameters>) -> Vec<String> {
        match self {
            Self::Text => Vec::new(),
            Self::Parameter(changes) => parameters::sentences(changes, in_force),
            Self::Canary(canary) => canary.sentences(),
            Self::Role(change) => vec![change.to_string()],
            Self::Seat(change) => vec![change.to_string()],
            Self::CreditImport(import) => vec![import.to_string()],
            Self::Treasury(payment) => vec![payment.to_string()],
            Self::StopStream(id) => vec![format!("the treasury stream of proposal {id} stops")],
            Self::CarbonTables(change) => change.sentences(),
            Self::Freeze(freeze) => freeze.sentences(),
            Self::Thaw(scope) => vec![format!("{scope} is thawed")],
            Self::Operators(operators) => operators::sentences(operators),
            Self::Policy(change) => change.sentences(),
            Self::Standby(approval) => vec![approval.to_string()],
        }
    }

    /// Returns the topic, which selects the delegations that apply.
    pub fn topic(&self) -> Topic {
        match self {
            Self::Text => Topic::General,
            Self::Parameter(_) | Self::Canary(_) => parameters::topic(self.parameter_changes()),
            Self::Role(_) | Self::Seat(_) | Self::Standby(_) | Self::Operators(_) => Topic::Roles,
            Self::CreditImport(_)
            | Self::Treasury(_)
            | Self::StopStream(_)
            | Self::CarbonTables(_) => Topic::Economy,
            Self::Freeze(_) | Self::Thaw(_) | Self::Policy(_) => Topic::Safety,
        }
    }

    /// Returns whether guardians may cancel the proposal. They may not cancel a change of
    /// guardians, or anything that ends a freeze or a denial.
    pub const fn is_cancelable(&self) -> bool {
        !matches!(
            self,
            Self::Role(RoleChange {
                role: ElectedRole::Guardian,
                ..
            }) | Self::Thaw(_)
                | Self::Policy(PolicyChange { denied: false, .. })
        )
    }

    /// Returns whether both proposals change the same thing. The one that executes later then wins,
    /// or fails.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Role(a), Self::Role(b)) => (a.role, a.account) == (b.role, b.account),
            (
                Self::Seat(SeatChange { node: a, .. })
                | Self::Standby(StandbyApproval { node: a, .. }),
                Self::Seat(SeatChange { node: b, .. })
                | Self::Standby(StandbyApproval { node: b, .. }),
            ) => a == b,
            (Self::StopStream(a), Self::StopStream(b)) => a == b,
            (Self::CarbonTables(a), Self::CarbonTables(b)) => a.overlaps(b),
            (Self::Operators(_), Self::Operators(_)) => true,
            (Self::Policy(a), Self::Policy(b)) => a.target == b.target,
            (
                Self::Freeze(FreezeChange { scope: a, .. }) | Self::Thaw(a),
                Self::Freeze(FreezeChange { scope: b, .. }) | Self::Thaw(b),
            ) => a == b,
            _ => {
                let theirs = other.parameter_changes();
                self.parameter_changes()
                    .iter()
                    .any(|a| theirs.iter().any(|b| a.parameter == b.parameter))
            }
        }
    }

    fn parameter_changes(&self) -> &[ParameterChange] {
        match self {
            Self::Parameter(changes) | Self::Canary(Canary { changes, .. }) => changes,
            _ => &[],
        }
    }

    /// Returns the track of a proposal that opens now.
    pub(super) fn track(&self, working: &WorkingState<'_>) -> Result<Track, StateError> {
        let is_constitutional = match self {
            Self::Role(_)
            | Self::Seat(_)
            | Self::Standby(_)
            | Self::Operators(_)
            | Self::CreditImport(_) => true,
            Self::Parameter(_) | Self::Canary(_) => self
                .parameter_changes()
                .iter()
                .any(|change| change.parameter.track() == Track::Constitutional),
            Self::Treasury(payment) => payment.amount > treasury::allowance(working)?,
            Self::Text | Self::StopStream(_) | Self::CarbonTables(_) => false,
            Self::Freeze(_) | Self::Thaw(_) | Self::Policy(_) => false,
        };
        Ok(if is_constitutional {
            Track::Constitutional
        } else {
            Track::Ordinary
        })
    }

    /// Returns the time until the next attempt, if the change cannot be executed in this block.
    pub(super) fn wait_ms(&self, working: &WorkingState<'_>) -> Result<Option<u64>, StateError> {
        Ok(match self {
            // The terms match the validators again once the next epoch has begun.
            Self::Seat(_) | Self::Standby(_) => seats::is_changing(working)?.then_some(1),
            // No funds move during a global freeze.
            Self::Treasury(_) | Self::CreditImport(_) => {
                working.globals().frozen_since.map(|_| FROZEN_RETRY_MS)
            }
            _ => None,
        })
    }

    /// Rejects a change that would fail now.
    pub(super) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        match self {
            Self::Text => Ok(()),
            Self::Parameter(changes) => parameters::check(working, changes),
            Self::Canary(canary) => canary.check(working),
            Self::Role(change) => change.check(working),
            Self::Seat(change) => change.plan(working).map(drop),
            Self::CreditImport(import) => Ok(import.check()?),
            Self::Treasury(payment) => payment.check(working),
            Self::StopStream(id) => treasury::stream(working, *id).map(drop),
            Self::CarbonTables(change) => Ok(change.check()?),
            Self::Freeze(freeze) => freeze.check(working),
            Self::Thaw(scope) => voted::check_thaw(working, scope),
            Self::Operators(operators) => operators::check(working, operators),
            Self::Policy(change) => change.check(working),
            Self::Standby(approval) => approval.check(working),
        }
    }

    /// Applies a checked change. Returns the change that undoes it, if there is one.
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        proposal: &Proposal,
    ) -> Result<Option<Self>, ExecError> {
        match self {
            Self::Text => Ok(None),
            Self::Parameter(changes) => {
                canary::running::supersede(working, changes)?;
                Ok(Some(Self::Parameter(parameters::apply(working, changes))))
            }
            Self::Canary(canary) => canary.start(working, proposal.id).map(|()| None),
            Self::Role(change) => Ok(Some(Self::Role(change.apply(working)?))),
            Self::Seat(change) => Ok(change.apply(working)?.map(Self::Seat)),
            Self::CreditImport(import) => import.apply(working).map(|()| None),
            Self::Treasury(payment) => {
                payment.apply(working, proposal.id, proposal.track)?;
                Ok(payment.stream.map(|_| Self::StopStream(proposal.id)))
            }
            Self::StopStream(id) => treasury::stop_stream(working, *id).map(|()| None),
            Self::CarbonTables(change) => Ok(Some(Self::CarbonTables(
                change.apply(working, proposal.id)?,
            ))),
            Self::Freeze(freeze) => {
                freeze.impose(working, Freezer::Vote(proposal.id), &proposal.title)?;
                Ok(Some(Self::Thaw(freeze.scope)))
            }
            Self::Thaw(scope) => {
                Ok(
                    voted::thaw(working, scope, proposal.id, proposal.rules.replacement_ms())?
                        .map(Self::Freeze),
                )
            }
            Self::Operators(operators) => {
                Ok(Some(Self::Operators(operators::apply(working, operators)?)))
            }
            Self::Policy(change) => Ok(Some(Self::Policy(change.apply(working, proposal.id)))),
            Self::Standby(approval) => Ok(Some(Self::Seat(approval.apply(working)?))),
        }
    }
}
