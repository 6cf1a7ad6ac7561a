//! `mesh30k wallet prove` and `mesh30k wallet verify`: receipts and state proofs that can be
//! verified offline, without trusting a node.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state_receipt::{MAX_KEY_BYTES, StateReceipt};
use mesh30k_ledger::types::{AccountId, ChainId, Epoch, Height, NodeId, TimeMs, TxId, Uftns};
use mesh30k_ledger::validator_set_change::signers;
use mesh30k_ledger::{export, query};
use mesh30k_text::CommandLine;
use mesh30k_types::json::parse_untrusted;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::exit::UsageError;
use crate::files::create;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Maximum file size: four times the largest possible receipt.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Arguments of `mesh30k wallet prove`.
#[derive(Args)]
pub(crate) struct ProofRequest {
    /// An address (ftns1...), node:N, a key name or a member name.
    #[arg(default_value = NODE_KEY)]
    account: String,
    /// Prove the value of a raw state key instead. Give it in hexadecimal, as written by
    /// `node export`.
    #[arg(long, value_name = "HEX", conflicts_with = "account")]
    state_key: Option<String>,
    /// Output file, which must not exist yet.
    #[arg(long, short, value_name = "FILE")]
    out: PathBuf,
}

/// Details of the block in a verified proof.
#[derive(Serialize)]
struct ProvenBlock {
    chain: ChainId,
    height: Height,
    time: TimeMs,
    epoch: Epoch,
    certified_by: Vec<NodeId>,
    validators: Vec<NodeId>,
    validator_set_changes: usize,
    kept_by_operators: bool,
}

/// The result of verifying a receipt.
#[derive(Serialize)]
struct ProvenTransaction {
    id: TxId,
    is_executed: bool,
    rejection: Option<String>,
    #[serde(flatten)]
    block: ProvenBlock,
}

/// The result of verifying a state proof.
#[derive(Serialize)]
struct ProvenKey {
    key: String,
    account: Option<AccountId>,
    exists: bool,
    balance_uftns: Option<Uftns>,
    kind: Option<&'static str>,
    record: Option<Value>,
    #[serde(flatten)]
    block: ProvenBlock,
}

impl ProofRequest {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let (proof, key) = match (&self.account, &self.state_key) {
            (_, Some(hex)) => {
                let key = hex::decode(hex).map_err(|error| {
                    UsageError(format!("--state-key is not hexadecimal: {error}"))
                })?;
                if key.is_empty() || key.len() > MAX_KEY_BYTES {
                    let found = key.len();
                    return Err(UsageError(format!(
                        "--state-key has {found} bytes, but must have 1 to {MAX_KEY_BYTES}"
                    ))
                    .into());
                }
                (routes::KEY_PROOF.at(&hex::encode(&key)), key)
            }
            (account, None) => {
                let account = session.account(account)?;
                (
                    routes::ACCOUNT_PROOF.at(&account),
                    query::account_key(&account),
                )
            }
        };

        let receipt = session.client()?.call(proof)?;
        ensure!(
            receipt.key == key,
            "the node returned a proof for a different key than requested"
        );

        create(&self.out, &serde_json::to_string_pretty(&receipt)?)?;
        let mut out = Output::new(&receipt);
        out.line(format!(
            "proof of the state after block {} written to {}",
            height(&receipt),
            self.out.display()
        ));
        out.line(format!(
            "verify it with: {} --genesis genesis.json",
            CommandLine::new("mesh30k wallet verify").path(&self.out)
        ));
        Ok(out)
    }
}

const fn height(receipt: &StateReceipt) -> Height {
    receipt.finality.header.height
}

/// Verifies a file that holds either a receipt or a state proof.
pub(crate) fn verify(file: &Path, genesis: &Path) -> Result<Output> {
    let genesis: Genesis = read_json(genesis)?;
    let text = mesh30k_text::read(file, FILE_BYTES_MAX)?;
    let value: Value = parse(file, &text)?;

    let has = |field: &str| value.get(field).is_some();
    match (has("transaction"), has("state_proof")) {
        (true, false) => verify_receipt(&parse(file, &text)?, &genesis),
        (false, true) => verify_state(&parse(file, &text)?, &genesis),
        _ => bail!(
            "{} is neither a receipt (`mesh30k wallet receipt`) nor a state proof \
             (`mesh30k wallet prove`)",
            file.display()
        ),
    }
}

fn verify_receipt(receipt: &Receipt, genesis: &Genesis) -> Result<Output> {
    receipt.verify(genesis).context("the receipt is invalid")?;

    let proven = ProvenTransaction {
        id: receipt.id(),
        is_executed: receipt.outcome.is_executed(),
        rejection: receipt.outcome.rejection().map(ToString::to_string),
        block: ProvenBlock::of(&receipt.finality, genesis)?,
    };

    let mut out = Output::new(&proven);
    out.line(format!(
        "valid: transaction {} is final in block {} of chain {} and was {}",
        proven.id,
        proven.block.height,
        proven.block.chain,
        match &proven.rejection {
            Some(why) => format!("rejected: {why}"),
            None => "executed".to_owned(),
        }
    ));
    proven.block.write(&mut out);
    Ok(out)
}

fn verify_state(receipt: &StateReceipt, genesis: &Genesis) -> Result<Output> {
    let invalid = "the state proof is invalid";
    let value = receipt.verify(genesis).context(invalid)?;

    let account = receipt.account_id();
    let balance = match account {
        Some(_) => receipt
            .verify_account(genesis)
            .context(invalid)?
            .map(|account| account.balance),
        None => None,
    };
    let (kind, record) = value
        .and_then(|value| export::record(&receipt.key, value))
        .unzip();

    let proven = ProvenKey {
        key: hex::encode(&receipt.key),
        account,
        exists: value.is_some(),
        balance_uftns: balance,
        kind,
        record,
        block: ProvenBlock::of(&receipt.finality, genesis)?,
    };

    let mut out = Output::new(&proven);
    let height = proven.block.height;
    let chain = proven.block.chain;
    let after = format!("after block {height} of chain {chain}");
    match (proven.account, proven.balance_uftns, value) {
        (Some(account), Some(balance), _) => {
            out.line(format!("valid: account {account} holds {balance} {after}"))
        }
        (Some(account), None, _) => {
            out.line(format!("valid: account {account} does not exist {after}"))
        }
        (None, _, None) => out.line(format!("valid: key {} has no value {after}", proven.key)),
        (None, _, Some(value)) => {
            let kind = proven.kind.unwrap_or("record");
            out.line(format!(
                "valid: key {} holds a {kind} of {} bytes {after}",
                proven.key,
                value.len()
            ));
            match &proven.record {
                Some(record) => out.line(record),
                None => out.line(hex::encode(value)),
            }
        }
    }

    proven.block.write(&mut out);
    Ok(out)
}

impl ProvenBlock {
    /// Extracts the block details from a finality proof. The caller must have verified the proof.
    fn of(finality: &FinalityProof, genesis: &Genesis) -> Result<Self> {
        let authority = Authority::led_by(genesis, &finality.validator_set_changes)?;
        let header = &finality.header;
        let certificate = &finality.certificate;
        Ok(Self {
            chain: genesis.chain,
            height: header.height,
            time: header.time,
            epoch: certificate.epoch,
            certified_by: signers(certificate),
            validators: authority
                .validators()
                .0
                .iter()
                .map(|seat| seat.node)
                .collect(),
            validator_set_changes: finality.validator_set_changes.len(),
            kept_by_operators: authority.place() != (certificate.epoch, certificate.round),
        })
    }

    fn write(&self, out: &mut Output) {
        let names = |nodes: &[NodeId]| {
            nodes
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };

        out.line(format!("block time {}", self.time));
        if self.kept_by_operators {
            out.line(format!(
                "signed by nodes {} of the old validators, fewer than a quorum; retained by the \
                 operators' recovery command",
                names(&self.certified_by)
            ));
        } else {
            let signed = names(&self.certified_by);
            let all = names(&self.validators);
            out.line(format!(
                "certified by nodes {signed} of validators {all} (epoch {})",
                self.epoch
            ));
        }

        if self.validator_set_changes > 0 {
            let times = if self.validator_set_changes == 1 {
                "once"
            } else {
                &format!("{} times", self.validator_set_changes)
            };
            out.line(format!(
                "validators changed {times} since the genesis, through governance or operator \
                 recovery"
            ));
        }
    }
}

/// Reads and parses a JSON file.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    parse(path, &mesh30k_text::read(path, FILE_BYTES_MAX)?)
}

fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T> {
    parse_untrusted(text.as_bytes())
        .with_context(|| format!("{} is not in the expected format", path.display()))
}
