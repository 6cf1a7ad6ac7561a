//! Chooses the backlog's next actions: surveys, starts and reservations.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::TimeMs;

use super::window::Head;
use super::{Action, Backlog, Class, Demand, HostLoad, Hosts, REFRESH_MS, Reservation, Turn};
use crate::schedule::{CandidateId, DISPLACE_AFTER_MS};

/// Maximum number of tasks that the backlog has started and that have not ended.
const DRIVERS_MAX: usize = 8_192;
/// Maximum number of paid tasks among [`DRIVERS_MAX`].
pub(super) const PAID_DRIVERS_MAX: usize = 256;
/// Maximum number of probes that wait for a host.
pub(super) const PROBES_MAX: usize = 32;
/// Maximum number of a demand's tasks that one host has granted but not started. Without it, a host
/// that builds an environment or refuses every run would empty the backlog.
pub(super) const STARTING_MAX: usize = 16;
/// If the best host seems to have room, reservations on the other hosts are delayed by this much.
pub(super) const HEAD_START_MS: u64 = 200;
/// A class is parked for `PARK_MS`, plus [`PARK_MS_PER_CLASS`] for each other parked class. This
/// bounds the rate of surveys.
const PARK_MS: u64 = 2_000;
const PARK_MS_PER_CLASS: u64 = 250;
/// Polling interval while a probation excludes a host. Drivers update the probation without
/// notifying the backlog.
const PROBATION_CHECK_MS: u64 = 250;

impl Backlog {
    /// Returns what to do now. Call it after every change, and at [`Self::next_wake`].
    pub fn poll(&mut self, now: TimeMs) -> Vec<Action> {
        self.probations.expire(now);
        let mut actions = Vec::new();

        while let Some(&(_, sequence)) = self
            .deadlines
            .first()
            .filter(|(deadline, _)| *deadline <= now)
        {
            self.deadlines.pop_first();
            self.remove(sequence);
            actions.push(Action::Expire { sequence });
        }

        while let Some(&(_, class)) = self.parked.first().filter(|(until, _)| *until <= now) {
            self.update(class, |state| state.parked_until = None);
        }

        // Each start changes the window, so compute it again until no task can start.
        loop {
            let window = self.window();
            actions.extend(
                window
                    .iter()
                    .filter_map(|head| self.begin_survey_if_due(*head, now)),
            );
            if let Some(&oldest) = window.first() {
                actions.extend(self.reserve_ahead(oldest, now));
            }

            let turn = self
                .next_turn(&window, now)
                .or_else(|| self.displacing_turn(&window, now));
            match turn {
                Some(((_, class), Turn::Probe { .. })) if !self.may_probe(class) => {
                    self.park(class, now)
                }
                Some((head, turn)) => actions.push(self.start(head, turn, now)),
                None => {
                    self.reserve(&window, now, &mut actions);
                    return actions;
                }
            }
        }
    }

    /// Returns when to poll again if nothing happens. `polled` is the time of the last poll.
    pub fn next_wake(&self, polled: TimeMs) -> Option<TimeMs> {
        let window = self.window();
        let surveys = window
            .iter()
            .filter_map(|(_, class)| self.classes.get(class)?.survey_due);
        let displacements = window.iter().flat_map(|head| self.displacements(*head));
        let slow_copies = window.iter().flat_map(|head| self.slow_copies(*head));
        let deadline = self.deadlines.first().map(|(deadline, _)| *deadline);
        let parked = self.parked.first().map(|(until, _)| *until);

        let timers = surveys
            .chain(displacements.map(|(due, ..)| due))
            .chain(slow_copies.map(|(due, _)| due))
            .chain(deadline)
            .chain(parked)
            .chain(self.head_starts.values().copied());
        timers
            .chain(self.probation_check)
            .filter(|at| *at > polled)
            .min()
    }

    /// Returns each person's oldest classes. The person with the fewest paid tasks running comes
    /// first, and so gets the next free driver.
    fn window(&self) -> Vec<Head> {
        if self.drivers.len() >= DRIVERS_MAX {
            return Vec::new();
        }
        let mut window: Vec<_> = self.ready.window().collect();
        window.sort_by_key(|(sequence, class)| {
            (self.paid_drivers.get(&class.demand.person), *sequence)
        });
        window
    }

    fn begin_survey_if_due(&mut self, (sequence, class): Head, now: TimeMs) -> Option<Action> {
        if self.hosts(class) == Some(&Hosts::Paid) && !self.has_paid_driver() {
            return None;
        }
        let state = self.classes.get_mut(&class)?;
        let due = state.survey_due.take_if(|due| *due <= now)?;
        // Tasks keep starting during a routine survey. If the survey is long overdue, the host list
        // is stale, so the class waits for the new one.
        let is_routine =
            matches!(state.hosts, Some(Hosts::Free { .. })) && now.since_ms(due) <= REFRESH_MS;
        if !is_routine {
            state.hosts = None;
        }
        Some(Action::Survey {
            class,
            sequence,
            is_quick: !is_routine,
        })
    }

    /// Optimistically treats a lone task's reservation as granted, if its best host has just
    /// reported that it is idle. This saves a round trip.
    fn reserve_ahead(&mut self, (sequence, class): Head, now: TimeMs) -> Option<Action> {
        let hosts = self.classes.get(&class)?.hosts.as_ref()?;
        self.lone_task.take_if(|lone| *lone == sequence)?;
        let Hosts::Free {
            ranked,
            load: HostLoad::Idle,
            ..
        } = hosts
        else {
            return None;
        };
        let on = *ranked.first()?;

        // This node's own grant costs no round trip, and an agent's load may be from an old
        // heartbeat.
        if on.host == class.demand.person.node || class.demand.is_call {
            return None;
        }
        let admitted = self.probations.admitted((sequence, class), ranked);
        if admitted.first() != Some(&on) {
            return None;
        }

        let reservation = self.add_reservation(class, on, now);
        self.on_granted(reservation);
        Some(Action::ReserveAhead {
            reservation,
            on,
            sequence,
        })
    }

    /// Returns the first class in the window whose oldest task can start now, and why it can.
    fn next_turn(&self, window: &[Head], now: TimeMs) -> Option<(Head, Turn)> {
        // While a class waits for its survey, no younger class may take a grant of the same demand.
        let mut undecided = BTreeSet::new();
        window.iter().find_map(|&(sequence, class)| {
            let state = self.classes.get(&class)?;
            let turn = match &state.hosts {
                // A class that had no host must not delay the others with each of its surveys.
                None if state.hostless_since.is_some() => None,
                None => {
                    undecided.insert(class.demand);
                    None
                }
                Some(_) if undecided.contains(&class.demand) => None,
                Some(Hosts::Free { ranked, .. }) => {
                    let admitted = self.probations.admitted((sequence, class), ranked);
                    admitted
                        .into_iter()
                        .find_map(|on| self.grant(class.demand, on))
                }
                Some(Hosts::Paid) => self.has_paid_driver().then_some(Turn::Paid),
                Some(Hosts::None { .. }) => {
                    let (_, arrived) = self.entries.get(&sequence)?;
                    Some(Turn::Probe {
                        since: state.hostless_since.unwrap_or(now).max(*arrived),
                    })
                }
            };
            Some(((sequence, class), turn?))
        })
    }

    /// Starts a task without a grant, on a host that will preempt a less important job for it.
    fn displacing_turn(&mut self, window: &[Head], now: TimeMs) -> Option<(Head, Turn)> {
        let (head, (_, on, reservation)) = window.iter().find_map(|head| {
            let due = self.displacements(*head).find(|(due, ..)| *due <= now)?;
            Some((*head, due))
        })?;

        let (_, class) = head;
        if let Some(Hosts::Free { displaceable, .. }) = &mut self.classes.get_mut(&class)?.hosts {
            let slot = displaceable.slots.iter().position(|host| *host == on)?;
            displaceable.slots.remove(slot);
        }
        Some((head, Turn::Granted { on, reservation }))
    }

    /// Returns the hosts that would preempt a job for a class, as (earliest start, host,
    /// reservation id). Until the earliest start, a host with a free slot may still grant a
    /// reservation.
    fn displacements(&self, head: Head) -> impl Iterator<Item = (TimeMs, CandidateId, u64)> {
        let (_, class) = head;
        let (hosts, wait_ms) = match self.hosts(class) {
            Some(Hosts::Free {
                ranked,
                displaceable,
                ..
            }) if !displaceable.slots.is_empty() => {
                let mut hosts = self.probations.admitted(head, ranked);
                hosts.retain(|on| displaceable.slots.contains(on));
                if displaceable.is_pool_full {
                    (hosts, HEAD_START_MS)
                } else {
                    (hosts, DISPLACE_AFTER_MS)
                }
            }
            _ => (Vec::new(), 0),
        };

        hosts.into_iter().filter_map(move |on| {
            let reservation = self.reservations.get(&(class.demand, on))?;
            Some((reservation.created.plus_ms(wait_ms), on, reservation.id))
        })
    }

    fn grant(&self, demand: Demand, on: CandidateId) -> Option<Turn> {
        let granted = self
            .reservations
            .get(&(demand, on))
            .filter(|it| it.is_granted)?;
        Some(Turn::Granted {
            on,
            reservation: granted.id,
        })
    }

    fn start(&mut self, (sequence, class): Head, turn: Turn, now: TimeMs) -> Action {
        let demand = class.demand;
        let holds_class = match turn {
            Turn::Granted { on, .. } => {
                self.reservations.remove(&(demand, on));
                self.starting.insert((demand, on, sequence));
                self.entries
                    .get(&sequence)
                    .is_some_and(|(entry, _)| entry.has_several_parts)
            }
            Turn::Paid => {
                let count = self.paid_drivers.entry(demand.person).or_default();
                *count = count.saturating_add(1);
                false
            }
            Turn::Probe { .. } => {
                self.probes.insert(sequence, demand);
                true
            }
            Turn::Resumed => true,
        };

        self.update(class, |state| {
            if holds_class {
                state.held_by.insert(sequence);
            }
            state.hostless_since = if let Turn::Probe { since } = turn {
                Some(since)
            } else {
                None
            };
            state.refresh_soon(now);
        });

        self.probations.join(class, now);
        self.remove(sequence);
        self.drivers.insert(sequence, (class, turn));
        if let (Turn::Granted { on, .. }, Some(probation)) = (turn, self.probation_of(sequence)) {
            probation.on_granted(sequence, on);
        }
        Action::Start { sequence, turn }
    }

    /// Returns whether a class may start a probe. A task that no host will ever run fails at once,
    /// so it is exempt from the limits.
    fn may_probe(&self, class: Class) -> bool {
        self.hosts(class) == Some(&Hosts::None { is_final: true })
            || self.probes.len() < PROBES_MAX
                && self.probes.values().all(|demand| *demand != class.demand)
    }

    fn park(&mut self, class: Class, now: TimeMs) {
        let park_ms = PARK_MS_PER_CLASS
            .saturating_mul(self.parked.len() as u64)
            .saturating_add(PARK_MS);
        self.update(class, |state| {
            state.parked_until = Some(now.plus_ms(park_ms));
            state.hostless_since.get_or_insert(now);
            state.forget_hosts(now);
        });
    }

    /// Makes the reservations that the window needs, and releases the others.
    fn reserve(&mut self, window: &[Head], now: TimeMs, actions: &mut Vec<Action>) {
        let wanted = self.wanted(window, now);

        let unsurveyed = window
            .iter()
            .filter(|(_, class)| self.hosts(*class).is_none());
        let undecided: BTreeSet<_> = unsurveyed.map(|(_, class)| class.demand).collect();

        // Keep the reservations of a demand that still waits for a survey, because it may need
        // them.
        self.reservations.retain(|&(demand, on), reservation| {
            let is_needed = wanted.contains_key(&(demand, on)) || undecided.contains(&demand);
            if !is_needed {
                actions.push(Action::Release {
                    reservation: reservation.id,
                    on,
                });
            }
            is_needed
        });

        for ((demand, on), (sequence, class)) in wanted {
            let starting = self
                .starting
                .range((demand, on, 0)..=(demand, on, u64::MAX));
            if self.reservations.contains_key(&(demand, on)) || starting.count() >= STARTING_MAX {
                continue;
            }
            actions.push(Action::Reserve {
                reservation: self.add_reservation(class, on, now),
                on,
                sequence,
            });
        }
    }

    /// Records a new reservation, and returns its id.
    fn add_reservation(&mut self, class: Class, on: CandidateId, now: TimeMs) -> u64 {
        let id = self.next_reservation;
        self.next_reservation = id.wrapping_add(1);
        self.reservations.insert(
            (class.demand, on),
            Reservation {
                id,
                class,
                is_granted: false,
                created: now,
            },
        );
        id
    }

    /// Returns the hosts on which each demand should queue, with the oldest class that can run
    /// there.
    fn wanted(&mut self, window: &[Head], now: TimeMs) -> BTreeMap<(Demand, CandidateId), Head> {
        let demands: BTreeSet<_> = window.iter().map(|(_, class)| class.demand).collect();
        self.head_starts
            .retain(|demand, _| demands.contains(demand));
        self.probation_check = None;

        let mut wanted = BTreeMap::new();
        for &(sequence, class) in window {
            let hosts = self
                .classes
                .get(&class)
                .and_then(|state| state.hosts.as_ref());
            let Some(Hosts::Free { ranked, load, .. }) = hosts else {
                continue;
            };

            // If the best host has room, it gets a head start before the demand queues on the
            // others too.
            let head_start_ms = match load {
                HostLoad::Idle | HostLoad::HasRoom => HEAD_START_MS,
                HostLoad::Full => 0,
            };
            let head_start_end = *self
                .head_starts
                .entry(class.demand)
                .or_insert(now.plus_ms(head_start_ms));
            let width = if now < head_start_end {
                1
            } else {
                ranked.len()
            };

            let mut admitted = self.probations.admitted((sequence, class), ranked);
            if admitted.len() < ranked.len() {
                self.probation_check = Some(now.plus_ms(PROBATION_CHECK_MS));
            }
            for (due, slow) in self.slow_copies((sequence, class)) {
                admitted.retain(|on| *on != slow || due <= now);
            }
            for on in admitted.iter().take(width) {
                wanted
                    .entry((class.demand, *on))
                    .or_insert((sequence, class));
            }
        }
        wanted
    }

    /// Returns the slow copies of an agent, each with the time from which a class's oldest task may
    /// use it. Until then, a slot of a faster copy would still give the earlier answer.
    fn slow_copies(&self, (sequence, class): Head) -> Vec<(TimeMs, CandidateId)> {
        let (
            Some(Hosts::Free {
                ranked, lags_ms, ..
            }),
            Some((_, arrived)),
        ) = (self.hosts(class), self.entries.get(&sequence))
        else {
            return Vec::new();
        };

        // The best copy may have left the ranking, by refusing its reservation.
        let ranked_lags_ms = ranked.iter().map(|on| lags_ms.get(on).map_or(0, |ms| *ms));
        let least_ms = ranked_lags_ms.min().unwrap_or(0);
        lags_ms
            .iter()
            .map(|(on, lag_ms)| (arrived.plus_ms(lag_ms.saturating_sub(least_ms)), *on))
            .collect()
    }

    fn hosts(&self, class: Class) -> Option<&Hosts> {
        self.classes.get(&class)?.hosts.as_ref()
    }

    fn has_paid_driver(&self) -> bool {
        self.paid_drivers.values().sum::<usize>() < PAID_DRIVERS_MAX
    }
}
