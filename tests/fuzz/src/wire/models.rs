//! Fuzz target for the model lane: requests, batches of an answer, and the token counting of both.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/models/src/calls/wire.rs"]
mod wire;

use mesh30k_agents_core::{Endpoint, Usage};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, Height, Purpose, Uftns};
use mesh30k_models_core::calls::{
    Format, Head, Load, Meter, Upload, check_request, estimate_prompt_tokens, read_form, write_form,
};
use mesh30k_types::caller::CallerKind;
use wire::{Batch, Consumption, ListedFile, ModelRequest, Open, Read, Terms};

use crate::lanes::MODEL;
use crate::strict::{choose, strict};

/// Decodes a request or a response of the model lane. Checks a request as a host does, and counts a
/// batch as a requester does.
pub fn model_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 2) else {
        return;
    };
    if kind == 0 {
        if let Some(ModelRequest::Start { open, .. }) = strict(bytes, MODEL.max_body_bytes()) {
            let _ = Upload::new(open.body_bytes as usize, &open.body);
            let _ = check_request(open.endpoint, &open.body);
            let _ = read_form("multipart/form-data; boundary=-", &open.body);
            let _ = write_form(&open.body);
            assert!(estimate_prompt_tokens(&open.body) as usize <= open.body.len());
        }
    } else if let Some(Batch {
        head: Some(head),
        bytes,
        usage,
        ..
    }) = strict(bytes, MODEL.max_body_bytes())
    {
        let mut meter = Meter::new(head, 100, 25);
        let so_far = meter.feed(&bytes);
        let billed = meter.finish(Some(usage));
        assert_eq!(billed, billed.at_least(so_far).at_most(meter.ceiling()));
    }
}

/// Returns the seed inputs.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let body =
        br#"{"model":"m","messages":[{"role":"user","content":[{"type":"text","text":"hi"}]}]}"#;
    let open = Open {
        terms: Terms {
            agent: AgentId(5),
            rate: Uftns(1_000),
        },
        name: "m".parse().expect("the name is valid"),
        endpoint: Endpoint::Chat,
        purpose: Purpose::default(),
        caller: CallerKind::Token,
        token: "editor".parse().ok(),
        listed: Some(ListedFile {
            file: Some(Hash::ZERO),
            height: Height(7),
        }),
        body: body.to_vec(),
        body_bytes: body.len() as u32,
    };
    let event = r#"{"choices":[{"delta":{"content":"hi"}}],"usage":{"prompt_tokens":9,"completion_tokens":1}}"#;
    let batch = Batch {
        head: Some(Head {
            status: 200,
            format: Format::Events,
        }),
        file: Some(Hash::ZERO),
        bytes: format!("data: {event}\n\n").into(),
        usage: Usage {
            prompt_tokens: 9,
            completion_tokens: 1,
        },
        consumption: Consumption {
            parameters: Some(1 << 30),
            live_mg_per_kwh: None,
        },
        load: Load::default(),
        wants_payment: false,
        end: None,
    };
    vec![
        (
            "open",
            encode(&(
                0_u8,
                ModelRequest::Start {
                    open,
                    read: Read {
                        id: 1,
                        index: 0,
                        tokens_max: 128,
                    },
                },
            )),
        ),
        ("batch", encode(&(1_u8, batch))),
    ]
}
