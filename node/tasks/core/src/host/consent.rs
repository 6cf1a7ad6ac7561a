//! Whose native jobs the owner of a host has agreed to run: the meaning of the setting
//! `native.allow`.

use mesh30k_agents_core::{AllowList, Allowed};
use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::types::{AccountId, MemberName};
use mesh30k_types::failure::Failure;

/// The entry that stands for every member of a private mesh.
const ALL_MEMBERS: &str = "all";

/// Checks that `allow` covers the account `requester` on a host of the account `owner`.
///
/// `member` is the requester's record in a private mesh. A public network has no members, so only
/// accounts match there. A temporary member's name never matches, because its token lets it join
/// again under any free name.
///
/// # Errors
/// Returns a refusal that says what the owner can set.
pub fn check(
    allow: &[String],
    owner: &AccountId,
    requester: &AccountId,
    member: Option<&MemberRecord>,
) -> Result<(), Failure> {
    let name = member
        .filter(|member| !member.is_temporary)
        .map(|member| &member.name);
    let resolve = |entry: &String| match member {
        Some(_) if entry == ALL_MEMBERS || name.is_some_and(|name| entry == name.as_str()) => {
            Some(*requester)
        }
        _ => entry.parse().ok(),
    };

    let callers = allow
        .iter()
        .filter_map(resolve)
        .map(Allowed::Account)
        .collect();
    if AllowList(callers).allows(owner, requester) {
        return Ok(());
    }

    let entry = name.map_or_else(|| requester.to_string(), MemberName::to_string);
    Err(Failure::declined(format!(
        "the host does not allow native jobs from {entry}; its owner can add \"{entry}\" to \
         `native.allow` with `mesh30k node config set`, and restart the node"
    )))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::PublicKey;
    use mesh30k_ledger::types::{NodeId, TimeMs};

    use super::*;

    const OWNER: AccountId = AccountId([1; 20]);
    const REQUESTER: AccountId = AccountId([2; 20]);

    fn ada() -> MemberRecord {
        MemberRecord {
            node: NodeId(2),
            name: "ada".parse().unwrap(),
            account: REQUESTER,
            account_key: PublicKey([2; 32]),
            validator_key: PublicKey([3; 32]),
            joined: TimeMs(0),
            is_leaving: false,
            is_temporary: false,
        }
    }

    #[test]
    fn temporary_member_gains_nothing_by_its_name() {
        let member = MemberRecord {
            is_temporary: true,
            ..ada()
        };
        let entries = ["ada".to_owned(), "all".to_owned(), REQUESTER.to_string()];
        let allowed =
            entries.map(|entry| check(&[entry], &OWNER, &REQUESTER, Some(&member)).is_ok());
        assert_eq!(allowed, [false, true, true]);
    }

    #[test]
    fn names_and_all_apply_only_to_members() {
        let ada = ada();
        let allows = |entry: &str| {
            [Some(&ada), None]
                .map(|member| check(&[entry.to_owned()], &OWNER, &REQUESTER, member).is_ok())
        };
        assert_eq!(allows("all"), [true, false]);
        assert_eq!(allows("ada"), [true, false]);
        assert_eq!(allows(&REQUESTER.to_string()), [true, true]);
        for other in ["bob", "anyone", "", &OWNER.to_string()] {
            assert_eq!(allows(other), [false, false], "{other}");
        }
        assert!(check(&[], &OWNER, &REQUESTER, Some(&ada)).is_err());
    }
}
