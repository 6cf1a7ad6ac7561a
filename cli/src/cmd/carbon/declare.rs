//! `mesh30k carbon region | renewable`: self-declared account properties and their attestation.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::operation::{Attest, Declare, Operation};
use mesh30k_ledger::types::{Hash, Region};

use crate::output::{json, line, percent};
use crate::session::{NODE_KEY, Session};

/// Declare or attest an account's country.
#[derive(Subcommand)]
pub(crate) enum RegionCommand {
    /// Declare your account's country.
    ///
    /// The declaration takes effect once a quorum of reviewers or oracles attests it. A new declaration invalidates
    /// your previously attested country.
    #[command(after_help = "Example: mesh30k carbon region declare KE --evidence \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key alice")]
    Declare {
        /// Country code (ISO 3166 alpha-2).
        region: Region,
        /// Hash of the supporting document, for attesters to check.
        #[arg(long)]
        evidence: Hash,
        /// Key of the account.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Attest an account's declared country (reviewers and oracles only).
    #[command(after_help = "Example: mesh30k carbon region attest alice KE --key keys/account.key")]
    Attest {
        /// An address (ftns1...), node:N, a key name or a member name.
        account: String,
        /// The country that the account declared.
        region: Region,
        /// Key of a reviewer or an oracle.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show an account's attested and pending declarations.
    #[command(after_help = "Example: mesh30k carbon region show alice")]
    Show {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
}

/// Declare or attest a node's share of renewable energy.
#[derive(Subcommand)]
pub(crate) enum RenewableCommand {
    /// Declare your node's share of renewable energy; an increase needs attestation, a decrease applies at once.
    #[command(after_help = "Example: mesh30k carbon renewable declare 700000 --evidence \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key keys/account.key")]
    Declare {
        /// Share of energy from on-site or contracted renewable sources, in parts per million; do not count renewables
        /// in the grid mix.
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
        share_ppm: u32,
        /// Hash of the supporting contract or bill, for attesters to check.
        #[arg(long)]
        evidence: Hash,
        /// Key of the node's account.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Attest a node's declared renewable share (reviewers and oracles only).
    #[command(after_help = "Example: mesh30k carbon renewable attest alice 700000 --key bob")]
    Attest {
        /// An address (ftns1...), node:N, a key name or a member name.
        account: String,
        /// The declared share, in parts per million.
        #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
        share_ppm: u32,
        /// Key of a reviewer or an oracle.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show an account's attested and pending declarations.
    #[command(after_help = "Example: mesh30k carbon renewable show keys/account.key")]
    Show {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
}

impl RegionCommand {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Declare { region, evidence, key } => declare(session, Declaration::Region(region), evidence, &key),
            Self::Attest { account, region, key } => attest(session, &account, Declaration::Region(region), &key),
            Self::Show { account } => show(session, &account),
        }
    }
}

impl RenewableCommand {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Declare { share_ppm, evidence, key } => {
                declare(session, Declaration::RenewablePpm(share_ppm), evidence, &key)
            }
            Self::Attest { account, share_ppm, key } => {
                attest(session, &account, Declaration::RenewablePpm(share_ppm), &key)
            }
            Self::Show { account } => show(session, &account),
        }
    }
}

fn declare(session: &Session, what: Declaration, evidence: Hash, key: &str) -> Result<()> {
    session.done(key, Operation::Declare(Declare { what, evidence }), &format!("{what} declared"))
}

fn attest(session: &Session, account: &str, what: Declaration, key: &str) -> Result<()> {
    let account = session.account(account)?;
    session.done(key, Operation::Attest(Attest { account, what }), &format!("{what} attested"))
}

fn show(session: &Session, account: &str) -> Result<()> {
    let account = session.account(account)?;
    let answer = session.client()?.declarations(&account)?;
    if session.wants_json() {
        return json(&answer);
    }
    let list = if answer.has_access { "in the access list" } else { "not in the access list" };
    line(answer.region.map_or_else(
        || format!("{account}: no region is attested; it pays a premium and gets no discount"),
        |region| format!("{account}: {region} attested, {list}"),
    ));
    if let (Some(node), Some(share)) = (answer.node, answer.renewable_ppm) {
        line(format!("  node {node}: {} of its energy counts as renewable", percent(share)));
    }
    for waiting in &answer.waiting {
        let words = format!("{} of {} attestations", waiting.attested_by.len(), answer.needed);
        line(format!("  pending: {} ({words}; evidence {})", waiting.what, waiting.evidence));
    }
    Ok(())
}
