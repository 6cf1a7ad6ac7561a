//! Detects a fork within one round, by comparing certificates with peers.
//!
//! A validator that is restored from a disk snapshot cannot know that it has signed later blocks,
//! and signs different ones at the same heights. Block sync reveals this only to the side that is
//! behind. A validator therefore compares its chain with each peer, and any other node with each
//! connected validator. A node that finds a fork halts, and a recovery then chooses the branch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::proves_fork;
use mesh30k_consensus::finality::halt::HaltContext;
use mesh30k_consensus::finality::proposer::IDLE_BLOCK_MS;
use mesh30k_consensus::finality::{Evidence, HaltCause, HaltReport};
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::pauses::PAUSE_MIN_MS;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Epoch, Height, Round, TimeMs};
use mesh30k_ledger::validator_set_change::signers;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};

use super::{snapshot_trust, validator_set_proof};
use crate::handle::LedgerHandle;
use crate::peers::Peers;
use crate::wire::{GetVotes, Votes};

const TICK: Duration = Duration::from_secs(2);
const PEERS_PER_TICK: usize = 8;

// An idle chain must not record pauses.
const _: () = assert!(PAUSE_MIN_MS >= 2 * IDLE_BLOCK_MS);

/// Decides when to compare the chain with each peer: at once on a new connection, and then with
/// exponential backoff. The two sides of a fork may differ only from the next block on, so one
/// comparison is not enough. Each pause equals the age of the connection.
#[derive(Default)]
struct Schedule(BTreeMap<PeerId, PeerTimer>);

struct PeerTimer {
    connected_at: TimeMs,
    due_at: TimeMs,
}

impl Schedule {
    /// Returns the peers to ask now.
    fn step(&mut self, now: TimeMs, connected: &BTreeSet<PeerId>) -> Vec<PeerId> {
        self.0.retain(|peer, _| connected.contains(peer));
        for peer in connected {
            self.0.entry(*peer).or_insert(PeerTimer {
                connected_at: now,
                due_at: now,
            });
        }

        let mut due: Vec<_> = self
            .0
            .iter_mut()
            .filter(|(_, timer)| timer.due_at <= now)
            .collect();
        due.sort_by_key(|(_, timer)| timer.due_at);
        let mut asked = Vec::new();
        for (peer, timer) in due.into_iter().take(PEERS_PER_TICK) {
            timer.due_at = now.plus_ms(now.since_ms(timer.connected_at));
            asked.push(*peer);
        }
        asked
    }
}

/// Returns once it has found a fork and recorded the halt. The caller then restarts the node's role.
pub(crate) async fn wait(ledger: &LedgerHandle, peers: &Peers) {
    let mut schedule = Schedule::default();
    loop {
        shared_tick::sleep(TICK).await;
        let connected = if ledger.role().validator().is_some() {
            peers.connected().map(|info| info.peer).collect()
        } else {
            let validators = peers.validators().map(|(_, peer)| peer);
            validators
                .filter(|peer| ledger.control().is_connected(peer))
                .collect()
        };
        if halt_if_forked(ledger, schedule.step(clock::monotonic(), &connected)).await {
            return;
        }
    }
}

/// Records a halt and returns `true` if one of these peers proves a fork.
pub(crate) async fn halt_if_forked(ledger: &LedgerHandle, peers: Vec<PeerId>) -> bool {
    let comparisons = peers.into_iter().map(|peer| compare(ledger, peer));
    for outcome in join_all(comparisons).await {
        match outcome {
            Ok(Some((own, theirs))) => {
                let evidence = Evidence::ConflictingFinals {
                    first: own,
                    second: theirs.clone(),
                };
                halt(ledger, &theirs, &[evidence]);
                return true;
            }
            Ok(None) => {}
            Err(error) => {
                tracing::error!(rate_limited = true, %error, "cannot check whether the ledger has forked");
            }
        }
    }
    false
}

/// Records a halt, because `theirs` certifies a block of another branch.
pub(crate) fn halt(ledger: &LedgerHandle, theirs: &Certificate, evidence: &[Evidence]) {
    let reader = ledger.reader();
    let tip = reader.tip();
    let at = HaltContext {
        context: &reader.context(),
        last_final: (tip.height, tip.block),
        reporter: reader.roster().node_of(&ledger.control().local_peer_id()),
        now: TimeMs(clock::wall_ms()),
    };
    let report = HaltReport::new(
        HaltCause::Forked,
        theirs.height,
        signers(theirs),
        evidence,
        &at,
    );

    tracing::error!("{}", report.sentence);
    // Do not gossip the evidence, because it would jail the validators that must recover the chain.
    ledger.halt_state().persist(&report);
    ledger.halt_state().set(&report);
}

/// Returns this node's certificate and that of `peer`, if they prove a fork.
async fn compare(
    ledger: &LedgerHandle,
    peer: PeerId,
) -> Result<Option<(Certificate, Certificate)>, StateError> {
    let reader = ledger.reader();
    let tip = reader.tip();
    // While a member replays the ledger, its validators may be removed machines.
    let is_trusted =
        snapshot_trust::block_sources(ledger)?.is_none_or(|sources| sources.contains(&peer));
    if tip.height == Height(0) || !is_trusted || ledger.halt_state().reason().is_some() {
        return Ok(None);
    }

    let authority = reader.current_authority()?;
    let Some(theirs) = last_certificate(ledger, peer, authority.place(), tip.height).await else {
        return Ok(None);
    };
    let stored = reader.store().certified_state(theirs.height);
    let Some((own, _)) = stored.map_err(|error| StateError::Storage(error.to_string()))? else {
        return Ok(None);
    };
    Ok(proves_fork(&authority, &own, &theirs).then_some((own, theirs)))
}

/// Asks `peer` for its last certificate of this epoch and round, up to `height`. The answer is not
/// verified.
async fn last_certificate(
    ledger: &LedgerHandle,
    peer: PeerId,
    place: (Epoch, Round),
    height: Height,
) -> Option<Certificate> {
    let proof = validator_set_proof::ask(ledger.control(), peer, place).await?;
    let last = match proof.validator_set_changes.first() {
        Some(end_of_place) => end_of_place.certificate().clone(),
        None => proof.certificate?,
    };
    if last.height <= height {
        return Some(last);
    }

    match call(ledger.control(), peer, GetVotes { height })
        .await
        .ok()?
    {
        Votes::Certified(certificate) => Some(*certificate),
        Votes::Pending(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_the_peer_reconnects() {
        let connected = BTreeSet::from([PeerId::random()]);
        let mut schedule = Schedule::default();
        let asked_at = (0..20).filter(|now| !schedule.step(TimeMs(*now), &connected).is_empty());
        assert_eq!(Vec::from_iter(asked_at), [0, 1, 2, 4, 8, 16]);

        schedule.step(TimeMs(20), &BTreeSet::new());
        assert_eq!(schedule.step(TimeMs(21), &connected).len(), 1);
    }
}
