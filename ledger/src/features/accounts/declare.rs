//! Saying where one is, or how much of a node's energy is renewable; and attesting what others say.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Declaration, DeclarationRecord};
use crate::features::governance::Office;
use crate::features::topology::{NodeRecord, index};
use crate::parameters::Parameter;
use crate::rejection::{Rejection, within};
use crate::types::{AccountId, Hash, NodeId};
use crate::working::{Call, Stop, Working};

/// Says something of the account itself, or of its node. A region counts for nothing, and a renewable share for what it was, until it
/// is attested; a lower share counts at once, for nobody gains by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Declare {
    pub what: Declaration,
    /// Hash of the document that shows it.
    pub evidence: Hash,
}

/// A reviewer's or an oracle's word that what somebody declared is true. The `credit_reviewers`-th brings it in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Attest {
    /// Who declared it; not the account itself.
    pub account: AccountId,
    /// What; exactly what stands declared.
    pub what: Declaration,
}

/// An account said something of itself.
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
#[error("{what} {}", if *in_force { format!("of {account} is in force") } else { format!("declared of {account}, to be attested") })]
pub struct Declared {
    pub account: AccountId,
    pub what: Declaration,
    /// Whether it counts already.
    pub in_force: bool,
}

/// What an account said of itself was attested.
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
    if *in_force { "and in force".into() } else { format!("by {attestations} so far") }
)]
pub struct Attested {
    pub account: AccountId,
    pub what: Declaration,
    /// By so many.
    pub attestations: u64,
    /// Whether it counts now.
    pub in_force: bool,
}

impl Declare {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Declared, Stop> {
        let key = DeclarationRecord::key(&call.account, &self.what);
        let in_force = match self.what {
            Declaration::Region(region) => {
                let account = working.account_mut(&call.account)?;
                if account.attested_region() == Some(region) {
                    return Err(Rejection::AlreadyDone(format!("region {region} was attested")).into());
                }
                (account.region, account.region_attested) = (Some(region), false);
                false
            }
            Declaration::RenewablePpm(ppm) => {
                within("renewable share (ppm)", u64::from(ppm), 0, 1_000_000)?;
                let node = own_node(working, &call.account)?;
                if ppm == node.renewable_ppm {
                    return Err(Rejection::AlreadyDone(format!("a renewable share of {ppm} ppm is in force")).into());
                }
                ppm < node.renewable_ppm
            }
        };
        if in_force {
            working.remove(key);
            bring_in_force(working, &call.account, self.what)?;
        } else {
            let (what, evidence, declared_at) = (self.what, self.evidence, working.now);
            working.write(key, &DeclarationRecord { what, evidence, declared_at, attested_by: Vec::new() });
        }
        Ok(Declared { account: call.account, what: self.what, in_force })
    }
}

impl Attest {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Attested, Stop> {
        if !working.holds(Office::Oracle, &call.account)? {
            working.must_hold(Office::Reviewer, &call.account)?;
        }
        if self.account == call.account {
            return Err(Rejection::SelfReference("attested account".into()).into());
        }
        let key = DeclarationRecord::key(&self.account, &self.what);
        let unknown =
            || Rejection::Unknown { what: format!("declared {} of", self.what), id: self.account.to_string() };
        let record: Option<DeclarationRecord> = working.read(&key)?;
        let mut record = record.filter(|record| record.what == self.what).ok_or_else(unknown)?;
        if record.attested_by.contains(&call.account) {
            return Err(Rejection::AlreadyDone("this account attested it".into()).into());
        }
        record.attested_by.push(call.account);
        let attestations = record.attested_by.len() as u64;
        let in_force = attestations >= working.parameter(Parameter::CreditReviewers);
        if in_force {
            working.remove(key);
            bring_in_force(working, &self.account, self.what)?;
        } else {
            working.write(key, &record);
        }
        Ok(Attested { account: self.account, what: self.what, attestations, in_force })
    }
}

fn own_node(working: &Working<'_>, account: &AccountId) -> Result<NodeRecord, Stop> {
    let node: Option<NodeId> = working.read(&index::node_of_account(account))?;
    Ok(working.must_read(&NodeRecord::key(node.ok_or(Rejection::NodeMissing(*account))?))?)
}

fn bring_in_force(working: &mut Working<'_>, account: &AccountId, what: Declaration) -> Result<(), Stop> {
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
