//! Timing attack: a third of the agents report that their work took a second longer than it did.

use mesh30k_arrival_core::event::{AnswerBody, HostReply};

const ONE_IN: u64 = 3;
const INFLATION_US: i64 = 1_000_000;

/// Backdates the start of the attackers' work, as far as the order of the timestamps allows.
pub(crate) fn inflate(reply: &mut HostReply) {
    for answer in reply
        .answers
        .iter_mut()
        .filter(|answer| answer.agent.0.is_multiple_of(ONE_IN))
    {
        if let AnswerBody::Armed {
            received, started, ..
        } = &mut answer.body
        {
            *started = started.minus_us(INFLATION_US).max(*received);
        }
    }
}
