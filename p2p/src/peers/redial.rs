//! Redial schedule for bootstrap addresses and reserved peers, which are retried indefinitely with
//! jittered backoff.

use std::collections::BTreeMap;
use std::time::Duration;

use libp2p::{Multiaddr, PeerId};
use mesh30k_backoff::{Backoff, JitteredBackoff};

use crate::clock::Instant;

/// Maximum total number of bootstrap addresses and reserved peers.
pub const MAX_TARGETS: usize = 256;

/// A peer or address to stay connected to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A peer, dialled at its addresses in the address book.
    Peer(PeerId),
    /// An address whose peer id is not known in advance.
    Address(Multiaddr),
}

#[derive(Debug)]
struct DialSchedule {
    backoff: JitteredBackoff,
    state: State,
    /// True for a reserved peer, false for a bootstrap target.
    reserved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    DueAt(Instant),
    /// A dial is in progress. It is retried at this time if no result has arrived.
    Dialling(Instant),
    Connected(PeerId),
}

/// The dial schedule of all targets.
#[derive(Debug)]
pub(crate) struct Redial {
    plans: BTreeMap<Target, DialSchedule>,
    first: Duration,
    max: Duration,
    time_limit: Duration,
    seed: u64,
}

impl Redial {
    /// Creates an empty schedule. `time_limit` is the time after which a dial without a result is
    /// retried.
    pub(crate) fn new(first: Duration, max: Duration, time_limit: Duration, seed: u64) -> Self {
        Self {
            plans: BTreeMap::new(),
            first,
            max,
            time_limit,
            seed,
        }
    }

    /// Adds a target, which is due immediately unless already connected. Returns `false` if there
    /// are too many targets.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        target: Target,
        connected: Option<PeerId>,
        reserved: bool,
    ) -> bool {
        if self.plans.len() >= MAX_TARGETS && !self.plans.contains_key(&target) {
            return false;
        }
        self.seed = self.seed.wrapping_add(1);
        let plan = self.plans.entry(target).or_insert_with(|| DialSchedule {
            backoff: Backoff::new(self.first, self.max).with_jitter(self.seed),
            state: connected.map_or(State::DueAt(now), State::Connected),
            reserved: false,
        });
        plan.reserved |= reserved;
        true
    }

    pub(crate) fn remove(&mut self, peer: &PeerId) {
        self.plans.remove(&Target::Peer(*peer));
    }

    /// Removes the bootstrap targets, except those that are also reserved.
    pub(crate) fn remove_unreserved(&mut self) {
        self.plans.retain(|_, plan| plan.reserved);
    }

    /// Returns whether a peer would be redialled if it disconnected.
    pub(crate) fn keeps(&self, peer: &PeerId) -> bool {
        self.plans.iter().any(|(target, plan)| {
            *target == Target::Peer(*peer) || plan.state == State::Connected(*peer)
        })
    }

    pub(crate) fn is_reserved(&self, peer: &PeerId) -> bool {
        self.plans
            .get(&Target::Peer(*peer))
            .is_some_and(|plan| plan.reserved)
    }

    /// Returns the targets that are due and marks them as being dialled.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Target> {
        let mut due = Vec::new();
        for (target, plan) in &mut self.plans {
            if let State::DueAt(at) | State::Dialling(at) = plan.state
                && at <= now
            {
                plan.state = State::Dialling(now + self.time_limit);
                due.push(target.clone());
            }
        }
        due
    }

    /// Records that a peer connected. `dialled` is the address target that was dialled, if any.
    pub(crate) fn connected(&mut self, peer: PeerId, dialled: Option<&Multiaddr>) {
        let of_address = dialled.map(|address| Target::Address(address.clone()));
        for target in [Some(Target::Peer(peer)), of_address].into_iter().flatten() {
            if let Some(plan) = self.plans.get_mut(&target) {
                plan.state = State::Connected(peer);
            }
        }
    }

    /// Resets a connected peer's backoff once it has answered. A peer at its connection limit
    /// completes the handshake and then closes the connection, so the handshake alone must not
    /// reset the backoff.
    pub(crate) fn accepted(&mut self, peer: &PeerId) {
        for plan in self
            .plans
            .values_mut()
            .filter(|plan| plan.state == State::Connected(*peer))
        {
            plan.backoff.reset();
        }
    }

    /// Records that a peer disconnected. Its targets become due after the next backoff delay.
    pub(crate) fn disconnected(&mut self, now: Instant, peer: &PeerId) {
        for plan in self
            .plans
            .values_mut()
            .filter(|p| p.state == State::Connected(*peer))
        {
            plan.state = State::DueAt(now + plan.backoff.next_delay());
        }
    }

    /// Records a failed dial and schedules the next attempt.
    pub(crate) fn failed(&mut self, now: Instant, target: &Target) {
        if let Some(plan) = self.plans.get_mut(target)
            && !matches!(plan.state, State::Connected(_))
        {
            plan.state = State::DueAt(now + plan.backoff.next_delay());
        }
    }

    /// Sets the time of the next dial, unless the peer is connected.
    pub(crate) fn reschedule(&mut self, at: Instant, peer: PeerId) {
        if let Some(plan) = self.plans.get_mut(&Target::Peer(peer))
            && !matches!(plan.state, State::Connected(_))
        {
            plan.state = State::DueAt(at);
        }
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        let times = self.plans.values().filter_map(|plan| match plan.state {
            State::DueAt(at) | State::Dialling(at) => Some(at),
            State::Connected(_) => None,
        });
        times.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    fn redial() -> Redial {
        Redial::new(
            Duration::from_millis(100),
            Duration::from_secs(5),
            Duration::from_secs(10),
            1,
        )
    }

    #[test]
    fn retries_indefinitely_with_bounded_backoff() {
        let mut now = clock::now();
        let peer = PeerId::random();
        let mut redial = redial();
        redial.add(now, Target::Peer(peer), None, true);
        for _ in 0..200 {
            assert_eq!(redial.due(now), vec![Target::Peer(peer)]);
            assert!(redial.due(now).is_empty(), "one dial at a time");
            redial.failed(now, &Target::Peer(peer));
            let next = redial.next_wakeup().unwrap();
            assert!(next > now && next - now <= Duration::from_millis(7500));
            now = next;
        }
    }

    #[test]
    fn connected_target_is_redialled_only_after_disconnect() {
        let now = clock::now();
        let peer = PeerId::random();
        let address: Multiaddr = "/memory/1".parse().unwrap();
        let mut redial = redial();
        redial.add(now, Target::Address(address.clone()), None, false);
        redial.due(now);
        redial.connected(peer, Some(&address));
        assert_eq!(redial.next_wakeup(), None);
        redial.failed(now, &Target::Address(address.clone()));
        assert_eq!(
            redial.next_wakeup(),
            None,
            "a second dial's failure changes nothing"
        );
        redial.disconnected(now, &peer);
        assert_eq!(
            redial.due(redial.next_wakeup().unwrap()),
            vec![Target::Address(address)]
        );
    }

    #[test]
    fn peer_that_closes_after_the_handshake_is_redialled_with_backoff() {
        let now = clock::now();
        let peer = PeerId::random();
        let mut redial = redial();
        redial.add(now, Target::Peer(peer), None, true);
        let mut pause = |is_accepted| {
            redial.connected(peer, None);
            if is_accepted {
                redial.accepted(&peer);
            }
            redial.disconnected(now, &peer);
            redial.next_wakeup().unwrap() - now
        };
        assert!([false; 10].map(&mut pause)[9] >= Duration::from_millis(2_500));
        assert!(pause(true) <= Duration::from_millis(150));
    }

    #[test]
    fn dial_without_result_is_retried() {
        let now = clock::now();
        let peer = PeerId::random();
        let mut redial = redial();
        redial.add(now, Target::Peer(peer), None, true);
        redial.due(now);
        assert_eq!(
            redial.due(now + Duration::from_secs(10)),
            vec![Target::Peer(peer)]
        );
    }
}
