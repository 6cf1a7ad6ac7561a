//! Validation of gossiped block announcements. Each certified block is relayed once, and only if it
//! matches its certificate.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, Height, NodeId};
use mesh30k_p2p::{MAX_RECEIVED_GOSSIP_BYTES, ValidationResult};
use mesh30k_runtime::inbound::gossip_verdict;
use parking_lot::Mutex;
use tracing::{debug, debug_span};

use crate::observer::AnnouncementSink;
use crate::reader::LedgerReader;
use crate::wire::{Announced, Announcement};

/// Announcements more than this many blocks below the local tip are not relayed.
const OLD_BLOCKS: u64 = 16;
/// Capacity of the deduplication cache, in blocks. When it is full, nothing is relayed until the
/// node catches up.
const RELAYED_MAX: usize = 4_096;

/// Handles gossiped block announcements for a running ledger.
#[derive(Clone)]
pub struct Announcer {
    reader: LedgerReader,
    sink: AnnouncementSink,
    relayed: Arc<Mutex<RelayedBlocks>>,
}

impl Announcer {
    pub(crate) fn new(reader: LedgerReader, sink: AnnouncementSink) -> Self {
        Self {
            reader,
            sink,
            relayed: Arc::default(),
        }
    }

    /// Validates a gossiped announcement and passes it to the ledger.
    ///
    /// The announcement is relayed if its certificate is valid and matches the block's header and
    /// body. A validator ignores announcements of blocks that are already final locally, because it
    /// has announced them itself.
    pub fn on_announcement(&self, from: NodeId, data: &[u8]) -> ValidationResult {
        let announcement = match decode::<Announcement>(data, MAX_RECEIVED_GOSSIP_BYTES) {
            Ok(announcement) => announcement,
            Err(error) => {
                debug!("block announcement refused: it cannot be decoded");
                return gossip_verdict(&error);
            }
        };

        let certificate = &announcement.certificate;
        let _block = debug_span!("block", height = certificate.height.0).entered();
        if !is_consistent(&announcement) {
            debug!("block announcement refused: its certificate, header and body do not match");
            return ValidationResult::Reject;
        }
        if self.sink.knows(certificate) {
            return ValidationResult::Ignore;
        }

        let chain = self.reader.read(|state| {
            Ok::<_, StateError>((
                query::validator_set(state)?,
                query::epoch(state)?,
                query::tip(state)?,
            ))
        });
        let Ok((validators, epoch, tip)) = chain else {
            return ValidationResult::Ignore;
        };
        let subject = (certificate.block, certificate.commitment);

        // A certificate from another epoch or round cannot be checked here, but the relaying peer
        // is not at fault.
        if (certificate.round, certificate.epoch) != (tip.round, epoch) {
            debug!(
                epoch = certificate.epoch.0,
                round = certificate.round.0,
                own_epoch = epoch.0,
                own_round = tip.round.0,
                "block announcement ignored: it is from another epoch or round"
            );
            return ValidationResult::Ignore;
        }

        if !self.relayed(|relayed| relayed.should_relay(tip.height, certificate.height, subject)) {
            return ValidationResult::Ignore;
        }
        let context = self.reader.context();
        if certificate.verify(&validators, &context).is_err()
            || !is_signed_by_proposer(&announcement, &validators, &context)
        {
            debug!(
                "block announcement refused: its certificate or its proposer's signature is invalid"
            );
            // Do not penalise the sender if it may follow a rival recovery, which has the same
            // epoch and round. A ban would keep the two sides from detecting the fork.
            let may_be_rival =
                self.reader.genesis().kind().is_membership_closed() && tip.round.0 > 0;
            return if may_be_rival {
                ValidationResult::Ignore
            } else {
                ValidationResult::Reject
            };
        }

        self.relayed(|relayed| relayed.note(certificate.height, subject));
        self.sink.take(from, announcement);
        ValidationResult::Accept
    }

    fn relayed<T>(&self, access: impl FnOnce(&mut RelayedBlocks) -> T) -> T {
        access(&mut self.relayed.lock())
    }
}

/// Returns whether the certificate matches the header and the header matches the body. Without this
/// check, a peer could replay an old certificate with arbitrary content.
fn is_consistent(announcement: &Announcement) -> bool {
    let certificate = &announcement.certificate;
    let header = announcement.content.header();
    if (certificate.height, certificate.block) != (header.height, header.id()) {
        return false;
    }

    match &announcement.content {
        Announced::Header(_) => true,
        Announced::Block(block) => Block::transactions_root(&block.transactions) == header.tx_root,
    }
}

/// Returns whether the proposer signed the block. That signature is the only part that the
/// certificate does not cover.
fn is_signed_by_proposer(
    announcement: &Announcement,
    validators: &ValidatorSet,
    context: &ChainContext,
) -> bool {
    let Announced::Block(block) = &announcement.content else {
        return true;
    };
    validators
        .get(block.header.proposer)
        .is_some_and(|proposer| block.is_signed_by(&proposer.key, context))
}

/// The content of a certificate: a block id and a commitment.
type Subject = (Hash, Hash);

/// The blocks already relayed. Deduplication is by block, because one block has many valid
/// certificates.
#[derive(Debug, Default)]
struct RelayedBlocks(BTreeMap<Height, Subject>);

impl RelayedBlocks {
    /// Forgets old blocks, and returns whether to relay a block, given the local `tip`. A
    /// conflicting block at a known height is relayed, so that other nodes learn of the fork.
    fn should_relay(&mut self, tip: Height, height: Height, subject: Subject) -> bool {
        let oldest = Height(tip.0.saturating_sub(OLD_BLOCKS));
        self.0 = self.0.split_off(&oldest);
        height >= oldest && self.0.len() < RELAYED_MAX && self.0.get(&height) != Some(&subject)
    }

    fn note(&mut self, height: Height, subject: Subject) {
        self.0.insert(height, subject);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::largest;

    #[test]
    fn announcement_must_match_its_certificate() {
        let (block, certificate) = largest();
        let mut other_header = block.clone();
        other_header.header.term += 1;
        let mut other_body = block.clone();
        other_body.transactions.pop();

        for (content, is_accepted) in [
            (Announced::Header(block.header), true),
            (Announced::Block(block), true),
            (Announced::Header(other_header.header), false),
            (Announced::Block(other_header), false),
            (Announced::Block(other_body), false),
        ] {
            let announcement = Announcement {
                content,
                certificate: certificate.clone(),
            };
            assert_eq!(is_consistent(&announcement), is_accepted);
        }
    }

    #[test]
    fn recent_block_is_relayed_once() {
        let mut relayed = RelayedBlocks::default();
        let one = (Hash([1; 32]), Hash::ZERO);
        let other = (Hash([2; 32]), Hash::ZERO);
        let mut pass = |tip, height, subject| {
            let should_relay = relayed.should_relay(Height(tip), Height(height), subject);
            if should_relay {
                relayed.note(Height(height), subject);
            }
            should_relay
        };
        assert!(pass(100, 101, one) && !pass(100, 101, one) && !pass(101, 101, one));
        assert!(
            pass(101, 101, other),
            "two certified blocks at one height concern all nodes"
        );
        assert!(pass(101, 85, one) && !pass(102, 85, one) && !pass(200, 101, one));
        let ahead = (201..).take_while(|height| pass(200, *height, one)).count();
        assert_eq!(ahead, RELAYED_MAX);
        assert!(
            pass(4_000, 9_000, one),
            "there is room again once it has caught up"
        );
    }
}
