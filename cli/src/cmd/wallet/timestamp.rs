//! `mesh30k wallet timestamp`: timestamps a file by recording its hash on the ledger, and stores the proof next to the
//! file.

use std::path::{Path, PathBuf};

use crate::content::hash_file;
use crate::render::Output;
use crate::units::utc;
use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::{AccountId, Hash, Height, TimeMs, TxId, Uftns};
use serde::Serialize;

use super::proof;
use crate::exit::{RefusedError, UsageError};
use crate::files::create;
use crate::output::note;
use crate::session::{NODE_KEY, Session};

/// Prefix of the hash in the transaction's memo.
const MEMO_PREFIX: &str = "file blake3:";
/// File name suffix of the proof.
const PROOF_SUFFIX: &str = "anchor.json";

/// Arguments of `mesh30k wallet timestamp`.
#[derive(Args)]
pub(crate) struct TimestampArgs {
    /// File to timestamp; only its hash leaves this machine.
    file: PathBuf,
    /// Check the file against its proof instead of submitting a transaction.
    #[arg(long, conflicts_with_all = ["dry_run", "offline"])]
    check: bool,
    /// Key that signs and pays the fee.
    #[arg(long, default_value = NODE_KEY, conflicts_with = "check")]
    key: String,
    /// Path of the proof [default: the file's path followed by .anchor.json]
    #[arg(long, value_name = "FILE")]
    proof_file: Option<PathBuf>,
    /// Genesis file, so that --check works offline without trusting a node.
    #[arg(long, value_name = "FILE", requires = "check")]
    genesis: Option<PathBuf>,
}

/// The details of a file timestamp, taken from its proof.
#[derive(Serialize)]
struct FileTimestamp {
    file: PathBuf,
    hash: Hash,
    account: AccountId,
    height: Height,
    time: TimeMs,
    id: TxId,
    proof: PathBuf,
}

pub(super) fn anchor(session: &Session, args: &TimestampArgs) -> Result<Output> {
    let file = &args.file;
    let proof = args.proof_file.clone().unwrap_or_else(|| {
        let mut name = file.clone().into_os_string();
        name.push(format!(".{PROOF_SUFFIX}"));
        name.into()
    });
    let hash = hash_file(file).with_context(|| format!("cannot read {}", file.display()))?;
    if args.check {
        return check(session, file, hash, args.genesis.as_deref(), proof);
    }
    write(session, file, hash, &args.key, proof)
}

fn memo(hash: &Hash) -> String {
    format!("{MEMO_PREFIX}{hash}")
}

fn write(session: &Session, file: &Path, hash: Hash, key: &str, proof: PathBuf) -> Result<Output> {
    if proof.exists() {
        return Err(UsageError(format!(
            "{} already exists; verify it with --check, or choose another file with --proof-file",
            proof.display()
        ))
        .into());
    }
    // A transfer to the sender's own account costs only the fee.
    let transfer = Transfer { to: session.sender(key)?.0, amount: Uftns(1), memo: memo(&hash) };
    let Some(row) = session.submit(key, Operation::Transfer(transfer))? else {
        if session.is_offline() {
            note(format_args!("Afterwards, save the proof: mesh30k wallet receipt ID > {}", proof.display()));
        }
        return Ok(Output::empty());
    };
    let again = || format!("the hash is on the ledger; fetch the proof with `mesh30k wallet receipt {}`", row.id);
    let receipt: Receipt = session.client()?.receipt(&row.id).with_context(again)?;
    create(&proof, &(serde_json::to_string(&receipt)? + "\n")).with_context(again)?;
    let done = anchored(file, hash, &receipt, proof);
    let mut out = Output::new(&done);
    out.line(format!("{} is timestamped: final in block {}, {}", file.display(), done.height, utc(done.time)));
    out.line(format!("  hash   {hash}"));
    out.line(format!("  proof  {}; keep it with the file", done.proof.display()));
    Ok(out)
}

fn anchored(file: &Path, hash: Hash, receipt: &Receipt, proof: PathBuf) -> FileTimestamp {
    FileTimestamp {
        file: file.to_owned(),
        hash,
        account: receipt.transaction.tx.account,
        height: receipt.finality.header.height,
        time: receipt.finality.header.time,
        id: receipt.id(),
        proof,
    }
}

/// Returns the reason why `receipt` is not a valid timestamp for `hash`, or `None` if it is valid.
fn fault(receipt: &Receipt, genesis: &Genesis, hash: &Hash) -> Option<String> {
    if let Err(error) = receipt.verify(genesis) {
        return Some(format!("the proof is invalid: {error}"));
    }
    let said = match &receipt.transaction.tx.op {
        Operation::Transfer(transfer) => transfer.memo.strip_prefix(MEMO_PREFIX),
        _ => None,
    };
    match said {
        None => Some("the receipt is not a file timestamp".to_owned()),
        Some(_) if !receipt.outcome.is_executed() => Some("its transaction was rejected".to_owned()),
        Some(said) if said == hash.to_string() => None,
        Some(said) => Some(format!("the file was changed: its hash is {hash}, but the ledger has {said}")),
    }
}

fn check(session: &Session, file: &Path, hash: Hash, genesis: Option<&Path>, proof: PathBuf) -> Result<Output> {
    let receipt: Receipt = proof::read_json(&proof)?;
    let genesis = match genesis {
        Some(path) => proof::read_json(path)?,
        None => session.client()?.genesis()?,
    };
    if let Some(fault) = fault(&receipt, &genesis, &hash) {
        return Err(RefusedError(format!("{} is not proven by {}: {fault}", file.display(), proof.display())).into());
    }
    let done = anchored(file, hash, &receipt, proof);
    let mut out = Output::new(&done);
    out.line(format!("{} is unchanged since {}", file.display(), utc(done.time)));
    out.line(format!("  timestamped by {} in block {} of chain {}", done.account, done.height, genesis.chain));
    out.line(format!("  hash {hash}, transaction {}", done.id));
    Ok(out)
}
