//! Load balancing over the servers of a model, with session affinity.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use hashlink::LruCache;
use mesh30k_ledger::types::{AgentId, Hash, TimeMs};
use mesh30k_tasks_core::schedule::recent_failures::RecentFailures;
use mesh30k_tasks_core::spec::Prefer;

use super::info::Fit;

/// Maximum number of servers and of conversations that the router remembers.
const SERVERS_MAX: usize = 4_096;
const CONVERSATIONS_MAX: usize = 16_384;
/// How long a host's report of other requesters' load stays valid.
const LOAD_VALID_MS: u64 = 10_000;
/// A conversation leaves a full server if another one is predicted to finish this much earlier, in
/// percent.
const STAY_PERCENT: u64 = 150;
/// A server with this many jobs per slot is saturated. Calls then also go to servers that must load
/// the model first, or that the caller prefers less.
const JOBS_PER_SLOT_MAX: u64 = 2;

/// A server's capacity and load, as its host reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Load {
    /// Number of answers that the server generates at the same time.
    pub slots: u32,
    /// Number of running and waiting jobs from other requesters.
    pub foreign: u32,
}

/// How well a server meets a caller's [`Prefer`].
#[derive(Clone, Copy, Debug)]
pub struct Rating {
    /// The server's price or carbon intensity. Less is better.
    pub measure: u64,
    /// False if the measure is only the claim of an untrusted host.
    pub is_attested: bool,
    /// Its number of slots. The router learns that only from an answer, which is too late for a
    /// burst of first calls.
    pub slots: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Server {
    load: Option<(Load, TimeMs)>,
    /// Number of this node's calls in progress.
    own: u32,
    /// Moving average of the time per generated token.
    token_us: Option<u64>,
}

/// Chooses the server with the earliest predicted finish. All times come from a monotonic clock.
#[derive(Debug)]
pub struct Router {
    servers: LruCache<AgentId, Server>,
    conversations: LruCache<Hash, AgentId>,
}

impl Default for Router {
    fn default() -> Self {
        Self {
            servers: LruCache::new(SERVERS_MAX),
            conversations: LruCache::new(CONVERSATIONS_MAX),
        }
    }
}

impl Router {
    /// Narrows `candidates` to those with nearly the best rating, for [`Self::shortlist`].
    ///
    /// Only servers that suit the request, have not just failed and are not saturated compete. An
    /// unattested rating counts only if none of them has an attested one. If no rated server
    /// competes, all candidates remain.
    pub fn preferred(
        &self,
        mut candidates: Vec<(AgentId, Fit)>,
        ratings: &BTreeMap<AgentId, Rating>,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Vec<(AgentId, Fit)> {
        let competing = |(agent, fit): (AgentId, Fit)| {
            let rating = *ratings.get(&agent)?;
            let (jobs, _) = self
                .servers
                .peek(&agent)
                .copied()
                .unwrap_or_default()
                .jobs_and_slots(now);
            let has_room = jobs < u64::from(rating.slots).saturating_mul(JOBS_PER_SLOT_MAX);
            (fit <= Fit::Cold && has_room && !recent.is_last_resort(agent, now)).then_some(rating)
        };

        let best = candidates
            .iter()
            .copied()
            .filter_map(competing)
            .min_by_key(|it| (!it.is_attested, it.measure));
        if let Some(best) = best {
            let is_near = |it: Rating| {
                it.is_attested == best.is_attested && Prefer::is_near_best(it.measure, best.measure)
            };
            candidates.retain(|candidate| competing(*candidate).is_some_and(is_near));
        }
        candidates
    }

    /// Returns the candidates that suit a request best, for [`Self::choose`].
    ///
    /// It returns an unsuitable server if there is no other, because the client understands that
    /// server's own error.
    pub fn shortlist(
        &self,
        candidates: &[(AgentId, Fit)],
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Vec<AgentId> {
        let rank =
            |(agent, fit): (AgentId, Fit)| (fit.max(Fit::Cold), recent.is_last_resort(agent, now));
        let best = candidates.iter().copied().map(rank).min();

        let mut suitable = Vec::new();
        let mut warm = Vec::new();
        let mut has_room = false;
        for (agent, fit) in candidates
            .iter()
            .copied()
            .filter(|candidate| Some(rank(*candidate)) == best)
        {
            suitable.push(agent);
            let server = self.servers.peek(&agent).copied().unwrap_or_default();
            // A call in progress loads the model before the host's next report says so.
            if fit == Fit::Warm || server.own > 0 {
                let (jobs, slots) = server.jobs_and_slots(now);
                has_room |= jobs < slots.saturating_mul(JOBS_PER_SLOT_MAX);
                warm.push(agent);
            }
        }

        // Load the model on another server only when the warm ones are saturated.
        if has_room { warm } else { suitable }
    }

    /// Chooses one of `candidates`, and counts a call to it until [`Self::on_ended`]. The first
    /// candidate wins a tie.
    ///
    /// A `conversation` stays with its previous server, which has its prompt cached, unless that
    /// server is full and another one is much faster. An unmeasured server is assumed to be as fast
    /// as the fastest, so that it gets tried.
    pub fn choose(
        &mut self,
        candidates: &[AgentId],
        recent: &RecentFailures,
        conversation: Option<Hash>,
        now: TimeMs,
    ) -> Option<AgentId> {
        let with_stats = |agent: &AgentId| {
            (
                *agent,
                self.servers.peek(agent).copied().unwrap_or_default(),
            )
        };
        let mut servers: Vec<_> = candidates.iter().map(with_stats).collect();
        if !servers
            .iter()
            .all(|(agent, _)| recent.is_last_resort(*agent, now))
        {
            servers.retain(|(agent, _)| !recent.is_last_resort(*agent, now));
        }

        let fastest_us = servers
            .iter()
            .filter_map(|(_, server)| server.token_us)
            .min()
            .unwrap_or(1);
        let finish = |server: &Server| server.finish(fastest_us, now);
        let rank = |server: &Server| (finish(server), server.own, server.token_us.is_some());
        let (best, earliest) = servers.iter().min_by_key(|(_, server)| rank(server))?;

        let previous = conversation.and_then(|conversation| self.conversations.peek(&conversation));
        let sticky = servers.iter().find(|(agent, server)| {
            let is_competitive =
                finish(server).saturating_mul(100) < finish(earliest).saturating_mul(STAY_PERCENT);
            Some(agent) == previous && (server.has_free_slot(now) || is_competitive)
        });
        let chosen = sticky.map_or(*best, |(agent, _)| *agent);

        self.update(chosen, |server| server.own = server.own.saturating_add(1));
        if let Some(conversation) = conversation {
            self.conversations.insert(conversation, chosen);
        }
        Some(chosen)
    }

    /// Records the load that a host has reported.
    pub fn on_load(&mut self, agent: AgentId, load: Load, now: TimeMs) {
        self.update(agent, |server| server.load = Some((load, now)));
    }

    /// Records that the server generated `tokens` in `wall_us`.
    pub fn on_measured(&mut self, agent: AgentId, tokens: u32, wall_us: u64) {
        let Some(sample_us) = wall_us.checked_div(tokens.into()) else {
            return;
        };
        self.update(agent, |server| {
            let average_us = server
                .token_us
                .unwrap_or(sample_us)
                .saturating_mul(3)
                .saturating_add(sample_us)
                / 4;
            server.token_us = Some(average_us.max(1));
        });
    }

    /// Ends a call that [`Self::choose`] has counted.
    pub fn on_ended(&mut self, agent: AgentId) {
        self.update(agent, |server| server.own = server.own.saturating_sub(1));
    }

    fn update(&mut self, agent: AgentId, change: impl FnOnce(&mut Server)) {
        let mut server = self.servers.remove(&agent).unwrap_or_default();
        change(&mut server);
        self.servers.insert(agent, server);
    }
}

impl Server {
    /// Returns the number of jobs and of slots.
    fn jobs_and_slots(&self, now: TimeMs) -> (u64, u64) {
        let (load, at) = self.load.unwrap_or_default();
        let foreign = if now.since_ms(at) < LOAD_VALID_MS {
            load.foreign
        } else {
            0
        };
        (
            self.own.saturating_add(foreign).into(),
            load.slots.max(1).into(),
        )
    }

    fn has_free_slot(&self, now: TimeMs) -> bool {
        let (jobs, slots) = self.jobs_and_slots(now);
        jobs < slots
    }

    /// Returns the predicted time until one more answer is finished, per token of that answer. The
    /// answer's length is the same on every server, so it does not affect the choice.
    fn finish(&self, default_us: u64, now: TimeMs) -> u64 {
        let (jobs, slots) = self.jobs_and_slots(now);
        let work = jobs
            .saturating_add(1)
            .max(slots)
            .saturating_mul(self.token_us.unwrap_or(default_us));
        work.saturating_mul(1_000)
            .checked_div(slots)
            .unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGENTS: [AgentId; 3] = [AgentId(0), AgentId(1), AgentId(2)];
    const NOW: TimeMs = TimeMs(100_000);

    /// Simulates `clients` that each send 100-token requests in a loop. Returns the answers
    /// finished in 1,000 s.
    fn answers(token_ms: &[u64], clients: usize, conversation: Option<Hash>) -> usize {
        let mut router = Router::default();
        let agents = &AGENTS[..token_ms.len()];
        let mut free_at = vec![0; agents.len()];
        let mut running = Vec::new();
        let mut now = 0;
        let mut done = 0;
        while now < 1_000_000 {
            while running.len() < clients {
                let agent = router
                    .choose(
                        agents,
                        &RecentFailures::default(),
                        conversation,
                        TimeMs(now),
                    )
                    .unwrap();
                let index = agent.0 as usize;
                free_at[index] = now.max(free_at[index]) + 100 * token_ms[index];
                running.push((free_at[index], agent));
            }
            running.sort_unstable();
            let agent;
            (now, agent) = running.remove(0);
            router.on_measured(agent, 100, 100_000 * token_ms[agent.0 as usize]);
            router.on_ended(agent);
            done += 1;
        }
        done
    }

    #[test]
    fn throughput_is_the_sum_of_the_servers_rates() {
        for conversation in [None, Some(Hash::ZERO)] {
            assert!(answers(&[10, 10, 10], 3, conversation) >= 2_990);
            assert!(answers(&[10, 20, 40], 12, conversation) >= 1_700);
        }
        assert!(
            answers(&[40, 10], 1, None) >= 990,
            "a single client should use the faster server"
        );
    }

    #[test]
    fn conversation_stays_until_its_server_fails() {
        let mut router = Router::default();
        let mut recent = RecentFailures::default();
        let conversation = Some(Hash::ZERO);
        let first = router.choose(&AGENTS, &recent, conversation, NOW).unwrap();
        router.on_measured(first, 1, 9_000);
        router.on_ended(first);
        router.on_measured(AGENTS[2], 1, 1_000);
        assert_eq!(
            router.choose(&AGENTS, &recent, conversation, NOW),
            Some(first)
        );
        router.on_ended(first);
        recent.on_failure(first, NOW);
        assert_ne!(
            router.choose(&AGENTS, &recent, conversation, NOW),
            Some(first)
        );
        assert_eq!(
            router.choose(&[first], &recent, conversation, NOW),
            Some(first)
        );
    }

    #[test]
    fn shortlist_prefers_a_suitable_server_and_then_a_loaded_one() {
        let mut router = Router::default();
        let mut recent = RecentFailures::default();
        let shortlist = |router: &Router, recent: &RecentFailures, fits: [Fit; 3]| {
            router.shortlist(&Vec::from_iter(AGENTS.into_iter().zip(fits)), recent, NOW)
        };
        assert_eq!(
            shortlist(
                &router,
                &recent,
                [Fit::Failing, Fit::TooSmall(9), Fit::TooSmall(1)]
            ),
            [AGENTS[2]]
        );
        assert_eq!(shortlist(&router, &recent, [Fit::Failing; 3]), AGENTS);
        let mixed = [Fit::Cold, Fit::Warm, Fit::LacksAbility];
        assert_eq!(shortlist(&router, &recent, mixed), [AGENTS[1]]);
        router.on_load(
            AGENTS[1],
            Load {
                slots: 2,
                foreign: 4,
            },
            NOW,
        );
        assert_eq!(shortlist(&router, &recent, mixed), [AGENTS[0], AGENTS[1]]);
        recent.on_failure(AGENTS[1], NOW);
        assert_eq!(shortlist(&Router::default(), &recent, mixed), [AGENTS[0]]);
    }

    /// Starts a call to one of three servers that have two slots each. Returns the index of the
    /// chosen one.
    fn start_call(
        router: &mut Router,
        recent: &RecentFailures,
        servers: [(u64, bool, Fit); 3],
    ) -> u64 {
        let mut ratings = BTreeMap::new();
        let mut fits = Vec::new();
        for (agent, (measure, is_attested, fit)) in AGENTS.into_iter().zip(servers) {
            ratings.insert(
                agent,
                Rating {
                    measure,
                    is_attested,
                    slots: 2,
                },
            );
            fits.push((agent, fit));
        }
        let agents = router.shortlist(&router.preferred(fits, &ratings, recent, NOW), recent, NOW);
        router.choose(&agents, recent, None, NOW).unwrap().0
    }

    #[test]
    fn calls_fill_the_servers_in_the_order_of_their_ratings() {
        let mut router = Router::default();
        let servers = [
            (700, true, Fit::Warm),
            (400, true, Fit::Warm),
            (100, true, Fit::Cold),
        ];
        let chosen: Vec<_> = (0..15)
            .map(|_| start_call(&mut router, &RecentFailures::default(), servers))
            .collect();
        assert_eq!(chosen, [2, 2, 2, 2, 1, 1, 1, 1, 0, 0, 0, 0, 0, 1, 2]);
    }

    #[test]
    fn best_rating_does_not_win_if_it_is_unattested_or_its_server_cannot_answer() {
        let mut recent = RecentFailures::default();
        let first_choice = |recent: &RecentFailures, is_attested: bool, fit: Fit| {
            let servers = [
                (700, true, Fit::Warm),
                (400, true, Fit::Warm),
                (100, is_attested, fit),
            ];
            start_call(&mut Router::default(), recent, servers)
        };
        assert_eq!(first_choice(&recent, true, Fit::Warm), 2);
        assert_eq!(first_choice(&recent, false, Fit::Warm), 1);
        assert_eq!(first_choice(&recent, true, Fit::TooSmall(1)), 1);
        recent.on_failure(AGENTS[2], NOW);
        assert_eq!(first_choice(&recent, true, Fit::Warm), 1);
    }

    #[test]
    fn load_from_other_requesters_counts_until_it_is_stale() {
        for (later_ms, wanted) in [(0, AGENTS[1]), (LOAD_VALID_MS, AGENTS[0])] {
            let mut router = Router::default();
            router.on_load(
                AGENTS[0],
                Load {
                    slots: 2,
                    foreign: 2,
                },
                NOW,
            );
            assert_eq!(
                router.choose(
                    &AGENTS,
                    &RecentFailures::default(),
                    None,
                    NOW.plus_ms(later_ms)
                ),
                Some(wanted)
            );
        }
    }
}
