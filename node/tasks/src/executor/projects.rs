//! Applies rights, freezes and the quota to the files that this host keeps of projects.

use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_core::users::right::Refusal;

use super::{Access, Executor};

impl Executor {
    /// Deletes the kept files that may not stay, and all of those that the node `unwanted` has sent.
    pub(crate) fn trim_projects(&self, unwanted: Option<NodeId>) {
        // They get only what the caches of jobs leave of their quota, so they are evicted first.
        let quota_bytes = self.services.caches.spare_bytes();
        self.services
            .native
            .trim_projects(quota_bytes, |(node, token)| {
                unwanted != Some(node) && self.may_keep_files(Person { node, token })
            });
    }

    fn may_keep_files(&self, person: Person) -> bool {
        let access = Access::Native {
            needs_network: false,
            data: Vec::new(),
        };
        let is_withdrawn = matches!(
            self.check_right(person, &access),
            Err(Refusal::Withdrawn(_))
        );
        !is_withdrawn && !self.has_revoked_token(person) && !self.is_frozen()
    }

    /// A node knows only its own tokens.
    fn has_revoked_token(&self, person: Person) -> bool {
        let tokens = &self.services.tokens;
        person.node == self.services.me()
            && person
                .token
                .is_some_and(|name| tokens.rows().iter().all(|row| row.name != name))
    }
}
