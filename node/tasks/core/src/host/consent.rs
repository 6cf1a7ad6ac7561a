//! Whose native jobs the owner of a host has agreed to run: the meaning of the setting
//! `native.allow`.

use std::collections::BTreeMap;

use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::types::{AccountId, MemberName};
use mesh30k_types::failure::Failure;

/// The entry that stands for every member of a private mesh.
const ALL_MEMBERS: &str = "all";

/// Checks that `allow` covers the account `requester` on a host of the account `owner`.
///
/// `named` has the accounts to which the names in `allow` are bound. `member` is the requester's
/// record in a private mesh. A public network has no members, so only accounts match there.
///
/// # Errors
/// Returns a refusal that says what the owner can set.
pub fn check(
    allow: &[String],
    named: &BTreeMap<MemberName, AccountId>,
    owner: &AccountId,
    requester: &AccountId,
    member: Option<&MemberRecord>,
) -> Result<(), Failure> {
    let account = requester.to_string();
    if requester == owner
        || named.values().any(|named| named == requester)
        || allow
            .iter()
            .any(|entry| entry.parse().ok() == Some(*requester))
        || member.is_some() && allow.iter().any(|entry| entry == ALL_MEMBERS)
    {
        return Ok(());
    }

    // No name is bound to a temporary member, because its token lets it join under any free name.
    let name = member
        .filter(|member| !member.is_temporary)
        .map(|member| &member.name);
    let entry = name.map_or(account, MemberName::to_string);
    let remedy = if name.is_some_and(|name| named.contains_key(name)) {
        format!("\"{entry}\" in `native.allow` is an earlier member; its owner can set it again")
    } else {
        format!("its owner can add \"{entry}\" to `native.allow`")
    };
    Err(Failure::declined(format!(
        "the host does not allow native jobs from {entry}; {remedy} with `mesh30k node config \
         set`, and restart the node"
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

    fn allows(entry: &str, bound: Option<AccountId>, member: Option<&MemberRecord>) -> bool {
        let named = BTreeMap::from_iter(bound.map(|account| (ada().name, account)));
        check(&[entry.to_owned()], &named, &OWNER, &REQUESTER, member).is_ok()
    }

    #[test]
    fn name_covers_only_the_member_to_which_it_is_bound() {
        let bindings = [Some(REQUESTER), Some(AccountId([3; 20])), None];
        assert_eq!(
            bindings.map(|bound| allows("ada", bound, Some(&ada()))),
            [true, false, false]
        );
    }

    #[test]
    fn temporary_member_gains_nothing_by_its_name() {
        let member = MemberRecord {
            is_temporary: true,
            ..ada()
        };
        let entries = ["ada".to_owned(), "all".to_owned(), REQUESTER.to_string()];
        let allowed = entries.map(|entry| allows(&entry, None, Some(&member)));
        assert_eq!(allowed, [false, true, true]);
    }

    #[test]
    fn names_and_all_apply_only_to_members() {
        let ada = ada();
        let allows = |entry: &str| [Some(&ada), None].map(|member| allows(entry, None, member));
        assert_eq!(allows("all"), [true, false]);
        assert_eq!(allows(&REQUESTER.to_string()), [true, true]);
        for other in ["ada", "bob", "anyone", "", &OWNER.to_string()] {
            assert_eq!(allows(other), [false, false], "{other}");
        }
    }
}
