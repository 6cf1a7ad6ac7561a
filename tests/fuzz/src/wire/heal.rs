//! Fuzz target for heal commands and agent checkpoints.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/agents/src/checkpoints/wire.rs"]
mod checkpoints;
#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/repair/src/heal/wire.rs"]
mod wire;

use mesh30k_api::heal::{HealAction, HealCommand, HealOutcome, HealStep};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, Scope};
use mesh30k_types::command::{MAX_SIGNED_COMMAND_BYTES, SignedCommand};

use super::MAX_BYTES;
use crate::request::Request as _;
use crate::samples::Message;
use crate::strict::{choose, stable_json, strict};

/// Decodes a request or a response of the "heal" and "checkpoint" lanes.
pub fn heal_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 4) else {
        return;
    };
    match kind {
        0 => drop(strict::<wire::HealRequest>(bytes, MAX_SIGNED_COMMAND_BYTES)),
        1 => {
            // A host's heal steps are forwarded to the operator as JSON, so they must survive a
            // JSON round trip.
            if let Ok(steps) = wire::Order::decode_answer(bytes) {
                let text = serde_json::to_vec(&steps).expect("they can be written");
                assert!(stable_json::<Vec<HealStep>>(&text).is_some());
            }
        }
        2 => drop(strict::<checkpoints::ReplicaRequest>(bytes, MAX_BYTES)),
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
            encode(&(
                0_u8,
                wire::HealRequest::Order {
                    signed: crate::orders::HEAL.clone(),
                },
            )),
        ),
        ("steps", encode(&(1_u8, steps))),
        (
            "put",
            encode(&(2_u8, checkpoints::ReplicaRequest::Put(sealed.clone()))),
        ),
        ("copy", encode(&(3_u8, Some(sealed)))),
    ]
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::borsh::<SignedCommand<HealCommand>>("heal-command"),
        Message::borsh::<checkpoints::EncryptedCheckpoint>("agent-checkpoint"),
    ]
}
