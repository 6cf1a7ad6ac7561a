//! `mesh30k task retry`: runs the unfinished or failed parts of a task again.

mod current;

use std::path::{self, PathBuf};

use anyhow::Result;
use clap::{Args, ValueEnum};
use mesh30k_api::tasks::{MAX_COST_DEFAULT, RetryRequest, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Uftns;
use mesh30k_types::checkpoint::CheckpointChoice;

use self::current::Current;
use super::delivery::{Delivery, collector};
use super::limits::LimitArgs;
use super::request::{Unsent, job_args, payer};
use super::{Fetch, run};
use crate::session::Session;

/// Arguments of `task retry`.
#[derive(Args)]
pub(crate) struct Retry {
    #[command(flatten)]
    fetch: Fetch,
    /// Also run the parts again whose exit code is not zero.
    #[arg(long)]
    failed: bool,
    #[command(flatten)]
    current: Current,
    /// Continue from this checkpoint; needed with --current, or if the last one is unconfirmed.
    #[arg(long, value_name = "WHICH")]
    from_checkpoint: Option<Start>,
    #[command(flatten)]
    limits: LimitArgs,
    /// Also exclude the node with this ID or member name, in later retries too; can be repeated.
    #[arg(long, value_name = "NODE")]
    exclude_host: Vec<String>,
    /// New spending limit for the whole task, in FTNS.
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    max_cost: Option<Uftns>,
    /// Key that pays; needed if the task was started with --key and you raise the limit.
    #[arg(long, help_heading = "Payment")]
    key: Option<String>,
    /// Print the task's id and return at once.
    #[arg(long, conflicts_with_all = ["output", "overwrite", "keep_names"])]
    detach: bool,
}

/// Where the parts of a retry start.
#[derive(Clone, Copy, ValueEnum)]
enum Start {
    Last,
    Previous,
    Confirmed,
    None,
}

impl Retry {
    pub(super) fn run(&self, session: &Session) -> Result<u8> {
        let (client, task) = self.fetch.task.find(session)?;
        let mut request = self.request(session, &task)?;

        let mut unsent = Unsent::default();
        if self.current.is_wanted() {
            unsent = self.current.add_to(&mut request, session, &client, &task)?;
        }

        let code = self.send(session, client.clone(), &task, &request)?;
        unsent.conclude(&client, &task.id, code)
    }

    fn request(&self, session: &Session, task: &TaskStatus) -> Result<RetryRequest> {
        let secrets = job_args::read_secrets(task.secret_names.clone())?;
        let mut request = RetryRequest {
            max_cost_uftns: self.max_cost,
            mandate: None,
            failed: self.failed,
            from_checkpoint: self.from_checkpoint.map(|start| match start {
                Start::Last => CheckpointChoice::Last,
                Start::Previous => CheckpointChoice::Previous,
                Start::Confirmed => CheckpointChoice::Confirmed,
                Start::None => CheckpointChoice::None,
            }),
            limits: self.limits.native()?,
            excluded_hosts: super::request::nodes(session, &self.exclude_host)?,
            code: None,
            secrets,
        };

        if let Some(key) = &self.key {
            let default = Uftns(MAX_COST_DEFAULT.0.saturating_add(task.bill.cost_uftns.0));
            request.mandate = payer::mandate(
                &session.wallet(key)?,
                task.id,
                self.max_cost.unwrap_or(default),
            )?;
        }
        Ok(request)
    }

    /// Starts the retry, delivers its results and returns the program's exit code.
    fn send(
        &self,
        session: &Session,
        client: ApiClient,
        task: &TaskStatus,
        request: &RetryRequest,
    ) -> Result<u8> {
        let recorded_dir = task.output_dir.as_deref().map(PathBuf::from);
        let given_dir = self
            .fetch
            .output
            .as_deref()
            .map(path::absolute)
            .transpose()?;
        let is_same_dir = collector::records_directory(task)
            && (given_dir.is_none() || given_dir == recorded_dir);
        let earlier = if is_same_dir {
            Some(client.task_parts(&task.id)?)
        } else {
            None
        };

        let task = client.retry_task(&task.id, request)?;
        if self.detach {
            return run::detach(&client, &task);
        }

        let mut delivery = Delivery::new(
            client,
            task,
            self.fetch.output.as_deref(),
            self.fetch.consent,
            session,
        )?;
        if let Some(earlier) = earlier {
            delivery.continue_after(&earlier);
        }
        delivery.follow()?.finish()
    }
}
