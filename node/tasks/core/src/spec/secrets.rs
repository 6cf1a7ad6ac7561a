//! Secrets: environment variables whose values are never shown, and are kept only while their task
//! is open.
//!
//! A task's journal holds only their names. The requester adds the values to each job that it
//! sends, so the hash in a receipt covers them. Otherwise, a requester could "prove" an honest
//! receipt false by leaving them out.

use std::collections::BTreeMap;
use std::fmt;

use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::order::Work;

/// The variable that holds the salt.
const SALT_VARIABLE: &str = "MESH30K_SALT";
/// Maximum number of a task's secrets, and maximum total length of their names. Every status of the
/// task repeats them.
const SECRETS_MAX: usize = 256;
const NAMES_BYTES_MAX: usize = 8 << 10;

/// Secret environment variables, by name.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Secrets(BTreeMap<String, String>);

/// A task has too many secrets, or their names are too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the task has {count} secrets with {name_bytes} bytes of names, but the limits are \
     {SECRETS_MAX} and {NAMES_BYTES_MAX}; put several values into one secret"
)]
pub struct TooManySecrets {
    count: usize,
    name_bytes: usize,
}

impl Secrets {
    /// Checks the number of the secrets and the length of their names. The limit on a job's size
    /// bounds the values.
    ///
    /// # Errors
    /// Fails if either exceeds its limit.
    pub fn check(&self) -> Result<(), TooManySecrets> {
        let count = self.0.len();
        let name_bytes = self
            .0
            .keys()
            .map(String::len)
            .fold(0, usize::saturating_add);
        if count > SECRETS_MAX || name_bytes > NAMES_BYTES_MAX {
            return Err(TooManySecrets { count, name_bytes });
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names in alphabetical order.
    pub fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the secrets, and leaves their names with empty values.
    #[must_use]
    pub fn take_values(&mut self) -> Self {
        self.0
            .iter_mut()
            .map(|(name, value)| (name.clone(), std::mem::take(value)))
            .collect()
    }

    /// Adds a random salt, unless there are no secrets. A job's hash stays in the journal and on
    /// the ledger, and would otherwise allow a dictionary attack.
    #[must_use]
    pub fn salted(mut self, salt: Hash) -> Self {
        if !self.is_empty() {
            self.0.insert(SALT_VARIABLE.to_owned(), salt.to_string());
        }
        self
    }

    /// Adds the secrets to a job's variables.
    pub fn add_to(&self, env: &mut BTreeMap<String, String>) {
        env.extend(self.0.clone());
    }

    /// Returns `work` with the secrets among its variables. A call has none.
    #[must_use]
    pub fn added_to(&self, mut work: Work) -> Work {
        match &mut work {
            Work::Job(job) => self.add_to(&mut job.env),
            Work::Native(job) => self.add_to(&mut job.env),
            Work::Call(_) => {}
        }
        work
    }
}

impl FromIterator<(String, String)> for Secrets {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(variables: I) -> Self {
        Self(variables.into_iter().collect())
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::blob::BlobRef;

    use super::*;
    use crate::spec::{NativeProgram, PartSpec};

    #[test]
    fn values_are_not_shown_and_cannot_be_guessed_from_the_hash() {
        let mut names = Secrets::from_iter([("KEY".to_owned(), "hunter2".to_owned())]);
        let secrets = names.take_values();
        assert_eq!(serde_json::to_string(&names).unwrap(), r#"{"KEY":""}"#);
        let part = PartSpec {
            name: String::new(),
            stdin: BlobRef::of(b""),
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        };
        let plain = Work::Native(NativeProgram::default().job(&part));
        let work = |salt: &[u8]| {
            secrets
                .clone()
                .salted(Hash::of(salt))
                .added_to(plain.clone())
        };
        assert!(!format!("{secrets:?} {:?}", work(b"a")).contains("hunter2"));
        assert_ne!(work(b"a").hash(), work(b"b").hash());
        assert_eq!(
            Secrets::default()
                .salted(Hash::ZERO)
                .added_to(plain.clone()),
            plain
        );
    }
}
