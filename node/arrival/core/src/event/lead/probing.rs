//! Clock probing: a burst of exchanges when an agent joins or its path changes, then one every few
//! seconds.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_types::time::{MeshTimeUs, next_multiple};

use super::super::message::{HostMessage, MAX_BATCH, Probe};
use super::LeadAction;
use super::model::ClusterModel;

/// Number and spacing of the probes sent to a new agent. A handful of probes could miss the minimum
/// delay of a jittery link. A burst of this size finds it within six seconds.
const JOIN_BURST: u16 = 40;
const BURST_PERIOD_US: i64 = 150_000;
/// Number of probes sent after a sudden change in the network delay.
const CHANGE_BURST: u16 = 8;
/// Number of probes sent when a clock step is suspected. This is enough to confirm the step.
const CLOCK_STEP_BURST: u16 = 8;
/// One in this many burst probes also asks the agent to run a calibration workload, which measures
/// its processing time.
const WORK_EVERY: u16 = 2;
/// Interval between catch-up probes. They finish measuring an agent that missed too much of its
/// initial probe burst, for example because the mesh was still starting or its host did not yet
/// know the cluster lead. Regular probes cannot do this, because they do not measure processing
/// time.
const CATCH_UP_PERIOD_US: i64 = 1_000_000;
/// After this many consecutive unanswered catch-up probes, the cluster lead uses the regular
/// interval until the agent answers. This limits the traffic to dead agents. It also avoids marking
/// a slow agent as down while its answer is still in flight.
const CATCH_UP_UNANSWERED: u8 = 2;
/// Regular probe intervals. The first is for an active cluster and the second for an idle one.
const PERIOD_US: i64 = 5_000_000;
pub(super) const IDLE_PERIOD_US: i64 = 15_000_000;
/// Catch-up and burst probes are aligned to multiples of these intervals, so that their timers
/// coalesce across a sector. A node then wakes once for all its clusters in that sector. Regular
/// probes are aligned in the same way.
const CATCH_UP_GRID_US: i64 = 250_000;
const BURST_GRID_US: i64 = 50_000;
/// Maximum time for which a host may buffer a probe answer. An answer that reports a longer time is
/// discarded.
pub(super) const MAX_WAITED_US: u32 = 1_000_000;
/// Maximum number of probe rounds awaiting answers.
const MAX_OUTSTANDING: usize = 256;
/// Number of unanswered probes after which an agent is considered down. Burst probes do not count.
/// Regular probes are five seconds apart, and the last one may still be in flight.
const MAX_UNANSWERED_PROBES: u8 = 4;

/// Decides when one path is probed next, and counts its unanswered probes.
#[derive(Debug)]
pub(super) struct ProbeTimer {
    burst_left: u16,
    next_probe: MeshTimeUs,
    /// Number of consecutive unanswered probes, excluding burst probes.
    unanswered_probes: u8,
}

impl ProbeTimer {
    /// Starts the burst for a new agent.
    pub(super) const fn new(now: MeshTimeUs) -> Self {
        Self {
            burst_left: JOIN_BURST,
            next_probe: now,
            unanswered_probes: 0,
        }
    }

    pub(super) const fn due(&self) -> MeshTimeUs {
        self.next_probe
    }

    pub(super) const fn is_in_burst(&self) -> bool {
        self.burst_left > 0
    }

    pub(super) const fn is_unanswered(&self) -> bool {
        self.unanswered_probes >= MAX_UNANSWERED_PROBES
    }

    /// Records any answer from the agent.
    pub(super) fn on_answer(&mut self, now: MeshTimeUs, is_unmeasured: bool) {
        self.unanswered_probes = 0;
        if is_unmeasured {
            // The agent is reachable again, so finish measuring it without waiting for the regular
            // probe interval.
            self.next_probe = self.next_probe.min(now.plus_us(CATCH_UP_PERIOD_US));
        }
    }

    pub(super) fn on_path_change(&mut self, now: MeshTimeUs) {
        self.burst_left = CHANGE_BURST;
        self.next_probe = now;
    }

    pub(super) fn on_suspected_clock_step(&mut self, now: MeshTimeUs) {
        self.burst_left = CLOCK_STEP_BURST;
        self.next_probe = now.plus_us(BURST_PERIOD_US);
    }

    /// Reschedules the pending probe at the shorter interval when an idle cluster becomes active.
    pub(super) fn wake(&mut self, now: MeshTimeUs, sector: SectorId) {
        self.next_probe = self.next_probe.min(on_grid(now, PERIOD_US, sector));
    }

    /// Records a probe as sent and schedules the next. Returns whether this probe asks for
    /// calibration work.
    fn fire(
        &mut self,
        now: MeshTimeUs,
        is_unmeasured: bool,
        period_us: i64,
        sector: SectorId,
    ) -> bool {
        let burst = self.burst_left > 0;
        let catches_up = !burst && is_unmeasured;
        let work = catches_up || burst && self.burst_left.checked_rem(WORK_EVERY) == Some(0);
        self.burst_left = self.burst_left.saturating_sub(1);

        let (earliest_us, grid_us) = match (burst, catches_up) {
            (true, _) => (BURST_PERIOD_US, BURST_GRID_US),
            (false, true) if self.unanswered_probes < CATCH_UP_UNANSWERED => {
                (CATCH_UP_PERIOD_US, CATCH_UP_GRID_US)
            }
            (false, true) => (PERIOD_US, CATCH_UP_GRID_US),
            // Pick the tick nearest to one period from now.
            (false, false) => (period_us / 2, period_us),
        };

        self.unanswered_probes = self.unanswered_probes.saturating_add(u8::from(!burst));
        // Schedule from `now`, so that a stalled caller does not cause a burst of overdue probes.
        self.next_probe = on_grid(now.plus_us(earliest_us), grid_us, sector);
        work
    }
}

/// Sends probes in rounds. It stores their send times locally so that an answer cannot forge them.
#[derive(Debug, Default)]
pub struct Prober {
    /// Send times of recent rounds, oldest first. The last entry is round `next - 1`.
    rounds: VecDeque<MeshTimeUs>,
    next: u32,
}

impl Prober {
    /// Returns the due probes, one message per host and probe kind.
    pub(super) fn probe_due(
        &mut self,
        now: MeshTimeUs,
        model: &mut ClusterModel,
        is_idle: bool,
    ) -> Vec<LeadAction> {
        let period_us = if is_idle { IDLE_PERIOD_US } else { PERIOD_US };
        let mut batches: BTreeMap<(bool, NodeId), Vec<AgentId>> = BTreeMap::new();

        for path in model.paths.values_mut().filter(|it| it.probes.due() <= now) {
            let is_unmeasured = path.is_unmeasured();
            let work = path
                .probes
                .fire(now, is_unmeasured, period_us, model.cluster.sector);
            batches
                .entry((work, path.probed.host))
                .or_default()
                .push(path.probed.agent);
        }
        if batches.is_empty() {
            return Vec::new();
        }

        let seq = self.begin_round(now);
        let mut actions = Vec::new();
        for ((work, host), agents) in batches {
            for part in agents.chunks(MAX_BATCH) {
                let probe = Probe {
                    cluster: model.cluster,
                    seq,
                    work,
                    agents: part.to_vec(),
                };
                actions.push(LeadAction::ToHost {
                    host,
                    message: HostMessage::Probe(probe),
                });
            }
        }
        actions
    }

    fn begin_round(&mut self, now: MeshTimeUs) -> u32 {
        if self.rounds.len() >= MAX_OUTSTANDING {
            self.rounds.pop_front();
        }
        let seq = self.next;
        self.next = self.next.wrapping_add(1);
        self.rounds.push_back(now);
        seq
    }

    pub(super) fn correct(&mut self, by_us: i64) {
        for sent in &mut self.rounds {
            *sent = sent.plus_us(by_us);
        }
    }

    /// Records the actual send time of probe round `seq`. Probes of several clusters are batched,
    /// so they may be sent some time after [`super::LeadMachine::poll`] returns.
    pub fn set_sent(&mut self, seq: u32, now: MeshTimeUs) {
        if let Some(sent) = self
            .index_of(seq)
            .and_then(|index| self.rounds.get_mut(index))
        {
            *sent = now;
        }
    }

    pub(super) fn sent_at(&self, seq: u32) -> Option<MeshTimeUs> {
        self.rounds.get(self.index_of(seq)?).copied()
    }

    fn index_of(&self, seq: u32) -> Option<usize> {
        let back = self.next.wrapping_sub(seq);
        self.rounds.len().checked_sub(usize::try_from(back).ok()?)
    }
}

/// Rounds `at` up to the sector's next tick. Ticks are `grid_us` apart, and each sector has its own
/// phase. Golden-ratio hashing spreads the phases evenly for any number of sectors.
pub(super) fn on_grid(at: MeshTimeUs, grid_us: i64, sector: SectorId) -> MeshTimeUs {
    let place = i64::from(sector.0.wrapping_mul(0x9E37_79B9) >> 16);
    let shift_us = place.saturating_mul(grid_us) >> 16;
    MeshTimeUs(next_multiple(at.0.saturating_sub(shift_us), grid_us).saturating_add(shift_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_times_align_to_sector_grid() {
        for sector in [0, 1, 35, 36, 999].map(SectorId) {
            let mut turns = Vec::new();
            for at in (1_000_000..1_500_000).step_by(7_919).map(MeshTimeUs) {
                let turn = on_grid(at, CATCH_UP_GRID_US, sector);
                assert!(
                    (0..CATCH_UP_GRID_US).contains(&turn.since_us(at)),
                    "{sector}: {at:?} became {turn:?}"
                );
                turns.push(turn);
            }
            turns.dedup();
            assert!(
                turns.len() <= 3,
                "half a second has at most three ticks: {turns:?}"
            );
        }
    }

    #[test]
    fn sector_grids_are_staggered() {
        let turn = |sector| on_grid(MeshTimeUs(0), PERIOD_US, SectorId(sector)).0;
        let mut turns: Vec<i64> = (0..100).map(turn).collect();
        turns.sort_unstable();
        assert!(
            turns
                .windows(2)
                .all(|pair| (10_000..120_000).contains(&(pair[1] - pair[0]))),
            "{turns:?}"
        );
    }

    #[test]
    fn delayed_round_uses_actual_send_time() {
        let mut rounds = Prober::default();
        let seqs: Vec<u32> = (0..3)
            .map(|at| rounds.begin_round(MeshTimeUs(at)))
            .collect();
        rounds.set_sent(seqs[1], MeshTimeUs(70));
        rounds.set_sent(9, MeshTimeUs(80));
        assert_eq!(
            seqs.iter()
                .map(|seq| rounds.sent_at(*seq))
                .collect::<Vec<_>>(),
            [0, 70, 2].map(|at| Some(MeshTimeUs(at)))
        );
    }
}
