//! Outlier detection for model servers: who is often outvoted in councils.
//!
//! A lost vote proves nothing, because the majority may be wrong. Many lost votes are a reason to
//! check the server on questions with known answers.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::{AgentId, TimeMs};

/// Number of a server's latest votes that count.
const WINDOW: usize = 20;
/// A server is an outlier once it has lost this many of them.
const LOST_MIN: usize = 10;
/// The pause after an alarm. A weak model loses many votes, and each check takes time and money.
const QUIET_MS: u64 = 24 * 3_600_000;
/// Maximum number of servers that are tracked. A new one replaces the one that voted longest ago.
const SERVERS_MAX: usize = 1_024;

/// The recent votes of each server.
#[derive(Debug, Default)]
pub struct Dissent {
    servers: BTreeMap<AgentId, Record>,
}

/// A server has lost `lost` of its last `votes` votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlier {
    pub agent: AgentId,
    pub lost: u8,
    pub votes: u8,
}

#[derive(Debug, Default)]
struct Record {
    /// Whether it has lost each of its latest votes, the oldest first.
    losses: VecDeque<bool>,
    voted: TimeMs,
    quiet_until: TimeMs,
}

impl Dissent {
    /// Counts a council in which `winners` gave the answer that won, and `losers` another. Returns
    /// the servers that have become outliers. `now` is monotonic.
    ///
    /// A vote counts only if two different servers agree. A stronger model that overrules a voter
    /// alone has not outvoted it, and neither have a server's own other samples.
    pub fn count(&mut self, winners: &[AgentId], losers: &[AgentId], now: TimeMs) -> Vec<Outlier> {
        if winners.iter().all(|agent| Some(agent) == winners.first()) {
            return Vec::new();
        }

        let mut has_lost: BTreeMap<AgentId, bool> = losers.iter().map(|it| (*it, true)).collect();
        has_lost.extend(winners.iter().map(|agent| (*agent, false)));

        let mut outliers = Vec::new();
        for (agent, has_lost) in has_lost {
            outliers.extend(self.record_of(agent).add(agent, has_lost, now));
        }
        outliers
    }

    fn record_of(&mut self, agent: AgentId) -> &mut Record {
        if self.servers.len() >= SERVERS_MAX
            && !self.servers.contains_key(&agent)
            && let Some((&oldest, _)) = self.servers.iter().min_by_key(|(_, it)| it.voted)
        {
            self.servers.remove(&oldest);
        }
        self.servers.entry(agent).or_default()
    }
}

impl Record {
    fn add(&mut self, agent: AgentId, has_lost: bool, now: TimeMs) -> Option<Outlier> {
        self.voted = now;
        self.losses.push_back(has_lost);
        if self.losses.len() > WINDOW {
            self.losses.pop_front();
        }

        let lost = self.losses.iter().filter(|has_lost| **has_lost).count();
        if !has_lost || lost < LOST_MIN || now < self.quiet_until {
            return None;
        }

        self.quiet_until = now.plus_ms(QUIET_MS);
        let votes = std::mem::take(&mut self.losses).len();
        Some(Outlier {
            agent,
            lost: u8::try_from(lost).unwrap_or(u8::MAX),
            votes: u8::try_from(votes).unwrap_or(u8::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOUND: [AgentId; 2] = [AgentId(1), AgentId(2)];
    const FAULTY: AgentId = AgentId(3);

    /// Returns the numbers of the councils that raise an alarm. They are `gap_ms` apart.
    fn alarms(councils: u64, gap_ms: u64, loses: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut dissent = Dissent::default();
        let mut alarms = Vec::new();
        for council in 1..=councils {
            let now = TimeMs(council * gap_ms);
            let outliers = if loses(council) {
                dissent.count(&SOUND, &[FAULTY], now)
            } else {
                dissent.count(&[SOUND[0], FAULTY], &[], now)
            };
            assert!(outliers.iter().all(|outlier| outlier.agent == FAULTY));
            alarms.extend(outliers.iter().map(|_| council));
        }
        alarms
    }

    #[test]
    fn server_that_always_loses_raises_one_alarm_a_day() {
        assert_eq!(alarms(60, 3_600_000, |_| true), [10, 34, 58]);
    }

    #[test]
    fn occasional_losses_never_add_up() {
        assert!(alarms(1_000, 1, |council| council % 3 == 0).is_empty());
    }

    #[test]
    fn one_server_cannot_outvote_another() {
        let mut dissent = Dissent::default();
        for _ in 0..100 {
            let samples = [SOUND[0], SOUND[0]];
            assert!(dissent.count(&samples, &[FAULTY], TimeMs(0)).is_empty());
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut dissent = Dissent::default();
        for number in 10..2_000 {
            dissent.count(&SOUND, &[AgentId(number)], TimeMs(number));
        }
        assert_eq!(dissent.servers.len(), SERVERS_MAX);
    }
}
