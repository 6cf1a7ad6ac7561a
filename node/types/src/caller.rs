//! The principal of a request: who asks, what they may use, and who pays.
//!
//! The API identifies the [`Caller`] once, and every check gets that value. Each rule is an
//! exhaustive `match`, so a new kind of caller does not compile until every rule has decided about
//! it. The section "Who may use what" of docs/SECURITY.md shows the result.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Who asks the node for something. It has no default, so that nobody becomes the owner by
/// omission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Caller {
    /// The holder of the owner token.
    Owner,
    /// A dashboard login. It sees the owner's tasks, but must not reach the owner's files.
    Login,
    /// A spending token, or the spending limit of an attached agent, with its id.
    Token(Hash),
    /// Another member whose work arrives with `--via`, with the id of its token on this node.
    Member(Hash),
    /// A running job, which spends its submitter's budget. Its host and all of its code can make
    /// its requests, so it never has the owner's rights.
    Job { task: Hash, submitter: Submitter },
}

/// Any [`Caller`] but a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Submitter {
    Owner,
    Login,
    Token(Hash),
    Member(Hash),
}

/// What another node learns about a [`Caller`]. Only the sending node vouches for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum CallerKind {
    Owner,
    Token,
    Login,
    Member,
    Job,
}

/// Whose spending limit and quotas a caller's work counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Payer {
    /// Only the balance and the limits of the whole node apply.
    NodeAccount,
    /// The spending token with this id.
    Token(Hash),
}

impl Caller {
    pub const fn kind(self) -> CallerKind {
        match self {
            Self::Owner => CallerKind::Owner,
            Self::Login => CallerKind::Login,
            Self::Token(_) => CallerKind::Token,
            Self::Member(_) => CallerKind::Member,
            Self::Job { .. } => CallerKind::Job,
        }
    }

    /// Returns the caller for the jobs of a `task` that this caller has submitted.
    #[must_use]
    pub const fn job(self, task: Hash) -> Self {
        let submitter = match self {
            Self::Owner => Submitter::Owner,
            Self::Login => Submitter::Login,
            Self::Token(token) => Submitter::Token(token),
            Self::Member(token) => Submitter::Member(token),
            Self::Job { submitter, .. } => submitter,
        };
        Self::Job { task, submitter }
    }

    pub const fn payer(self) -> Payer {
        match self {
            Self::Owner | Self::Login => Payer::NodeAccount,
            Self::Token(token) | Self::Member(token) => Payer::Token(token),
            Self::Job { submitter, .. } => submitter.as_caller().payer(),
        }
    }

    /// See [`CallerKind::has_owner_rights`].
    pub const fn has_owner_rights(self) -> bool {
        self.kind().has_owner_rights()
    }

    /// Returns whether the caller may use any agents and models through this node. Another member
    /// may not: the agents would see this node as the caller, so the member could bypass their
    /// allowlists.
    pub const fn may_call_agents(self) -> bool {
        match self {
            Self::Owner | Self::Login | Self::Token(_) => true,
            Self::Member(_) => false,
            Self::Job { submitter, .. } => submitter.as_caller().may_call_agents(),
        }
    }

    /// Returns whether the caller may have conversations, and name agents that check its answers.
    pub const fn may_use_conversations_and_checks(self) -> bool {
        match self {
            Self::Owner | Self::Token(_) => true,
            Self::Login | Self::Member(_) | Self::Job { .. } => false,
        }
    }

    /// Returns whether the caller may read and cancel what `submitter` has started.
    pub fn may_see(self, submitter: Self) -> bool {
        match self {
            Self::Owner | Self::Login => true,
            Self::Token(_) | Self::Member(_) => self.is_same_person(submitter),
            Self::Job { .. } => false,
        }
    }

    /// Returns whether the caller may open a shell or a port in the jobs of `submitter`, or give
    /// them secrets. Even the owner may not do that to another person's job.
    pub fn may_enter_jobs_of(self, submitter: Self) -> bool {
        match self {
            Self::Owner | Self::Token(_) | Self::Member(_) => self.is_same_person(submitter),
            Self::Login | Self::Job { .. } => false,
        }
    }

    /// Returns whether both act for one person, as the owner and a login do. That alone grants no
    /// right.
    pub fn is_same_person(self, other: Self) -> bool {
        self.payer() == other.payer()
    }
}

impl Submitter {
    pub const fn as_caller(self) -> Caller {
        match self {
            Self::Owner => Caller::Owner,
            Self::Login => Caller::Login,
            Self::Token(token) => Caller::Token(token),
            Self::Member(token) => Caller::Member(token),
        }
    }
}

impl CallerKind {
    /// Returns whether the caller may use tools, the agents and models with `--allow owner`, and
    /// the capacity that the node reserves for its owner.
    pub const fn has_owner_rights(self) -> bool {
        match self {
            Self::Owner => true,
            Self::Token | Self::Login | Self::Member | Self::Job => false,
        }
    }
}

impl Payer {
    /// Returns a value from which names and keys for this payer are derived.
    pub const fn namespace(self) -> Hash {
        match self {
            Self::NodeAccount => Hash::ZERO,
            Self::Token(token) => token,
        }
    }

    pub const fn is_token(self) -> bool {
        matches!(self, Self::Token(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANA: Caller = Caller::Token(Hash([1; 32]));
    const BEN: Caller = Caller::Member(Hash([2; 32]));
    const SUBMITTERS: [Caller; 4] = [Caller::Owner, Caller::Login, ANA, BEN];

    #[test]
    fn job_has_the_payer_of_its_submitter_and_no_more_rights() {
        for submitter in SUBMITTERS {
            let job = submitter.job(Hash::ZERO);

            assert_eq!(job.job(Hash::ZERO), job);
            assert_eq!(job.payer(), submitter.payer());
            assert_eq!(job.may_call_agents(), submitter.may_call_agents());
            assert!(!job.has_owner_rights());
            assert!(!job.may_use_conversations_and_checks());
            assert!(!job.may_see(submitter));
            assert!(!job.may_enter_jobs_of(submitter));
        }
    }

    #[test]
    fn token_sees_only_its_own_work_and_that_of_its_jobs() {
        let wanted = [false, false, true, false];

        assert_eq!(SUBMITTERS.map(|other| ANA.may_see(other)), wanted);
        assert_eq!(
            SUBMITTERS.map(|other| ANA.may_see(other.job(Hash::ZERO))),
            wanted
        );
    }
}
