//! Dynamic unit pricing. Each capability's price rises and falls with its utilisation, gradually and within bounds. A
//! peak-hour surcharge and a volume discount are applied on top.

use super::{CapabilityRecord, VolumeRecord};
use crate::fees::damped;
use crate::parameters::{Parameter, Parameters};
use crate::types::{PERIOD_MS, TimeMs, period_of};

const PPM: u64 = 1_000_000;
/// Maximum factor by which a price may differ from the reference price, in either direction. Governance sets the
/// reference price.
pub const PRICE_RANGE: u64 = 8;
const HOUR_MS: u64 = 3_600_000;

impl CapabilityRecord {
    /// Creates a record with no agents, starting at the reference price.
    #[must_use]
    pub fn new(now: TimeMs, parameters: &Parameters) -> Self {
        let price = voted_price(parameters);
        let (period, step_ends) = (period_of(now), end_of_step(now, parameters));
        Self { agents: 0, price, anchor: price, period, step_ends, used: 0 }
    }

    /// Advances the record to `now`. The price is adjusted once per `price_step_ms`, by at most 1/8, to steer usage
    /// towards its target. Within a period, the price moves at most 50 % from its opening value.
    #[must_use]
    pub fn at(mut self, now: TimeMs, parameters: &Parameters) -> Self {
        let floor = voted_price(parameters).checked_div(PRICE_RANGE).unwrap_or(0);
        let ceiling = voted_price(parameters).saturating_mul(PRICE_RANGE);
        while self.step_ends <= now {
            let (least, most) = (self.anchor.div_ceil(2), self.anchor.saturating_add(self.anchor >> 1));
            let moved = damped(self.price, self.used, self.target(parameters)).clamp(least, most.max(least));
            let idle = self.used == 0;
            self.price = moved.clamp(floor, ceiling);
            self.used = 0;
            self.enter(self.step_ends);
            self.step_ends = end_of_step(self.step_ends, parameters);
            // Fast-forward through idle time. Without usage, a price at the absolute floor never changes. A price at
            // this period's lower bound does not change until the next period.
            if idle && self.price == floor && self.step_ends <= now {
                self.enter(now);
                self.step_ends = end_of_step(now, parameters);
            } else if idle && self.price == self.anchor.div_ceil(2) {
                let next = self.period.saturating_add(1).saturating_mul(PERIOD_MS);
                // Skip to the first price adjustment of the next period, or to the first one after `now` if that is
                // earlier.
                let next = end_of_step(TimeMs(next.saturating_sub(1)), parameters);
                self.step_ends = self.step_ends.max(next.min(end_of_step(now, parameters)));
            }
        }
        self
    }

    fn enter(&mut self, at: TimeMs) {
        if period_of(at) != self.period {
            (self.period, self.anchor) = (period_of(at), self.price);
        }
    }

    /// Returns the target usage per `price_step_ms`. At this usage the price does not change.
    fn target(&self, parameters: &Parameters) -> u64 {
        let capacity = u128::from(self.agents).saturating_mul(u128::from(parameters.get(Parameter::AgentStepUnits)));
        let target = capacity.saturating_mul(u128::from(parameters.get(Parameter::PriceTargetPpm)));
        u64::try_from(target.checked_div(u128::from(PPM)).unwrap_or(0)).unwrap_or(u64::MAX).max(1)
    }
}

/// Returns a requester's unit price at `now`, in millionths of a uFTNS, rounded down: price x peak factor x volume
/// factor.
#[must_use]
pub fn unit_price(price: u64, now: TimeMs, volume: &VolumeRecord, parameters: &Parameters) -> u64 {
    let hour = now.0.checked_div(HOUR_MS).unwrap_or(0).checked_rem(24).unwrap_or(0);
    let (from, to) = (parameters.get(Parameter::PeakFromHour), parameters.get(Parameter::PeakToHour));
    // Peak hours wrap around midnight if `from > to`.
    let peak = if from <= to { from <= hour && hour < to } else { from <= hour || hour < to };
    let more_ppm = if peak { parameters.get(Parameter::PeakPpm) } else { 0 };
    let full = parameters.get(Parameter::VolumeUnits).max(1);
    let used = volume.units.saturating_add(volume.before).min(full);
    let less_ppm = scale(parameters.get(Parameter::VolumePpm), used, full);
    scale(scale(price, PPM.saturating_add(more_ppm), PPM), PPM.saturating_sub(less_ppm), PPM)
}

fn end_of_step(now: TimeMs, parameters: &Parameters) -> TimeMs {
    let step_ms = parameters.get(Parameter::PriceStepMs);
    TimeMs(now.0.checked_div(step_ms).unwrap_or(0).saturating_add(1).saturating_mul(step_ms))
}

/// Returns the unit price set by governance, in millionths of a uFTNS.
#[must_use]
pub(crate) fn voted_price(parameters: &Parameters) -> u64 {
    parameters.get(Parameter::TaskUnitPrice).saturating_mul(PPM)
}

fn scale(value: u64, by: u64, of: u64) -> u64 {
    let scaled = u128::from(value).saturating_mul(u128::from(by)).checked_div(u128::from(of)).unwrap_or(0);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}
