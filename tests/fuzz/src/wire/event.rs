//! Fuzz target for envelopes and the event messages inside them.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/arrival/src/refusal.rs"]
mod refusal;
#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/arrival/src/wire.rs"]
mod wire;

use mesh30k_arrival_core::event::{DownMessage, EventId, SignedEvent};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{NodeId, Scope, SectorId};
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::{Envelope, Hlc, MAX_BODY_BYTES, MessageIdSource, context_digest};

use crate::common::key;
use crate::samples::Message;
use crate::strict::{choose, strict, through_json};
use crate::world::CERTIFIED;

/// Stub for the clock type. The included message definitions import it.
mod view {
    pub(super) struct Now {
        pub(super) mesh: super::TimeUs,
    }
}

/// Decodes the input as one of: a raw frame, a bare message, a message in a valid envelope, or a
/// signed event in the API's format.
pub fn event_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 4) else {
        return;
    };
    match kind {
        0 => frame(bytes),
        1 => drop(strict::<wire::Message>(bytes, MAX_BODY_BYTES)),
        2 => opened(bytes),
        _ => {
            let Some(event) = strict::<SignedEvent>(bytes, MAX_BODY_BYTES) else {
                return;
            };
            through_json(&event);
            let _ = event.event.expires();
        }
    }
}

fn frame(bytes: &[u8]) {
    let Ok(envelope) = Envelope::decode(bytes) else {
        return;
    };
    assert_eq!(envelope.encode().expect("it is not too large"), bytes);
    let world = &CERTIFIED.world;
    let _ = envelope.check(context_digest(&world.context), TimeUs(0));
    assert!(envelope.signature.is_some() || envelope.signer(DOMAIN, &world.context).is_err());
}

const DOMAIN: mesh30k_ledger::signing::Domain = mesh30k_ledger::signing::Domain::FoldedAck;

/// Asserts that an envelope decodes to its original body, and that a replay is rejected.
fn opened(body: &[u8]) {
    if body.len() > MAX_BODY_BYTES {
        return;
    }
    let envelope = sound(body.to_vec());
    let bytes = envelope.encode().expect("it is not too large");
    let mut sealer = wire::MessageCodec::new(CERTIFIED.world.context, NodeId(2), key(2), 0);
    let now = view::Now {
        mesh: TimeUs(1_000_000),
    };
    let Ok(opened) = sealer.open(&now, &bytes) else {
        return;
    };
    assert_eq!(encode(&opened.message), body);
    assert!(
        sealer.open(&now, &bytes).is_err(),
        "a message was taken twice"
    );
}

fn sound(body: Vec<u8>) -> Envelope {
    let context = &CERTIFIED.world.context;
    let id = MessageIdSource::new(NodeId(1), 0).next_id(1_000);
    let stamp = Hlc {
        wall: TimeUs(1_000_000),
        logical: 0,
    };
    Envelope::new(context_digest(context), id, stamp, TimeUs(9_000_000), body)
}

/// Returns one input of each kind for the seed corpus.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let watch = encode(&wire::Message::Watch {
        sector: SectorId(3),
        wants_report: true,
    });
    let cancel = encode(&wire::Message::Down {
        child: Scope::Sector(SectorId(3)),
        message: DownMessage::Cancel(EventId([5; 16])),
    });
    let with = |kind: u8, bytes: &[u8]| [&[kind], bytes].concat();
    vec![
        (
            "frame",
            with(0, &sound(watch.clone()).encode().expect("it is small")),
        ),
        ("watch", with(1, &watch)),
        ("cancel", with(1, &cancel)),
        ("opened", with(2, &cancel)),
    ]
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::borsh::<Envelope>("envelope"),
        Message::borsh::<wire::Message>("event"),
    ]
}
