//! Periodic censorship check: a validator examines the leader, signs complaints, and suspends any
//! validator that enough others accuse.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mesh30k_consensus::finality::Evidence;
use mesh30k_consensus::finality::complaint::{Complaint, SignedComplaint};
use mesh30k_consensus::finality::proposer::PIPELINE_DEPTH;
use mesh30k_consensus::finality::sign_file::SignFile;
use mesh30k_consensus::raft::{Group, Leadership, Offence, OffenceKind, SUSPENSION};
use mesh30k_ledger::execute::select;
use mesh30k_ledger::finality::SignedHeader;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use super::core::{Core, StorageFailed};
use crate::block_time::MAX_ORDER_AHEAD_MS;
use crate::censorship_detector::{LeaderView, WATCHED_MAX};
use crate::mempool::Mempool;
use crate::mempool::next_nonces::with_next_nonces;
use crate::signature_cache::SignatureCache;
use crate::validator::Validator;

/// Minimum age of a transaction before it can count as censored, in ms.
const WAITING_MS: u64 = 1_000;

/// The side effects that the caller must perform after a censorship check.
#[derive(Debug, Default)]
pub struct CensorshipCheck {
    /// Transactions to forward to the leader, which may not have received them.
    pub left_out: Vec<SignedTransaction>,
    /// Complaints to send to all other validators. They are repeated at every check while the cause
    /// persists.
    pub complaints: Vec<SignedComplaint>,
    /// The evidence for each new suspension, to store and gossip.
    pub suspensions: Vec<Evidence>,
    /// A header to send to all other validators, because one of them has voted for another block at
    /// its height.
    pub disputed: Option<SignedHeader>,
    /// Whether this validator has just been suspended, and must transfer leadership if it leads.
    pub steps_down: bool,
}

impl<F: SignFile> Validator<F> {
    /// Checks the leader's conduct. Suspends the validators that have enough complaints or are
    /// jailed. Returns `None` until a check is due.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn check_leader<RT: AsyncRuntime>(
        &self,
        group: &Group<RT>,
        pool: &Mutex<Mempool>,
        signatures: &SignatureCache,
    ) -> Result<Option<CensorshipCheck>, StorageFailed> {
        let now = self.shared.now();
        let state = {
            let core = self.shared.core();
            if !core.censorship.is_due(now) {
                return Ok(None);
            }
            core.state().clone()
        };

        // Read the inputs from Raft and the mempool, without holding the core's lock.
        let Leadership {
            term,
            leader,
            is_leader,
        } = group.leadership();
        let overdue = if is_leader {
            Vec::new()
        } else {
            self.shared
                .work(|| overdue(&state, now, pool, signatures))?
        };
        let offences = group.offences();
        let refused_leader = group.refused_entry().map(|refused| NodeId(refused.leader));
        let heard = group.heard();
        let leaderless = group.leaderless_voters();

        let mut core = self.shared.core();
        core.agreements.leader = leader.map(NodeId);
        let validators = core.tracker.config().validators.len();
        let height = core.tip_header().0;
        let is_free = !is_leader && is_free(&core);
        let followed = if is_leader { None } else { leader.map(NodeId) };
        let unserved = unserved_validators(&core, now, self.me, followed, leaderless);
        let withheld =
            followed.and_then(|leader| withheld_height(&core, self.me, leader, &unserved));
        let view = LeaderView {
            leader: leader.map(NodeId),
            heard,
            height,
            is_free,
            withheld,
        };

        let mut accused = raft_accusations(&core, now, &offences, refused_leader);

        let watched = overdue.iter().map(SignedTransaction::id);
        let accusation = core.censorship.check(now, view, watched);
        accused.extend(accusation);

        // A leader could send heartbeats to just enough validators to block an election, while too
        // few of them complain to suspend it. Detect this at every check, so that the desertion has
        // already lasted long enough when the censorship timeout expires.
        let is_deserted = followed.is_some() && unserved.len() >= validators / 2;
        let stays_deserted = core.censorship.record_desertion(is_deserted);
        let deserted = accusation.filter(|(node, _)| stays_deserted && Some(*node) == followed);
        accused.remove(&self.me);

        let disputed = core.tracker.disputed_header();
        let complaints = self.sign_complaints(&mut core, now, term, accused, &offences);
        let upheld = core.complaints.take_upheld(now, validators);
        let suspensions: Vec<Evidence> = upheld
            .into_iter()
            .map(|complaints| Evidence::Complaints { complaints })
            .collect();
        drop(core);

        let was_suspended = group.is_suspended(self.me.0);
        let is_convicted = self.apply_suspensions(group, now, term, &suspensions);
        if let Some((node, kind)) = deserted
            && suspensions.is_empty()
        {
            self.shared.core().censorship.on_suspension(node);
            group.suspend(
                node.0,
                kind,
                term,
                "a majority of the validators accuses it or has no leader".to_owned(),
            );
        }
        suspend_jailed(group, &state)?;
        let is_newly_suspended = !was_suspended && group.is_suspended(self.me.0);

        Ok(Some(CensorshipCheck {
            left_out: overdue,
            complaints,
            suspensions,
            disputed,
            steps_down: is_convicted || is_newly_suspended,
        }))
    }

    /// Signs a complaint about each accused validator, and adds it to the local tally.
    fn sign_complaints(
        &self,
        core: &mut Core,
        now: TimeMs,
        term: u64,
        accusations: BTreeMap<NodeId, OffenceKind>,
        offences: &[Offence],
    ) -> Vec<SignedComplaint> {
        let mut complaints = Vec::new();
        for (accused, kind) in accusations {
            let complaint = Complaint {
                epoch: core.tracker.config().epoch,
                accuser: self.me,
                accused,
                kind,
                count: offence_count(offences, accused),
                term,
                height: core.tracker.tip().height,
                time: now,
            };
            let signed = complaint.sign(&self.context, &self.key);
            core.on_complaint(now, self.me, signed);
            complaints.push(signed);
        }
        complaints
    }

    /// Suspends the validators whose complaints were upheld. Returns whether this validator is one
    /// of them.
    fn apply_suspensions<RT: AsyncRuntime>(
        &self,
        group: &Group<RT>,
        now: TimeMs,
        term: u64,
        suspensions: &[Evidence],
    ) -> bool {
        let mut includes_me = false;
        for offence in suspensions
            .iter()
            .filter_map(|evidence| evidence.suspension()?.offence(now))
        {
            self.shared
                .core()
                .censorship
                .on_suspension(NodeId(offence.member));
            includes_me |= offence.member == self.me.0;
            group.suspend(offence.member, offence.kind, term, offence.evidence);
        }
        includes_me
    }
}

/// Returns the validators to accuse because of what the Raft layer has observed. Complaints turn
/// these local observations into evidence for other nodes.
///
/// `refused_leader` is the leader whose entry this validator has refused because of its timestamp.
fn raft_accusations(
    core: &Core,
    now: TimeMs,
    offences: &[Offence],
    refused_leader: Option<NodeId>,
) -> BTreeMap<NodeId, OffenceKind> {
    let mut accused: BTreeMap<NodeId, OffenceKind> = protocol_violations(offences).collect();

    // In a private mesh, a leader with a wrong clock only loses its leadership. A suspension would
    // still be in force after the clock has been corrected.
    if let Some(leader) = refused_leader
        && !core.kind.is_membership_closed()
    {
        accused.insert(leader, OffenceKind::InvalidEntry);
    }

    // Do not complain again about a validator that is already suspended by complaints.
    let suspension_ms = SUSPENSION.as_secs() * 1_000;
    accused.retain(|node, _| !core.complaints.is_upheld(now, *node, suspension_ms));
    accused
}

/// Returns the other validators that are running, but accuse the `followed` leader or do not hear
/// from it.
fn unserved_validators(
    core: &Core,
    now: TimeMs,
    me: NodeId,
    followed: Option<NodeId>,
    leaderless: impl IntoIterator<Item = u64>,
) -> BTreeSet<NodeId> {
    let accusers = followed
        .map(|leader| core.complaints.accusers(now, leader))
        .unwrap_or_default();
    let unserved = leaderless.into_iter().map(NodeId).chain(accusers);
    unserved
        .filter(|node| *node != me && Some(*node) != followed)
        .collect()
}

/// Returns the height of the lowest non-final block, if the leader keeps it from becoming final.
fn withheld_height(
    core: &Core,
    me: NodeId,
    leader: NodeId,
    unserved: &BTreeSet<NodeId>,
) -> Option<Height> {
    let set = &core.tracker.config().validators;
    let votes_without = |missing: &[NodeId]| Votes {
        validators: set.len(),
        quorum: set.quorum(),
        cast: set.len().saturating_sub(missing.len()),
        unserved: missing
            .iter()
            .filter(|node| unserved.contains(*node))
            .count(),
    };

    // If the agreement waits for absent validators, blame the current leader even for a
    // predecessor's block. Any leader can bring the running validators into the agreement.
    if let Some((height, absent)) = core.absent_validators() {
        return (absent.contains(&leader) || votes_without(&absent).show_starvation(true))
            .then_some(height);
    }

    core.tracker.withheld_by(leader).or_else(|| {
        let (header, missing) = core
            .tracker
            .awaited_votes()
            .filter(|(_, missing)| !missing.contains(&me))?;
        votes_without(&missing)
            .show_starvation(header.proposer == leader)
            .then_some(header.height)
    })
}

/// The votes for a block that is not final.
#[derive(Clone, Copy)]
struct Votes {
    validators: usize,
    quorum: usize,
    cast: usize,
    /// Missing votes of validators that are running, but accuse the leader or do not hear from it.
    unserved: usize,
}

impl Votes {
    /// Returns whether the block would be final if the leader served every running validator. A
    /// leader is not blamed for a predecessor's block that lacks a Raft majority, because the
    /// predecessor may have sent different blocks to different followers.
    const fn show_starvation(self, is_by_leader: bool) -> bool {
        let is_leaders_duty = is_by_leader || self.cast > self.validators / 2;
        is_leaders_duty && self.cast < self.quorum && self.cast + self.unserved >= self.quorum
    }
}

/// Returns the members that the Raft layer has suspended because of their frames.
fn protocol_violations(offences: &[Offence]) -> impl Iterator<Item = (NodeId, OffenceKind)> {
    use OffenceKind::{InvalidFrame, InvalidMembership, UnprovenTerm};
    let current = offences
        .iter()
        .filter(|offence| !offence.remaining.is_zero());
    let violations = current.filter(|offence| {
        matches!(
            offence.kind,
            UnprovenTerm | InvalidMembership | InvalidFrame
        )
    });
    violations.map(|offence| (NodeId(offence.member), offence.kind))
}

/// Returns the number of a validator's offences, including the current one.
fn offence_count(offences: &[Offence], node: NodeId) -> u32 {
    let latest = offences.iter().find(|offence| offence.member == node.0);
    latest.map_or(1, |offence| {
        offence
            .count
            .saturating_add(u32::from(offence.remaining.is_zero()))
    })
}

/// Suspends each jailed validator. The suspension is renewed without doubling, and ends with the
/// jail term.
fn suspend_jailed<RT: AsyncRuntime>(
    group: &Group<RT>,
    state: &dyn StateRead,
) -> Result<(), StateError> {
    let block_time = query::tip(state)?.time;
    for seat in query::validator_set(state)?.0 {
        let member = seat.node.0;
        let Some(jail) = query::jail(state, &seat.account)? else {
            continue;
        };

        if let Some(remaining) = jail_suspension(block_time, jail.until)
            && !group.is_suspended(member)
        {
            let count = group
                .offences()
                .iter()
                .find(|last| last.member == member)
                .map_or(1, |last| last.count);
            let kind = OffenceKind::Jailed;
            let evidence = format!("the ledger has jailed account {}", seat.account);
            group.resume_suspension(Offence {
                member,
                kind,
                term: group.term(),
                count,
                evidence,
                remaining,
            });
        }
    }
    Ok(())
}

/// Returns the length of the next suspension of a validator that is jailed until `release`, or
/// `None` if it is free.
fn jail_suspension(block_time: TimeMs, release: TimeMs) -> Option<Duration> {
    (block_time < release)
        .then(|| Duration::from_millis(release.since_ms(block_time)).min(SUSPENSION))
}

/// Returns whether the leader could propose another block.
///
/// Returns `false` while the block pipeline is full, unless the leader keeps it full with blocks
/// that have spare capacity. Also returns `false` if this validator is halted, is read-only or has
/// finished its epoch. The leader is not blamed for censorship in these cases.
fn is_free(core: &Core) -> bool {
    let is_following =
        core.tracker.halted().is_none() && !core.is_read_only() && !core.is_epoch_over();
    let fills_pipeline = !core.kind.is_membership_closed() && core.censorship.saw_room();
    is_following && (core.tracker.unfinal() < PIPELINE_DEPTH || fills_pipeline)
}

/// Returns the transactions that have waited for `WAITING_MS`, although this validator would
/// include them in a block.
fn overdue(
    state: &dyn StateRead,
    now: TimeMs,
    pool: &Mutex<Mempool>,
    signatures: &SignatureCache,
) -> Result<Vec<SignedTransaction>, StorageFailed> {
    let since = TimeMs(now.0.saturating_sub(WAITING_MS));
    let mut waiting = with_next_nonces(state, |next_nonce| {
        pool.lock().next_overdue(since, WATCHED_MAX, next_nonce)
    })?;

    // Skip transactions that a leader with a fast clock may consider expired.
    waiting.retain(|signed| signed.tx.valid_until >= now.plus_ms(MAX_ORDER_AHEAD_MS));
    let selection = select(state, now, waiting, signatures)?;
    Ok(selection.included)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_blamed_only_if_running_validators_would_complete_quorum() {
        let of_seven = |cast, unserved| Votes {
            validators: 7,
            quorum: 5,
            cast,
            unserved,
        };
        assert!(of_seven(4, 1).show_starvation(false) && of_seven(3, 2).show_starvation(true));
        assert!(
            !of_seven(4, 0).show_starvation(true),
            "three validators are down"
        );
        assert!(
            !of_seven(3, 1).show_starvation(true),
            "three are down, and one is starved"
        );
        assert!(
            !of_seven(3, 2).show_starvation(false),
            "an earlier leader may have split the order"
        );
        assert!(
            !of_seven(5, 2).show_starvation(true),
            "the block has enough votes"
        );
    }

    #[test]
    fn suspension_ends_with_jail_term() {
        let release = TimeMs(86_400_000);
        assert_eq!(jail_suspension(TimeMs(0), release), Some(SUSPENSION));
        assert_eq!(
            jail_suspension(TimeMs(release.0 - 7), release),
            Some(Duration::from_millis(7))
        );
        assert_eq!(jail_suspension(release, release), None);
    }
}
