//! `mesh30k model serve`: fetches a model file, starts llama.cpp's server and attaches it as an agent.

use std::io::Write as _;

use anyhow::{Result, bail};
use clap::{Args, Parser};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Uftns;
use tempfile::NamedTempFile;

use super::llama_server::LlamaServer;
use super::local_files::LocalFiles;
use super::stored::StoredModel;
use crate::cmd::agent::Agent;
use crate::exit::UsageError;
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
        let files = LocalFiles::of(session, &node, &model)?;
        note(format_args!("Loading {} (licence: {}).", model.name, or_dash(model.licence.as_ref())));
        // Without a key, other users of this machine could bypass the price and the allowlist.
        let mut secret = [0; 16];
        let mut key_file = NamedTempFile::new()?;
        getrandom::fill(&mut secret).map_err(|error| anyhow::anyhow!("cannot create an API key: {error}"))?;
        let key = hex::encode(secret);
        let parallel = self.slots.into_iter().flat_map(|slots| ["--parallel".to_owned(), slots.to_string()]);
        let projector = files.projector.iter().flat_map(|path| ["--mmproj".to_owned(), path.display().to_string()]);
        let arguments: Vec<_> = parallel.chain(projector).chain(self.arguments.clone()).collect();
        let server = LlamaServer::start(&program, &files.model, &model.name, &key, &arguments)?;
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
