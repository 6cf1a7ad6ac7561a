//! Block sync for non-voting nodes: accepts certified blocks in any order and applies them in
//! height order.

use std::collections::BTreeMap;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, Commitment, Header, ValidatorSet};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use mesh30k_ledger::validator_set_change::signers;

use super::body;
use super::evidence::Evidence;
use super::halt::{HaltCause, HaltContext, HaltLatch, HaltReport};
use super::refusals::{Refusal, Refusals};
use super::retry::Retry;
use super::tip::FinalTip;
use super::vote_set::Subject;

/// Headers and certificates are buffered up to this many heights above the tip.
pub const HEADER_WINDOW: u64 = 256;
/// Block bodies are buffered up to this many heights above the tip. The buffer therefore holds at
/// most 32 blocks of 1,000 transactions each.
pub const BODY_WINDOW: u64 = 32;
/// Maximum number of blocks per request.
pub const MAX_RANGE: u64 = BODY_WINDOW;
/// Delay before a missing header is requested, in ms. Gossip often arrives out of order.
pub const GAP_GRACE_MS: u64 = 50;

/// An action that the caller must perform. Actions must be performed in the order returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObserverAction {
    /// Execute and commit the block, then call `on_applied` or `on_refused`.
    Apply {
        /// The block to apply. Its body has been checked against its header.
        block: Box<Block>,
        /// The block's verified certificate.
        certificate: Certificate,
    },
    /// Fetch the body for a known header and pass the block to `on_block`.
    FetchBody {
        height: Height,
        block: Hash,
        /// Zero-based attempt number, used to choose peers.
        attempt: u32,
    },
    /// Fetch the blocks `from..=to` with their certificates and pass each to `on_block`.
    FetchRange {
        from: Height,
        to: Height,
        /// Zero-based attempt number, used to choose peers.
        attempt: u32,
    },
    /// Stop serving requests, preserve the state and persist the report. No further actions follow.
    Halt { report: Box<HaltReport> },
}

#[derive(Clone, Debug)]
struct Entry {
    header: Header,
    certificate: Certificate,
    body: Option<Box<Block>>,
}

#[derive(Clone, Copy, Debug)]
struct PendingFetch {
    from: Height,
    to: Height,
    /// The block id, if only one body is missing and its header is known.
    single: Option<Hash>,
    /// Highest height covered by the request in flight.
    asked: Option<Height>,
    retry: Retry,
}

/// Sans-IO state machine that follows the chain without voting, detects gaps and catches up.
///
/// The observer verifies each block's certificate and asks the caller to execute the block. It
/// halts if the local result differs from the certified one. An observer covers one epoch; the
/// caller creates a new one for the next epoch.
#[derive(Debug)]
pub struct Observer {
    context: ChainContext,
    validators: ValidatorSet,
    own: Option<NodeId>,
    tip: FinalTip,
    entries: BTreeMap<Height, Entry>,
    /// Highest height seen in a valid certificate.
    target: Height,
    applying: bool,
    wanted: Option<PendingFetch>,
    refusals: Refusals,
    halt: HaltLatch,
}

impl Observer {
    /// Creates an observer that starts at an applied final block. `own` is used only as the
    /// reporter in a halt report.
    pub fn new(
        context: ChainContext,
        validators: ValidatorSet,
        tip: FinalTip,
        own: Option<NodeId>,
    ) -> Self {
        Self {
            context,
            validators,
            own,
            tip,
            entries: BTreeMap::new(),
            target: tip.height,
            applying: false,
            wanted: None,
            refusals: Refusals::default(),
            halt: HaltLatch::default(),
        }
    }

    /// Restores a halt that was persisted before a restart.
    pub fn resume_halt(&mut self, report: HaltReport) {
        self.halt.latch(report);
    }

    /// Handles a header and certificate announced by peer `from`.
    pub fn on_announcement(
        &mut self,
        now: TimeMs,
        from: NodeId,
        header: Header,
        certificate: Certificate,
    ) -> Vec<ObserverAction> {
        if self.halt.is_halted() {
            return Vec::new();
        }
        if let Some(halt) = self.on_certified_header(now, from, header, certificate) {
            return vec![halt];
        }
        self.advance(now)
    }

    /// Handles a full block and its certificate from peer `from`. The block may be an announcement
    /// or the response to a request.
    pub fn on_block(
        &mut self,
        now: TimeMs,
        from: NodeId,
        block: Block,
        certificate: Certificate,
    ) -> Vec<ObserverAction> {
        if self.halt.is_halted() {
            return Vec::new();
        }
        let has_header = self
            .entries
            .get(&block.header.height)
            .is_some_and(|entry| entry.header == block.header);
        if !has_header
            && let Some(halt) = self.on_certified_header(now, from, block.header, certificate)
        {
            return vec![halt];
        }
        let height = block.header.height;
        if let Err(refusal) = self.add_body(block) {
            self.refusals.record(from, "block", height, refusal);
        }
        self.advance(now)
    }

    /// Reports that the block from `Apply` was executed and committed, with commitment `own`.
    pub fn on_applied(
        &mut self,
        now: TimeMs,
        height: Height,
        own: Commitment,
    ) -> Vec<ObserverAction> {
        self.on_outcome(now, height, Some(own))
    }

    /// Reports that execution rejected the certified block from `Apply`.
    pub fn on_refused(&mut self, now: TimeMs, height: Height) -> Vec<ObserverAction> {
        self.on_outcome(now, height, None)
    }

    /// Retries the requests that are due.
    pub fn tick(&mut self, now: TimeMs) -> Vec<ObserverAction> {
        if self.halt.is_halted() {
            Vec::new()
        } else {
            self.advance(now)
        }
    }

    /// Returns when `tick` must be called next.
    pub fn next_wakeup(&self) -> Option<TimeMs> {
        if self.halt.is_halted() {
            return None;
        }
        self.wanted.map(|wanted| wanted.retry.next())
    }

    /// Returns the last applied block.
    pub fn tip(&self) -> &FinalTip {
        &self.tip
    }

    /// Returns the highest certified height seen, which is the sync target.
    pub fn target(&self) -> Height {
        self.target
    }

    /// Returns the halt report if the observer has halted.
    pub fn halted(&self) -> Option<&HaltReport> {
        self.halt.report()
    }

    /// Returns the counts of rejected messages by peer and reason.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns the number of buffered headers above the tip.
    pub fn held(&self) -> usize {
        self.entries.len()
    }

    fn on_certified_header(
        &mut self,
        now: TimeMs,
        from: NodeId,
        header: Header,
        certificate: Certificate,
    ) -> Option<ObserverAction> {
        match self.admit(header, certificate) {
            Ok(None) => None,
            Ok(Some((height, evidence))) => {
                let cause = match evidence {
                    Evidence::ConflictingFinals { .. } => HaltCause::ConflictingFinals,
                    _ if header.id() != self.tip.block => HaltCause::Forked,
                    _ => HaltCause::ExecutionDiverged,
                };
                self.halt(now, cause, height, evidence)
            }
            Err(refusal) => {
                self.refusals
                    .record(from, "announcement", header.height, refusal);
                None
            }
        }
    }

    /// Validates and buffers a certified header. Returns evidence if it conflicts with an earlier
    /// certificate for that height.
    fn admit(
        &mut self,
        header: Header,
        certificate: Certificate,
    ) -> Result<Option<(Height, Evidence)>, Refusal> {
        let height = header.height;
        let subject = Subject::of_certificate(&certificate);
        if height < self.tip.height {
            return Err(Refusal::Stale);
        }
        let id = header.id();
        if subject.height != height || subject.block != id {
            return Err(Refusal::OtherBlock);
        }

        // Compare with what is known first, so that a duplicate costs no signature check.
        let known = self
            .entries
            .get(&height)
            .map(|entry| Subject::of_certificate(&entry.certificate));
        let known = known.map(|known| (known.block, known.commitment));
        let known = match known {
            None if height == self.tip.height => Some((self.tip.block, self.tip.commitment)),
            known => known,
        };
        if known == Some((id, subject.commitment)) {
            return Err(Refusal::Duplicate);
        }

        certificate
            .verify(&self.validators, &self.context)
            .map_err(|_| Refusal::BadCertificate)?;

        if known.is_some() {
            let first = self
                .entries
                .get(&height)
                .map(|entry| entry.certificate.clone());
            let evidence = match first {
                Some(first) => Evidence::ConflictingFinals {
                    first,
                    second: certificate,
                },
                // The observer does not keep the certificate of its last applied block. That
                // block's id and commitment are enough to show that the new certificate conflicts
                // with it.
                None => Evidence::RefutedCertificate {
                    certificate,
                    header,
                    own: None,
                },
            };
            return Ok(Some((height, evidence)));
        }

        // Even a header that is too far ahead to buffer shows how far this node must sync.
        self.target = self.target.max(height);
        if height.0 > self.tip.height.0.saturating_add(HEADER_WINDOW) {
            return Err(Refusal::TooFarAhead);
        }
        self.entries.insert(
            height,
            Entry {
                header,
                certificate,
                body: None,
            },
        );
        Ok(None)
    }

    fn add_body(&mut self, block: Block) -> Result<(), Refusal> {
        let height = block.header.height;
        if height.0 > self.tip.height.0.saturating_add(BODY_WINDOW) {
            return Err(Refusal::TooFarAhead);
        }

        // If the header is not buffered, `on_certified_header` has just rejected it and counted the
        // rejection.
        let entry = self
            .entries
            .get_mut(&height)
            .filter(|entry| entry.header == block.header);
        let Some(entry) = entry else { return Ok(()) };

        body::check(&block, &self.validators, &self.context)?;
        if entry.body.is_some() {
            return Err(Refusal::Duplicate);
        }
        entry.body = Some(Box::new(block));
        Ok(())
    }

    fn on_outcome(
        &mut self,
        now: TimeMs,
        height: Height,
        own: Option<Commitment>,
    ) -> Vec<ObserverAction> {
        if self.halt.is_halted() || !self.applying || height != self.tip.height.next() {
            return Vec::new();
        }
        let Some(entry) = self.entries.remove(&height) else {
            return Vec::new();
        };
        self.applying = false;

        let certified = Subject::of_certificate(&entry.certificate).commitment;
        if own.as_ref().map(Commitment::hash) != Some(certified) {
            let Entry {
                header,
                certificate,
                ..
            } = entry;
            let evidence = Evidence::RefutedCertificate {
                certificate,
                header,
                own,
            };
            return self
                .halt(now, HaltCause::ExecutionDiverged, height, evidence)
                .into_iter()
                .collect();
        }

        self.tip = FinalTip::of(&entry.header, &entry.certificate);
        self.advance(now)
    }

    fn advance(&mut self, now: TimeMs) -> Vec<ObserverAction> {
        let mut actions = Vec::new();

        // Apply the next block if its body has arrived. Only one block is applied at a time.
        if !self.applying
            && let Some(Entry {
                header,
                certificate,
                body: Some(body),
            }) = self.entries.get(&self.tip.height.next())
        {
            if header.parent != self.tip.block {
                let evidence = Evidence::RefutedCertificate {
                    certificate: certificate.clone(),
                    header: *header,
                    own: None,
                };
                let height = header.height;
                return self
                    .halt(now, HaltCause::Forked, height, evidence)
                    .into_iter()
                    .collect();
            }

            actions.push(ObserverAction::Apply {
                block: body.clone(),
                certificate: certificate.clone(),
            });
            self.applying = true;
        }

        // Request the first gap, if the retry timer allows.
        self.wanted = self.find_wanted(now);
        let Some(wanted) = self.wanted.as_mut() else {
            return actions;
        };
        let from = wanted.from;
        let to = wanted.to;
        let single = wanted.single;
        if let Some(attempt) = wanted.retry.due(now) {
            wanted.asked = Some(to);
            actions.push(match single {
                Some(block) => ObserverAction::FetchBody {
                    height: from,
                    block,
                    attempt,
                },
                None => ObserverAction::FetchRange { from, to, attempt },
            });
        }
        actions
    }

    /// Returns the next range of blocks to fetch. This is the first gap in the buffered block
    /// bodies, limited to `BODY_WINDOW` heights above the tip.
    fn find_wanted(&self, now: TimeMs) -> Option<PendingFetch> {
        let limit = self
            .target
            .0
            .min(self.tip.height.0.saturating_add(BODY_WINDOW));
        let first =
            (self.tip.height.next().0..=limit).find(|height| self.lacks_body(Height(*height)))?;
        let run = (first..=limit)
            .take_while(|height| self.lacks_body(Height(*height)))
            .count() as u64;
        let last = first.saturating_add(run.min(MAX_RANGE)).saturating_sub(1);

        let from = Height(first);
        let to = Height(last);
        let header = self.entries.get(&from).map(|entry| &entry.header);
        let single = if from == to {
            header.map(Header::id)
        } else {
            None
        };

        if let Some(before) = self.wanted {
            // Same gap as before, so keep its retry timer.
            if before.from == from {
                return Some(PendingFetch {
                    to,
                    single,
                    ..before
                });
            }

            // The response is arriving block by block, so wait for the rest.
            if before.from < from && before.asked >= Some(from) {
                let mut retry = before.retry;
                retry.restart(now);
                return Some(PendingFetch {
                    from,
                    to,
                    single,
                    asked: before.asked,
                    retry,
                });
            }
        }

        // If the header is known or the node is far behind, request the blocks immediately.
        // Otherwise wait briefly, because gossip may still deliver them.
        let behind = limit.saturating_sub(self.tip.height.0) >= MAX_RANGE;
        let grace = if header.is_some() || behind {
            0
        } else {
            GAP_GRACE_MS
        };
        let retry = Retry::blocks(now.plus_ms(grace));
        Some(PendingFetch {
            from,
            to,
            single,
            asked: None,
            retry,
        })
    }

    fn lacks_body(&self, height: Height) -> bool {
        self.entries
            .get(&height)
            .is_none_or(|entry| entry.body.is_none())
    }

    fn halt(
        &mut self,
        now: TimeMs,
        cause: HaltCause,
        height: Height,
        evidence: Evidence,
    ) -> Option<ObserverAction> {
        let culprits = match (cause, &evidence) {
            (HaltCause::Forked, Evidence::RefutedCertificate { certificate, .. }) => {
                signers(certificate)
            }
            _ => evidence
                .verify(&self.validators, &self.context)
                .map(|finding| finding.culprits)
                .unwrap_or_default(),
        };

        let at = HaltContext {
            context: &self.context,
            last_final: (self.tip.height, self.tip.block),
            reporter: self.own,
            now,
        };
        let report = HaltReport::new(cause, height, culprits, &[evidence], &at);
        if !self.halt.latch(report.clone()) {
            return None;
        }
        Some(ObserverAction::Halt {
            report: Box::new(report),
        })
    }
}
