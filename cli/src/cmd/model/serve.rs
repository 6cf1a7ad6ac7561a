//! `mesh30k model serve` and `model stop`: save which models this node serves.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_agents_core::AllowList;
use mesh30k_api::models::{ServedModelRow, agent_name_of};
use mesh30k_api::routes;
use mesh30k_api::work::Accepted;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{SpanMs, Uftns};
use mesh30k_models::files::ModelListing;
use mesh30k_models::serving::{Llama, MODELS_MAX, Scope, Service, Settings, check_confinement};
use mesh30k_terminal::or_dash;
use serde_json::json;

use super::hub::hub_address;
use super::settings::{NodeSettings, await_listed, checked_arguments, run_trial};
use super::{add, llama_cpp, stored};
use crate::cmd::agent::{MODEL_SLOTS, TIMEOUT_S, TIMEOUT_S_MAX, default_price, parse_allow};
use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::when::{DAY_MS, MINUTE_MS, SECOND_MS, Span};

const SUGGESTED_LISTINGS_MAX: usize = 5;

/// Arguments of `model serve`.
#[derive(Args)]
pub(crate) struct ServeArgs {
    /// The names of the models, the ids of their listings, or hf:OWNER/REPO to download and add a
    /// model first [default: every model that this node trusts]
    names: Vec<String>,
    /// Use the official build of llama.cpp, and download it if necessary
    /// [default: the llama-server in PATH, or else an earlier download]
    #[arg(long)]
    download_llama: bool,
    /// Who may call the models: anyone, owner, a member or an account. Repeatable.
    /// [default: anyone]
    #[arg(long, value_name = "WHO")]
    allow: Vec<String>,
    /// Price per 1,000 tokens [default: 0.01, or 0 in a private mesh]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    price: Option<Uftns>,
    /// Maximum number of concurrent requests to each model.
    #[arg(long, default_value_t = MODEL_SLOTS, value_parser = clap::value_parser!(u16).range(1..=64))]
    slots: u16,
    /// 0 uses the CPU, 1 uses a share of one GPU, and more use whole GPUs
    /// [default: 1 if llama.cpp can use a GPU]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Unload a model after this time without a request.
    #[arg(long, value_name = "DURATION", default_value_t = Span::of_ms(10 * MINUTE_MS))]
    #[arg(value_parser = Span::within(SECOND_MS, 365 * DAY_MS))]
    idle: Span,
    /// The longest time that a request waits for a load, and that a loaded model may send nothing.
    #[arg(long, value_name = "DURATION", default_value_t = Span::of_ms(TIMEOUT_S * SECOND_MS))]
    #[arg(value_parser = Span::within(SECOND_MS, TIMEOUT_S_MAX * SECOND_MS))]
    timeout: Span,
    /// Skip the trial request to each named model.
    #[arg(long)]
    no_trial: bool,
    /// Run llama-server without confinement. A crafted model file could then read this node's keys.
    #[arg(long)]
    unconfined: bool,
    /// Arguments for llama-server that describe the machine, such as --threads. For others, see
    /// `model set`.
    #[arg(last = true)]
    arguments: Vec<String>,
}

impl ServeArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        if self.names.len() > MODELS_MAX {
            bail!(UsageError(format!(
                "{} models are named, but a node serves at most {MODELS_MAX}",
                self.names.len()
            )));
        }

        let is_named = !self.names.is_empty();
        let arguments = checked_arguments(self.arguments, Scope::AllModels)?;
        let is_unconfined = self.unconfined || !can_confine(is_named)?;
        // This also fails before any download if the settings cannot be saved.
        let kind = NodeSettings::read(session)?.node.status()?.kind;

        let callers = parse_allow(session, &self.allow)?;

        let program = if self.download_llama {
            llama_cpp::install()?
        } else {
            let advice = "llama-server is not in PATH; add --download-llama to download the \
                official build of llama.cpp";
            llama_cpp::find().ok_or_else(|| UsageError(advice.into()))?
        };
        let mut llama =
            Llama::new(&program, arguments).context("cannot read the working directory")?;
        llama.is_unconfined = is_unconfined;

        let mut given = Vec::new();
        for name in self.names {
            given.push(match hub_address(&name)? {
                Some(address) => add::from_hub(session, &address)?,
                None => name,
            });
        }

        // The settings may have changed during the downloads.
        let current = NodeSettings::read(session)?;
        let mut service = Service {
            names: Vec::new(),
            listings: BTreeMap::new(),
            allow: if callers.is_empty() {
                AllowList::default()
            } else {
                AllowList(callers)
            },
            price_uftns: self.price.unwrap_or_else(|| default_price(kind)),
            idle_ms: self.idle.ms,
            timeout_ms: self.timeout.ms,
            slots: self.slots,
            gpus: self.gpus,
            llama,
        };

        let named = select(session, &current.node, given, &mut service)?;
        let settings = Settings {
            service: Some(service),
            ..current.saved.clone()
        };
        let has_trial = !self.no_trial;
        let names = current.replace(&settings, move |node, rows| {
            confirm(node, rows, &named, has_trial)
        })?;

        let mut out = Output::new(&json!({ "models": names, "serves_all": !is_named }));
        out.line(match (is_named, kind.trusts_reports()) {
            (true, _) => format!(
                "This node serves {}, also after a restart.",
                names.join(", ")
            ),
            (false, true) => {
                "This node serves every model that a member adds, also after a restart.".to_owned()
            }
            (false, false) => {
                "This node serves every model that its account adds, also after a restart."
                    .to_owned()
            }
        });
        out.line(format!(
            "A request loads a model, and {} without one unloads it.",
            SpanMs(self.idle.ms)
        ));
        out.hint("To stop, run `mesh30k model stop`.");
        Ok(out)
    }
}

/// Adds the models that the owner has given by name or by id to `service`, and returns them.
fn select(
    session: &Session,
    node: &ApiClient,
    given: Vec<String>,
    service: &mut Service,
) -> Result<Vec<ModelListing>> {
    let mut models: Vec<ModelListing> = Vec::new();
    for name in given {
        // Look for a listing id first, so that a model named like another listing's id cannot
        // impersonate it.
        let model = if let Some(model) = stored::by_id(node, &name) {
            service.listings.insert(model.name.clone(), model.listing);
            model
        } else {
            let model = find_trusted(session, node, &name)?;
            service.names.push(name);
            model
        };

        let advice = format!(
            "two of these models have the name {}; give only one",
            model.name
        );
        ensure!(
            models.iter().all(|other| other.name != model.name),
            UsageError(advice)
        );
        models.push(model);
    }
    Ok(models)
}

/// Checks that the node serves the `named` models, and fetches and tries them. Returns the names of
/// all served models.
fn confirm(
    node: &ApiClient,
    rows: Vec<ServedModelRow>,
    named: &[ModelListing],
    has_trial: bool,
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for ServedModelRow { name, failure } in rows {
        match failure {
            None => names.push(name),
            Some(failure) if named.is_empty() => {
                note(format_args!("{name} is left out: {failure}."))
            }
            Some(failure) => bail!(RefusedError(format!("cannot serve {name}: {failure}"))),
        }
    }

    for model in named {
        let name = agent_name_of(&model.name)?;
        let fetch = || node.call_without_timeout(routes::FETCH_MODEL.at(&name));
        stored::with_progress(node, model.blob.hash, model.size_bytes, fetch)?;
        note(format_args!(
            "{} is on this node (licence: {}).",
            model.name,
            or_dash(model.licence.as_ref())
        ));
        if has_trial {
            run_trial(node, &model.name)?;
        }
    }

    for name in &names {
        await_listed(node, name)?;
    }
    Ok(names)
}

/// Returns whether this machine can confine the server. If it cannot, fails unless the owner has
/// named the models to serve.
fn can_confine(is_named: bool) -> Result<bool> {
    let Err(error) = check_confinement() else {
        return Ok(true);
    };
    let risk = format!(
        "this machine cannot confine llama-server ({error}), so a crafted model file could read \
         the node's keys"
    );
    ensure!(
        is_named,
        UsageError(format!(
            "{risk}; name the models that you trust, or add --unconfined"
        ))
    );
    note(format_args!("Warning: {risk}."));
    Ok(false)
}

pub(super) fn stop(session: &Session) -> Result<Output> {
    let current = NodeSettings::read(session)?;
    let out = Output::new(&Accepted {});
    if current.saved.service.is_none() {
        return Ok(out.with_line("`model serve` was not in use on this node."));
    }
    current.replace(
        &Settings {
            service: None,
            ..current.saved.clone()
        },
        |_, _| Ok(()),
    )?;
    Ok(out.with_line(
        "This node stops serving models once their running requests have finished. It keeps their \
         files.",
    ))
}

/// Returns the model that a name stands for. The error offers the listings that the node does not
/// trust.
fn find_trusted(session: &Session, node: &ApiClient, name: &str) -> Result<ModelListing> {
    if let Some(model) = stored::named(session, node, name)? {
        return Ok(model);
    }

    let mut namesakes = stored::search(node, name, None)?;
    namesakes.retain(|model| model.name == name);
    ensure!(!namesakes.is_empty(), stored::unknown(name));

    let names = session.names();
    let choices: Vec<_> = namesakes
        .iter()
        .take(SUGGESTED_LISTINGS_MAX)
        .map(|model| {
            format!(
                "{} (from {})",
                model.listing.short(),
                names.of(&model.seller)
            )
        })
        .collect();
    bail!(UsageError(format!(
        "anyone can use this name on a public network; instead of {name}, give the id of a \
         listing: {}",
        choices.join(", ")
    )))
}
