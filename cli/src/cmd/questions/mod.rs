//! Sends questions to the mesh's models, for `ask` and `model check`.

pub(crate) mod batch;
pub(crate) mod file;
mod operators;

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::Result;
use clap::Args;
use mesh30k_api::models::ModelRow;
use mesh30k_api::problem::Problem;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_backoff::Backoff;
use mesh30k_client::models::ChatAnswer;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{Purpose, Uftns};
use mesh30k_models::RequestBody;
use mesh30k_models_core::calls::{ModelAddress, is_virtual, virtual_model};
use mesh30k_tasks_core::spec::Prefer;
use mesh30k_types::failure::FailureCode;
use serde_json::{Value, json};

use super::task::request::payer::note_unattested;
use crate::cmd::task::request::prefer_parser;
use crate::output::note;
use crate::screen::versions;
use crate::session::Session;

/// Maximum number of concurrent questions. The node limits a token's concurrent requests, and each
/// request needs a thread.
const PARALLEL_MAX: u16 = 32;
/// The pauses before a question is sent again to a busy model. They add up to about a minute.
const BUSY_BACKOFF: Backoff = Backoff::from_millis(250, 16_000);
const BUSY_RETRIES: u32 = 8;

/// The options of every request.
#[derive(Args, Debug, Default)]
pub(crate) struct RequestArgs {
    /// Limit on the tokens of each model's answer [default: the server's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_tokens: Option<u32>,
    /// Choose servers by this goal; `green` means the lowest carbon intensity.
    #[arg(long, value_parser = prefer_parser())]
    prefer: Option<Prefer>,
    /// What the answers are for; it sets their priority, and labels them in the carbon report.
    #[arg(long)]
    purpose: Option<Purpose>,
    /// Spending limit for all calls that answer one question, in FTNS [default: 10]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    max_cost: Option<Uftns>,
}

/// How many questions of a file are asked at once.
#[derive(Args, Default)]
pub(crate) struct ParallelArgs {
    /// Ask N questions at once [default: enough to fill the servers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(PARALLEL_MAX)))]
    parallel: Option<u16>,
}

/// The node's client, and what it knows about the mesh's chat models.
pub(crate) struct Pool {
    pub(crate) client: ApiClient,
    pub(crate) status: Status,
    pub(crate) servers: Vec<ModelRow>,
}

impl RequestArgs {
    /// Adds `model` and the options to a request. A `max_tokens` that the request already has takes
    /// precedence.
    pub(crate) fn apply(
        &self,
        mut request: RequestBody,
        model: &str,
        more_options: Value,
    ) -> RequestBody {
        let own = json!({ "prefer": self.prefer, "purpose": self.purpose, "max_cost_uftns": self.max_cost });
        let mut options = RequestBody::default();

        // Later layers override earlier ones.
        for layer in [request.value("mesh30k"), own, more_options] {
            for (name, value) in layer
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(_, value)| !value.is_null())
            {
                options.set(name, value);
            }
        }

        if request.raw("max_tokens").is_none()
            && let Some(max_tokens) = self.max_tokens
        {
            request.set("max_tokens", &max_tokens);
        }
        request.with("model", model).with("mesh30k", &options)
    }

    /// Returns the purpose and the spending limit as the options of a later command.
    pub(crate) fn to_options(&self) -> Vec<String> {
        let purpose = self.purpose.map(|purpose| format!("--purpose={purpose}"));
        let max_cost = self.max_cost.map(|limit| format!("--max-cost={limit}"));
        purpose.into_iter().chain(max_cost).collect()
    }
}

impl ParallelArgs {
    /// Returns the value of `--parallel`, or else enough to fill `slots`.
    pub(crate) fn or_slots(&self, slots: u32) -> usize {
        self.parallel
            .map_or(slots.clamp(1, PARALLEL_MAX.into()) as usize, usize::from)
    }

    /// Returns `--parallel=N` for a later command, if the user gave that option.
    pub(crate) fn to_option(&self) -> Option<String> {
        self.parallel.map(|number| format!("--parallel={number}"))
    }
}

impl Pool {
    pub(crate) fn connect(session: &Session, args: &RequestArgs) -> Result<Self> {
        let client = session.client()?.as_owner()?;
        if let Some(purpose) = args.purpose {
            note_unattested(&client, None, purpose)?;
        }
        let mut servers = client.call(routes::MODEL_SERVERS)?;
        servers.retain(|row| row.model.may_chat());
        let pool = Self {
            status: client.status()?,
            client,
            servers,
        };
        pool.note_other_releases()?;
        Ok(pool)
    }

    /// Names the nodes of another minor release, because their models are missing from the list.
    fn note_other_releases(&self) -> Result<()> {
        let own = &self.status.version;
        let mut rows = self.status.peer_versions.clone();
        rows.retain(|row| !versions::is_same_minor(&row.version, own));
        if rows.is_empty() {
            return Ok(());
        }

        let members = if self.status.kind.is_membership_closed() {
            self.client.call(routes::MEMBERS)?.members
        } else {
            Vec::new()
        };
        if let Some(sentence) = versions::sentence(own, &rows, &members) {
            note(format_args!("Some models may be missing; {sentence}"));
        }
        Ok(())
    }

    /// Returns the models that may get a prompt although the user has not named them.
    pub(crate) fn trusted_models(&self) -> Vec<String> {
        let mut models: Vec<String> = self
            .servers
            .iter()
            .filter_map(|row| self.trusted_name(row))
            .collect();
        models.sort();
        models.dedup();
        models
    }

    /// Returns the `model` of the requests for a name that the user has given.
    ///
    /// On a public network, anybody can serve a model under any name. So there, a name without an
    /// account stands only for this node's own model, or on a test network for an operator's.
    pub(crate) fn resolve(&self, model: &str) -> Result<String> {
        if self.status.kind.is_membership_closed() || ModelAddress::names_owners(model) {
            return Ok(model.to_owned());
        }
        if is_virtual(model) {
            return self.with_operators(model);
        }
        let own = self
            .servers
            .iter()
            .filter(|row| row.model.id == model)
            .find_map(|row| self.trusted_name(row));
        own.map_or_else(|| self.of_operator(model), Ok)
    }

    pub(crate) fn trusted_name(&self, row: &ModelRow) -> Option<String> {
        if self.status.kind.is_membership_closed() {
            return Some(row.model.id.clone());
        }
        (Some(row.host) == self.status.node).then(|| format!("{}@{}", row.model.id, row.owner))
    }

    /// Returns how many questions to ask at once. More than the servers' slots would only wait in
    /// their queues.
    pub(crate) fn parallel(&self, args: &ParallelArgs, model: &str) -> usize {
        let name = model.rsplit_once('@').map_or(model, |(name, _)| name);
        let slots_of = |id: &str| {
            self.servers
                .iter()
                .filter(|row| row.model.id == id)
                .map(|row| row.slots)
                .sum::<u32>()
        };

        // The gateway chooses the models, and each of them may get every question.
        let slots = match virtual_model(model) {
            Some(_) => self
                .servers
                .iter()
                .map(|row| slots_of(&row.model.id))
                .max()
                .unwrap_or(1),
            None => slots_of(name),
        };
        args.or_slots(slots)
    }

    /// Sends `requests`, `parallel` at a time, and passes each result to `on_result` with the
    /// request's index.
    ///
    /// After `on_result` returns `Break`, no new request starts. It still gets the results of the
    /// running requests, because those are paid for.
    fn ask_all(
        &self,
        requests: &[RequestBody],
        parallel: usize,
        mut on_result: impl FnMut(usize, Result<ChatAnswer, ClientError>) -> ControlFlow<()>,
    ) {
        let next = &AtomicUsize::new(0);
        let (sender, results) = sync_channel(0);
        thread::scope(|scope| {
            for sender in std::iter::repeat_n(sender, parallel) {
                scope.spawn(move || {
                    loop {
                        let index = next.fetch_add(1, Ordering::Relaxed);
                        let Some(request) = requests.get(index) else {
                            return;
                        };
                        if sender
                            .send((index, self.ask_retrying_if_busy(request)))
                            .is_err()
                        {
                            return;
                        }
                    }
                });
            }
            for (index, result) in results {
                if on_result(index, result).is_break() {
                    next.store(requests.len(), Ordering::Relaxed);
                }
            }
        });
    }

    fn ask_retrying_if_busy(&self, request: &RequestBody) -> Result<ChatAnswer, ClientError> {
        for retry in 0..BUSY_RETRIES {
            match self.client.chat(request) {
                Err(error) if failure_code(&error) == Some(FailureCode::Busy) => {
                    thread::sleep(BUSY_BACKOFF.delay(retry))
                }
                result => return result,
            }
        }
        self.client.chat(request)
    }
}

/// Returns a request with one message from the user.
pub(crate) fn request_of(question: &str) -> RequestBody {
    RequestBody::default().with(
        "messages",
        &json!([{ "role": "user", "content": question }]),
    )
}

/// Returns the reason for a refusal, or `None` if the node did not answer.
pub(crate) const fn failure_code(error: &ClientError) -> Option<FailureCode> {
    match error {
        ClientError::Refused(Problem { failure_code, .. }) => *failure_code,
        _ => None,
    }
}
