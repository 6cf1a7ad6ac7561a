//! Change detection: which differences between two reports of an agent are sent, and how soon.

use super::{AgentReport, Pace};
use crate::reliability::change_ppm;

/// Relative change of an agent's delay (20 %) that triggers an early heartbeat.
pub const JUMP_PPM: u32 = 200_000;
/// Noise threshold for measured delays (5 %). Smaller relative changes are not reported.
const NOISE_PPM: u32 = 50_000;
/// Absolute noise threshold for measured delays. Smaller changes wait for the next full batch. On a
/// LAN, nearly every measurement differs from the last by more than 5 %.
pub(crate) const NOISE_US: u64 = 1_000;
/// Smallest change of a network delay that a private mesh commits and sends at once.
const DELAY_NEWS_US: u64 = 20_000;
/// Noise threshold for reliability (one percentage point). Smaller changes are not reported.
const RELIABILITY_NOISE_PPM: u32 = 10_000;

fn differs_by(old_us: u64, new_us: u64, ppm: u32) -> bool {
    change_ppm(new_us, old_us) >= ppm && old_us.abs_diff(new_us) >= NOISE_US
}

/// Returns whether the host should send the new report without waiting for its next heartbeat.
pub(super) fn is_jump(old: &AgentReport, new: &AgentReport, pace: Pace) -> bool {
    match pace {
        Pace::Prompt => is_agent_jump(old, new) || is_delay_jump(old, new),
        Pace::Sparing => is_agent_jump(old, new) || is_delay_news(old, new),
    }
}

/// Returns whether the total delay, which includes the network's, has changed abruptly.
fn is_delay_jump(old: &AgentReport, new: &AgentReport) -> bool {
    differs_by(old.impedance.delay_us(), new.impedance.delay_us(), JUMP_PPM)
}

/// Returns whether the total delay has jumped by more than the jitter of an ordinary link.
pub(crate) fn is_delay_news(old: &AgentReport, new: &AgentReport) -> bool {
    let change_us = old.impedance.delay_us().abs_diff(new.impedance.delay_us());
    is_delay_jump(old, new) && change_us >= DELAY_NEWS_US
}

fn is_agent_jump(old: &AgentReport, new: &AgentReport) -> bool {
    let a = &old.impedance;
    let b = &new.impedance;
    let is_first_measurement = (a.one_way_p95_us == 0 && b.one_way_p95_us > 0)
        || (a.processing_p95_us == 0 && b.processing_p95_us > 0);

    (old.state, old.name) != (new.state, new.name)
        || is_first_measurement
        || differs_by(a.processing_p50_us, b.processing_p50_us, JUMP_PPM)
        || differs_by(a.processing_p95_us, b.processing_p95_us, JUMP_PPM)
}

/// Returns whether the reports differ in more than a gradual change of measurements.
pub(super) fn is_news(old: &AgentReport, new: &AgentReport) -> bool {
    is_agent_news(old, new) || is_delay_news(old, new)
}

/// Like [`is_news`], but ignores the network delay, which varies even while an agent is idle.
pub(crate) fn is_agent_news(old: &AgentReport, new: &AgentReport) -> bool {
    is_agent_jump(old, new)
        || has_new_facts(old, new)
        || old.impedance.load.is_full() != new.impedance.load.is_full()
}

fn has_new_facts(old: &AgentReport, new: &AgentReport) -> bool {
    old.state != new.state
        || old.context != new.context
        || old.energy != new.energy
        || old.price_uftns != new.price_uftns
        || old.name != new.name
        || old.callers != new.callers
}

/// Returns whether a delta must carry the new report. Drift is not compared, because it only
/// summarises the changes of the delays.
pub(super) fn is_change(old: &AgentReport, new: &AgentReport, pace: Pace) -> bool {
    match pace {
        Pace::Prompt => is_agent_change(old, new) || is_delay_change(old, new),
        Pace::Sparing => is_agent_change(old, new) || is_delay_news(old, new),
    }
}

fn is_delay_change(old: &AgentReport, new: &AgentReport) -> bool {
    let a = &old.impedance;
    let b = &new.impedance;

    differs_by(a.delay_us(), b.delay_us(), NOISE_PPM)
        || differs_by(a.one_way_p50_us, b.one_way_p50_us, NOISE_PPM)
        || differs_by(a.one_way_p95_us, b.one_way_p95_us, NOISE_PPM)
}

/// Like [`is_change`], but ignores the network delay.
pub(crate) fn is_agent_change(old: &AgentReport, new: &AgentReport) -> bool {
    let a = &old.impedance;
    let b = &new.impedance;
    let reliabilities = old.reliability_ppm.zip(new.reliability_ppm);

    is_agent_news(old, new)
        || a.load != b.load
        || old.work != new.work
        || differs_by(a.processing_p50_us, b.processing_p50_us, NOISE_PPM)
        || differs_by(a.processing_p95_us, b.processing_p95_us, NOISE_PPM)
        || differs_by(a.prepare_p95_us.into(), b.prepare_p95_us.into(), NOISE_PPM)
        || old.reliability_ppm.is_some() != new.reliability_ppm.is_some()
        || reliabilities.is_some_and(|(old, new)| old.abs_diff(new) >= RELIABILITY_NOISE_PPM)
}
