//! `mesh30k model set`: saves the options of one model on this node.

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, value_parser};
use mesh30k_api::models::{ModelKind, ModelParams};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_models::files::valid_name;
use mesh30k_models::serving::{ModelOptions, Scope};
use mesh30k_terminal::grouped;

use super::settings::{NodeSettings, checked_arguments, run_trial};
use super::stored;
use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// The limits of a context or a cache. llama.cpp allocates in steps of 256 tokens.
const TOKENS_MIN: i64 = 256;
const TOKENS_MAX: i64 = 1 << 24;

/// Arguments of `model set`.
#[derive(Args)]
pub(crate) struct SetArgs {
    /// The model's name.
    #[arg(value_parser = valid_name)]
    name: String,
    /// The most tokens of one request and its answer
    /// [default: 32,768, or less if the model or the memory requires it]
    #[arg(long, value_name = "TOKENS", value_parser = value_parser!(u32).range(TOKENS_MIN..=TOKENS_MAX))]
    context: Option<u32>,
    /// The most tokens of all running requests to a chat model
    /// [default: the context, or several if they are cheap]
    #[arg(long, value_name = "TOKENS", value_parser = value_parser!(u32).range(TOKENS_MIN..=TOKENS_MAX))]
    cache: Option<u32>,
    /// Maximum number of concurrent requests [default: that of `model serve`]
    #[arg(long, value_parser = value_parser!(u16).range(1..=64))]
    slots: Option<u16>,
    /// 0 uses the CPU, 1 uses a share of one GPU, and more use whole GPUs
    /// [default: that of `model serve`]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Serve the model as this kind: chat or embedding [default: the kind that its file states]
    #[arg(long)]
    kind: Option<ModelKind>,
    /// First forget the model's earlier options.
    #[arg(long)]
    reset: bool,
    /// Skip the trial request.
    #[arg(long)]
    no_trial: bool,
    /// Arguments for this model's llama-server. They replace its earlier ones.
    #[arg(last = true)]
    arguments: Vec<String>,
}

impl SetArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let current = NodeSettings::read(session)?;
        let mut settings = current.saved.clone();
        let name = self.name.clone();
        let earlier = settings.models.remove(&name);

        let model = match settings
            .service
            .as_ref()
            .and_then(|service| service.listings.get(&name))
        {
            Some(id) => stored::by_id(&current.node, &id.to_string()),
            None => stored::named(session, &current.node, &name)?,
        };

        let has_trial = !self.no_trial;
        let options = match (model, earlier) {
            (Some(model), earlier) => {
                self.apply_to(earlier.unwrap_or_default(), model.blob.hash)?
            }
            (None, Some(_)) if self.reset => ModelOptions::default(),
            (None, _) => bail!(stored::unknown(&name)),
        };
        if options != ModelOptions::default() {
            settings.models.insert(name.clone(), options.clone());
        }

        let mut out = Output::new(&options);
        out.line(format!("{name}: {}", describe(&options)));
        if settings == current.saved {
            return Ok(out);
        }

        let is_served = current.replace(&settings, move |node, rows| {
            let Some(row) = rows.into_iter().find(|row| row.name == name) else {
                return Ok(false);
            };
            if let Some(failure) = row.failure {
                bail!(RefusedError(format!("cannot serve {name}: {failure}")));
            }
            if has_trial {
                run_trial(node, &name)?;
                warn_of_smaller_context(node, &name, options.context_tokens)?;
            }
            Ok(true)
        })?;

        if !is_served {
            out.hint(
                "This node does not serve the model now. The options apply after \
                 `mesh30k model serve`.",
            );
        }
        Ok(out)
    }

    fn apply_to(self, earlier: ModelOptions, file: Hash) -> Result<ModelOptions> {
        let mut options = if self.reset {
            ModelOptions::default()
        } else {
            earlier.for_file(file)
        };
        options.context_tokens = self.context.or(options.context_tokens);
        options.cache_tokens = self.cache.or(options.cache_tokens);
        options.slots = self.slots.or(options.slots);
        options.gpus = self.gpus.or(options.gpus);
        options.kind = self.kind.or(options.kind);

        let arguments = checked_arguments(self.arguments, Scope::OneModel)?;
        if !arguments.is_empty() {
            options.arguments = arguments;
            options.directory =
                Some(std::env::current_dir().context("cannot read the working directory")?);
        }

        // The kind and the arguments are valid only for one model file, so record its hash.
        options.file = (options.kind.is_some() || !options.arguments.is_empty()).then_some(file);

        if let Some((context, cache)) = options.context_tokens.zip(options.cache_tokens) {
            let advice = format!(
                "a cache of {cache} tokens cannot hold a context of {context}; raise --cache"
            );
            ensure!(context <= cache, UsageError(advice));
        }
        Ok(options)
    }
}

/// Warns if the loaded context is smaller than requested. llama.cpp caps it at the context size
/// that the model was trained with.
fn warn_of_smaller_context(node: &ApiClient, name: &str, wanted_tokens: Option<u32>) -> Result<()> {
    let here = node.status()?.node;
    let servers = node.call(routes::MODEL_SERVERS.query(&ModelParams { all: true }))?;
    let own = servers
        .into_iter()
        .find(|row| Some(row.host) == here && row.model.id == name);
    if let Some(tokens) = own
        .and_then(|row| row.model.context_tokens)
        .filter(|tokens| Some(*tokens) < wanted_tokens)
    {
        note(format_args!(
            "Warning: {name} was trained with {} tokens, so that is its context.",
            grouped(u64::from(tokens))
        ));
    }
    Ok(())
}

fn describe(options: &ModelOptions) -> String {
    let tokens = |what: &str, tokens: Option<u32>| {
        tokens.map(|it| format!("{what} {} tokens", grouped(u64::from(it))))
    };
    let parts = [
        options.kind.map(|kind| format!("kind {kind}")),
        tokens("context", options.context_tokens),
        tokens("cache", options.cache_tokens),
        options.slots.map(|slots| format!("slots {slots}")),
        options.gpus.map(|gpus| format!("GPUs {gpus}")),
        (!options.arguments.is_empty())
            .then(|| format!("arguments `{}`", options.arguments.join(" "))),
    ];

    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() {
        "default options".to_owned()
    } else {
        parts.join(", ")
    }
}
