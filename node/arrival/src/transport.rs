//! The way to other nodes and back: messages are sealed, sent and opened here. What this node sends to itself waits in a queue
//! that the same thread empties.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::NodeId;

use super::refusal::Refusal;
use super::shared::Shared;
use super::view::KeySource;
use super::view::{Link, Now};
use super::wire::{Message, Opened, Sealer};

/// Messages of this node to itself that wait, at most.
const LOCAL_MAX: usize = 65_536;

pub(super) struct Transport {
    me: NodeId,
    link: Box<dyn Link>,
    sealer: Sealer,
    /// What the sealer signs with.
    key: KeySource,
    local: VecDeque<Message>,
    shared: Arc<Shared>,
}

impl Transport {
    pub(super) const fn new(
        me: NodeId,
        link: Box<dyn Link>,
        sealer: Sealer,
        key: KeySource,
        shared: Arc<Shared>,
    ) -> Self {
        Self { me, link, sealer, key, local: VecDeque::new(), shared }
    }

    pub(super) const fn me(&self) -> NodeId {
        self.me
    }

    /// The host key in force.
    pub(super) fn key(&self) -> Arc<SecretKey> {
        (self.key)()
    }

    /// Sends to a node; what can't be sent is counted.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        if to == self.me {
            if self.local.len() >= LOCAL_MAX {
                self.shared.count("local_full");
                return;
            }
            self.local.push_back(message);
            return;
        }
        let now = self.shared.clock.now();
        self.sealer.sign_with((self.key)());
        match self.sealer.seal(&now, &message) {
            Ok(frame) => {
                if !self.link.send(to, frame) {
                    self.shared.count("not_sent");
                }
            }
            Err(error) => {
                tracing::debug!(%error, %to, "a message can't be sealed");
                self.shared.count("not_sealed");
            }
        }
    }

    /// Sends to whoever is above in the tree, if that is known.
    pub(super) fn send_up(&mut self, parent: Option<NodeId>, message: Message) {
        match parent {
            Some(parent) => self.send(parent, message),
            None => self.shared.count("no_parent"),
        }
    }

    /// Sends bytes that are no sealed message.
    pub(super) fn send_frame(&self, to: NodeId, frame: Bytes) {
        self.link.send(to, frame);
    }

    /// Opens bytes of another node that came at `arrived`.
    pub(super) fn open(&mut self, arrived: &Now, frame: &[u8]) -> Result<Opened, Refusal> {
        self.sealer.open(arrived, frame)
    }

    /// The next message of this node to itself.
    pub(super) fn next_local(&mut self) -> Option<Message> {
        self.local.pop_front()
    }

    pub(super) fn has_local(&self) -> bool {
        !self.local.is_empty()
    }
}
