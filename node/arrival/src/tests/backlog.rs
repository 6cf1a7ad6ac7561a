use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_arrival_core::event::ArrivalParams;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_types::time::TimeUs;

use crate::mailbox::mailbox;
use crate::shared::Shared;
use crate::thread::INPUTS_MAX;
use crate::{ArrivalClock, ArrivalHandle, Harness, Now, Rules, RulesSource};

#[test]
fn busy_thread_keeps_at_most_64_mib_from_one_peer() {
    let params = ArrivalParams::from_ledger(990_000, 0);
    let rules = Rules {
        operators: Vec::new(),
        params,
        canaries: [].into(),
        anchor: NodeId(1),
    };
    let clock = ArrivalClock::new(|wall_us| Now {
        wall_us,
        mesh: TimeUs(wall_us),
        corrected_us: 0,
        bound_us: None,
    });
    let shared = Shared::new(
        clock,
        rules.clone(),
        Harness::enabled(),
        Metrics::new().unwrap(),
    );
    let source: RulesSource = Arc::new(move || Ok(rules.clone()));
    let (inputs, waiting) = mailbox(INPUTS_MAX);
    let handle = ArrivalHandle::new(inputs, Arc::new(shared), source);
    let frame = Bytes::from(vec![0_u8; 1 << 20]);
    for _round in 0..2 {
        for _ in 0..100 {
            handle.deliver(NodeId(2), 0, frame.clone());
        }
        handle.deliver(NodeId(3), 0, frame.clone());
        assert_eq!(iter::from_fn(|| waiting.try_receive()).count(), 64 + 1);
    }
}
