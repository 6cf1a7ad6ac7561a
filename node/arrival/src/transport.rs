//! Message transport: encodes, sends and decodes messages between nodes.
//!
//! Messages that the node sends to itself go into a local queue, which the same thread drains.

use std::collections::VecDeque;
use std::sync::Arc;

use mesh30k_ledger::types::NodeId;
use tracing::debug;

use super::refusal::Refusal;
use super::shared::Shared;
use super::span::peer_span;
use super::view::KeySource;
use super::view::{Link, Now};
use super::wire::{DecodedMessage, Message, MessageCodec};

/// Capacity of the local queue.
const LOCAL_MAX: usize = 65_536;

pub(super) struct Transport {
    me: NodeId,
    link: Box<dyn Link>,
    codec: MessageCodec,
    /// Source of the key that signs envelopes.
    key: KeySource,
    local: VecDeque<Message>,
    shared: Arc<Shared>,
}

impl Transport {
    pub(super) const fn new(
        me: NodeId,
        link: Box<dyn Link>,
        codec: MessageCodec,
        key: KeySource,
        shared: Arc<Shared>,
    ) -> Self {
        Self {
            me,
            link,
            codec,
            key,
            local: VecDeque::new(),
            shared,
        }
    }

    pub(super) const fn me(&self) -> NodeId {
        self.me
    }

    /// Sends a message to a node. A failure increments a counter but is not returned.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        if to == self.me {
            if self.local.len() >= LOCAL_MAX {
                let _span = message.span().entered();
                debug!(
                    limit = LOCAL_MAX,
                    "message dropped: the local queue is full"
                );
                self.shared.count("local_full");
                return;
            }
            self.local.push_back(message);
            return;
        }

        let now = self.shared.clock.now();
        self.codec.sign_with((self.key)());
        match self.codec.seal(&now, &message) {
            Ok(frame) => {
                if !self.link.send(to, frame) {
                    let _span = message.span().entered();
                    let _peer = peer_span(to).entered();
                    debug!(
                        "message not sent: the peer is unknown or the network did not accept the \
                         frame"
                    );
                    self.shared.count("not_sent");
                }
            }
            Err(error) => {
                let _span = message.span().entered();
                let _peer = peer_span(to).entered();
                debug!(%error, "failed to encode message");
                self.shared.count("not_sealed");
            }
        }
    }

    /// Sends a message to the parent in the tree, if the parent is known.
    pub(super) fn send_up(&mut self, parent: Option<NodeId>, message: Message) {
        match parent {
            Some(parent) => self.send(parent, message),
            None => {
                let _span = message.span().entered();
                debug!("report not sent: the parent node is unknown");
                self.shared.count("no_parent");
            }
        }
    }

    /// Decodes and validates a frame received at `arrived`.
    pub(super) fn open(&mut self, arrived: &Now, frame: &[u8]) -> Result<DecodedMessage, Refusal> {
        self.codec.open(arrived, frame)
    }

    /// Pops the next message from the local queue.
    pub(super) fn next_local(&mut self) -> Option<Message> {
        self.local.pop_front()
    }

    pub(super) fn has_local(&self) -> bool {
        !self.local.is_empty()
    }
}
