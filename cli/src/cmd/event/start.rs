//! Starts an event and waits for its report. Ctrl-C cancels the event, and a second Ctrl-C exits
//! at once.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::events::{EventReport, Until};
use mesh30k_arrival_core::event::{EventId, Strategy};
use mesh30k_client::events::{self, EventRequest, EventsError, Started};
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, Liveness, in_parallel};
use mesh30k_terminal::count;

use super::{context, report};
use crate::exit::{ExitCode, ProgramExit};
use crate::output::{note, percent};
use crate::render::Output;
use crate::session::{Session, TESTNET_NODE_TIMEOUT};
use crate::signal::on_two_signals;

/// How long to wait for the summary after the event's deadline.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(15);

enum End {
    Report(Box<Result<EventReport, EventsError>>),
    Interrupted,
}

/// Error returned when a signal ends the wait for an event.
#[derive(Debug, thiserror::Error)]
#[error("interrupted while waiting for event {0}")]
struct Interrupted(EventId);

/// Waits for reports, and for Ctrl-C.
pub(super) struct Waiter {
    client: ApiClient,
    end: SyncSender<End>,
    ended: Receiver<End>,
}

impl Waiter {
    pub(super) fn new(client: &ApiClient) -> Result<Self> {
        let (end, ended) = sync_channel(2);
        on_two_signals(end.clone(), End::Interrupted, exit_without_waiting)?;
        Ok(Self {
            client: client.clone(),
            end,
            ended,
        })
    }

    /// Returns the event's report. Pass an error to [`Self::cancel_if_interrupted`].
    pub(super) fn wait(&self, started: Started, until: Until) -> Result<EventReport> {
        let id = started.id;
        let client = self.client.clone();
        let end = self.end.clone();
        thread::spawn(move || {
            let report = events::wait_until(&client, &started, until, SUMMARY_TIMEOUT);
            drop(end.send(End::Report(Box::new(report))));
        });
        match self.ended.recv()? {
            End::Report(report) => Ok((*report)?),
            End::Interrupted => Err(Interrupted(id).into()),
        }
    }

    pub(super) fn cancel_if_interrupted(&self, error: anyhow::Error) -> Result<Output> {
        let Interrupted(id) = error.downcast::<Interrupted>()?;
        note(format_args!(
            "cancelling event {id}; press Ctrl-C again to leave without waiting"
        ));
        let mut out =
            cancel(&self.client, id).context("the event was not cancelled, so agents may act")?;
        out.fail(ProgramExit(ExitCode::Interrupted as u8));
        Ok(out)
    }
}

fn exit_without_waiting() {
    note(
        "the cancellation is not confirmed, so the event may still happen; check with \
         `mesh30k event list`",
    );
    std::process::exit(ExitCode::Interrupted as i32);
}

pub(super) fn run(
    session: &Session,
    wallet: &Wallet,
    order: &EventRequest,
    until: Until,
) -> Result<Output> {
    // Listen for Ctrl-C first. Otherwise it could end this process and leave the event running.
    let waiter = Waiter::new(wallet.client())?;
    let started = events::start(wallet, order)?;
    if order.strategy != Strategy::AtOnce {
        note(announcement(&started));
    }

    let plan = started.plan.clone();
    // With attached programs, wait for the final report. A program can still fail after enough
    // agents have started.
    let until = if plan.programs > 0 {
        Until::Complete
    } else {
        until
    };

    // Check which testnet nodes are up while the event runs. Later queries can then skip suspended
    // nodes instead of timing out.
    let nodes = session.testnet_nodes();
    let probed = thread::spawn(|| responsive_nodes(nodes));

    match waiter.wait(started, until) {
        Ok(report) => {
            if let Some(sent) = &order.context
                && report.acted > 0
                && let Err(error) = context::pin_as_current(session, sent, &order.to)
            {
                note(format_args!(
                    "cannot update the pins of the contexts: {error:#}"
                ));
            }

            let nodes = probed
                .join()
                .ok()
                .context("cannot probe the testnet's nodes")?;
            let out = report::output(wallet.client(), &nodes, Some(plan), &report)?;
            Ok(out.with_verdict(report.verdict().map_err(Into::into)))
        }
        Err(error) => waiter.cancel_if_interrupted(error),
    }
}

/// Runs `mesh30k event cancel`.
pub(super) fn cancel(client: &ApiClient, id: EventId) -> Result<Output> {
    report::output(client, &[], None, &events::cancel(client, id)?)
}

fn announcement(started: &Started) -> String {
    let Started { id, plan, .. } = started;
    let agents = count(plan.enrolled as usize, "agent");
    let lead_ms = started.at_us.saturating_sub(plan.now_us) / 1_000;
    let outlook = match plan.programs {
        0 => format!(
            ", predicted within the window {}",
            percent(plan.predicted_hit_ppm)
        ),
        _ => "; Ctrl-C cancels".to_owned(),
    };
    format!("event {id}: {agents}, lead time {lead_ms} ms{outlook}")
}

fn responsive_nodes(nodes: Vec<ApiClient>) -> Vec<ApiClient> {
    let probes = in_parallel(&nodes, |node| node.probe(TESTNET_NODE_TIMEOUT));
    nodes
        .into_iter()
        .zip(probes)
        .filter(|(_, probe)| *probe == Liveness::Up)
        .map(|(node, _)| node)
        .collect()
}
