//! Why a network file is refused.

use std::path::PathBuf;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Hash, TimeMs};

/// A network file that can't be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant says in its sentence what its fields are")]
pub enum NetworkFileError {
    #[error("the network file {path} can't be read")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the network file has more than {limit} {what}, which no program takes")]
    TooMany { what: &'static str, limit: usize },
    #[error("this is no network file ({0}); fetch it again from the network's operators")]
    Syntax(#[from] serde_json::Error),
    #[error("the network file has format {found}, this program reads format {known}; install a newer mesh30k")]
    Format { found: u64, known: u64 },
    #[error("the network runs protocol version {needed}, this program speaks up to {spoken}; install a newer mesh30k")]
    Protocol { needed: u64, spoken: u64 },
    #[error(
        "the network file names genesis {} but holds {}: it was changed; fetch it again from the network's operators",
        named.short(), found.short()
    )]
    GenesisHash { found: Hash, named: Hash },
    #[error(
        "the network file is forged, or was changed after it was signed; fetch it again from the network's operators"
    )]
    Forged,
    #[error(
        "the network file has {found} of the {threshold} signatures it needs; its operators add theirs with `mesh30k network sign`"
    )]
    TooFewSignatures { found: usize, threshold: u8 },
    #[error("key {0} is not of an operator of this network; `mesh30k network show` lists those")]
    NoOperator(PublicKey),
    #[error("the network file expired at {at} and this machine says {now}; fetch a newer file, or set the clock")]
    Expired { at: TimeMs, now: TimeMs },
    #[error("the network starts at {at} and this machine says {now}; come back then, or set the clock")]
    NotStarted { at: TimeMs, now: TimeMs },
    #[error("the network ended at {at}; {}", what_next(successor.as_deref()))]
    Ended { at: TimeMs, successor: Option<String> },
    #[error(
        "the network file is of another network (fingerprint {found}) than this node ({known}); choose another folder with --dir"
    )]
    Foreign { found: String, known: String },
    #[error("the network file is edition {found}, and edition {known} is known here already; fetch a later one")]
    Superseded { found: u64, known: u64 },
}

fn what_next(successor: Option<&str>) -> String {
    successor.map_or_else(
        || "ask its operators whether another follows".to_owned(),
        |successor| format!("its successor is at {successor}"),
    )
}
