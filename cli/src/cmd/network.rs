//! `mesh30k network`: adds networks, and creates and renews the signed file of a public one.
//!
//! The founders do not need to meet or share secrets: they exchange only files with public keys and
//! signatures. A test network needs only one founder; `test_network` builds its genesis, and
//! `publisher` serves its file.

mod add;
pub(crate) mod checkpoint;
mod founding;
mod introduction;
mod links;
mod list;
mod page_command;
mod power;
mod show;
pub(crate) mod test_network;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mesh30k_home::config::{NetworkDescription, NetworkFile, NetworkFileError};
use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::types::{ChainId, TimeMs};
use mesh30k_publisher::mirrors;
use mesh30k_publisher::proof::operators_proof;
use mesh30k_runtime::clock::wall_ms;

use self::introduction::{Introduce, Introduction};
use super::launch::LaunchTestNetwork;
use crate::exit::{RefusedError, UsageError};
use crate::files::{create, replace};
use crate::output::note;
use crate::parameter_values;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::web_url::WebUrl;
use crate::when::{DAY_MS, When};

/// Default time for which an edition of the network file is valid.
const EDITION_MS: u64 = 30 * DAY_MS;

/// Add and list networks; create a public one, and renew its file.
#[derive(Subcommand)]
pub(crate) enum Network {
    /// List the networks that you have added, or have a node in.
    #[command(after_help = "Example: mesh30k network list")]
    List,
    /// Create a public test network that you run alone, and run its first node.
    Launch(Box<LaunchTestNetwork>),
    /// Create an introduction file with your public keys, to send to the other founders.
    Introduce(Introduce),
    /// Create the network file of a new network; add the founders afterwards with `network add`.
    #[command(
        after_help = "Example: mesh30k network init harbour-1 --threshold 2 --parameter voting_ms=2d \
            --treasury-limit 20000"
    )]
    Init(Init),
    /// Add a public network, to use it without a node; or add founders to a network file.
    ///
    /// With a name and a URL, wallet, governance and freeze commands then use the network's
    /// gateways, and verify their answers. Repeat the command to add another gateway.
    ///
    /// With a network file and introduction files, it adds their founders and bootstrap nodes.
    #[command(after_help = "Examples:\n  \
        mesh30k network add harbour https://testnet.example.org/\n  \
        mesh30k network add network.json ana.json dan.json")]
    Add {
        /// Your name for the network, or the network file.
        #[arg(value_name = "NAME|FILE")]
        file: PathBuf,
        /// The URL that `join` takes, or files created by `network introduce`.
        #[arg(required = true, value_name = "URL|INTRODUCTION")]
        introductions: Vec<PathBuf>,
    },
    /// Forget a network that you have added; your keys stay.
    #[command(after_help = "Example: mesh30k network remove harbour")]
    Remove {
        /// The name that you gave to `network add`.
        name: String,
    },
    /// Sign a network file as one of its operators.
    #[command(after_help = "Example: mesh30k network sign network.json --key ana")]
    Sign {
        /// The network file.
        file: PathBuf,
        /// Operator key to sign with.
        #[arg(long, default_value = OPERATOR_KEY)]
        key: String,
        /// Do not verify the file's trusted checkpoint against your node's chain.
        #[arg(long)]
        no_node: bool,
    },
    /// Check that a network file is valid and signed, and that no single founder controls the
    /// network.
    #[command(after_help = "Example: mesh30k network check network.json --has dan.json")]
    Check {
        /// The network file.
        file: PathBuf,
        /// Check that the network file includes this introduction file unchanged; can be repeated.
        #[arg(long, value_name = "FILE")]
        has: Vec<PathBuf>,
        /// Check that the network file is a valid successor of this earlier version.
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
    },
    /// Show a network file's contents and signers.
    #[command(after_help = "Example: mesh30k network show network.json")]
    Show {
        /// The network file.
        file: PathBuf,
    },
    /// Create the next edition (version) of a network file, with a new trusted checkpoint and the
    /// current validators as contacts; the current operators must sign it.
    #[command(after_help = "Example: mesh30k network renew network.json --expires +30d")]
    Renew(Renew),
    /// Generate a static public status page for any web server.
    #[command(after_help = "Example: mesh30k network page --out public --network network.json")]
    Page(page_command::Page),
}

#[derive(Args)]
pub(crate) struct Init {
    /// Chain name: a-z, 0-9 and dashes.
    chain: ChainId,
    /// Number of operator signatures required for the network file, freezes and thaws.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=15))]
    threshold: u8,
    /// Set a ledger parameter; can be repeated. For example, `faucet_amount_uftns=0` disables the
    /// faucet.
    #[arg(long = "parameter", value_name = "NAME=VALUE", value_parser = parameter_values::change)]
    parameters: Vec<ParameterChange>,
    /// Output file.
    #[arg(long, short, value_name = "FILE", default_value = "network.json")]
    out: PathBuf,
    #[command(flatten)]
    terms: EditionArgs,
    #[command(flatten)]
    limits: founding::Limits,
}

#[derive(Args)]
pub(crate) struct Renew {
    /// The network file.
    file: PathBuf,
    /// Keep the file's trusted checkpoint, operators, contacts and links instead of querying a node.
    #[arg(long)]
    no_node: bool,
    /// Remove this person's nodes from the bootstrap list; can be repeated.
    #[arg(long, value_name = "NAME")]
    remove: Vec<String>,
    /// Protocol version that nodes must support to join.
    #[arg(long, value_name = "VERSION")]
    protocol: Option<u64>,
    /// URL of the network file of the successor network.
    #[arg(long, value_name = "URL")]
    successor: Option<String>,
    #[command(flatten)]
    terms: EditionArgs,
}

/// Options that can change with each edition (version) of a network file.
#[derive(Args)]
struct EditionArgs {
    /// Expiry time of this edition, such as 2027-03-01T08:00Z or +30d, within 90 days. Nodes cannot
    /// join with an expired file [default: +30d, or the limit for a test network]
    #[arg(long, value_name = "TIME")]
    expires: Option<When>,
    /// Time from which nodes can join [default: unchanged, or immediately for a new network]
    #[arg(long, value_name = "TIME")]
    starts: Option<When>,
    /// Time at which the network shuts down.
    #[arg(long, value_name = "TIME")]
    ends: Option<When>,
    /// Add a link to a web page; can be repeated. An empty URL removes the link.
    #[arg(long = "page", value_name = "NAME=URL", value_parser = pair)]
    pages: Vec<(String, String)>,
}

impl Network {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let now = TimeMs(wall_ms());
        match self {
            Self::List => Ok(list::list(session)),
            Self::Launch(launch) => launch.run(session),
            Self::Introduce(introduce) => introduce.run(session),
            Self::Page(page) => page.run(session),
            Self::Init(init) => init.run(now),
            Self::Add {
                file,
                introductions,
            } => match only_url(&introductions)? {
                Some(url) => add::add(session, &file.to_string_lossy(), url, now),
                None => add_founders(&file, &introductions),
            },
            Self::Remove { name } => add::remove(&name),
            Self::Sign { file, key, no_node } => sign(session, &file, &key, no_node),
            Self::Check { file, has, after } => check(&file, &has, after.as_deref(), now),
            Self::Show { file } => Ok(show::whole(&NetworkFile::read(&file)?)),
            Self::Renew(renew) => edit(&renew.file, |network, contacts| {
                renew.apply(session, network, contacts, now)
            }),
        }
    }
}

/// Returns the argument if there is just one, and it is a URL. No introduction file is one.
fn only_url(arguments: &[PathBuf]) -> Result<Option<&str>> {
    let [argument] = arguments else {
        return Ok(None);
    };
    let text = argument.to_str().unwrap_or_default();
    Ok(WebUrl::parse(text)?.map(|_| text))
}

fn add_founders(file: &Path, introductions: &[PathBuf]) -> Result<Output> {
    ensure!(
        file.exists(),
        UsageError(format!(
            "there is no file {}; to add a network, give a name and then its URL, which starts \
             with http:// or https://",
            file.display()
        ))
    );
    edit(file, |network, _| {
        for path in introductions {
            let added = founding::add(network, &Introduction::read(path)?);
            added.with_context(|| format!("cannot add {}", path.display()))?;
        }
        Ok(())
    })
}

impl Init {
    fn run(self, now: TimeMs) -> Result<Output> {
        let mut network = founding::begin(
            self.chain,
            now,
            self.threshold,
            &self.parameters,
            &self.limits,
        )?;
        self.terms.apply(&mut network, now)?;
        let file = NetworkFile::new(network)?;
        create(&self.out, &file.to_json())?;
        Ok(show::progress(&file, &self.out))
    }
}

impl Renew {
    fn apply(
        &self,
        session: &Session,
        network: &mut NetworkDescription,
        contacts: &mut Vec<String>,
        now: TimeMs,
    ) -> Result<()> {
        for name in &self.remove {
            let is_there = network.bootstrap.iter().any(|node| node.name == *name);
            ensure!(
                is_there,
                UsageError(format!(
                    "{name} has no bootstrap node; `mesh30k network show` lists the bootstrap nodes"
                ))
            );
            network.bootstrap.retain(|node| node.name != *name);
        }

        network.protocol = self.protocol.unwrap_or(network.protocol);
        network.successor = self.successor.clone().or(network.successor.take());

        if !self.no_node {
            let newest =
                checkpoint::newest(session, &network.genesis).map(|(checkpoint, _)| checkpoint);
            network.checkpoint = Some(newest.context(
                "cannot fetch a new trusted checkpoint (use --no-node to keep the old one)",
            )?);
            network.operators_proof = Some(Box::new(operators_proof(
                &session.client()?,
                &network.genesis,
            )?));

            *contacts = mirrors::contacts(&session.client()?)?;
            let is_link_given = self
                .terms
                .pages
                .iter()
                .any(|(name, _)| name == NetworkFile::JOIN_PAGE);
            if !is_link_given {
                links::repair(network, contacts);
            }
        }

        self.terms.apply(network, now)
    }
}

impl EditionArgs {
    fn apply(&self, network: &mut NetworkDescription, now: TimeMs) -> Result<()> {
        let expires = match (self.expires, network.latest_expiry()) {
            (Some(expires), _) => expires.resolve_at(now),
            // This is what the automatic renewal chooses.
            (None, Some(latest)) if network.genesis.chain.is_test_network() => latest,
            (None, _) => now.plus_ms(EDITION_MS),
        };
        if let Some(starts) = self.starts {
            network.starts = starts.resolve_at(now);
        }

        let usable = network.starts.max(now);
        ensure!(
            expires > usable,
            UsageError(format!(
                "--expires is {expires}; it must be later than {usable}"
            ))
        );
        if let Some(latest) = network.latest_expiry() {
            let reason = "90 days after the genesis or the block that proves the operators";
            ensure!(
                expires <= latest,
                UsageError(format!(
                    "--expires is {expires}; the limit is {latest}, {reason}"
                ))
            );
        }

        network.expires = Some(expires);
        network.ends = self.ends.map(|ends| ends.resolve_at(now)).or(network.ends);
        network.pages.extend(self.pages.iter().cloned());
        network.pages.retain(|_, url| !url.is_empty());
        Ok(())
    }
}

/// Edits a network file and its contacts, and discards its signatures. If it was fully signed,
/// increments its edition number, because it may already be published.
fn edit(
    path: &Path,
    change: impl FnOnce(&mut NetworkDescription, &mut Vec<String>) -> Result<()>,
) -> Result<Output> {
    let before = NetworkFile::read(path)?;
    let mut network = before.description().clone();
    if is_signed(&before)? {
        network.edition = network.edition.saturating_add(1);
    }
    let mut contacts = before.contacts().to_vec();
    change(&mut network, &mut contacts)?;
    let file = NetworkFile::new(network)?.with_contacts(contacts);
    replace(path, &file.to_json())?;
    Ok(show::progress(&file, path))
}

/// Returns whether the file has enough signatures. Fails if the file was modified after signing.
fn is_signed(file: &NetworkFile) -> Result<bool, NetworkFileError> {
    match file.verify_signatures() {
        Err(NetworkFileError::TooFewSignatures { .. }) => Ok(false),
        verdict => verdict.map(|()| true),
    }
}

fn sign(session: &Session, path: &Path, key: &str, no_node: bool) -> Result<Output> {
    let mut file = NetworkFile::read(path)?;
    is_signed(&file)?;
    check_genesis(&file)?;
    if !no_node && let Some(checkpoint) = file.description().checkpoint {
        let confirmed = checkpoint::confirm(session, file.genesis(), &checkpoint);
        confirmed.context(
            "your node cannot confirm the trusted checkpoint (use --no-node to skip this check)",
        )?;
    }
    file.add_signature(session.unlock(key)?.sign(&file.signing_hash())?)?;
    replace(path, &file.to_json())?;
    Ok(show::progress(&file, path))
}

fn check(path: &Path, has: &[PathBuf], after: Option<&Path>, now: TimeMs) -> Result<Output> {
    let file = NetworkFile::read(path)?;
    check_genesis(&file)?;
    for own in has {
        let missing = format!(
            "{} is missing from {} or was modified; do not join this network",
            own.display(),
            path.display()
        );
        ensure!(
            founding::has(file.description(), &Introduction::read(own)?)?,
            RefusedError(missing)
        );
    }

    match file.verify(now) {
        // Only warn about these errors. A network file may be published before the network starts
        // or after it ends.
        Err(closed @ (NetworkFileError::NotStarted { .. } | NetworkFileError::Ended { .. })) => {
            note(closed)
        }
        verdict => verdict?,
    }
    if let Some(earlier) = after {
        file.check_successor_of(&NetworkFile::read(earlier)?)?;
    }

    let mut out = show::progress(&file, path);
    out.line(if power::is_exempt(file.description()) {
        "One party founded this test network. `mesh30k status` shows what it controls now."
    } else {
        "No single founder can freeze the network, pass a vote or stop the chain."
    });
    Ok(out)
}

fn check_genesis(file: &NetworkFile) -> Result<()> {
    power::check(file.description()).map_err(|error| RefusedError(error.to_string()))?;
    file.genesis()
        .initial_changes()
        .context("the genesis is invalid")?;
    Ok(())
}

fn pair(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
