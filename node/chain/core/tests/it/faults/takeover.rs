//! One validator of four attacks Raft itself: leadership, membership, block time and the order of
//! entries.
//!
//! The attacker replaces the validator's process, so the chain needs the votes of all three honest
//! validators.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::MAX_ORDER_AHEAD_MS;
use mesh30k_consensus::raft::Timing;
use mesh30k_ledger::types::NodeId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::sim::attacker::{Abuse, Remote, Takeover};
use super::sim::genesis::START_MS;
use super::sim::now_ms;
use super::sim::scene::Scene;

/// Time from the start of an attack until payments must be final again, in virtual ms.
const RECOVERY_MAX_MS: u64 = 20_000;
/// A longer time without a final payment counts as an outage, in virtual ms.
const OUTAGE_MS: u64 = 2_000;
/// The election timeout, its random delay, and time for the next payment, in virtual ms.
const FAILOVER_MS: u64 = Timing::DEFAULT.election_timeout_ms + 1_800;

/// A network under attack.
pub struct Siege {
    pub scene: Scene,
    pub offender: NodeId,
    pub remote: Arc<Remote>,
}

impl Siege {
    /// Replaces a follower by the attacker. For a regular election, pauses the leader until the
    /// attacker has won.
    pub async fn start(seed: u64, takeover: Takeover, abuse: Abuse) -> Self {
        let mut scene = Scene::new(seed).await;
        let offender = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        scene.world.lose(offender).await;
        let remote = scene.world.common.intrude(offender, takeover, abuse);
        if takeover.needs_vacancy() {
            scene.world.common.net.freeze(scene.leader.0, u64::MAX);
            scene.wait_for(5_000, |_| remote.terms() > 0).await;
            scene.world.common.net.heal();
        }
        Self {
            scene,
            offender,
            remote,
        }
    }

    /// Watches the payments and returns the time at which the last outage ended, in ms from now.
    pub async fn last_outage_ms(&self, watch_ms: u64) -> u64 {
        let paid = || self.scene.logs.lock().paid.len();
        let since = now_ms();
        let mut last = (now_ms(), paid());
        let mut outage_end_ms = 0;
        while now_ms() < since + watch_ms {
            SimRuntime::sleep(Duration::from_millis(50)).await;
            if now_ms() > last.0 + OUTAGE_MS {
                outage_end_ms = now_ms() - since;
            }
            if paid() > last.1 {
                last = (now_ms(), paid());
            }
        }
        outage_end_ms
    }
}

/// Asserts that payments resume in time and continue until `watch_ms`, that the attack changed
/// neither the voters nor block time, and that every honest validator names the offender and no
/// other validator.
fn assert_withstands_for(seed: u64, takeover: Takeover, abuse: Abuse, watch_ms: u64) {
    SimRuntime::with_seed(seed).block_on(async move {
        let siege = Siege::start(seed, takeover, abuse).await;
        let scene = &siege.scene;
        let outage_ms = siege.last_outage_ms(watch_ms).await;
        let case = format!("{takeover:?}, {abuse:?}, seed {seed}");
        eprintln!("{case}: the last outage ended after {outage_ms} ms");
        let limit_ms = RECOVERY_MAX_MS.min(watch_ms - OUTAGE_MS);
        assert!(
            outage_ms <= limit_ms,
            "{case}: outage until {outage_ms} ms\n{}",
            scene.told()
        );
        for node in scene.honest() {
            let process = scene.world.common.process(node).unwrap();
            assert_eq!(
                process.group.voters(),
                BTreeSet::from([1, 2, 3, 4]),
                "{case}: voters of {node}"
            );
            let (_, time) = process.shared.core().tip_header();
            assert!(
                time.0 <= START_MS + now_ms() + MAX_ORDER_AHEAD_MS,
                "{case}: {node} executed a block of {time}"
            );
            let offences = process.group.offences();
            let named: Vec<u64> = offences.iter().map(|offence| offence.member).collect();
            // A candidate that wins and then falls silent looks like one that crashed. It is only
            // rate-limited.
            let may_be_honest = abuse == Abuse::Vanish && named.is_empty();
            assert!(
                named == [siege.offender.0] || may_be_honest,
                "{case}: {node} lists {offences:?}"
            );
        }
        assert_eq!(scene.halted(), [], "{case}");
        scene.check();
    });
}

/// For attacks that followers notice only by measuring the delay.
fn assert_withstands(takeover: Takeover, abuse: Abuse) {
    assert_withstands_for(1, takeover, abuse, 17_000);
}

/// For attacks that followers refuse at once. They may cost one failover.
fn assert_refuses(takeover: Takeover, abuse: Abuse) {
    assert_withstands_for(1, takeover, abuse, FAILOVER_MS + OUTAGE_MS);
}

#[test]
fn leadership_needs_majority_of_signed_votes() {
    for takeover in [
        Takeover::Claim,
        Takeover::ForgedVotes,
        Takeover::ForcedElection,
    ] {
        assert_refuses(takeover, Abuse::Stall);
    }
}

#[test]
fn stalling_leader_is_not_elected_again() {
    assert_withstands(Takeover::Election, Abuse::Stall);
}

#[test]
fn censoring_leader_is_not_elected_again() {
    assert_withstands(Takeover::Election, Abuse::Censor);
}

#[test]
fn new_terms_do_not_reset_complaints() {
    assert_withstands(Takeover::Election, Abuse::Churn);
    assert_withstands(Takeover::Resignation, Abuse::Churn);
}

#[test]
fn candidate_that_never_leads_cannot_block_elections() {
    // The rate limit allows it three elections.
    assert_withstands_for(1, Takeover::Election, Abuse::Vanish, 3 * FAILOVER_MS);
}

#[test]
fn postdated_blocks_do_not_hide_censorship() {
    assert_withstands(Takeover::Election, Abuse::Postdate);
}

#[test]
fn leader_cannot_starve_follower_whose_vote_is_needed() {
    assert_withstands(Takeover::Election, Abuse::Starve);
}

#[test]
fn leader_cannot_stay_by_reaching_one_follower() {
    SimRuntime::with_seed(1).block_on(async {
        let Siege {
            scene, offender, ..
        } = Siege::start(1, Takeover::Election, Abuse::Divide).await;
        // One follower suspends the attacker after 10 s. It can still win four more elections: the
        // three of its burst, and one that the rate limit refills meanwhile. With the 20 s of
        // `goes_on`, the limit is 32 s.
        SimRuntime::sleep(Duration::from_secs(12)).await;
        scene.goes_on().await;
        for node in scene.honest() {
            let offences = scene.world.common.process(node).unwrap().group.offences();
            assert!(
                offences.iter().all(|offence| offence.member == offender.0),
                "{node} lists {offences:?}"
            );
        }
        scene.check();
    });
}

#[test]
fn future_block_is_refused_despite_commit_claim() {
    assert_refuses(Takeover::Election, Abuse::FutureBlock);
}

#[test]
fn block_time_cannot_run_ahead_in_small_steps() {
    assert_withstands(Takeover::Election, Abuse::Ratchet);
}

#[test]
fn leader_cannot_change_voters() {
    assert_refuses(Takeover::Election, Abuse::SoleVoter);
}

#[test]
#[ignore = "takes several minutes: make soak"]
fn every_combination_is_withstood_for_two_minutes() {
    use Abuse::{Censor, Churn, FutureBlock, Postdate, Ratchet, SoleVoter, Stall, Starve, Vanish};
    use Takeover::{Claim, Election, ForcedElection, Resignation};
    let takeovers = [Claim, ForcedElection, Election, Resignation];
    let abuses = [
        Stall,
        Churn,
        Vanish,
        Censor,
        Postdate,
        Starve,
        Ratchet,
        FutureBlock,
        SoleVoter,
    ];
    let cases = takeovers
        .into_iter()
        .flat_map(|takeover| abuses.map(|abuse| (takeover, abuse)));
    // A claim that is never sent is no attack.
    for (seed, (takeover, abuse)) in (2..).zip(cases.filter(|case| *case != (Claim, Vanish))) {
        assert_withstands_for(seed, takeover, abuse, 120_000);
    }
}
