//! A leader commits different entries at one log index and withholds its vote. This still halts the chain, so the tests
//! check that the halt is safe and rehearse the recovery.

use std::time::Duration;

use openraft::type_config::AsyncRuntime;
use openraft_rt_sim::SimRuntime;

use super::recovery::{level, the_genesis_is_enough};
use super::sim::attacker::{Abuse, Takeover};
use super::sim::scene::each_seed;
use super::takeover::Siege;

/// The honest validators recover without the offender and keep every final block, whichever of them has the longest log.
async fn halts_and_recovers(seed: u64, abuse: Abuse) {
    let Siege { mut scene, remote, offender } = Siege::start(seed, Takeover::Election, abuse).await;
    scene.wait_for(10_000, |_| remote.is_over()).await;
    SimRuntime::sleep(Duration::from_secs(1)).await;
    let stuck = scene.top();
    SimRuntime::sleep(Duration::from_secs(10)).await;
    assert_eq!(scene.top(), stuck, "the documentation says that this attack halts the chain");
    scene.check();
    assert_eq!(scene.named().contains(&offender), abuse == Abuse::SplitOrder, "{}", scene.told());
    // The checks verify evidence against the current validator set, which the offender is about to leave.
    scene.world.common.truth.lock().unwrap().evidence.clear();

    let honest = scene.honest();
    let halts = std::mem::take(&mut scene.world.common.truth.lock().unwrap().halts);
    scene.world.recover(&honest, halts.values().next().map(|report| report.cause)).await;
    for _ in 0..3 {
        scene.goes_on().await;
    }
    level(&scene, &honest).await;
    the_genesis_is_enough(&scene, &honest);
    scene.check();
}

#[test]
fn operators_recover_from_two_blocks_at_one_index() {
    each_seed(|seed| halts_and_recovers(seed, Abuse::SplitOrder));
}

#[test]
fn operators_recover_from_block_hidden_from_one_follower() {
    each_seed(|seed| halts_and_recovers(seed, Abuse::SplitOmit));
}
