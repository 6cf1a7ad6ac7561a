//! Name resolution: which members a short name of an agent or a model stands for.
//!
//! Any member can attach an agent with any name, and agents with the same name form a pool. There
//! are two exceptions:
//! - A restricted name, which is one with an allowlist, stands for its owner alone.
//! - Temporary members do not serve a name that a permanent member offers.
//!
//! The caller remembers each result, so that both also hold while the name's server is away.

use std::collections::BTreeSet;

use mesh30k_ledger::types::AccountId;
use serde::{Deserialize, Serialize};

/// The members that a short name stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    #[default]
    Everyone,
    Permanent,
    Only(AccountId),
    /// Like `Only`, but the owner is a temporary member, or has restricted a name that was a pool.
    /// It may have taken the name from another member, so a permanent rival makes it ambiguous.
    Provisional(AccountId),
}

/// A member's agent with the name, in any state.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub owner: AccountId,
    /// Whether the agent has an allowlist.
    pub is_restricted: bool,
    pub is_temporary: bool,
}

/// The members that compete for a name. One of them has restricted it, and the caller has no
/// earlier resolution that decides between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Ambiguous(pub BTreeSet<AccountId>);

/// Resolves a name. `own` is the caller's own agent, `others` are the other agents that allow the
/// caller, and `previous` is the last result.
///
/// # Errors
/// Fails if several members claim a restricted name, so that the caller must name the owner.
pub fn resolve(own: Option<Claim>, others: &[Claim], previous: Reach) -> Result<Reach, Ambiguous> {
    if let Some(own) = own.filter(|own| own.is_restricted) {
        return Ok(Reach::Only(own.owner));
    }

    // A restricted name stays with its owner, until that owner lifts the restriction or the caller
    // attaches its own agent.
    if own.is_none() {
        match previous {
            Reach::Only(owner) if !has_opened(owner, others) => return Ok(previous),
            Reach::Provisional(owner) if !has_opened(owner, others) => {
                return sole_owner(owner, others).map(Reach::Provisional);
            }
            Reach::Only(_) | Reach::Provisional(_) | Reach::Everyone | Reach::Permanent => {}
        }
    }

    let has_permanent =
        previous == Reach::Permanent || own.iter().chain(others).any(|claim| !claim.is_temporary);
    let mut pool = others.to_vec();
    pool.retain(|claim| !(has_permanent && claim.is_temporary));

    if own.is_none()
        && let Some(claim) = pool.iter().find(|claim| claim.is_restricted)
    {
        let owners: BTreeSet<_> = pool.iter().map(|claim| claim.owner).collect();
        return if owners.len() > 1 {
            Err(Ambiguous(owners))
        } else if claim.is_temporary || previous == Reach::Permanent {
            Ok(Reach::Provisional(claim.owner))
        } else {
            Ok(Reach::Only(claim.owner))
        };
    }

    Ok(if has_permanent {
        Reach::Permanent
    } else {
        Reach::Everyone
    })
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

    fn open(owner: AccountId) -> Claim {
        Claim {
            owner,
            is_restricted: false,
            is_temporary: false,
        }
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
        for (squatter, before) in [
            (temporary(restricted(BEN)), Reach::Everyone),
            (restricted(BEN), Reach::Permanent),
        ] {
            let known = resolve(None, &[squatter], before).unwrap();
            assert_eq!(known, Reach::Provisional(BEN));
            assert_eq!(resolve(None, &[temporary(open(ANA))], known), Ok(known));

            for server in [open(ANA), restricted(ANA)] {
                assert_eq!(
                    resolve(None, &[squatter, server], known),
                    Err(Ambiguous([ANA, BEN].into()))
                );
            }
        }
    }

    #[test]
    fn temporary_member_serves_only_names_that_no_permanent_member_has_offered() {
        assert_eq!(
            resolve(None, &[temporary(open(BEN))], Reach::Everyone),
            Ok(Reach::Everyone)
        );

        for guest in [open(BEN), restricted(BEN)].map(temporary) {
            let known = resolve(None, &[open(ANA), guest], Reach::Everyone).unwrap();
            assert_eq!(known, Reach::Permanent);
            assert_eq!(resolve(None, &[guest], known), Ok(known));
        }
    }
}
