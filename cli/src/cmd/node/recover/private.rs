//! `mesh30k node recover`: makes this member the only validator of a private mesh that has lost its majority.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_chain::member_recovery::{self, AskError, RecoveryPlan};
use mesh30k_config::Config;
use mesh30k_ledger::types::MemberName;
use mesh30k_node::Node;

use crate::cmd::node::layers;
use crate::confirm::is_confirmed;
use crate::exit::{RefusedError, UsageError};
use crate::joined::NodePlace;
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::Output;

#[derive(Args)]
pub(super) struct Takeover {
    #[command(flatten)]
    place: NodePlace,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

impl Takeover {
    pub(super) fn run(self) -> Result<Output> {
        let folder = self.place.folder()?;
        let config = layers(Some(&self.place.config_file()?), &[])?.finish()?;
        ensure!(
            config.genesis()?.kind().is_private(),
            UsageError(
                "this node belongs to a public network, which its operators recover in four steps; see `mesh30k node recover --help`".into()
            )
        );
        let was_running = folder.holder().is_some();
        let plan = if was_running {
            self.recover(&folder, &|| folder.holder().is_some())?
        } else {
            with_node(config, |is_running| self.recover(&folder, is_running))?
        };
        let mut out = Output::new(&plan);
        out.line(format!("recovered: {} is the only validator; removed {}", plan.survivor, list(&plan.removed)));
        if !was_running {
            out.note(format_args!("Start the node with `{}`.", folder.start_command()));
        }
        if plan.followers.len() < 2 {
            out.note("Add machines with `mesh30k invite`. With three members, the mesh survives the loss of any one.");
        }
        Ok(out)
    }

    fn recover(&self, folder: &NodeDir, is_running: &dyn Fn() -> bool) -> Result<RecoveryPlan> {
        let ask = |confirmed| match member_recovery::ask(folder.path(), confirmed, is_running) {
            Err(AskError::Refused(reason)) => Err(anyhow::Error::from(RefusedError(reason))),
            answer => answer.map_err(anyhow::Error::from),
        };
        note("Checking that the mesh has stopped, and which members are reachable...");
        let plan = ask(None)?;
        describe(&plan);
        ensure!(
            self.yes || is_confirmed("Recover the mesh?")?,
            "nothing was changed; to recover without a question, pass --yes"
        );
        ask(Some(plan))
    }
}

/// Runs a stopped node in this process until `work` returns. `work` receives a check of whether the node still runs.
fn with_node<T>(config: Config, work: impl FnOnce(&dyn Fn() -> bool) -> Result<T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("starting the runtime")?;
    let (finish, finished) = tokio::sync::oneshot::channel::<()>();
    let node = runtime.spawn(async move {
        let mut finished = finished;
        // The start completes only once the node is registered, which may need a working chain.
        let node = tokio::select! {
            started = Node::start(&config, None, Arc::new(|_: &str| {})) => started?,
            _ = &mut finished => return anyhow::Ok(()),
        };
        finished.await.ok();
        node.shutdown().await;
        anyhow::Ok(())
    });
    let outcome = work(&|| !node.is_finished());
    drop(finish);
    runtime.block_on(node).context("the node crashed")?.context("cannot start the node")?;
    outcome
}

fn describe(plan: &RecoveryPlan) {
    let RecoveryPlan { height, survivor, becomes_operator, removed, followers } = plan;
    note(format_args!("The mesh has stopped at block {height}, and too few validators are reachable. Recovery will:"));
    let operator = if *becomes_operator { ", and an operator" } else { "" };
    note(format_args!("- make {survivor} the only validator{operator}"));
    note(format_args!("- remove these members, which then need a new invitation: {}", list(removed)));
    if !followers.is_empty() {
        note(format_args!("- keep these members, which follow automatically: {}", list(followers)));
    }
    note(format_args!("- keep every block that {survivor} has; blocks that only other machines have are lost"));
    note("This cannot be undone. If a missing validator is only switched off, start it instead.");
}

fn list(names: &[MemberName]) -> String {
    names.iter().map(MemberName::as_str).collect::<Vec<_>>().join(", ")
}
