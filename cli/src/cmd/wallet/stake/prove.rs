//! `mesh30k wallet stake prove`: submits evidence of double signing (two votes or two blocks at one
//! height) to slash a validator.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_chain::offences::offences;
use mesh30k_ledger::finality::{SignedMessageKind, SigningSlot};
use mesh30k_ledger::operation::{Operation, ProveEquivocation};
use mesh30k_terminal::{or_dash, sentence};

use crate::exit::UsageError;
use crate::output::note;
use crate::render::{Output, emit_line};
use crate::session::{NODE_KEY, Session};

/// Maximum file size, enough for a halt report with all its evidence.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Arguments of `mesh30k wallet stake prove`.
#[derive(Args)]
pub(crate) struct ProveArgs {
    /// Evidence: the `halted.json` of a halted node, or two signed votes or headers as
    /// {"first":VOTE,"second":VOTE}.
    file: PathBuf,
    /// Key to sign with; its account receives the reward.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

pub(super) fn prove(session: &Session, args: &ProveArgs) -> Result<Output> {
    let proven = offences(mesh30k_text::read(&args.file, FILE_BYTES_MAX)?.as_bytes());
    let proven = proven.map_err(|error| {
        UsageError(format!(
            "{}: {}",
            args.file.display(),
            sentence(&error.into())
        ))
    })?;
    ensure!(
        proven.len() <= 1 || !session.is_offline(),
        UsageError(format!(
            "--offline writes one transaction, but the evidence proves {} offences",
            proven.len()
        ))
    );

    let count = proven.len();
    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for offence in proven {
        let description = describe_offence(&offence.place());
        match session.submit(
            &args.key,
            Operation::ProveEquivocation(ProveEquivocation(Box::new(offence))),
        ) {
            Ok(None) => {}
            Ok(Some(row)) => {
                let outcome = row.outcome.clone().unwrap_or_default();
                emit_line(format!(
                    "{description}: {outcome}; final in block {}",
                    or_dash(row.height)
                ));
                rows.push(row);
            }
            // Continue after an error. One offence may already have been slashed, and the others
            // should still be submitted.
            Err(error) => failures.push(error.context(description)),
        }
    }

    if failures.len() == count && count > 0 {
        return Err(failures.swap_remove(0));
    }
    for failure in &failures {
        note(sentence(failure));
    }
    Ok(if rows.is_empty() {
        Output::empty()
    } else {
        Output::new(&rows)
    })
}

fn describe_offence(place: &SigningSlot) -> String {
    let what = match place.part {
        SignedMessageKind::Vote(_) => "votes",
        SignedMessageKind::Header { .. } => "headers",
    };
    format!(
        "node {}, two {what} at height {}",
        place.validator, place.height
    )
}
