//! A time limit on transient refusals.
//!
//! A transient refusal costs a host nothing, and the requester keeps waiting for a host that is
//! busy. Without a limit, an untrusted host could hold a task for ever.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;

use crate::schedule::CandidateId;

/// A task gives up on an untrusted candidate that has only refused for this long, in milliseconds.
pub const STALL_MAX_MS: u64 = 30 * 60_000;

/// Since when each candidate of a task has refused without delivering a result.
#[derive(Clone, Debug, Default)]
pub struct Stalls(BTreeMap<CandidateId, TimeMs>);

impl Stalls {
    /// Records a transient refusal. Returns `true` if the candidate has used up its time.
    pub fn on_refused(&mut self, on: CandidateId, now: TimeMs) -> bool {
        now.since_ms(*self.0.entry(on).or_insert(now)) > STALL_MAX_MS
    }

    /// Records that a candidate has delivered a result.
    pub fn on_result(&mut self, on: CandidateId) {
        self.0.remove(&on);
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    #[test]
    fn host_cannot_refuse_for_ever_unless_it_also_delivers() {
        let [idler, worker] = [1, 2].map(|host| CandidateId {
            host: NodeId(host),
            agent: None,
        });
        let mut stalls = Stalls::default();
        assert!(!stalls.on_refused(idler, TimeMs(0)) && !stalls.on_refused(worker, TimeMs(0)));
        stalls.on_result(worker);
        let late = TimeMs(STALL_MAX_MS + 1);
        assert!(stalls.on_refused(idler, late));
        assert!(!stalls.on_refused(worker, late));
    }
}
