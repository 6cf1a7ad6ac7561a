//! Fuzz targets for node-to-node messages other than Raft.

#[allow(dead_code)]
#[path = "../../../../node/membership/src/private/wire.rs"]
mod admission;
#[allow(dead_code)]
#[path = "../../../../node/blobs/src/wire.rs"]
pub mod blobs;
pub mod conflicts;
#[allow(dead_code, unreachable_pub)]
#[path = "../../../../node/membership/src/reachability/wire.rs"]
mod dial_back;
pub mod event;
pub mod heal;
#[allow(dead_code)]
#[path = "../../../../node/chain/src/wire.rs"]
pub mod ledger;
pub mod models;
#[path = "../../../../node/membership/src/control/wire.rs"]
pub mod sectors;
#[path = "../../../../node/chain/src/transactions/sponsor/puzzle.rs"]
pub mod sponsor;
pub mod tasks;

use std::collections::BTreeMap;

use mesh30k_consensus::finality::Evidence;
use mesh30k_consensus::finality::snapshot::Manifest;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_membership_core::lead::{SectorDelta, SectorEntry};
use mesh30k_types::blob::TreeEntry;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::OutputIndex;

use crate::request::{Request, Table, Visitor};
use crate::samples::Message;
use crate::strict::{choose, strict};
use sponsor::Solution;

/// A size limit that exceeds the lane limits for these messages.
const MAX_BYTES: usize = 1 << 20;

/// Decodes bytes as the answer to each request of a table.
struct Answers<'a>(&'a [u8]);

impl Visitor for Answers<'_> {
    fn request<T: Table, R: Request<T>>(&mut self) {
        if let Ok(answer) = R::decode_answer(self.0) {
            assert_eq!(R::answer(&answer), self.0);
        }
    }
}

/// Decodes block announcements, sync requests and responses, forwarded transactions, votes and
/// complaints.
pub fn ledger_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 6) else {
        return;
    };
    match kind {
        0 => drop(strict::<ledger::Announcement>(bytes, MAX_BYTES)),
        1 => drop(strict::<ledger::SyncRequest>(bytes, MAX_BYTES)),
        2 => ledger::SyncRequest::visit(&mut Answers(bytes)),
        3 => drop(strict::<ledger::TxMessage>(bytes, MAX_BYTES)),
        4 => drop(strict::<ledger::SponsorAnswer>(bytes, MAX_BYTES)),
        _ => drop(strict::<ledger::ValidatorNotice>(bytes, MAX_BYTES)),
    }
}

/// Decodes heartbeats, coordinator gossip, sector log entries and sector updates.
pub fn sector_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 5) else {
        return;
    };
    match kind {
        0 => {
            sectors::ControlMessage::visit(&mut Answers(bytes));
            if let Some(sectors::ControlMessage::Notice(sectors::ControlNotice::Batch {
                batch,
                ..
            })) = strict::<sectors::ControlMessage>(bytes, MAX_BYTES)
            {
                let _ = batch.batch.check();
            }
        }
        1 => {
            if let Some(word) = strict::<sectors::SectorGossip>(bytes, MAX_BYTES) {
                let _ = word.sector();
                let _ = word.claim();
            }
        }
        2 => assert_eq!(
            strict::<SectorEntry>(bytes, MAX_BYTES),
            SectorEntry::decode(bytes).ok()
        ),
        4 => drop(strict::<sectors::RegistryNotice>(bytes, MAX_BYTES)),
        _ => {
            let news = SectorDelta::decode(bytes).ok();
            assert!(news.is_none_or(|news| news.encode() == bytes));
        }
    }
}

/// Returns the types whose encoding must never change: the messages of gossip and of the stable
/// lanes, and what other lanes carry that is stored or signed. The wire fixtures refer to them by
/// name, so a name must never change either.
pub fn messages() -> Vec<Message> {
    let mut all = vec![
        Message::borsh::<Failure>("failure"),
        Message::borsh::<Operation>("operation"),
        Message::borsh::<SignedTransaction>("transaction"),
        Message::borsh::<Block>("block"),
        Message::borsh::<Evidence>("evidence"),
        Message::borsh::<Manifest>("snapshot-manifest"),
        Message::borsh::<ledger::Announcement>("block-announcement"),
        Message::borsh::<ledger::ValidatorNotice>("vote"),
        Message::borsh::<sectors::SectorGossip>("sector-gossip"),
        Message::borsh::<sectors::RegistryNotice>("registry"),
        Message::borsh::<SectorEntry>("sector-entry"),
        Message::borsh::<admission::TokenFormat>("invitation-token"),
        Message::borsh::<BTreeMap<String, TreeEntry>>("directory-listing"),
        Message::borsh::<OutputIndex>("output-index"),
        Message::borsh::<blobs::Ticket>("blob-ticket"),
    ];
    all.extend(Message::table::<ledger::SyncRequest>("sync-request"));
    all.extend(Message::table::<ledger::TxMessage>("tx-request"));
    all.extend(Message::table::<sectors::ControlMessage>("control"));
    all.extend(Message::table::<admission::AdmissionRequest>(
        "admission-request",
    ));
    all.extend(Message::table::<dial_back::DialBackMessage>(
        "dial-back-request",
    ));
    all.extend(tasks::messages());
    all.extend(event::messages());
    all.extend(conflicts::messages());
    all.extend(heal::messages());
    all.extend(crate::raft::messages());
    all
}
