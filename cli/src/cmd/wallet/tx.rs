//! `mesh30k wallet tx`: shows, signs and submits the transaction files that `--offline` and the
//! dashboard create.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mesh30k_client::transaction_file::{FILE_BYTES_MAX, Fate, FileError, TransactionFile};
use mesh30k_client::wallet::{FINAL_TIMEOUT, WalletError};
use mesh30k_home::keys::keystore::KeyKind;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{or_dash, sentence};
use mesh30k_text::CommandLine;
use serde_json::{Value, json};

use crate::cmd::freeze;
use crate::confirm::is_confirmed;
use crate::exit::{RefusedError, UsageError};
use crate::files::replace;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Show, sign and submit transaction files.
#[derive(Subcommand)]
pub(crate) enum Tx {
    /// Show a file's transaction and signatures and, if a node is reachable, what has happened to
    /// it.
    #[command(after_help = "Example: mesh30k wallet tx show payment.json")]
    Show {
        /// File written by --offline or by the dashboard.
        file: PathBuf,
    },
    /// Add your signature to a file; this needs no network and sends nothing.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet tx sign payment.json\n  \
        mesh30k wallet tx sign freeze.json --key ben --yes")]
    Sign(SignArgs),
    /// Submit a file that has all its signatures, and wait until the transaction is final.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet tx submit payment.json\n  \
        mesh30k wallet tx submit freeze-ana.json freeze-ben.json")]
    Submit {
        /// File signed with `wallet tx sign`.
        file: PathBuf,
        /// Copies of it that others have signed; their signatures are merged.
        copies: Vec<PathBuf>,
    },
}

/// Arguments of `mesh30k wallet tx sign`.
#[derive(Args)]
pub(crate) struct SignArgs {
    /// File written by --offline or by the dashboard; it is updated in place.
    file: PathBuf,
    /// Key to sign with
    /// [default: the stored key that the transaction needs, or else the key `node`]
    #[arg(long)]
    key: Option<String>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

impl Tx {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Show { file } => show(session, &file),
            Self::Sign(args) => sign(session, &args),
            Self::Submit { file, copies } => submit(session, &file, &copies),
        }
    }
}

fn read(path: &Path) -> Result<TransactionFile> {
    TransactionFile::parse(&mesh30k_text::read(path, FILE_BYTES_MAX)?)
        .with_context(|| path.display().to_string())
}

/// Asks a node for the transaction's state, and updates the file's signers if it is still open.
fn ask_node(session: &Session, file: &mut TransactionFile) -> Result<Fate> {
    let client = session.client()?;
    let fate = file.fate(&client)?;
    if matches!(fate, Fate::Open | Fate::Waiting { .. }) {
        file.refresh_signers(&client)?;
    }
    Ok(fate)
}

/// Like [`ask_node`], but only prints a note and returns `None` if no node can answer.
fn ask_any_node(session: &Session, file: &mut TransactionFile) -> Option<Fate> {
    let unchecked = |error: &anyhow::Error| {
        note("No node was available to check whether this transaction can still be executed.");
        if session.api().is_some() {
            note(format_args!("  {}", sentence(error)));
        }
    };
    ask_node(session, file).inspect_err(unchecked).ok()
}

/// Describes everything that a signature approves.
fn description(session: &Session, file: &TransactionFile) -> Vec<String> {
    let tx = file.transaction();
    let name = Some(session.names().of(&tx.account)).filter(|name| *name != tx.account.to_string());

    let mut lines = file.describe();
    if !tx.op.needs_operators() {
        lines.extend([
            format!(
                "account      {}{}",
                tx.account,
                name.map(|name| format!(" ({name})")).unwrap_or_default()
            ),
            format!(
                "fee          at most {}, paid by this account",
                tx.fee_limit
            ),
        ]);
    }

    lines.extend([
        format!("nonce        {}", tx.nonce),
        format!("valid until  {}", file.deadline()),
        format!("chain        {}", tx.chain),
        format!("genesis      {}", tx.genesis),
        format!("id           {}", tx.id()),
    ]);
    lines.extend(
        file.signed()
            .signatures
            .iter()
            .map(|keyed| format!("signed by    {}", keyed.key)),
    );
    lines
}

fn summary(file: &TransactionFile, fate: Option<&Fate>) -> Value {
    json!({
        "id": file.transaction().id(),
        "transaction": file.transaction(),
        "signed_by": file.signed().signatures.iter().map(|keyed| keyed.key).collect::<Vec<_>>(),
        "missing_signatures": file.missing(),
        "state": fate.map(Fate::code),
    })
}

fn show(session: &Session, path: &Path) -> Result<Output> {
    let mut file = read(path)?;
    let fate = ask_any_node(session, &mut file);
    let mut out = Output::new(&summary(&file, fate.as_ref()));
    out.lines(description(session, &file));
    out.line(format!("signatures   {} missing", file.missing()));
    if let Some(fate) = &fate {
        out.line(format!("state        {fate}"));
    }
    Ok(out)
}

fn sign(session: &Session, args: &SignArgs) -> Result<Output> {
    let path = &args.file;
    let mut file = read(&args.file)?;
    let fate = ask_any_node(session, &mut file);
    for line in description(session, &file) {
        note(line);
    }
    if let Some(fate) = fate.clone() {
        fate.check_is_signable()?;
    }

    let name = match &args.key {
        Some(name) => name.clone(),
        None => needed_key(session, &file)?,
    };
    let now = if fate.is_some() {
        session.now()?
    } else {
        TimeMs(wall_ms())
    };
    file.check_signer(&session.public(&name)?, now)?;

    let question = format!("Sign this transaction with key {name}?");
    ensure!(
        args.yes || is_confirmed(&question)?,
        "nothing was signed; answer y, or add --yes"
    );
    file.sign(&session.unlock(&name)?)?;
    replace(path, &file.text())?;
    session.remember_file(&file, path);

    let mut out = Output::new(&summary(&file, fate.as_ref()));
    out.line(file.progress());
    let next = if file.missing() == 0 {
        "mesh30k wallet tx submit"
    } else {
        "mesh30k wallet tx sign"
    };
    out.hint(format_args!("Next: {}", CommandLine::new(next).path(path)));
    Ok(out)
}

/// Returns the name of the only stored key that can add a signature. Prefers keys that have not
/// signed yet.
fn needed_key(session: &Session, file: &TransactionFile) -> Result<String> {
    let mut keys = session.keystore()?.list()?;
    keys.retain(|entry| matches!(entry.kind, KeyKind::Encrypted | KeyKind::SshAgent));
    keys.retain(|entry| entry.policy.keys.iter().any(|key| file.accepts(key)));
    let any = match keys.first() {
        Some(entry) => entry.name.to_string(),
        None => NODE_KEY.to_owned(),
    };

    keys.retain(|entry| !entry.policy.keys.iter().any(|key| file.is_signed_by(key)));
    match keys
        .iter()
        .map(|entry| entry.name.as_str())
        .collect::<Vec<_>>()
        .as_slice()
    {
        [] => Ok(any),
        [name] => Ok((*name).to_owned()),
        names => Err(UsageError(format!(
            "several keys can sign ({}); select one with --key",
            names.join(", ")
        ))
        .into()),
    }
}

fn submit(session: &Session, path: &Path, copies: &[PathBuf]) -> Result<Output> {
    let mut file = read(path)?;
    for copy in copies {
        file.merge(&read(copy)?)
            .with_context(|| copy.display().to_string())?;
    }
    let fate = ask_node(session, &mut file)?;
    ensure!(
        matches!(fate, Fate::Open | Fate::Pending),
        FileError::Closed(fate)
    );

    let missing = file.missing();
    let sign = CommandLine::new("mesh30k wallet tx sign").path(path);
    ensure!(
        missing == 0,
        RefusedError(format!("{missing} more must sign first, with `{sign}`"))
    );

    if session.is_dry_run() {
        return session.dry_run(&file);
    }

    let client = session.client()?;
    if fate == Fate::Open {
        client.submit(file.signed())?;
    }
    let tx = file.transaction();
    let row = match client.wait_final(tx.id(), FINAL_TIMEOUT) {
        Err(WalletError::NotFinal { id, .. }) if tx.op.needs_operators() => {
            return Ok(freeze::report(
                &client,
                tx.op.name(),
                client.transaction(&id)?,
            ));
        }
        row => row?,
    };

    let mut out = Output::new(&row);
    out.line(format!(
        "{}: final in block {}, id {}",
        row.outcome.unwrap_or_default(),
        or_dash(row.height),
        row.id
    ));
    Ok(out)
}
