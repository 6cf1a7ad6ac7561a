//! `mesh30k network`: people who don't sit in one room make a public network, and keep its file fresh.

mod checkpoint;
mod founding;
mod introduction;
mod page;
mod power;
mod show;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mesh30k_config::{NetworkDescription, NetworkFile, NetworkFileError};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ChainId, TimeMs};
use mesh30k_runtime::clock::wall_ms;

use self::introduction::{Introduce, Introduction};
use crate::exit::{RefusedError, UsageError};
use crate::files::{create, replace};
use crate::output::{line, note};
use crate::session::Session;
use crate::when::When;

/// Found a public network, and keep its file fresh.
#[derive(Subcommand)]
pub(crate) enum Network {
    /// Make the public file that you hand in; your secret keys stay here.
    #[command(subcommand)]
    Introduce(Introduce),
    /// Begin the file of a new network, with nobody in it yet.
    #[command(after_help = "Example: mesh30k network new harbour-1 --threshold 2 --set voting_ms=172800000")]
    New(New),
    /// Add the files that people handed in.
    #[command(after_help = "Example: mesh30k network add network.json ana.json dan.json")]
    Add {
        /// The network file.
        file: PathBuf,
        /// Made by `network introduce`.
        #[arg(required = true)]
        introductions: Vec<PathBuf>,
    },
    /// Sign a network file as one of its operators.
    #[command(after_help = "Example: mesh30k network sign network.json --key ana")]
    Sign {
        /// The network file.
        file: PathBuf,
        /// The operator key that signs.
        #[arg(long, default_value = "operator")]
        key: String,
        /// Don't compare its checkpoint with your node's chain.
        #[arg(long)]
        offline: bool,
    },
    /// Whether a network file is fit to be published: signed, valid, in no single hand.
    #[command(after_help = "Example: mesh30k network check network.json --has dan.json")]
    Check {
        /// The network file.
        file: PathBuf,
        /// An introduction that must be in it as it was handed in; may be repeated.
        #[arg(long, value_name = "FILE")]
        has: Vec<PathBuf>,
        /// An earlier edition whose place it must be allowed to take.
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
    },
    /// What a network file says, and who has signed it.
    #[command(after_help = "Example: mesh30k network show network.json")]
    Show {
        /// The network file.
        file: PathBuf,
    },
    /// Make the next edition, with a fresh checkpoint from your node; operators sign it anew.
    #[command(after_help = "Example: mesh30k network renew network.json --expires +30d")]
    Renew(Renew),
    /// Write a static page of how the network is, to be put on any web server.
    #[command(after_help = "Example: mesh30k network page --out public --network network.json")]
    Page(page::Page),
}

#[derive(Args)]
pub(crate) struct New {
    /// Name of its chain: a-z, 0-9 and dashes.
    chain: ChainId,
    /// Operators who must sign together: this file, freezes, thaws.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=15))]
    threshold: u8,
    /// A parameter of the ledger; may be repeated.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parameter)]
    parameters: Vec<(Parameter, u64)>,
    /// Where the file is written.
    #[arg(long, value_name = "FILE", default_value = "network.json")]
    out: PathBuf,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Args)]
pub(crate) struct Renew {
    /// The network file.
    file: PathBuf,
    /// Ask no node; the checkpoint stays as it is.
    #[arg(long)]
    offline: bool,
    /// Leave this person's nodes out of the bootstrap list; may be repeated.
    #[arg(long, value_name = "NAME")]
    drop: Vec<String>,
    /// The protocol version that programs must speak by now.
    #[arg(long, value_name = "VERSION")]
    protocol: Option<u64>,
    /// Where the file of the network after this one is.
    #[arg(long, value_name = "URL")]
    successor: Option<String>,
    #[command(flatten)]
    terms: Terms,
}

/// What every edition may say anew.
#[derive(Args)]
struct Terms {
    /// When this edition is too old to join by: 2027-03-01T08:00Z, or ahead as +30d.
    #[arg(long, value_name = "TIME", default_value = "+30d")]
    expires: When,
    /// From when on newcomers join; at once when never given.
    #[arg(long, value_name = "TIME")]
    starts: Option<When>,
    /// When the network is given up.
    #[arg(long, value_name = "TIME")]
    ends: Option<When>,
    /// A page to look at; may be repeated, and without a URL takes one away.
    #[arg(long = "page", value_name = "NAME=URL", value_parser = pair)]
    pages: Vec<(String, String)>,
}

impl Network {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let now = TimeMs(wall_ms());
        match self {
            Self::Introduce(introduce) => introduce.run(session),
            Self::Page(page) => page.run(session),
            Self::New(new) => new.run(session, now),
            Self::Add { file, introductions } => edit(session, &file, |network| {
                introductions.iter().try_for_each(|path| {
                    let added = founding::add(network, &Introduction::read(path)?);
                    added.with_context(|| format!("{} is not added", path.display()))
                })
            }),
            Self::Sign { file, key, offline } => sign(session, &file, &key, offline),
            Self::Check { file, has, after } => check(session, &file, &has, after.as_deref(), now),
            Self::Show { file } => show::whole(session, &NetworkFile::read(&file)?),
            Self::Renew(renew) => edit(session, &renew.file, |network| renew.apply(session, network, now)),
        }
    }
}

impl New {
    fn run(self, session: &Session, now: TimeMs) -> Result<()> {
        let mut network = founding::begin(self.chain, now, self.threshold, &self.parameters)?;
        self.terms.apply(&mut network, now)?;
        let file = NetworkFile::new(network)?;
        create(&self.out, &file.to_json())?;
        show::progress(session, &file, &self.out)
    }
}

impl Renew {
    fn apply(&self, session: &Session, network: &mut NetworkDescription, now: TimeMs) -> Result<()> {
        self.terms.apply(network, now)?;
        for name in &self.drop {
            let is_there = network.bootstrap.iter().any(|node| node.name == *name);
            ensure!(is_there, UsageError(format!("{name} runs no bootstrap node; `mesh30k network show` lists those")));
            network.bootstrap.retain(|node| node.name != *name);
        }
        network.protocol = self.protocol.unwrap_or(network.protocol);
        network.successor = self.successor.clone().or(network.successor.take());
        if !self.offline {
            let newest = checkpoint::newest(session, &network.genesis);
            network.checkpoint = Some(newest.context("there is no fresh checkpoint (--offline keeps the old one)")?);
        }
        Ok(())
    }
}

impl Terms {
    fn apply(&self, network: &mut NetworkDescription, now: TimeMs) -> Result<()> {
        let expires = self.expires.seen_at(now);
        network.starts = self.starts.map_or(network.starts, |starts| starts.seen_at(now));
        let usable = network.starts.max(now);
        ensure!(expires > usable, UsageError(format!("--expires is {expires}; it must be later than {usable}")));
        network.expires = Some(expires);
        network.ends = self.ends.map(|ends| ends.seen_at(now)).or(network.ends);
        network.pages.extend(self.pages.iter().cloned());
        network.pages.retain(|_, url| !url.is_empty());
        Ok(())
    }
}

/// Changes a file, which voids its signatures. One that had enough of them may be published, so the change makes the next edition.
fn edit(session: &Session, path: &Path, change: impl FnOnce(&mut NetworkDescription) -> Result<()>) -> Result<()> {
    let before = NetworkFile::read(path)?;
    let mut network = before.description().clone();
    if is_signed(&before)? {
        network.edition = network.edition.saturating_add(1);
    }
    change(&mut network)?;
    let file = NetworkFile::new(network)?;
    replace(path, &file.to_json())?;
    show::progress(session, &file, path)
}

/// Whether it has all signatures it needs; an error where somebody changed what others had signed.
fn is_signed(file: &NetworkFile) -> Result<bool, NetworkFileError> {
    match file.verify_signatures() {
        Err(NetworkFileError::TooFewSignatures { .. }) => Ok(false),
        verdict => verdict.map(|()| true),
    }
}

fn sign(session: &Session, path: &Path, key: &str, offline: bool) -> Result<()> {
    let mut file = NetworkFile::read(path)?;
    is_signed(&file)?;
    check_genesis(&file)?;
    if let Some(checkpoint) = file.description().checkpoint.filter(|_| !offline) {
        let confirmed = checkpoint::confirm(session, file.genesis(), &checkpoint);
        confirmed.context("your node does not confirm the checkpoint (--offline signs without asking)")?;
    }
    file.sign(&session.unlock(key)?)?;
    replace(path, &file.to_json())?;
    show::progress(session, &file, path)
}

fn check(session: &Session, path: &Path, has: &[PathBuf], after: Option<&Path>, now: TimeMs) -> Result<()> {
    let file = NetworkFile::read(path)?;
    check_genesis(&file)?;
    for own in has {
        let missing = format!("{} is not in {} as it was handed in; don't take part", own.display(), path.display());
        ensure!(founding::has(file.description(), &Introduction::read(own)?)?, RefusedError(missing));
    }
    match file.verify(now) {
        // Neither keeps it from being published.
        Err(closed @ (NetworkFileError::NotStarted { .. } | NetworkFileError::Ended { .. })) => note(closed),
        verdict => verdict?,
    }
    if let Some(known) = after {
        file.may_succeed(&NetworkFile::read(known)?)?;
    }
    show::progress(session, &file, path)?;
    if !session.wants_json() {
        line("No single founder can freeze it, pass a vote or stop its chain.");
    }
    Ok(())
}

fn check_genesis(file: &NetworkFile) -> Result<()> {
    power::check(file.description()).map_err(|error| RefusedError(error.to_string()))?;
    file.genesis().initial_changes().context("the genesis can't begin a chain")?;
    Ok(())
}

fn pair(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("a name, `=` and a value are needed")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn parameter(text: &str) -> Result<(Parameter, u64)> {
    let (name, value) = pair(text)?;
    let parameter: Parameter = name.parse()?;
    let (min, max) = parameter.bounds();
    let value = value.parse().ok().filter(|value| parameter.allows(*value));
    Ok((parameter, value.with_context(|| format!("{parameter} is a whole number from {min} to {max}"))?))
}
