//! Name resolution: whose agents a short name of an agent or a model stands for.
//!
//! Any member can attach an agent with any name, but a short name stands for one identity: the
//! caller's own agent, or else the only owner's. Owners share a name only if they serve the same
//! model file, or if the caller ([`OwnerList`]) or an operator ([`OperatorPool`]) lists them.
//!
//! [`resolve`] first decides who may claim the name:
//! - A restricted name, which is one with an allowlist, stands for its owner alone.
//! - Temporary members do not serve a name that a permanent member offers.
//!
//! The caller remembers that result, so that both also hold while the name's server is away.
//! [`choose`] then selects the owners.

mod host_list;
mod operator_pool;
mod owner_list;

use std::collections::BTreeSet;

use mesh30k_ledger::types::{AccountId, Hash};
use serde::{Deserialize, Serialize};

pub use self::host_list::HostList;
pub use self::operator_pool::{OperatorPool, POOL_MEMBERS_MAX};
pub use self::owner_list::{OWNERS_MAX, Owner, OwnerList, OwnerListError};

/// The members that may claim a short name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    #[default]
    Everyone,
    Permanent,
    Only(AccountId),
    /// Like `Only`, but the owner has restricted a name that was open. It may have taken the name
    /// from another member, so a permanent rival makes it ambiguous.
    Provisional(AccountId),
    /// A temporary member has the name, until a permanent one offers it.
    Guest(AccountId),
}

/// A member's agent with the name, in any state.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub owner: AccountId,
    /// Whether the agent has an allowlist.
    pub is_restricted: bool,
    pub is_temporary: bool,
    pub file: ModelFile,
}

/// The model file that an agent serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelFile {
    Hashed(Hash),
    /// The agent is no model, or its owner runs the server.
    None,
    /// The agent is a model whose host has not described it.
    Unknown,
}

/// The members that compete for a name. The caller must say which of them it means.
#[derive(Debug, PartialEq, Eq)]
pub struct Ambiguous(pub BTreeSet<AccountId>);

/// Decides who may claim a name. `own` is the caller's own agent, `others` are the other agents
/// that allow the caller, and `previous` is the last result. Among temporary members, the first in
/// `others` gets a free name.
///
/// # Errors
/// Fails if several permanent members claim a restricted name.
pub fn resolve(own: Option<Claim>, others: &[Claim], previous: Reach) -> Result<Reach, Ambiguous> {
    if let Some(own) = own {
        return Ok(if own.is_restricted {
            Reach::Only(own.owner)
        } else {
            Reach::Permanent
        });
    }

    // A restricted name stays with its owner, until that owner lifts the restriction.
    let is_guest = |owner| others.iter().any(|it| it.owner == owner && it.is_temporary);
    match previous {
        Reach::Only(owner) if !has_opened(owner, others) => return Ok(previous),
        Reach::Provisional(owner) if !has_opened(owner, others) && !is_guest(owner) => {
            return sole_owner(owner, others).map(Reach::Provisional);
        }
        _ => {}
    }

    let mut permanent = others.iter().filter(|claim| !claim.is_temporary);
    if let Some(claim) = permanent.clone().find(|claim| claim.is_restricted) {
        let owner = sole_owner(claim.owner, others)?;
        return Ok(if previous == Reach::Permanent {
            Reach::Provisional(owner)
        } else {
            Reach::Only(owner)
        });
    }
    if previous == Reach::Permanent || permanent.next().is_some() {
        return Ok(Reach::Permanent);
    }

    Ok(match (previous, others.first()) {
        (Reach::Guest(owner) | Reach::Provisional(owner), _) if is_guest(owner) => {
            Reach::Guest(owner)
        }
        (_, Some(first)) => Reach::Guest(first.owner),
        (_, None) => Reach::Everyone,
    })
}

/// Returns the owners whose agents serve a name. `reach` is the result of [`resolve`]. The set is
/// empty if nobody has a claim.
///
/// # Errors
/// Fails if the name has several owners, unless they serve the same model file.
pub fn choose(
    own: Option<Claim>,
    others: &[Claim],
    reach: Reach,
) -> Result<BTreeSet<AccountId>, Ambiguous> {
    let mut rivals = others.to_vec();
    let holder = match reach {
        Reach::Only(owner) | Reach::Provisional(owner) => return Ok([owner].into()),
        Reach::Guest(owner) => others.iter().copied().find(|claim| claim.owner == owner),
        Reach::Everyone | Reach::Permanent => {
            rivals.retain(|claim| !claim.is_temporary);
            own
        }
    };
    if let Some(holder) = holder {
        rivals.retain(|claim| is_twin(&holder, claim));
        rivals.push(holder);
        return Ok(owners_of(&rivals));
    }

    let owners = owners_of(&rivals);
    if owners.len() <= 1 {
        return Ok(owners);
    }

    // A silent host gets no calls, but must not stop those to the servers of one file.
    rivals.retain(|claim| claim.file != ModelFile::Unknown);
    match rivals.first() {
        Some(first) if rivals.iter().all(|claim| is_twin(first, claim)) => Ok(owners_of(&rivals)),
        _ => Err(Ambiguous(owners)),
    }
}

/// Returns whether `other` can answer in place of `holder`.
fn is_twin(holder: &Claim, other: &Claim) -> bool {
    matches!(holder.file, ModelFile::Hashed(_)) && other.file == holder.file && !other.is_restricted
}

fn owners_of(claims: &[Claim]) -> BTreeSet<AccountId> {
    claims.iter().map(|claim| claim.owner).collect()
}

fn has_opened(owner: AccountId, claims: &[Claim]) -> bool {
    claims
        .iter()
        .any(|claim| claim.owner == owner && !claim.is_restricted)
}

/// Returns `owner`, unless another permanent member has a claim too.
fn sole_owner(owner: AccountId, claims: &[Claim]) -> Result<AccountId, Ambiguous> {
    let permanent = claims.iter().filter(|claim| !claim.is_temporary);
    let owners: BTreeSet<_> = permanent.map(|claim| claim.owner).chain([owner]).collect();
    if owners.len() > 1 {
        return Err(Ambiguous(owners));
    }
    Ok(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: AccountId = AccountId([0; 20]);
    const ANA: AccountId = AccountId([1; 20]);
    const BEN: AccountId = AccountId([2; 20]);
    const CYD: AccountId = AccountId([3; 20]);

    fn open(owner: AccountId) -> Claim {
        Claim {
            owner,
            is_restricted: false,
            is_temporary: false,
            file: ModelFile::None,
        }
    }

    fn serving(owner: AccountId, file: u8) -> Claim {
        Claim {
            file: ModelFile::Hashed(Hash([file; 32])),
            ..open(owner)
        }
    }

    fn silent(owner: AccountId) -> Claim {
        Claim {
            file: ModelFile::Unknown,
            ..open(owner)
        }
    }

    /// Returns the owners of a name that the caller uses for the first time.
    fn meaning(own: Option<Claim>, others: &[Claim]) -> Result<Vec<AccountId>, Ambiguous> {
        let reach = resolve(own, others, Reach::Everyone)?;
        choose(own, others, reach).map(Vec::from_iter)
    }

    fn restricted(owner: AccountId) -> Claim {
        Claim {
            is_restricted: true,
            ..open(owner)
        }
    }

    fn temporary(claim: Claim) -> Claim {
        Claim {
            is_temporary: true,
            ..claim
        }
    }

    #[test]
    fn own_restricted_name_is_not_pooled_while_its_server_is_away() {
        let known = resolve(Some(restricted(ME)), &[open(ANA)], Reach::Permanent).unwrap();
        assert_eq!(known, Reach::Only(ME));
        assert_eq!(resolve(None, &[open(ANA)], known), Ok(known));
        assert_eq!(resolve(Some(open(ME)), &[], known), Ok(Reach::Permanent));
    }

    #[test]
    fn restricted_name_stays_with_its_owner_until_the_owner_opens_it() {
        let known = resolve(None, &[restricted(ANA)], Reach::Everyone).unwrap();
        assert_eq!(known, Reach::Only(ANA));

        for rival in [open(BEN), restricted(BEN)] {
            assert_eq!(resolve(None, &[restricted(ANA), rival], known), Ok(known));
            assert_eq!(resolve(None, &[rival], known), Ok(known));
        }
        assert_eq!(
            resolve(None, &[open(ANA), open(BEN)], known),
            Ok(Reach::Permanent)
        );
    }

    #[test]
    fn allowlist_does_not_capture_a_name_that_another_member_uses() {
        assert_eq!(
            resolve(None, &[open(ANA), restricted(BEN)], Reach::Everyone),
            Err(Ambiguous([ANA, BEN].into()))
        );
    }

    #[test]
    fn allowlist_does_not_capture_a_name_before_its_server_comes() {
        let known = resolve(None, &[restricted(BEN)], Reach::Permanent).unwrap();
        assert_eq!(known, Reach::Provisional(BEN));
        assert_eq!(resolve(None, &[temporary(open(ANA))], known), Ok(known));

        for server in [open(ANA), restricted(ANA)] {
            assert_eq!(
                resolve(None, &[restricted(BEN), server], known),
                Err(Ambiguous([ANA, BEN].into()))
            );
        }
    }

    #[test]
    fn temporary_member_serves_only_names_that_no_permanent_member_has_offered() {
        for guest in [open(BEN), restricted(BEN)].map(temporary) {
            assert_eq!(meaning(None, &[guest]), Ok(vec![BEN]));

            let known = resolve(None, &[open(ANA), guest], Reach::Everyone).unwrap();
            assert_eq!(known, Reach::Permanent);
            assert_eq!(resolve(None, &[guest], known), Ok(known));
            assert_eq!(choose(None, &[guest], known), Ok(BTreeSet::new()));
        }
    }

    #[test]
    fn temporary_member_never_makes_a_name_ambiguous() {
        for guest in [open(BEN), restricted(BEN)].map(temporary) {
            for before in [Reach::Everyone, Reach::Guest(BEN), Reach::Provisional(BEN)] {
                for server in [open(ANA), restricted(ANA)] {
                    let reach = resolve(None, &[guest, server], before).unwrap();
                    assert_eq!(choose(None, &[guest, server], reach), Ok([ANA].into()));
                }
            }

            let guests = [temporary(open(CYD)), guest];
            let reach = resolve(None, &guests, Reach::Guest(BEN)).unwrap();
            assert_eq!(choose(None, &guests, reach), Ok([BEN].into()));
        }
    }

    #[test]
    fn short_name_means_the_own_agent_or_the_only_owners() {
        assert_eq!(meaning(Some(open(ME)), &[open(ANA)]), Ok(vec![ME]));
        assert_eq!(meaning(None, &[open(ANA)]), Ok(vec![ANA]));
        assert_eq!(
            meaning(None, &[open(ANA), open(BEN)]),
            Err(Ambiguous([ANA, BEN].into()))
        );
    }

    #[test]
    fn only_servers_of_one_file_share_a_name() {
        let others = [serving(ANA, 1), serving(BEN, 2), open(CYD)];
        assert_eq!(meaning(Some(serving(ME, 1)), &others), Ok(vec![ME, ANA]));
        assert_eq!(meaning(Some(open(ME)), &others), Ok(vec![ME]));

        let twins = [serving(ANA, 1), serving(BEN, 1), silent(CYD)];
        assert_eq!(meaning(None, &twins), Ok(vec![ANA, BEN]));
        assert_eq!(meaning(None, &twins.map(temporary)), Ok(vec![ANA, BEN]));

        for pair in [
            [serving(ANA, 1), serving(BEN, 2)],
            [serving(ANA, 1), open(BEN)],
            [open(ANA), silent(BEN)],
            [silent(ANA), silent(BEN)],
        ] {
            assert_eq!(meaning(None, &pair), Err(Ambiguous([ANA, BEN].into())));
        }
    }
}
