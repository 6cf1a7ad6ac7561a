//! Warm-up state: the progress of measuring the agents' latencies, used by the readiness check.

/// Progress of measuring the agents' latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WarmUp {
    /// Number of live non-human agents in the clusters led by this node. Human agents are excluded
    /// because measuring them takes hours.
    pub led: u32,
    /// Number of agents in `led` with enough probe samples.
    pub led_warm: u32,
    /// Number of live non-human agents in the subscribed sectors.
    pub mesh: u32,
    /// Number of agents in `mesh` with enough probe samples, as reported by the coordinators.
    pub mesh_warm: u32,
    /// Number of subscribed sectors that have sent a report.
    pub sectors: u32,
    /// Number of subscribed sectors.
    pub watched: u32,
    pub known_sectors: u32,
    /// Whether [`Self::is_formed`] has ever been true on this node. The node then stays ready, even
    /// if agents must be measured again after a cluster lead fails.
    pub was_formed: bool,
    /// Number of agents whose calibration is locked because of a suspected timing attack, in this
    /// node's clusters or in the subscribed sectors.
    pub locked: u32,
}

/// Fraction of the non-human agents that must be measured before the mesh counts as formed.
const FORMED_PPM: u32 = 990_000;

impl WarmUp {
    /// Carries `was_formed` over from `before`. Once set, the flag stays set.
    #[must_use]
    pub(super) fn after(self, before: &Self) -> Self {
        Self {
            was_formed: before.was_formed || self.is_formed(),
            ..self
        }
    }

    /// Returns whether at least 99 % of the agents are measured.
    pub fn is_formed(&self) -> bool {
        self.is_warm(FORMED_PPM)
    }

    /// Returns whether the fraction of measured agents is at least `ppm` parts per million. This
    /// must hold both in this node's clusters and in the subscribed sectors.
    pub fn is_warm(&self, ppm: u32) -> bool {
        let enough =
            |warm: u32, all: u32| u64::from(warm) * 1_000_000 >= u64::from(all) * u64::from(ppm);
        let all_report = self.known_sectors > 0 && self.sectors >= self.watched;
        all_report && enough(self.led_warm, self.led) && enough(self.mesh_warm, self.mesh)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WARM: WarmUp = WarmUp {
        led: 10,
        led_warm: 9,
        mesh: 100,
        mesh_warm: 95,
        sectors: 2,
        watched: 2,
        known_sectors: 9,
        was_formed: false,
        locked: 0,
    };

    #[test]
    fn warm_requires_sectors_and_both_thresholds() {
        assert!(!WarmUp::default().is_warm(0), "an empty mesh is not warm");
        assert!(WARM.is_warm(900_000));
        assert!(
            !WarmUp { sectors: 1, ..WARM }.is_warm(900_000),
            "every subscribed sector must report"
        );
        assert!(!WARM.is_warm(910_000));
    }

    #[test]
    fn was_formed_survives_lead_loss() {
        let formed = WarmUp {
            led_warm: 10,
            mesh_warm: 99,
            ..WARM
        };
        let seen = [WARM, formed, WARM]
            .into_iter()
            .scan(WarmUp::default(), |before, now| {
                *before = now.after(before);
                Some((before.was_formed, before.is_formed()))
            });
        assert_eq!(
            seen.collect::<Vec<_>>(),
            [(false, false), (true, true), (true, false)]
        );
    }
}
