//! Fuzz target for HTTP API request bodies.

use mesh30k_api::events::PlanRequest;
use mesh30k_api::tasks::TaskSpec;
use mesh30k_api::transactions::{BatchBody, HexBody};
use mesh30k_arrival_core::event::SignedEvent;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction};

use crate::strict::{choose, stable_json, strict};

/// Decodes one of four kinds of request body, including any hex-encoded payload.
pub fn api_body(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 4) else {
        return;
    };
    match kind {
        0 => {
            let Some(body) = stable_json::<HexBody>(bytes) else {
                return;
            };
            let Ok(bytes) = hex::decode(&body.hex) else {
                return;
            };
            strict::<SignedTransaction>(&bytes, MAX_TRANSACTION_BYTES);
            strict::<SignedEvent>(&bytes, MAX_TRANSACTION_BYTES);
        }
        1 => {
            let Some(body) = stable_json::<BatchBody>(bytes) else {
                return;
            };
            for bytes in body.hex.iter().filter_map(|one| hex::decode(one).ok()) {
                strict::<SignedTransaction>(&bytes, MAX_TRANSACTION_BYTES);
            }
        }
        2 => drop(stable_json::<PlanRequest>(bytes)),
        _ => drop(stable_json::<TaskSpec>(bytes).map(|spec| spec.check())),
    }
}
