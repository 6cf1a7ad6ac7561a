//! `mesh30k node rotate`: new keys for a host and its agents. The command makes them; the node brings them before the ledger by itself, so
//! it does not matter when this process ends.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::client::{ApiClient, ClientError};
use mesh30k_api::status::{Duty, DutyRow, DutyState, Status};
use mesh30k_config::Config;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::keys::PublicKey;

use serde::Serialize;

use crate::exit::RefusedError;
use crate::output::{json, line};
use crate::session::Session;

/// The node is watched for about five minutes; it goes on without being watched.
const LOOKS_MAX: u32 = 600;
const LOOK_PAUSE: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Rotated {
    generation: u32,
    host_key: PublicKey,
    /// Whether the ledger has all of them; not while the node does not run.
    is_in_force: bool,
}

pub(super) fn rotate(session: &Session, config: &Config, keys: &Path) -> Result<()> {
    let identity = NodeIdentity::load_or_create(keys)?;
    let node = Watched::find(config, &identity)?;
    let newest = identity.host_keys().newest();
    let row = node.as_ref().map(Watched::row).transpose()?;
    // One that the ledger does not have yet is finished first.
    let is_open = row.is_some_and(|row| !is_done(&row, newest.number()));
    let generation = if is_open { newest } else { identity.host_keys().renew().context("no key was replaced")? };
    if let Some(node) = &node {
        node.wait_for(generation.number())?;
    }
    let host_key = generation.host().public();
    let rotated = Rotated { generation: generation.number(), host_key, is_in_force: node.is_some() };
    if session.wants_json() {
        return json(&rotated);
    }
    line(if rotated.is_in_force {
        "the ledger has the new keys of this host and its agents; the old ones count no longer"
    } else {
        "new keys are made; the node does not run, and brings them before the ledger by itself once it does"
    });
    line(format!("  host key    {host_key}"));
    line(format!("  make a backup of {}", keys.join(format!("host-{}.key", rotated.generation)).display()));
    Ok(())
}

fn is_done(row: &DutyRow, generation: u32) -> bool {
    row.state == DutyState::Done && row.subject == format!("generation {generation}")
}

/// The running node whose keys these are.
struct Watched(ApiClient);

impl Watched {
    /// None when nobody answers where the configuration says, or somebody else does.
    fn find(config: &Config, identity: &NodeIdentity) -> Result<Option<Self>> {
        let client = ApiClient::new(&config.api.listen.to_string());
        let status: Status = match client.status() {
            Err(ClientError::Unreachable { .. }) => return Ok(None),
            answered => answered?,
        };
        let is_it = status.peer_id == identity.transport()?.public().to_peer_id().to_string();
        Ok(is_it.then_some(Self(client)))
    }

    fn row(&self) -> Result<DutyRow> {
        let status = self.0.status()?;
        let row = status.duties.into_iter().find(|row| row.duty == Duty::Keys);
        row.context("the node is still starting; try again when `mesh30k status` shows its duties")
    }

    fn wait_for(&self, generation: u32) -> Result<()> {
        for _ in 0..LOOKS_MAX {
            let row = self.row()?;
            if is_done(&row, generation) {
                return Ok(());
            }
            match row.state {
                DutyState::Unpaid => {
                    let sentence =
                        "the node's account can't pay the fee: send it some FTNS, and the node goes on by itself";
                    return Err(RefusedError(format!("{sentence} ({})", row.note)).into());
                }
                DutyState::GivenUp => {
                    bail!("the ledger does not take the new keys ({}); start the node anew", row.note)
                }
                DutyState::Resting | DutyState::Waiting | DutyState::Done => thread::sleep(LOOK_PAUSE),
            }
        }
        bail!("not all new keys are on the ledger yet; the node goes on by itself, see `mesh30k status`")
    }
}
