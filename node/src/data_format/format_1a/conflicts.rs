//! Carries each sector's conflict log over to a Raft group that starts empty.
//!
//! The entries of the sectors' Raft logs have changed, so the conversion drops those logs. All else
//! in them is renewed by heartbeats. A voter's copy of the conflict log survives, and the voter
//! sends the records that are marked as unconfirmed to the coordinator.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use borsh::BorshDeserialize;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_membership_core::conflict::{Case, Conflict, Finding, Observation, Resolution};
use mesh30k_platform::files::{TEMPORARY_SUFFIX, if_present};

use super::receipt::OldReceipt;
use crate::data_format::Draft;

const DIR: &str = "conflicts";
/// The tags of the observations that contain a receipt.
const REPEAT: u8 = 2;
const OUTPUT: u8 = 3;

#[derive(BorshDeserialize)]
struct OldCopy {
    generation: u32,
    _last: u64,
    history: Vec<OldCase>,
    unconfirmed: Vec<OldCase>,
}

#[derive(BorshDeserialize)]
struct OldCase {
    number: u64,
    at: TimeMs,
    agent: AgentId,
    reporter: NodeId,
    #[borsh(deserialize_with = "read_observation")]
    observation: Observation,
    finding: Finding,
    resolution: Option<Resolution>,
}

pub(super) fn convert(draft: &mut Draft) -> io::Result<()> {
    let Some(entries) = if_present(fs::read_dir(draft.old_dir().join(DIR)))? else {
        return Ok(());
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().ends_with(TEMPORARY_SUFFIX) {
            continue;
        }
        // A damaged copy stays as it is, and the node reports it.
        if let Some(converted) = convert_copy(&fs::read(entry.path())?) {
            draft.write(&Path::new(DIR).join(name), &converted)?;
        }
    }
    Ok(())
}

/// Converts a file, which is a checksum and a body. Returns `None` if it is damaged.
fn convert_copy(file: &[u8]) -> Option<Vec<u8>> {
    let (checksum, body) = file.split_first_chunk::<32>()?;
    if Hash::of(body).0 != *checksum {
        return None;
    }
    let old: OldCopy = borsh::from_slice(body).ok()?;

    let unconfirmed: Vec<Case> = (old.unconfirmed.into_iter().chain(old.history))
        .map(OldCase::convert)
        .collect();
    let history: &[Case] = &[];
    let body = encode(&(old.generation, 0_u64, history, unconfirmed));
    Some([Hash::of(&body).0.as_slice(), &body].concat())
}

impl OldCase {
    fn convert(self) -> Case {
        Case {
            number: self.number,
            conflict: Conflict {
                at: self.at,
                agent: self.agent,
                reporter: self.reporter,
                observation: self.observation,
                finding: self.finding,
            },
            resolution: self.resolution,
        }
    }
}

fn read_observation(reader: &mut impl Read) -> io::Result<Observation> {
    let tag = u8::deserialize_reader(reader)?;
    if tag != REPEAT && tag != OUTPUT {
        return Observation::deserialize_reader(&mut [tag].chain(reader));
    }

    let receipt = Box::new(OldReceipt::deserialize_reader(reader)?.convert());
    let hash = Hash::deserialize_reader(reader)?;
    Ok(if tag == REPEAT {
        Observation::Repeat {
            receipt,
            expected: hash,
        }
    } else {
        Observation::Output {
            receipt,
            found: hash,
        }
    })
}
