//! Answers the requests for content and for its proofs. Each returns `None` to deny the request.

use std::ops::Range;

use bytes::Bytes;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::request::Request as _;
use mesh30k_types::blob::BlobRef;

use super::{Server, log_refusal};
use crate::read_answer;
use crate::store::{BLOCK_BYTES, BlobLease, encoded_bytes, is_whole_blocks};
use crate::wire::{
    Claim, Data, PACK_BYTES_MAX, PACK_FILES_MAX, PROVEN_BYTES_MAX, Pack, READ_BYTES_MAX, Read,
};

impl Server {
    /// Returns the encoded answer to a [`Read`].
    pub(super) fn read(
        &self,
        sender: NodeId,
        claim: &Claim,
        range: &Range<u64>,
        verify: bool,
    ) -> Option<Bytes> {
        let lease = self.authorise_range(sender, claim, range, READ_BYTES_MAX)?;
        let store = &self.store;
        let size = claim.blob.size;
        let length = encoded_bytes(size, range);

        // Get the download before checking for completion. It ends only after the blob is complete,
        // so at least one of the two is seen.
        let partial = lease.partial();
        let answer = if lease.is_complete() {
            store.ok_or_log(read_answer::encode(&store.buffers, size, length, |out| {
                store.encode(&lease, range, verify, out)
            }))?
        } else {
            let partial = partial?;
            let available = partial.available();
            let Ok(answer) = read_answer::encode(&store.buffers, available, length, |out| {
                partial.encode(range, verify, out)
            }) else {
                return Some(Read::answer(&Some(Data {
                    available,
                    encoded: None,
                })));
            };
            answer
        };

        store.metrics.sent_bytes.inc_by(range.end - range.start);
        Some(answer)
    }

    pub(super) fn read_proof(
        &self,
        sender: NodeId,
        claim: &Claim,
        range: &Range<u64>,
    ) -> Option<Vec<u8>> {
        let lease = self
            .authorise_range(sender, claim, range, PROVEN_BYTES_MAX)
            .filter(BlobLease::is_complete)?;
        self.store.ok_or_log(self.store.prove(&lease, range))
    }

    pub(super) fn read_pack(
        &self,
        sender: NodeId,
        directory: &Claim,
        files: &[BlobRef],
    ) -> Option<Pack> {
        let Claim { ticket, tree, blob } = directory;
        if !is_within_pack_limits(files) {
            log_refusal(sender, &blob.hash, "the pack or a file of it is too large");
            return None;
        }
        // A listed file could otherwise pose as a directory.
        if tree.is_some() || !ticket.covers_files_of(&blob.hash) {
            let reason = "the ticket does not cover the directory's files";
            log_refusal(sender, &blob.hash, reason);
            return None;
        }
        let _lease = self.authorise(sender, directory)?;
        let listed = self.files(ticket.owner, blob)?;

        let mut pack = Pack::default();
        for file in files {
            let is_present = listed.binary_search(file).is_ok()
                && self.append_file(ticket.owner, file, &mut pack.content);
            pack.is_present.push(is_present);
        }
        let bytes = pack.content.len() as u64;
        self.store.metrics.sent_bytes.inc_by(bytes);
        Some(pack)
    }

    /// Appends a file of one block to `content`. Returns whether this node has it intact.
    fn append_file(&self, owner: NodeId, file: &BlobRef, content: &mut Vec<u8>) -> bool {
        let Some(lease) = self.store.peek(owner, file).filter(BlobLease::is_complete) else {
            return false;
        };
        let start = content.len();
        content.resize(start + file.size as usize, 0);

        // Hashing so little costs about as much as opening the file, and the reader need not ask
        // twice.
        let range = 0..file.size;
        let read = self
            .store
            .encode(&lease, &range, true, &mut content[start..]);
        let is_intact = self.store.ok_or_log(read).is_some();
        if !is_intact {
            content.truncate(start);
        }
        is_intact
    }

    /// Like [`Self::authorise`], and checks that `range` is up to `limit_bytes` of whole blocks.
    fn authorise_range(
        &self,
        sender: NodeId,
        claim: &Claim,
        range: &Range<u64>,
        limit_bytes: u64,
    ) -> Option<BlobLease> {
        let bytes = range.end.saturating_sub(range.start);
        if bytes > limit_bytes || !is_whole_blocks(claim.blob.size, range) {
            tracing::debug!(node = %sender, ?range, limit_bytes, "refused a read of an invalid range");
            return None;
        }
        self.authorise(sender, claim)
    }
}

fn is_within_pack_limits(files: &[BlobRef]) -> bool {
    let sizes = files.iter().map(|file| file.size);
    files.len() <= PACK_FILES_MAX
        && sizes.clone().all(|size| (1..=BLOCK_BYTES).contains(&size))
        && sizes.sum::<u64>() <= PACK_BYTES_MAX
}
