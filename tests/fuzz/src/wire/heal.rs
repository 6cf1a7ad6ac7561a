//! Fuzz target for heal commands and agent checkpoints.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/tasks/src/checkpoints/wire.rs"]
mod checkpoints;
#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/repair/src/heal/wire.rs"]
mod wire;

use mesh30k_api::heal::{HealAction, HealOutcome, HealStep};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, Scope};
use mesh30k_types::command::MAX_SIGNED_COMMAND_BYTES;

use super::MAX_BYTES;
use crate::samples::Message;
use crate::strict::{choose, stable_json, strict};

/// Decodes a request or a response of the "heal" and "checkpoint" lanes.
pub fn heal_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 4) else {
        return;
    };
    match kind {
        0 => drop(strict::<wire::Request>(bytes, MAX_SIGNED_COMMAND_BYTES)),
        1 => {
            // A host's heal steps are forwarded to the operator as JSON, so they must survive a
            // JSON round trip.
            if let Ok(steps) = postcard::from_bytes::<Vec<HealStep>>(bytes) {
                let text = serde_json::to_vec(&steps).expect("they can be written");
                assert!(stable_json::<Vec<HealStep>>(&text).is_some());
            }
        }
        2 => drop(strict::<checkpoints::Request>(bytes, MAX_BYTES)),
        _ => drop(strict::<Option<checkpoints::EncryptedCheckpoint>>(
            bytes, MAX_BYTES,
        )),
    }
}

/// Returns the seed inputs.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let agent = AgentId(1);
    let steps = vec![HealStep::new(
        HealAction::Restart,
        Scope::Agent(agent),
        HealOutcome::Repaired,
        "started",
    )];
    let sealed = checkpoints::EncryptedCheckpoint {
        agent,
        version: 2,
        nonce: [3; 24],
        ciphertext: vec![4; 20],
        checksum: Hash::ZERO,
    };
    vec![
        (
            "order",
            encode(&(0_u8, wire::Request::Order(crate::orders::HEAL.clone()))),
        ),
        (
            "steps",
            postcard::to_stdvec(&(1_u8, steps)).expect("they can be written"),
        ),
        (
            "put",
            encode(&(2_u8, checkpoints::Request::Put(sealed.clone()))),
        ),
        ("copy", encode(&(3_u8, Some(sealed)))),
    ]
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::borsh::<wire::Request>("heal-request"),
        Message::postcard::<Vec<HealStep>>("heal-answer"),
        Message::borsh::<checkpoints::Request>("checkpoint-request"),
        Message::borsh::<Option<checkpoints::EncryptedCheckpoint>>("checkpoint-answer"),
    ]
}
