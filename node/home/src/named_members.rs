//! The members that the names in a node's settings stand for.
//!
//! After a member is removed, another machine can join under its name. So a name in a setting is
//! bound to an account once, and stays bound until the owner sets it again. A name that no member
//! has yet is bound to the first one that takes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::{AccountId, MemberName};
use mesh30k_runtime::private_file::{self, FileError};
use parking_lot::Mutex;

const FILE: &str = "named_members.json";

/// Accounts by member name.
pub type Accounts = BTreeMap<MemberName, AccountId>;

/// The names that a running node's settings have, and the accounts to which they are bound.
pub struct NamedMembers {
    path: PathBuf,
    names: Vec<MemberName>,
    bound: Mutex<Accounts>,
}

impl NamedMembers {
    /// Loads the bindings of `names` from a data directory.
    pub fn open(data_dir: &Path, names: Vec<MemberName>) -> Result<Self, FileError> {
        let path = data_dir.join(FILE);
        let mut bound: Accounts = private_file::load(&path)?;
        bound.retain(|name, _| names.contains(name));
        Ok(Self {
            path,
            names,
            bound: Mutex::new(bound),
        })
    }

    /// Returns the names that are bound, with their accounts.
    pub fn accounts(&self) -> Accounts {
        self.bound.lock().clone()
    }

    /// Returns whether every name is bound.
    pub fn is_complete(&self) -> bool {
        let bound = self.bound.lock();
        self.names.iter().all(|name| bound.contains_key(name))
    }

    /// Binds each name that is not bound yet to the one of `members` that has it. Blocks if there
    /// is such a name.
    ///
    /// # Errors
    /// Fails if the bindings cannot be saved. Nothing is bound then.
    pub fn bind(&self, members: &Accounts) -> Result<(), FileError> {
        let mut bound = self.bound.lock();
        let mut new = members.clone();
        new.retain(|name, _| self.names.contains(name) && !bound.contains_key(name));
        if new.is_empty() {
            return Ok(());
        }

        // The file may have bindings for the next start.
        let mut saved: Accounts = private_file::load(&self.path)?;
        saved.extend(new.clone());
        private_file::save(&self.path, &saved)?;
        tracing::debug!(names = ?new.keys(), "bound the names of a setting to their members");
        bound.extend(new);
        Ok(())
    }

    /// Replaces the bindings in a data directory, when the owner sets `names` again. The node uses
    /// them from its next start, and then binds the names that `members` lacks.
    pub fn set(data_dir: &Path, names: &[MemberName], members: &Accounts) -> Result<(), FileError> {
        let mut bound = members.clone();
        bound.retain(|name, _| names.contains(name));
        let path = data_dir.join(FILE);
        if bound.is_empty() && !path.exists() {
            return Ok(());
        }
        private_file::save(&path, &bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ben(account: u8) -> Accounts {
        [("ben".parse().unwrap(), AccountId([account; 20]))].into()
    }

    #[test]
    fn name_stays_with_its_first_member_until_it_is_set_again() {
        let dir = tempfile::tempdir().unwrap();
        let names: Vec<MemberName> = ben(0).into_keys().collect();
        let start = |members: &Accounts| {
            let named = NamedMembers::open(dir.path(), names.clone()).unwrap();
            named.bind(members).unwrap();
            named
        };

        let named = start(&Accounts::new());
        assert!(!named.is_complete());
        named.bind(&ben(1)).unwrap();
        named.bind(&ben(2)).unwrap();
        assert_eq!(named.accounts(), ben(1));
        assert_eq!(start(&ben(2)).accounts(), ben(1));

        NamedMembers::set(dir.path(), &names, &ben(2)).unwrap();
        assert_eq!(start(&ben(3)).accounts(), ben(2));
        NamedMembers::set(dir.path(), &names, &Accounts::new()).unwrap();
        assert_eq!(start(&ben(3)).accounts(), ben(3));
    }
}
