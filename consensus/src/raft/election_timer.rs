//! The election timer: decides when a member asks for pre-votes.
//!
//! openraft's own timer waits for the leader's lease, and then for at least the timeout of a vote
//! request. Both must be long for slow links and disks, so a failover would take two election
//! timeouts, and every start one. This timer waits one timeout for a leader, and none at a start.
//!
//! A leader cannot start an election, even after a leadership transfer has failed. It sends no
//! more heartbeats, so another voter starts one.

use std::convert::Infallible;
use std::sync::Weak;
use std::time::Duration;

use mesh30k_backoff::Backoff;
use openraft::type_config::{AsyncRuntime, TypeConfigExt};
use openraft::{Config, Instant as _, Raft, RaftState};

use crate::raft::elections::Elections;
use crate::raft::gate::Gate;
use crate::raft::type_config::RaftConfig;
use crate::raft::{GroupConfig, StateMachine};

/// Minimum delay after the timeout. The other voters may have heard the leader a little later, and
/// grant no pre-vote until its lease has expired for them too.
const DELAY_MIN_MS: u64 = 250;
/// Range of the random delay for each voter, so that a larger group has no more simultaneous
/// candidates. It doubles with each failed election.
const SPREAD_PER_VOTER: Backoff = Backoff::from_millis(200, 800);
/// Time that a round of pre-votes gets before the next delay begins. A later grant still counts.
const PRE_VOTE_PAUSE: Duration = Duration::from_millis(400);
/// After granting a pre-vote, this member delays its own candidacy by this long. The other
/// candidate needs up to one and a half round trips to collect its pre-votes and ask for votes.
const HEAD_START: Duration = Duration::from_millis(900);

/// The task that starts one member's elections.
pub(crate) struct ElectionTimer<RT: AsyncRuntime> {
    pub(crate) config: GroupConfig,
    pub(crate) raft: Raft<RaftConfig<RT>, StateMachine<RT>>,
    /// Weak references, so that this task does not keep the application's database open.
    pub(crate) gate: Weak<Gate>,
    pub(crate) elections: Weak<Elections>,
}

enum Election {
    /// No election is needed before this much time has passed.
    NotDue(Duration),
    /// An election should start after this delay, if it is still due then.
    Due(Duration),
}

impl<RT: AsyncRuntime> ElectionTimer<RT> {
    /// Runs until the group stops.
    pub(crate) async fn run(self) -> Option<Infallible> {
        loop {
            let delay = match self.check().await? {
                Election::Due(delay) => delay,
                Election::NotDue(remaining) => {
                    RaftConfig::<RT>::sleep(remaining).await;
                    continue;
                }
            };

            RaftConfig::<RT>::sleep(delay).await;

            // Wait only once, so that repeated requests cannot postpone the election indefinitely.
            let pre_vote_age = self.elections.upgrade()?.pre_vote_age();
            if let Some(remaining) = pre_vote_age.and_then(|age| HEAD_START.checked_sub(age)) {
                RaftConfig::<RT>::sleep(remaining).await;
            }

            if let Election::Due(_) = self.check().await? {
                tracing::debug!(group = %self.config.id, ?delay, "no leader; asking for pre-votes");
                let with_pre_vote = true;
                self.raft.trigger().elect(with_pre_vote).await.ok()?;
                RaftConfig::<RT>::sleep(PRE_VOTE_PAUSE).await;
            }
        }
    }

    /// Decides whether an election is due. Returns `None` once the group has stopped.
    async fn check(&self) -> Option<Election> {
        let state = self.raft.with_raft_state(State::of::<RT>).await.ok()?;
        let gate = self.gate.upgrade()?;
        let first_term = self.elections.upgrade()?.first_term;
        let timeout = self.config.timing.election_timeout();
        if state.is_leader || gate.is_read_only() {
            return Some(Election::NotDue(timeout));
        }

        // A member that has just started has no leader and no election to wait for.
        let is_starting = state.term <= first_term && gate.heard() == 0;
        if !is_starting && state.vote_age < timeout {
            return Some(Election::NotDue(timeout.saturating_sub(state.vote_age)));
        }

        if state.voters == 1 {
            return Some(Election::Due(Duration::ZERO));
        }

        let failed_elections = state.term.saturating_sub(state.log_term.max(first_term));
        let failed_elections = u32::try_from(failed_elections).unwrap_or(u32::MAX);
        let spread_ms = SPREAD_PER_VOTER.delay_ms(failed_elections) * state.voters;
        Some(Election::Due(random_delay::<RT>(spread_ms)))
    }
}

/// The part of Raft's state that the timer reads.
struct State {
    is_leader: bool,
    term: u64,
    /// The term of the last log entry, which is the last one known to have had a leader.
    log_term: u64,
    /// Time since this member last heard from its leader, or changed its vote.
    vote_age: Duration,
    voters: u64,
}

impl State {
    fn of<RT: AsyncRuntime>(state: &RaftState<RaftConfig<RT>>) -> Self {
        Self {
            is_leader: state.server_state.is_leader(),
            term: state.vote_ref().leader_id.term,
            log_term: state.log_ids.last().map_or(0, |id| id.leader_id.term),
            vote_age: state
                .vote_last_modified()
                .map_or(Duration::MAX, |at| at.elapsed()),
            voters: state.membership_state.effective().voter_ids().count() as u64,
        }
    }
}

/// Draws from the runtime's generator, so that a simulation's seed controls the delay.
fn random_delay<RT: AsyncRuntime>(spread_ms: u64) -> Duration {
    let range = Config {
        election_timeout_min: DELAY_MIN_MS,
        election_timeout_max: DELAY_MIN_MS + spread_ms.max(1),
        ..Config::default()
    };
    Duration::from_millis(range.new_rand_election_timeout::<RT>())
}
