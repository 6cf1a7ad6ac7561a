//! Whose native jobs the owner of a host has agreed to run: the meaning of the setting `native.allow`.

use mesh30k_ledger::types::{AccountId, MemberName};
use mesh30k_types::failure::Failure;

use crate::attached::{AllowList, Caller};

/// The entry that stands for every member of a private mesh.
const ALL_MEMBERS: &str = "all";

/// Checks that `allow` covers the account `requester` on a host of the account `owner`.
///
/// `member` is the requester's name in a private mesh. A public network has no members, so only accounts match there.
///
/// # Errors
/// Returns a refusal that says what the owner can set.
pub fn check(
    allow: &[String],
    owner: &AccountId,
    requester: &AccountId,
    member: Option<&MemberName>,
) -> Result<(), Failure> {
    let resolve = |entry: &String| match member {
        Some(name) if entry == ALL_MEMBERS || entry == name.as_str() => Some(*requester),
        _ => entry.parse().ok(),
    };
    let callers = allow.iter().filter_map(resolve).map(Caller::Account).collect();
    if AllowList(callers).allows(owner, requester) {
        return Ok(());
    }
    let entry = member.map_or_else(|| requester.to_string(), MemberName::to_string);
    Err(Failure::declined(format!(
        "the host does not allow native jobs from {entry}; its owner can add \"{entry}\" to `native.allow` with \
         `mesh30k node config set`, and restart the node"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: AccountId = AccountId([1; 20]);
    const REQUESTER: AccountId = AccountId([2; 20]);

    #[test]
    fn names_and_all_apply_only_to_members() {
        let name: MemberName = "ada".parse().unwrap();
        let allows = |entry: &str| {
            [Some(&name), None].map(|member| check(&[entry.to_owned()], &OWNER, &REQUESTER, member).is_ok())
        };
        assert_eq!(allows("all"), [true, false]);
        assert_eq!(allows("ada"), [true, false]);
        assert_eq!(allows(&REQUESTER.to_string()), [true, true]);
        for other in ["bob", "anyone", "", &OWNER.to_string()] {
            assert_eq!(allows(other), [false, false], "{other}");
        }
        assert!(check(&[], &OWNER, &REQUESTER, Some(&name)).is_err());
    }
}
