//! Errors from reading and verifying a network file.

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::state_receipt::StateReceiptError;
use mesh30k_ledger::types::{Hash, Height, TimeMs};

/// An invalid or unusable network file.
#[derive(Debug, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message explains its fields"
)]
pub enum NetworkFileError {
    #[error(transparent)]
    Read(#[from] mesh30k_text::ReadError),
    #[error("the network file exceeds the limit of {limit} {what}")]
    TooMany { what: &'static str, limit: usize },
    #[error("this is not a valid network file ({0}); fetch it again from the network's operators")]
    Syntax(#[from] serde_json::Error),
    #[error(
        "the network file has format {found}, but this program reads format {known}; install a \
         newer mesh30k"
    )]
    Format { found: u64, known: u64 },
    #[error(
        "the network runs protocol version {needed}, but this program supports only up to \
         {spoken}; install a newer mesh30k"
    )]
    Protocol { needed: u64, spoken: u64 },
    #[error(
        "the network file was modified: it declares genesis {} but contains {}; fetch it again \
         from the network's operators",
        named.short(), found.short()
    )]
    GenesisHash { found: Hash, named: Hash },
    #[error(
        "the network file is forged, or was changed after it was signed; fetch it again from the \
         network's operators"
    )]
    Forged,
    #[error(
        "the network file does not prove who its operators are; fetch it again from the network's \
         operators"
    )]
    UnprovenOperators(#[source] Box<StateReceiptError>),
    #[error(
        "the network file is signed by the operators of block {found}, but the known edition is \
         signed by those of block {known}; fetch a file from the current operators"
    )]
    EarlierOperators { found: Height, known: Height },
    #[error(
        "the network file has {found} of the {threshold} signatures it needs; operators sign it \
         with `mesh30k network sign`"
    )]
    TooFewSignatures { found: usize, threshold: u8 },
    #[error(
        "key {0} is not an operator key of this network; `mesh30k network show` lists the \
         operators, and `mesh30k network renew` updates them after a vote"
    )]
    NoOperator(PublicKey),
    #[error(
        "the network file expired at {at} (this machine's time is {now}); fetch a newer file, or \
         correct the clock"
    )]
    Expired { at: TimeMs, now: TimeMs },
    #[error(
        "the network starts at {at} (this machine's time is {now}); try again then, or correct the \
         clock"
    )]
    NotStarted { at: TimeMs, now: TimeMs },
    #[error("the network ended at {at}; {}", what_next(successor.as_deref()))]
    Ended {
        at: TimeMs,
        successor: Option<String>,
    },
    #[error(
        "the network file belongs to another network (fingerprint {found}) than this node \
         ({known}); choose a different directory with --dir"
    )]
    Foreign { found: String, known: String },
    #[error(
        "the network file is edition {found}, but this node already has edition {known}; fetch a \
         later edition"
    )]
    Superseded { found: u64, known: u64 },
}

fn what_next(successor: Option<&str>) -> String {
    match successor {
        Some(successor) => format!("its successor is at {successor}"),
        None => "ask its operators whether there is a successor".to_owned(),
    }
}
