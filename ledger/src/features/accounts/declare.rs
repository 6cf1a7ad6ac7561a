//! Operations to declare facts about an account or its node, and to attest other accounts'
//! declarations.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

use super::{Declaration, DeclarationRecord, purpose_key};
use crate::features::governance::Endorsements;
use crate::features::topology::{NodeRecord, index};
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Missing, Rejection, within};
use crate::types::{AccountId, Hardware, Hash, NodeId, Region};
use crate::working::{Call, ExecError, WorkingState};

/// Declares a fact about the sender or its node, and replaces a pending declaration of the same
/// kind.
///
/// A declaration that gives an advantage takes effect only after a majority of the reviewers has
/// attested it. Hardware and a lower renewable share give none, so they apply at once. In a private
/// mesh, every declaration does.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Declare {
    pub what: Declaration,
    /// Hash of the supporting document.
    pub evidence: Hash,
}

/// Attests a declaration. The sender must be a reviewer.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Attest {
    /// The declaring account. It may be the sender only if that is the one reviewer of a network that
    /// one party runs.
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
    Error,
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
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{what} of {account} {}", if endorsements.is_majority() { "is in effect".into() } else { endorsements.to_string() })]
pub struct Attested {
    pub account: AccountId,
    pub what: Declaration,
    pub endorsements: Endorsements,
}

impl Declare {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Declared, ExecError> {
        let Self { what, evidence } = *self;
        let account = call.account;
        let key = DeclarationRecord::key(&account, &what);

        let needs_attestation = match what {
            Declaration::Region(region) => {
                claim_region(working, &account, region)?;
                true
            }
            Declaration::Zone(_) => working.own_node(&account).map(|_| true)?,
            Declaration::RenewablePpm(ppm) => {
                within(Field::RenewableShare, u64::from(ppm), 0, 1_000_000)?;
                let node = working.own_node(&account)?;
                if ppm == node.renewable_ppm {
                    return Err(Rejection::AlreadyDone(Done::RenewableShareSet(ppm)).into());
                }
                ppm > node.renewable_ppm
            }
            Declaration::Hardware(Hardware {
                embodied_g,
                lifespan_h,
                slots,
            }) => {
                within(
                    Field::EmbodiedCarbon,
                    embodied_g,
                    1,
                    Hardware::MAX_EMBODIED_G,
                )?;
                within(
                    Field::Lifespan,
                    lifespan_h.into(),
                    1,
                    Hardware::MAX_LIFESPAN_H.into(),
                )?;
                within(Field::Slots, slots.into(), 1, Hardware::MAX_SLOTS.into())?;
                false
            }
            Declaration::Purpose(purpose) => purpose.needs_attestation(),
        };

        let in_force = !needs_attestation || working.kind().trusts_reports();
        if in_force {
            take_effect(working, &account, what)?;
        } else {
            let declared_at = working.now;
            working.write(
                key,
                &DeclarationRecord {
                    what,
                    evidence,
                    declared_at,
                    attested_by: BTreeSet::new(),
                },
            );
        }

        Ok(Declared {
            account,
            what,
            in_force,
        })
    }
}

impl Attest {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Attested, ExecError> {
        let Self { account, what } = *self;
        let key = DeclarationRecord::key(&account, &what);
        let pending = working
            .read::<DeclarationRecord>(&key)?
            .filter(|record| record.what == what);
        let mut record =
            pending.ok_or(Rejection::Unknown(Missing::Declaration { account, what }))?;

        let endorsements = working.endorse(&mut record.attested_by, &call.account, &account)?;
        if endorsements.is_majority() {
            take_effect(working, &account, what)?;
        } else {
            working.write(key, &record);
        }

        Ok(Attested {
            account,
            what,
            endorsements,
        })
    }
}

/// Sets the account's unattested region, and copies it to the account's node. On a public network
/// it is copied only if the node's region is unknown; otherwise a host could keep switching to
/// whichever grid is cleanest.
fn claim_region(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    region: Region,
) -> Result<(), ExecError> {
    let account = working.account_mut(id)?;
    if account.attested_region() == Some(region) {
        return Err(Rejection::AlreadyDone(Done::RegionAttested(region)).into());
    }

    account.region = Some(region);
    account.region_attested = false;
    working.reindex_volunteer(id)?;

    if working
        .read::<NodeId>(&index::node_of_account(id))?
        .is_some()
    {
        let node = working.own_node(id)?;
        if working.kind().trusts_reports() || node.region == Region::UNKNOWN {
            working.write(NodeRecord::key(node.id), &NodeRecord { region, ..node });
        }
    }
    Ok(())
}

fn take_effect(
    working: &mut WorkingState<'_>,
    id: &AccountId,
    what: Declaration,
) -> Result<(), ExecError> {
    working.remove(DeclarationRecord::key(id, &what));
    match what {
        Declaration::Region(region) => {
            let account = working.account_mut(id)?;
            account.region = Some(region);
            account.region_attested = true;
            working.reindex_volunteer(id)?;
        }
        Declaration::Zone(zone) => working.write(index::zone(working.own_node(id)?.id), &zone),
        Declaration::RenewablePpm(renewable_ppm) => {
            let node = NodeRecord {
                renewable_ppm,
                ..working.own_node(id)?
            };
            working.write(NodeRecord::key(node.id), &node);
        }
        Declaration::Hardware(hardware) => {
            working.write(index::hardware(working.own_node(id)?.id), &hardware)
        }
        Declaration::Purpose(purpose) => {
            let until = working.now.plus_ms(working.parameter(Parameter::TermMs));
            working.write(purpose_key(id, purpose), &until);
        }
    }
    Ok(())
}
