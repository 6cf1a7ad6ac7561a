//! Access control in a private mesh.
//!
//! A removed validator stays in the roster until it is replaced, because consensus needs it. The
//! lanes that serve data refuse it at once.

use std::sync::Arc;

use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Inbound, Inbox, PeerId};
use mesh30k_runtime::private_file::FileError;

use super::LedgerReader;
use crate::kept_members::KeptMembers;

impl LedgerReader {
    /// Returns the operators whose commands this node obeys. They are those on the ledger, without
    /// the [refused members](Self::refused_members).
    pub fn obeyed_operators(&self) -> Result<Operators, StateError> {
        self.without_refused(self.read(query::operators)?)
    }

    /// Returns the members that are [obeyed operators](Self::obeyed_operators). A public network
    /// has none.
    pub fn operator_nodes(&self) -> Result<Vec<NodeId>, StateError> {
        let operators = self.obeyed_operators()?;
        let mut members = self.read(query::members)?;
        members.retain(|member| operators.keys.contains(&member.account_key));
        Ok(members.iter().map(|member| member.node).collect())
    }

    /// Removes the keys of the [refused members](Self::refused_members) from `operators`.
    pub fn without_refused(&self, mut operators: Operators) -> Result<Operators, StateError> {
        for member in self.refused_members()? {
            operators.keys.retain(|key| *key != member.account_key);
        }
        Ok(operators)
    }

    /// Returns the members on the ledger that were not [kept](KeptMembers) when this node was
    /// restored.
    pub fn refused_members(&self) -> Result<Vec<MemberRecord>, StateError> {
        if self.kept_members().is_none() {
            return Ok(Vec::new());
        }

        let mut members = self.read(query::members)?;
        members.retain(|member| self.refuses(member));
        Ok(members)
    }

    /// Returns whether `member` was not kept when this node was restored.
    pub(crate) fn refuses(&self, member: &MemberRecord) -> bool {
        self.kept_members().is_some_and(|kept| kept.refuses(member))
    }

    pub(crate) fn kept_members(&self) -> Option<Arc<KeptMembers>> {
        self.0.kept_members.load_full()
    }

    /// Saves and replaces the list. Blocks. The caller refreshes the roster.
    pub(crate) fn set_kept_members(&self, kept: KeptMembers) -> Result<(), FileError> {
        kept.save(&self.0.dir)?;
        self.0.kept_members.store(Some(Arc::new(kept)));
        Ok(())
    }

    /// Returns whether `peer` is an operator of this private mesh.
    pub fn is_operator(&self, peer: &PeerId) -> Result<bool, StateError> {
        let Some(node) = self.roster().node_of(peer) else {
            return Ok(false);
        };
        self.read(|state| {
            let operators = query::operators(state)?;
            Ok(query::member(state, node)?
                .is_some_and(|member| operators.keys.contains(&member.account_key)))
        })
    }

    /// Returns whether a node was removed from a private mesh, but stays connected until it is
    /// replaced as a validator. A [refused member](Self::refused_members) counts too.
    pub fn is_leaving(&self, node: NodeId) -> Result<bool, StateError> {
        if !self.genesis().kind().is_membership_closed() {
            return Ok(false);
        }
        let member = self.read(|state| query::member(state, node))?;
        Ok(member.is_some_and(|member| member.is_leaving || self.refuses(&member)))
    }

    /// Returns whether a node's requests must be refused, because it is leaving or its record
    /// cannot be read.
    pub fn must_refuse(&self, node: NodeId) -> bool {
        self.is_leaving(node).unwrap_or_else(|error| {
            tracing::warn!(rate_limited = true, %error, %node, "cannot read a member's record; refusing its request");
            true
        })
    }

    /// Like [`Inbox::recv`], but refuses the messages of nodes for which [`Self::must_refuse`]
    /// holds.
    pub async fn recv_from_members(&self, inbox: &mut Inbox) -> Option<Inbound> {
        loop {
            let mut inbound = inbox.recv().await?;
            let sender = self.roster().node_of(&inbound.peer);
            if !sender.is_some_and(|node| self.must_refuse(node)) {
                return Some(inbound);
            }
            if let Some(reply) = inbound.reply.take() {
                reply.refuse("the requester was removed from the mesh");
            }
        }
    }
}
