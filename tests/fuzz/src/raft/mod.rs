//! Fuzz target for Raft RPC frames.

#[allow(dead_code, unused_imports, unreachable_pub, clippy::all)]
#[path = "../../../../consensus/src/raft/frame.rs"]
mod frame;

pub use mesh30k_consensus::raft::{Proof, format};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::samples::Message;
use crate::strict::choose;

/// Decodes a frame and checks its round trip.
///
/// The postcard encoding is not canonical, because varints may be overlong. That is harmless,
/// because frames are never signed or hashed. The re-encoded frame must be no longer than the
/// input, and a second round trip must not change it.
pub fn raft_frame(bytes: &[u8]) {
    let Some((kind, frame)) = choose(bytes, 2) else {
        return;
    };
    if kind == 0 {
        settles::<frame::RequestBody>(frame);
    } else {
        settles::<frame::ResponseBody>(frame);
    }
}

fn settles<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok((sender, body)) = frame::decode::<T>(bytes) else {
        return;
    };
    let written = frame::encode(sender, &body).expect("what was read can be written");
    assert!(
        written.len() <= bytes.len(),
        "it grew from {} to {} bytes",
        bytes.len(),
        written.len()
    );
    let (again, body) = frame::decode::<T>(&written).expect("what was written can be read");
    assert_eq!(again, sender);
    assert_eq!(
        frame::encode(again, &body).expect("it can be written"),
        written
    );
    let longer = [&written[..], &[0]].concat();
    assert!(
        frame::decode::<T>(&longer).is_err(),
        "a trailing byte was taken"
    );
}

/// Returns one frame of each kind for the seed corpus.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    samples::all()
}

mod samples {
    use mesh30k_consensus::app::LogPosition;
    use mesh30k_consensus::raft::format::{
        AppendRequest, Entry, Payload, Request, Response, SnapshotMeta, Vote, VoteRequest,
        VoteResponse,
    };
    use mesh30k_consensus::raft::{Opaque, Proof, Stage};
    use mesh30k_ledger::keys::Signature;

    use super::frame::{FrameError, Sender, encode};
    use crate::group::StoreId;

    pub(super) fn all() -> Vec<(&'static str, Vec<u8>)> {
        let sender = Sender {
            member: 1,
            store_id: StoreId([7; 8]),
        };
        let vote = Vote::new_committed(3, 1);
        let at = LogPosition { term: 3, index: 9 };
        let entry = Entry {
            log_id: LogPosition { term: 3, index: 10 },
            payload: Payload::Normal(Opaque(b"block"[..].into())),
        };
        let append = AppendRequest {
            vote,
            prev_log_id: Some(at),
            entries: vec![entry],
            leader_commit: Some(at),
        };
        let meta = SnapshotMeta {
            last_log_id: Some(at),
            ..SnapshotMeta::default()
        };
        let requests: [(&str, Request); 4] = [
            ("vote", Request::Vote(VoteRequest::new(vote, Some(at)))),
            ("pre-vote", Request::PreVote(VoteRequest::new(vote, None))),
            ("append", Request::Append(append)),
            (
                "snapshot",
                Request::Snapshot {
                    vote,
                    meta,
                    bytes: Opaque(b"state"[..].into()),
                },
            ),
        ];
        let answers: [(&str, Response); 2] = [
            (
                "vote-answer",
                Response::Vote(VoteResponse {
                    vote,
                    vote_granted: true,
                    last_log_id: Some(at),
                }),
            ),
            (
                "refused",
                Response::Refused("node 3 has a new disk: register it again".to_owned()),
            ),
        ];
        let grant = Some(Signature([7; 64]));
        let grants = grant.map(|grant| (1, grant)).into_iter().collect();
        let proof = Some(Proof {
            stage: Stage::Vote,
            term: 3,
            candidate: 1,
            grants,
            resignation: grant,
        });
        let with = |kind: u8, bytes: Result<bytes::Bytes, FrameError>| {
            [&[kind], &bytes.expect("it is small")[..]].concat()
        };
        let asked = requests
            .iter()
            .map(|(name, body)| (*name, with(0, encode(sender, &(body, &proof)))));
        let said = answers
            .iter()
            .map(|(name, body)| (*name, with(1, encode(sender, &(body, &proof, grant)))));
        asked.chain(said).collect()
    }
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::postcard::<(u8, frame::Sender, frame::RequestBody)>("raft-request"),
        Message::postcard::<(u8, frame::Sender, frame::ResponseBody)>("raft-answer"),
    ]
}
