//! Model names, and how they map to agent names.

use std::collections::BTreeSet;
use std::str::FromStr;

use mesh30k_agents_core::names::{HostList, Owner, OwnerList};
use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_types::agent_name::{AgentName, NAME_BYTES_MAX, NameError};

/// The model name that stands for an ordered fallback list of models.
pub const AUTO: &str = "auto";
/// The model name that stands for several models, whose answers become one.
pub const COUNCIL: &str = "council";
/// Maximum length of a model's name, in bytes.
pub const MODEL_ID_BYTES_MAX: usize = 512;
/// Number of hexadecimal digits of the hash in a derived agent name.
const HASH_DIGITS: usize = 8;
/// A candidate's name is this prefix and this many digits of its listing's id.
const CANDIDATE_PREFIX: &str = "candidate:";
const CANDIDATE_DIGITS: usize = 16;

/// The `model` of a request: `name`, `name@account` or `name@*`. Only a node can resolve members'
/// names and lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModelAddress {
    pub name: AgentName,
    pub owners: Owners,
}

/// Whose agents may answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owners {
    /// In a private mesh, the members that [`mesh30k_agents_core::names`] selects. On a public
    /// network, the owner that this node first used for the name (trust on first use).
    Default,
    Any,
    Only(AccountId),
    /// The nodes of the owners that the caller has listed.
    Listed(HostList),
}

impl Owners {
    /// Returns `false` if the caller has named owners, and the node `host` of `account` is not among
    /// them.
    pub fn admits(self, host: NodeId, account: AccountId) -> bool {
        match self {
            Self::Default | Self::Any => true,
            Self::Only(owner) => owner == account,
            Self::Listed(hosts) => BTreeSet::from(hosts).contains(&host),
        }
    }
}

/// Returns [`AUTO`] or [`COUNCIL`] if `model` is that name, optionally followed by `:MODELS`,
/// `#SET` or `@OWNERS`.
pub fn virtual_model(model: &str) -> Option<&'static str> {
    let name = model.split([':', '#', '@']).next()?;
    [AUTO, COUNCIL].into_iter().find(|known| *known == name)
}

/// Returns whether the gateway chooses the models for this name. No server can have such a name.
pub fn is_virtual(model: &str) -> bool {
    virtual_model(model).is_some()
}

/// Returns the name under which the file of a listing is checked before it replaces a model.
pub fn candidate_name(listing: Hash) -> String {
    let digits = listing.to_string();
    format!("{CANDIDATE_PREFIX}{digits:.CANDIDATE_DIGITS$}")
}

/// Returns whether `id` comes from [`candidate_name`]. Such a model is in no list and takes no
/// tasks, so it gets only the requests that name it.
pub fn is_candidate(id: &str) -> bool {
    id.strip_prefix(CANDIDATE_PREFIX).is_some_and(|digits| {
        digits.len() == CANDIDATE_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

/// Returns the name of the agents that serve the model `id`.
///
/// A valid agent name stays as it is. Any other name is shortened and gets a hash, so different
/// models stay apart.
///
/// # Errors
/// Fails if `id` is empty, is longer than [`MODEL_ID_BYTES_MAX`], or contains a control character.
pub fn agent_name_of(id: &str) -> Result<AgentName, NameError> {
    if id.is_empty() || id.len() > MODEL_ID_BYTES_MAX || id.contains(char::is_control) {
        return Err(NameError);
    }

    id.parse().or_else(|_| {
        let file = id
            .rsplit('/')
            .next()
            .unwrap_or(id)
            .chars()
            .skip_while(|letter| !letter.is_ascii_alphanumeric());
        let mut stem: String = file.filter(|letter| AgentName::allows(*letter)).collect();
        stem.truncate(NAME_BYTES_MAX - HASH_DIGITS - 1);
        let stem = if stem.is_empty() { "model" } else { &stem };
        format!(
            "{stem}-{:.HASH_DIGITS$}",
            Hash::of(id.as_bytes()).to_string()
        )
        .parse()
    })
}

impl ModelAddress {
    /// Returns whether the `model` of a request ends in one or more accounts.
    pub fn names_owners(model: &str) -> bool {
        let owners = model.rsplit_once('@').map(|(_, owners)| owners.parse());
        matches!(owners, Some(Ok(OwnerList::Named(owners))) if owners.iter().all(is_account))
    }
}

const fn is_account(owner: &Owner) -> bool {
    matches!(owner, Owner::Account(_))
}

impl FromStr for ModelAddress {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        // A model's own name may contain `@`, as in `@cf/meta/llama`.
        let with_owners = text.rsplit_once('@').and_then(|(id, owner)| match owner {
            "*" => Some((id, Owners::Any)),
            _ => Some((id, Owners::Only(owner.parse().ok()?))),
        });
        let (id, owners) = with_owners.unwrap_or((text, Owners::Default));
        Ok(Self {
            name: agent_name_of(id)?,
            owners,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantisations_of_a_long_name_stay_apart() {
        let name = |tag| {
            agent_name_of(&format!(
                "hf.co/unsloth/Qwen3-Coder-30B-A3B-Instruct-1M-GGUF:{tag}"
            ))
            .unwrap()
        };
        assert_ne!(name("Q4_K_M"), name("Q8_0"));
        assert!(name("Q8_0").as_str().starts_with("Qwen3-Coder-30B"));
        assert_eq!(
            agent_name_of("llama3:latest").unwrap().as_str(),
            "llama3:latest"
        );
        assert_ne!(
            agent_name_of("someone/llama3:latest"),
            agent_name_of("llama3:latest")
        );
    }

    #[test]
    fn only_a_whole_word_names_a_virtual_model() {
        assert!(
            ["auto", "auto:a,b", "auto@*", "council", "council#sums"]
                .into_iter()
                .all(is_virtual)
        );
        assert!(
            !["automatic", "auto-7b", "a:auto", "councillor"]
                .into_iter()
                .any(is_virtual)
        );
    }

    #[test]
    fn only_a_derived_name_is_a_candidate() {
        let name = candidate_name(Hash::of(b"listing"));
        assert!(is_candidate(&name));
        assert_eq!(agent_name_of(&name).unwrap().as_str(), name);
        assert!(!is_candidate("candidate:latest"));
    }

    proptest! {
        #[test]
        fn model_and_its_agent_name_have_the_same_address(id in "[^\\p{Cc}*]{1,100}") {
            let name = agent_name_of(&id).unwrap();
            prop_assert_eq!(id.parse(), Ok(ModelAddress { name, owners: Owners::Default }));
            prop_assert_eq!(format!("{name}@*").parse(), Ok(ModelAddress { name, owners: Owners::Any }));
        }
    }
}
