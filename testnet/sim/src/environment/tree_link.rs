//! Links between nodes of the tree: recorded delays and packet loss, with in-order delivery.

use mesh30k_emulator::ReplayedLink;

use super::draw::{Draws, Label};
use super::loss;
use super::wide_area::{Site, WideArea};

/// Packet loss rate between data centres.
const LOSS: f64 = 0.000_5;

/// Both directions of the link between a parent and its child.
#[derive(Clone, Debug)]
pub(crate) struct TreeLink {
    path: ReplayedLink,
    draws: Draws,
    min_rtt_us: u32,
    loss_share: f64,
    /// The latest arrival in each direction. No later message can overtake it.
    last_down_us: i64,
    last_up_us: i64,
    turn: u64,
}

impl TreeLink {
    /// Creates the link `id` from `parent` to `child`.
    pub(crate) fn new(wide_area: &WideArea, seed: u64, id: u64, parent: Site, child: Site) -> Self {
        let has_device = parent.device.or(child.device).is_some();
        Self {
            path: ReplayedLink::new(wide_area.rtts_us(parent, child), seed, id),
            draws: Draws::new(seed, id),
            min_rtt_us: wide_area.min_rtt_us(parent, child),
            loss_share: if has_device { loss::DEVICE_SHARE } else { LOSS },
            last_down_us: i64::MIN,
            last_up_us: i64::MIN,
            turn: 0,
        }
    }

    /// Returns the arrival time of a message that the parent sends at `now_us`.
    pub(crate) fn down_us(&mut self, now_us: i64) -> i64 {
        let at_us = now_us + self.path.forward_us(now_us) + self.resend_us();
        self.last_down_us = self.last_down_us.max(at_us);
        self.last_down_us
    }

    /// Returns the arrival time of a message that the child sends at `now_us`.
    pub(crate) fn up_us(&mut self, now_us: i64) -> i64 {
        let at_us = now_us + self.path.return_us(now_us) + self.resend_us();
        self.last_up_us = self.last_up_us.max(at_us);
        self.last_up_us
    }

    /// Returns the shortest round trip, in microseconds.
    pub(crate) fn min_rtt_us(&self) -> i64 {
        i64::from(self.min_rtt_us)
    }

    /// Returns the retransmission delay of the next message, which is zero unless it is lost.
    fn resend_us(&mut self) -> i64 {
        self.turn += 1;
        let lost_us = loss::resend_us(
            self.draws,
            Label::TreeMessage,
            self.loss_share,
            self.turn,
            f64::from(self.min_rtt_us),
        );
        lost_us.unwrap_or(0.0) as i64
    }
}
