//! `mesh30k model serve`: fetches a model file, starts llama.cpp's server and attaches it as an agent.

use std::io::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Parser};
use mesh30k_client::ApiClient;
use mesh30k_files::Access;
use mesh30k_ledger::types::Uftns;
use mesh30k_types::blob::BlobRef;
use tempfile::NamedTempFile;

use super::llama_server::LlamaServer;
use super::stored::StoredModel;
use crate::cmd::agent::Agent;
use crate::content::hash_file;
use crate::exit::UsageError;
use crate::files::create_with;
use crate::output::{note, or_dash};
use crate::render::Output;
use crate::session::Session;

const SUGGESTED_LISTINGS_MAX: usize = 5;

/// Arguments of `model serve`.
#[derive(Args)]
pub(crate) struct ServeArgs {
    /// The model's name, or the id of its listing.
    name: String,
    /// Who may call the model: anyone, owner, a member or an account. Repeatable. [default: anyone]
    #[arg(long, value_name = "WHO")]
    allow: Vec<String>,
    /// Price per 1,000 tokens [default: 0.01, or 0 in a private mesh]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    price: Option<Uftns>,
    /// Maximum number of concurrent requests [default: as llama-server chooses]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    slots: Option<u16>,
    /// Skip the trial request.
    #[arg(long)]
    no_trial: bool,
    /// More arguments for llama-server.
    #[arg(last = true)]
    arguments: Vec<String>,
}

/// A command line of `mesh30k agent`.
#[derive(Parser)]
struct AgentCommand {
    #[command(subcommand)]
    command: Agent,
}

impl ServeArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let program = LlamaServer::find(&self.arguments)?;
        let node = session.home_node()?;
        let model = self.fetch(session, &node)?;
        let path = local_path(session, &node, model.blob)?;
        note(format_args!("Loading {} (licence: {}).", model.name, or_dash(model.licence.as_ref())));
        // Without a key, other users of this machine could bypass the price and the allowlist.
        let mut secret = [0; 16];
        let mut key_file = NamedTempFile::new()?;
        getrandom::fill(&mut secret).map_err(|error| anyhow::anyhow!("cannot create an API key: {error}"))?;
        let key = hex::encode(secret);
        let parallel = self.slots.into_iter().flat_map(|slots| ["--parallel".to_owned(), slots.to_string()]);
        let arguments: Vec<_> = parallel.chain(self.arguments.clone()).collect();
        let server = LlamaServer::start(&program, &path, &model.name, &key, &arguments)?;
        key_file.write_all(key.as_bytes())?;
        let mut words =
            ["agent", "attach", "--model", &model.name, "--server", &server.url].map(str::to_owned).to_vec();
        words.push(format!("--api-key-file={}", key_file.path().display()));
        words.extend(self.allow.iter().map(|who| format!("--allow={who}")));
        words.extend(self.price.map(|price| format!("--price={price}")));
        words.extend(self.no_trial.then(|| "--no-trial".to_owned()));
        let served = AgentCommand::try_parse_from(words)?.command.run(session);
        server.stop().and(served)
    }

    /// Fetches the file from the first listing that delivers it.
    fn fetch(&self, session: &Session, node: &ApiClient) -> Result<StoredModel> {
        let mut fetched = Err(UsageError(format!(
            "the mesh has no model file named {}; see `mesh30k model list`, or add one with `mesh30k model add`",
            self.name
        ))
        .into());
        for model in self.listings(session, node)? {
            fetched = model.fetch(node).map(|()| model);
            if fetched.is_ok() {
                break;
            }
        }
        fetched
    }

    /// Returns the listings that the name stands for. They all have the same file.
    fn listings(&self, session: &Session, node: &ApiClient) -> Result<Vec<StoredModel>> {
        let name = &self.name;
        let is_private = node.status()?.kind.is_private();
        // An id comes first, so that a listing cannot take the id of another one as its name.
        if let Some(model) = node.listing(name, None).ok().and_then(StoredModel::of) {
            return Ok(vec![model]);
        }
        let mut named = StoredModel::search(node, name)?;
        named.retain(|model| model.name == *name);
        let trusted: Vec<_> = named.iter().filter(|model| model.is_trusted(session, is_private)).cloned().collect();
        let reason = match trusted.first() {
            Some(first) if trusted.iter().any(|model| model.blob != first.blob) => "different files have this name",
            None if !named.is_empty() => "anyone can use this name on a public network",
            _ => return Ok(trusted),
        };
        let names = session.names();
        let choice = |model: &StoredModel| format!("{} (from {})", model.listing.short(), names.of(&model.seller));
        let choices: Vec<_> = named.iter().take(SUGGESTED_LISTINGS_MAX).map(choice).collect();
        bail!(UsageError(format!("{reason}; instead of {name}, give the id of a listing: {}", choices.join(", "))))
    }
}

/// Returns the path of a pinned blob in the node's store. If this user cannot read it there, copies it to the cache.
fn local_path(session: &Session, node: &ApiClient, blob: BlobRef) -> Result<PathBuf> {
    let BlobRef { hash, size } = blob;
    if let Some((dir, me)) = session.local_node().zip(node.status()?.node) {
        let stored = dir.path().join(format!("blobs/{me}/{hash}-{size}"));
        if fs::File::open(&stored).is_ok() {
            return Ok(stored);
        }
    }
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cache")));
    let folder = cache.context("there is no directory for the model's file; set HOME")?.join("mesh30k/models");
    let copy = folder.join(format!("{hash}.gguf"));
    if hash_file(&copy).ok() != Some(hash) {
        note(format_args!("The node's files are not readable here; copying the model to {}.", folder.display()));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        drop(fs::remove_file(&copy));
        let writing = || format!("writing {}", copy.display());
        create_with(&copy, Access::Shared, |out| node.read_blob(blob, out)?.with_context(writing))?;
    }
    Ok(copy)
}
