//! Packet loss: the transport retransmits after a timeout that doubles with each loss.

use mesh30k_ledger::types::AgentClass;

use super::draw::{Draws, Label};

/// Minimum retransmission timeout (RFC 6298). The value is the one that Linux uses.
const MIN_RTO_US: f64 = 200_000.0;
const TRIES: u32 = 5;

/// Packet loss rate of a personal device.
pub(crate) const DEVICE_SHARE: f64 = 0.004;

/// Returns the packet loss rate of an agent class.
pub(crate) const fn share(class: AgentClass) -> f64 {
    match class {
        AgentClass::A | AgentClass::B | AgentClass::C | AgentClass::D => 0.001,
        AgentClass::E | AgentClass::F => DEVICE_SHARE,
    }
}

/// Returns the retransmission delay of message number `turn`, or `None` if no packet was lost.
pub(crate) fn resend_us(
    draws: Draws,
    label: Label,
    share: f64,
    turn: u64,
    rtt_us: f64,
) -> Option<f64> {
    let sample = draws.unit(label, turn);
    if sample >= share {
        return None;
    }
    let rto_us = MIN_RTO_US.max(rtt_us * 1.5);
    // The probability of n consecutive losses is share^n.
    let losses = (1..TRIES)
        .take_while(|n| sample < share.powi(*n as i32))
        .count() as i32;
    Some(rto_us * (2.0_f64.powi(losses) - 1.0))
}
