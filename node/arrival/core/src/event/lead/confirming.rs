//! Events that stop at the cluster lead. The cluster lead reports how many agents are available, without contacting
//! them.

use mesh30k_types::time::MeshTimeUs;

use super::super::aggregate::{AggregatedAck, Tally};
use super::super::message::Prepare;
use super::super::spec::class_index;
use super::LeadMachine;

impl LeadMachine {
    /// Builds the confirmation. It counts the agents that are measured, not down and not frozen.
    pub(super) fn confirm(&self, now: MeshTimeUs, prepare: &Prepare) -> AggregatedAck {
        let event = &prepare.event.event;
        let mut enrolled = [0_u32; 6];
        let mut confirmed = [0_u32; 6];
        let tails = self.tail_readings();
        for (id, member) in &self.members {
            let link = &member.link;
            if !event.selects(*id, link.class, link.capabilities, self.cluster) {
                continue;
            }
            let view = self.view(member, now, &tails);
            let has_clock = view.clock.is_some() || link.is_attached();
            let is_ready = has_clock && !view.down && !self.frozen.contains(id);
            for (counts, counted) in [(&mut enrolled, true), (&mut confirmed, is_ready)] {
                if let Some(count) = counts.get_mut(class_index(link.class)).filter(|_| counted) {
                    *count = count.saturating_add(1);
                }
            }
        }
        let tally = Tally::confirmed(&enrolled, &confirmed);
        AggregatedAck::confirming(event.id, self.scope(), now, now.since_us(prepare.sent_at), tally)
    }
}
