//! Access control in a private mesh.
//!
//! A removed validator stays in the roster until it is replaced, because consensus needs it. The
//! lanes that serve data refuse it at once.

use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Inbound, Inbox, PeerId};

use super::LedgerReader;

impl LedgerReader {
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
    /// replaced as a validator.
    pub fn is_leaving(&self, node: NodeId) -> Result<bool, StateError> {
        if !self.genesis().kind().is_membership_closed() {
            return Ok(false);
        }
        let member = self.read(|state| query::member(state, node))?;
        Ok(member.is_some_and(|member| member.is_leaving))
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
