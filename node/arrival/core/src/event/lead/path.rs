//! What a cluster lead measures by probing: the clock and the latency at the end of one path.
//!
//! Each emulated agent has a clock and a link of its own. Attached agents use those of their host,
//! so they share one path, and the cost of probing does not grow with their number.

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use tracing::debug;

use super::super::spec::ClassSet;
use super::AgentLink;
use super::probing::ProbeTimer;
use crate::clock::{ClockReport, ClockSet};
use crate::delay::DelayModel;

/// Identifies a path within a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathId {
    Emulated(AgentId),
    Host(NodeId),
}

/// The measurements of one path.
#[derive(Debug)]
pub(super) struct Path {
    /// The agent to which the probes are addressed.
    pub(super) probed: AgentLink,
    pub(super) clock: ClockSet,
    pub(super) delay: DelayModel,
    pub(super) probes: ProbeTimer,
    pub(super) answers: usize,
}

impl PathId {
    pub(super) const fn of(link: &AgentLink) -> Self {
        if link.is_attached() {
            Self::Host(link.host)
        } else {
            Self::Emulated(link.agent)
        }
    }
}

impl Path {
    pub(super) fn new(probed: AgentLink, now: MeshTimeUs) -> Self {
        Self {
            probed,
            clock: ClockSet::new(),
            delay: DelayModel::new(),
            probes: ProbeTimer::new(now),
            answers: 0,
        }
    }

    /// Returns whether the path has too few latency samples. One that leads only to humans does not
    /// count, because measuring them takes hours.
    pub(super) fn is_unmeasured(&self) -> bool {
        ClassSet::MACHINES.contains(self.probed.class) && !self.delay.is_measured()
    }

    /// Returns whether too many events or probes went unanswered. Event plans then ignore the
    /// path's agents, and a substitute does an emulated one's work.
    pub(super) fn is_down(&self) -> bool {
        self.delay.is_down() || self.probes.is_unanswered()
    }

    /// Records the clock offset reported by the host. Starts a probe burst if the clock may have
    /// been stepped.
    pub(super) fn on_host_clock(&mut self, now: MeshTimeUs, report: Option<ClockReport>) {
        match report {
            Some(ClockReport::TimeService(report)) => self.clock.record_host(now, report),
            Some(ClockReport::MeshTime { offset_us }) => {
                self.clock.record_mesh_time(now, offset_us)
            }
            None => {}
        }
        if self.clock.is_in_doubt() && !self.probes.is_in_burst() {
            debug!(agent = %self.probed.agent, "suspected a clock step; probing the agent");
            self.probes.on_suspected_clock_step(now);
        }
    }
}
