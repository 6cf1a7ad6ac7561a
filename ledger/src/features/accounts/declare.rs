//! Operations to declare a region or a renewable share, and to attest other accounts' declarations.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Declaration, DeclarationRecord};
use crate::features::governance::ElectedRole;
use crate::features::topology::{NodeRecord, index};
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Missing, Rejection, SelfAction, within};
use crate::types::{AccountId, Hash, NodeId, Region};
use crate::working::{Call, ExecError, WorkingState};

/// Declares the account's region or its node's share of renewable energy.
///
/// In a private mesh a region applies at once, to the account and to its node. Elsewhere it has no effect until it is
/// attested, except that it replaces the unknown region of the account's node. A higher renewable share also needs attestation, and the previous share
/// applies until then. A lower share applies immediately, because it gives no advantage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Declare {
    pub what: Declaration,
    /// Hash of the supporting document.
    pub evidence: Hash,
}

/// Attests a declaration. The sender must be a reviewer or oracle. The `credit_reviewers` parameter sets how many
/// attestations a declaration needs to take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Attest {
    /// The declaring account. Must not be the sender.
    pub account: AccountId,
    /// The value to attest. Must match the pending declaration exactly.
    pub what: Declaration,
}

/// An account made a declaration.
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
#[error("{what} {}", if *in_force { format!("of {account} is in effect") } else { format!("declared by {account}, awaiting attestation") })]
pub struct Declared {
    pub account: AccountId,
    pub what: Declaration,
    /// Whether the declaration took effect immediately.
    pub in_force: bool,
}

/// A declaration was attested.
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
#[error(
    "{what} of {account} attested {}",
    if *in_force { "and in effect".into() } else { format!("by {attestations} so far") }
)]
pub struct Attested {
    pub account: AccountId,
    pub what: Declaration,
    /// Number of attestations so far.
    pub attestations: u64,
    /// Whether the declaration is now in effect.
    pub in_force: bool,
}

impl Declare {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Declared, ExecError> {
        let key = DeclarationRecord::key(&call.account, &self.what);
        let in_force = match self.what {
            Declaration::Region(region) => {
                let account = working.account_mut(&call.account)?;
                if account.attested_region() == Some(region) {
                    return Err(Rejection::AlreadyDone(Done::RegionAttested(region)).into());
                }
                (account.region, account.region_attested) = (Some(region), false);
                move_node(working, &call.account, region)?;
                working.kind().is_private()
            }
            Declaration::RenewablePpm(ppm) => {
                within(Field::RenewableShare, u64::from(ppm), 0, 1_000_000)?;
                let node = own_node(working, &call.account)?;
                if ppm == node.renewable_ppm {
                    return Err(Rejection::AlreadyDone(Done::RenewableShareSet(ppm)).into());
                }
                ppm < node.renewable_ppm
            }
        };
        if in_force {
            working.remove(key);
            apply_declaration(working, &call.account, self.what)?;
        } else {
            let (what, evidence, declared_at) = (self.what, self.evidence, working.now);
            working.write(key, &DeclarationRecord { what, evidence, declared_at, attested_by: Vec::new() });
        }
        Ok(Declared { account: call.account, what: self.what, in_force })
    }
}

impl Attest {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Attested, ExecError> {
        if !working.holds(ElectedRole::Oracle, &call.account)? {
            working.must_hold(ElectedRole::Reviewer, &call.account)?;
        }
        if self.account == call.account {
            return Err(Rejection::SelfReference(SelfAction::AttestDeclaration).into());
        }
        let key = DeclarationRecord::key(&self.account, &self.what);
        let unknown = Rejection::Unknown(Missing::Declaration { account: self.account, what: self.what });
        let record: Option<DeclarationRecord> = working.read(&key)?;
        let mut record = record.filter(|record| record.what == self.what).ok_or(unknown)?;
        if record.attested_by.contains(&call.account) {
            return Err(Rejection::AlreadyDone(Done::DeclarationAttested).into());
        }
        record.attested_by.push(call.account);
        let attestations = record.attested_by.len() as u64;
        let in_force = attestations >= working.parameter(Parameter::CreditReviewers);
        if in_force {
            working.remove(key);
            apply_declaration(working, &self.account, self.what)?;
        } else {
            working.write(key, &record);
        }
        Ok(Attested { account: self.account, what: self.what, attestations, in_force })
    }
}

/// Changes the region of the account's node. A public network allows this only while the region is unknown, because a
/// host could otherwise follow the cleanest grid.
fn move_node(working: &mut WorkingState<'_>, account: &AccountId, region: Region) -> Result<(), ExecError> {
    if working.read::<NodeId>(&index::node_of_account(account))?.is_some() {
        let node = own_node(working, account)?;
        if working.kind().is_private() || node.region == Region::UNKNOWN {
            working.write(NodeRecord::key(node.id), &NodeRecord { region, ..node });
        }
    }
    Ok(())
}

fn own_node(working: &WorkingState<'_>, account: &AccountId) -> Result<NodeRecord, ExecError> {
    let node: Option<NodeId> = working.read(&index::node_of_account(account))?;
    Ok(working.must_read(&NodeRecord::key(node.ok_or(Rejection::NodeMissing(*account))?))?)
}

fn apply_declaration(working: &mut WorkingState<'_>, account: &AccountId, what: Declaration) -> Result<(), ExecError> {
    match what {
        Declaration::Region(region) => {
            let account = working.account_mut(account)?;
            (account.region, account.region_attested) = (Some(region), true);
        }
        Declaration::RenewablePpm(ppm) => {
            let node = NodeRecord { renewable_ppm: ppm, ..own_node(working, account)? };
            working.write(NodeRecord::key(node.id), &node);
        }
    }
    Ok(())
}
