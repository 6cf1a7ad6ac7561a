//! Records misbehaving validators, and keeps recent headers to detect proposer equivocation.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::finality::SignedHeader;
use mesh30k_ledger::types::{Epoch, Height, NodeId, Round};

use super::evidence::{Evidence, header_key};

/// Maximum number of headers kept for comparison. The lowest heights are evicted first.
pub(super) const MAX_WATCHED_HEADERS: usize = 256;

/// A kind of misbehaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Offence {
    /// Two conflicting votes.
    DoubleVote,
    /// Two conflicting headers.
    DoubleHeader,
    /// A vote whose execution result differs from this node's result.
    RefutedVote,
    /// Two blocks at one height that different validators have voted for.
    SplitOrder,
}

/// The position of a header: (height, epoch, round, term, proposer). A proposer may sign at most
/// one header per position. The height comes first, so that old headers can be pruned with
/// `split_off`.
pub(super) type HeaderKey = (Height, Epoch, Round, u64, NodeId);

/// A bounded record of misbehaviour, with one evidence item per validator and offence.
#[derive(Clone, Debug)]
pub(super) struct Suspects {
    fork_size: usize,
    noted: BTreeSet<(NodeId, Offence)>,
    convicted: BTreeSet<NodeId>,
    proofs: Vec<Evidence>,
    headers: BTreeMap<HeaderKey, SignedHeader>,
}

impl Suspects {
    /// Creates an empty record. `validators` is the size of the validator set. A third of the set,
    /// rounded up, is enough to fork the chain.
    pub(super) fn new(validators: usize) -> Self {
        Self {
            fork_size: validators.div_ceil(3),
            noted: BTreeSet::new(),
            convicted: BTreeSet::new(),
            proofs: Vec::new(),
            headers: BTreeMap::new(),
        }
    }

    /// Stores a verified header. Returns the earlier header at the same position if the two differ.
    pub(super) fn watch(&mut self, signed: SignedHeader) -> Option<SignedHeader> {
        let key = header_key(&signed.header);
        if let Some(known) = self.headers.get(&key) {
            return (known.header != signed.header).then_some(*known);
        }
        self.headers.insert(key, signed);
        if self.headers.len() > MAX_WATCHED_HEADERS {
            self.headers.pop_first();
        }
        None
    }

    /// Returns the stored headers at a height.
    pub(super) fn headers_at(&self, height: Height) -> impl Iterator<Item = SignedHeader> {
        self.headers
            .values()
            .copied()
            .filter(move |signed| signed.header.height == height)
    }

    /// Records an offence. Returns whether it is the validator's first of this kind.
    pub(super) fn note(&mut self, node: NodeId, offence: Offence) -> bool {
        self.noted.insert((node, offence))
    }

    /// Records an equivocation with its evidence. Returns whether this is the validator's first
    /// offence of this kind.
    pub(super) fn convict(&mut self, node: NodeId, offence: Offence, evidence: Evidence) -> bool {
        let first = self.note(node, offence);
        if first {
            self.convicted.insert(node);
            self.proofs.push(evidence);
        }
        first
    }

    /// Returns whether enough validators have provably equivocated to fork the chain.
    pub(super) fn too_many(&self) -> bool {
        self.convicted.len() >= self.fork_size
    }

    /// Returns the evidence for all proven offences.
    pub(super) fn proofs(&self) -> &[Evidence] {
        &self.proofs
    }

    /// Removes the headers below a height.
    pub(super) fn prune_below(&mut self, height: Height) {
        self.headers = self
            .headers
            .split_off(&(height, Epoch(0), Round(0), 0, NodeId(0)));
    }
}
