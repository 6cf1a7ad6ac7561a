//! Measured wide-area paths, for the links to and between hubs and validators. Sectors are not
//! regional, so these paths may span the world.

use std::sync::Arc;

use mesh30k_emulator::{Replay, ReplaySource, ReplayedLink};

use super::draw::{Draws, Label};
use crate::config::SimError;

/// The embedded delay series of servers and of personal devices.
#[derive(Debug)]
pub(crate) struct WideArea {
    servers: Vec<Arc<[u32]>>,
    devices: Vec<Arc<[u32]>>,
}

impl WideArea {
    pub(crate) fn embedded() -> Result<Self, SimError> {
        let series = Replay::embedded_series()?;
        let of = |source| {
            series
                .iter()
                .filter(|s| s.source == source)
                .map(|s| s.rtt_us.clone())
                .collect()
        };
        Ok(Self {
            servers: of(ReplaySource::Cities),
            devices: of(ReplaySource::Seattle),
        })
    }

    /// Returns the path between the nodes `one` and `other`, with its own asymmetry. `is_device`
    /// says whether one end is a personal device.
    pub(crate) fn path(
        &self,
        seed: u64,
        (one, other): (u32, u32),
        is_device: bool,
    ) -> ReplayedLink {
        let id = 1 << 63 | u64::from(one.min(other)) << 32 | u64::from(one.max(other));
        let series = if is_device {
            &self.devices
        } else {
            &self.servers
        };
        let pick = Draws::new(seed, id).below(Label::WideArea, 0, series.len() as u32);
        ReplayedLink::new(
            series.get(pick as usize).cloned().unwrap_or_default(),
            seed,
            id,
        )
    }
}
