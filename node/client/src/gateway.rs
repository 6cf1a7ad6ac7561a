//! A light client: uses a public network through gateways, and trusts none of them.
//!
//! [`ApiClient::through_gateways`] returns an ordinary client, so the wallet and the commands work
//! as they do with a node. Behind it, each request takes one of three paths:
//!
//! | Request | Answer |
//! |---|---|
//! | A [view](mesh30k_api::views) of the state, a block or a receipt | Computed here, from proofs |
//! | Any other route of a gateway | A gateway's claim, which [`Assurance::unproved`] names |
//! | A route that only a node has | [`GatewayError::NeedsNode`]; nothing is sent |
//!
//! `trust` decides which blocks are final, `memory` stores that between commands, and `pool` fails
//! over between gateways. `answers`, `transactions` and `orders` implement the routes.
//!
//! # Invariants
//! - No answer about the state is older than one that this user has seen before.
//! - A transaction is final only with a receipt.
//! - A refusal proves nothing, because the gateway keeps the signed bytes. Such a transaction stays
//!   pending until proofs show that it is void.

mod answers;
mod memory;
mod orders;
mod pool;
mod proofs;
mod transactions;
mod trust;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mesh30k_api::problem::Problem;
use mesh30k_api::routes::Request;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{Height, TxId};
use mesh30k_types::json::parse_untrusted;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::memory::Memory;
use self::pool::{Pool, Reply};
use self::proofs::Latest;
pub use self::transactions::UNPROVED;
use self::trust::Anchor;
use crate::{ApiClient, ClientError};

/// Maximum number of gateways that a client uses.
pub const GATEWAYS_MAX: usize = 8;
/// Number of times that all gateways are asked while one of them is busy or a block behind.
const ATTEMPTS: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Error returned when a light client has no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("no gateway gave a valid answer ({faults}); try again, or add another gateway")]
    NoAnswer {
        /// Each gateway with its fault.
        faults: String,
        /// The first error response, which proves nothing.
        refusal: Option<Box<Problem>>,
    },
    #[error(
        "the chain has forked: {0}. Ask its operators which side is valid; then run `mesh30k \
         network remove NAME`, and add the network again with their URL"
    )]
    Fork(String),
    #[error(
        "this command needs a node, but you use this network through a gateway; start one with \
         `mesh30k join URL`"
    )]
    NeedsNode,
}

/// What the answers so far rest on.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Assurance {
    /// The gateway that gave the last answer.
    pub gateway: String,
    /// The oldest state from which an answer was computed, or the block of a transaction that this
    /// client has sent since.
    #[serde(flatten)]
    pub state: Option<StateAge>,
    /// What was taken from a gateway without a proof.
    pub unproved: BTreeSet<String>,
    /// The false answers that were ignored, and the refusals of transactions.
    pub warnings: BTreeSet<String>,
}

/// A proven state, and its age by this machine's clock when it arrived.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StateAge {
    pub height: Height,
    pub age_ms: u64,
}

/// Why one gateway's answer is not used.
enum Fault {
    Unreachable(String),
    Refused(Problem),
    /// It is from before the newest verified block.
    Older(String),
    /// It is malformed, or its proof is false.
    Invalid(String),
    /// No other gateway can help.
    Stop(ClientError),
}

/// The state of a client that uses gateways.
pub(crate) struct LightClient {
    anchor: Anchor,
    memory: Memory,
    pool: Pool,
    /// The newest state that this process has verified.
    latest: Mutex<Option<Latest>>,
    /// The last transaction that this process has signed and sent.
    sent: Mutex<Option<TxId>>,
    assurance: Mutex<Assurance>,
}

impl ApiClient {
    /// Returns a light client of the chain that `genesis` starts. It uses the first
    /// [`GATEWAYS_MAX`] of `gateways`, and keeps what it has verified in the directory `dir`.
    ///
    /// # Errors
    /// Fails if what is stored in `dir` cannot be read.
    pub fn through_gateways(
        gateways: &[String],
        genesis: Genesis,
        checkpoint: Option<Checkpoint>,
        dir: &Path,
    ) -> Result<Self, ClientError> {
        let memory = Memory::in_dir(dir);
        let pool = Pool::new(gateways);
        if let Some(last_used) = memory.read()?.gateway {
            pool.prefer(&last_used);
        }

        let client = Self::new(&pool.preferred()).without_token();
        let light = LightClient {
            anchor: Anchor::new(genesis, checkpoint),
            memory,
            pool,
            latest: Mutex::default(),
            sent: Mutex::default(),
            assurance: Mutex::default(),
        };
        Ok(Self {
            light: Some(Arc::new(light)),
            ..client
        })
    }

    /// Returns whether this client uses gateways, and not a node that it trusts.
    pub const fn is_gateway(&self) -> bool {
        self.light.is_some()
    }

    /// Returns what a light client's answers rest on. A client of a node returns `None`.
    pub fn assurance(&self) -> Option<Assurance> {
        let light = self.light.as_ref()?;
        Some(Assurance {
            gateway: light.pool.preferred(),
            ..light.assurance.lock().clone()
        })
    }

    /// Returns how many changes of the validator set a light client has verified.
    ///
    /// # Errors
    /// Fails if its stored state cannot be read.
    pub fn verified_changes(&self) -> Result<usize, ClientError> {
        match &self.light {
            Some(light) => Ok(light.memory.read()?.changes.len()),
            None => Ok(0),
        }
    }

    /// Fails for a light client, so that nothing private is sent to a gateway.
    pub(crate) const fn require_node(&self) -> Result<(), ClientError> {
        if self.is_gateway() {
            return Err(ClientError::Gateway(GatewayError::NeedsNode));
        }
        Ok(())
    }
}

impl LightClient {
    /// Asks one gateway after another, until `check` accepts an answer. A gateway may hold the
    /// request for `wait`.
    fn ask<A: DeserializeOwned, T>(
        &self,
        request: &Request,
        wait: Duration,
        check: impl Fn(&ApiClient, A) -> Result<T, Fault>,
    ) -> Result<T, ClientError> {
        let mut attempts = 1;
        loop {
            let mut faults = Vec::new();
            for reply in self.pool.race(request, wait) {
                let gateway = reply.gateway.base().to_owned();
                match self.examine(reply, &check) {
                    Ok(answer) => {
                        self.pool.prefer(&gateway);
                        return Ok(answer);
                    }
                    Err(Fault::Stop(error)) => return Err(error),
                    Err(fault) => faults.push((gateway, fault)),
                }
            }

            if attempts == ATTEMPTS || !faults.iter().any(|(_, fault)| fault.may_pass()) {
                return Err(no_answer(faults).into());
            }
            attempts += 1;
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Decodes and checks a reply, and warns if it is false.
    fn examine<A: DeserializeOwned, T>(
        &self,
        reply: Reply,
        check: impl Fn(&ApiClient, A) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let checked = decode(reply.body).and_then(|answer| check(&reply.gateway, answer));
        if let Err(Fault::Invalid(reason)) = &checked {
            let gateway = reply.gateway.base();
            self.warn(format!("ignored a false answer of {gateway}: {reason}"));
        }
        checked
    }

    /// Returns a gateway's answer or refusal as it is. The caller marks what it uses of it.
    fn claim<A: DeserializeOwned>(
        &self,
        request: &Request,
        wait: Duration,
    ) -> Result<A, ClientError> {
        self.ask(request, wait, |_, answer| Ok(answer))
            .map_err(as_refusal)
    }

    fn mark_unproved(&self, what: &str) {
        self.assurance.lock().unproved.insert(what.to_owned());
    }

    fn warn(&self, warning: String) {
        self.assurance.lock().warnings.insert(warning);
    }
}

impl std::fmt::Debug for LightClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("LightClient")
    }
}

impl Fault {
    fn invalid(error: impl ToString) -> Self {
        Self::Invalid(error.to_string())
    }

    /// Returns whether an honest gateway can have this fault for a moment.
    const fn may_pass(&self) -> bool {
        match self {
            Self::Refused(problem) => matches!(problem.status, 429 | 503),
            Self::Older(_) => true,
            Self::Unreachable(_) | Self::Invalid(_) | Self::Stop(_) => false,
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Unreachable(reason) | Self::Older(reason) | Self::Invalid(reason) => {
                reason.clone()
            }
            Self::Refused(problem) => problem.detail.clone(),
            Self::Stop(error) => error.to_string(),
        }
    }
}

fn decode<A: DeserializeOwned>(body: Result<Vec<u8>, ClientError>) -> Result<A, Fault> {
    match body {
        Ok(bytes) => parse_untrusted(&bytes).map_err(Fault::invalid),
        Err(ClientError::Refused(problem)) => Err(Fault::Refused(problem)),
        Err(ClientError::Unreachable { reason, .. } | ClientError::Unexpected { reason, .. }) => {
            Err(Fault::Unreachable(reason))
        }
        Err(error) => Err(Fault::Stop(error)),
    }
}

fn no_answer(faults: Vec<(String, Fault)>) -> GatewayError {
    let described: Vec<String> = faults
        .iter()
        .map(|(gateway, fault)| format!("{gateway}: {}", fault.describe()))
        .collect();
    let refusal = faults.into_iter().find_map(|(_, fault)| match fault {
        Fault::Refused(problem) => Some(Box::new(problem)),
        _ => None,
    });
    GatewayError::NoAnswer {
        faults: described.join("; "),
        refusal,
    }
}

/// Reports a gateway's error response as a node's. Use it only where no caller takes that as proof.
fn as_refusal(error: ClientError) -> ClientError {
    match error {
        ClientError::Gateway(GatewayError::NoAnswer {
            refusal: Some(problem),
            ..
        }) => ClientError::Refused(*problem),
        other => other,
    }
}
