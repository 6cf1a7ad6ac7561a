//! `mesh30k node rotate`: rotates a node's host key and the keys of its agents, or its validator
//! key.
//!
//! This command only generates host and agent keys. The node submits them to the ledger, so the
//! command can be interrupted safely.

mod validator;

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;
use mesh30k_api::status::{Duty, DutyRow, DutyState, Status};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::Config;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::keys::PublicKey;
use serde::Serialize;

use crate::exit::RefusedError;
use crate::render::Output;

/// Maximum number of status polls, about five minutes in total. The node continues the rotation
/// even if this command times out.
const POLLS_MAX: u32 = 600;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Rotated {
    generation: u32,
    host_key: PublicKey,
    /// Whether all new keys are on the ledger. `false` if the node is not running.
    is_in_force: bool,
}

/// The keys that a rotation replaces.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    /// The host key and the agents' keys.
    Host,
    /// The key that signs votes; the node keeps voting.
    Validator,
}

impl Kind {
    pub(super) fn rotate(self, config: &Config, keys: &Path) -> Result<Output> {
        match self {
            Self::Host => rotate_host(config, keys),
            Self::Validator => {
                let identity = NodeIdentity::load(keys)?;
                let stopped = "the node is not running; start it, and run this command again";
                let node = LocalNode::find(config, &identity)?
                    .ok_or_else(|| RefusedError(stopped.into()))?;
                validator::rotate(&node.0, &identity, keys)
            }
        }
    }
}

fn rotate_host(config: &Config, keys: &Path) -> Result<Output> {
    let identity = NodeIdentity::load(keys)?;
    let node = LocalNode::find(config, &identity)?;
    let newest = identity.host_keys().newest();
    let row = node.as_ref().map(LocalNode::row).transpose()?;

    // Finish a pending rotation before starting another.
    let is_pending = row.is_some_and(|row| !is_done(&row, newest.number()));
    let generation = if is_pending {
        newest
    } else {
        identity
            .host_keys()
            .renew()
            .context("no key was replaced")?
    };
    if let Some(node) = &node {
        node.wait_for(generation.number())?;
    }

    let host_key = generation.host().public();
    let rotated = Rotated {
        generation: generation.number(),
        host_key,
        is_in_force: node.is_some(),
    };

    let mut out = Output::new(&rotated);
    out.line(if rotated.is_in_force {
        "the new host and agent keys are on the ledger; the old keys are revoked"
    } else {
        "created new keys; the node is not running and will submit them to the ledger when it \
         starts"
    });
    out.line(format!("  host key    {host_key}"));
    out.line(format!(
        "  back up {}",
        keys.join(format!("host-{}.key", rotated.generation))
            .display()
    ));
    Ok(out)
}

fn is_done(row: &DutyRow, generation: u32) -> bool {
    row.state == DutyState::Done && row.subject == format!("generation {generation}")
}

/// An API client for the local node whose keys are being rotated.
struct LocalNode(ApiClient);

impl LocalNode {
    /// Connects to the configured API address. Returns `None` if it is unreachable or belongs to a
    /// different node.
    fn find(config: &Config, identity: &NodeIdentity) -> Result<Option<Self>> {
        let client = ApiClient::new(&config.api.listen.to_string());
        let status: Status = match client.status() {
            Err(ClientError::Unreachable { .. }) => return Ok(None),
            answered => answered?,
        };
        let is_same_node =
            status.peer_id == identity.transport()?.public().to_peer_id().to_string();
        Ok(is_same_node.then_some(Self(client)))
    }

    fn row(&self) -> Result<DutyRow> {
        let status = self.0.status()?;
        let row = status.duties.into_iter().find(|row| row.duty == Duty::Keys);
        row.context(
            "the node is still starting; try again when `mesh30k status` shows that it is ready",
        )
    }

    fn wait_for(&self, generation: u32) -> Result<()> {
        for _ in 0..POLLS_MAX {
            let row = self.row()?;
            if is_done(&row, generation) {
                return Ok(());
            }

            match row.state {
                DutyState::Unpaid => {
                    let sentence = format!(
                        "the node's account cannot pay the fee, and the node will retry \
                         automatically; {}",
                        mesh30k_ledger::rejection::HOW_TO_GET_FUNDS
                    );
                    return Err(RefusedError(format!("{sentence} ({})", row.note)).into());
                }
                DutyState::Abandoned => {
                    bail!(
                        "the ledger rejected the new keys ({}); restart the node to retry",
                        row.note
                    )
                }
                DutyState::Idle | DutyState::Pending | DutyState::Done => {
                    thread::sleep(POLL_INTERVAL)
                }
            }
        }

        bail!(
            "some new keys are not on the ledger yet; the node will keep submitting them, see \
             `mesh30k status`"
        )
    }
}
