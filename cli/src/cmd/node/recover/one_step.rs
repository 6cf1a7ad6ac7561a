//! `mesh30k node recover`: the recovery by one node, and the owner's decision about a fork.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_chain::recovery::member_recovery::{self, Action, AskError, RecoveryPlan, Reply};
use mesh30k_home::config::Config;
use mesh30k_ledger::types::MemberName;
use mesh30k_node::Node;
use serde_json::json;

use crate::cmd::node::layers;
use crate::confirm::is_confirmed;
use crate::exit::{RefusedError, UsageError};
use crate::joined::NodePlace;
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::Output;

const UNEXPECTED_REPLY: &str = "the node answered another request; run the command again";

#[derive(Args)]
pub(super) struct OneStep {
    #[command(flatten)]
    place: NodePlace,
    /// Recover although validators or nodes with other blocks are reachable, as after a fork, or
    /// although all operators are lost.
    #[arg(long)]
    force: bool,
    /// Resolve a fork: follow the operators' restart, or in a private mesh the ledger of MEMBER,
    /// which may be this machine.
    #[arg(long, value_name = "MEMBER", conflicts_with = "force")]
    accept: Option<Option<MemberName>>,
    /// Serve these members again, although you did not keep them when you restored this node.
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',', conflicts_with_all = ["force", "accept"])]
    readmit: Vec<MemberName>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

impl OneStep {
    pub(super) fn run(self) -> Result<Output> {
        let folder = self.place.folder()?;
        let config = layers(Some(&self.place.config_file()?), &[])?.finish()?;
        let has_members = config.genesis()?.kind().is_membership_closed();
        let was_running = folder.holder().is_some();
        ensure!(
            was_running || (self.accept.is_none() && self.readmit.is_empty()),
            UsageError(format!(
                "the node is not running; start it with `{}`",
                folder.start_command()
            ))
        );

        if !self.readmit.is_empty() {
            return readmit(&folder, &self.readmit);
        }
        if let Some(name) = &self.accept {
            return match (name, has_members) {
                (Some(name), true) => self.follow_member(&folder, name),
                (None, false) => self.follow_restart(&folder),
                (None, true) => bail!(UsageError(
                    "name the member whose ledger to follow: --accept MEMBER".into()
                )),
                (Some(_), false) => bail!(UsageError(
                    "a public network has no members; pass only --accept".into()
                )),
            };
        }

        let recover = |is_running: &dyn Fn() -> bool| {
            if has_members {
                self.recover_mesh(&folder, is_running)
            } else {
                self.restart(&folder, is_running)
            }
        };
        if was_running {
            return recover(&|| folder.holder().is_some());
        }

        let mut out = with_node(config, recover)?;
        out.note(format_args!(
            "Start the node with `{}`.",
            folder.start_command()
        ));
        Ok(out)
    }

    fn recover_mesh(&self, folder: &NodeDir, is_running: &dyn Fn() -> bool) -> Result<Output> {
        let ask = |confirmed| -> Result<RecoveryPlan> {
            let action = Action::Recover {
                is_forced: self.force,
                confirmed,
            };
            let Reply::Plan(plan) = send(folder, action, is_running)? else {
                bail!(UNEXPECTED_REPLY)
            };
            Ok(plan)
        };

        note("Checking that the mesh has stopped, and which members are reachable...");
        let plan = ask(None)?;
        describe(&plan);
        self.confirm("Recover the mesh?")?;
        let plan = ask(Some(plan))?;

        let mut out = Output::new(&plan);
        out.line(format!(
            "recovered: {} is the only validator",
            plan.survivor
        ));
        out.note("All open invitations were revoked. Create new ones with `mesh30k invite`.");
        if plan.becomes_operator {
            out.note(format_args!(
                "On each other member, run `mesh30k node recover --accept {}`.",
                plan.survivor
            ));
        }
        out.note(
            "Remove each machine that is permanently lost with `mesh30k mesh member remove NAME`.",
        );
        if plan.followers.len() < 2 {
            out.note(
                "Add machines with `mesh30k invite`. With three members, the mesh survives the \
                 loss of any one.",
            );
        }
        Ok(out)
    }

    fn restart(&self, folder: &NodeDir, is_running: &dyn Fn() -> bool) -> Result<Output> {
        note(
            "If this node is the only validator and the only operator, the network will continue \
             from its last block.",
        );
        note("A node that has other final blocks stops, and its owner must agree to undo them.");
        note(
            "If validators or operators have joined since the backup, do not go on: no node that \
             knows them will follow.",
        );
        self.confirm("Recover the network?")?;

        note("Waiting for later blocks from other nodes...");
        let action = Action::Restart {
            is_forced: self.force,
        };
        let Reply::Restarted(height) = send(folder, action, is_running)? else {
            bail!(UNEXPECTED_REPLY)
        };

        let mut out = Output::new(&json!({ "height": height }));
        out.line(format!(
            "recovered: the network continues after block {height}"
        ));
        Ok(out)
    }

    fn follow_member(&self, folder: &NodeDir, name: &MemberName) -> Result<Output> {
        note(format_args!(
            "This machine will follow the ledger of {name}, and trust the operators on that ledger."
        ));
        note(format_args!(
            "Blocks that {name} does not have are set aside."
        ));
        self.follow(folder, Action::Accept(name.clone()), name.as_str())
    }

    fn follow_restart(&self, folder: &NodeDir) -> Result<Output> {
        note(
            "This node will set its ledger aside, and download the restarted one. Its last \
             transactions are undone.",
        );
        self.follow(folder, Action::AcceptRestart, "the operators' restart")
    }

    fn follow(&self, folder: &NodeDir, action: Action, followed: &str) -> Result<Output> {
        self.confirm("Accept that ledger?")?;
        let reply = send(folder, action, &|| folder.holder().is_some())?;
        let Reply::Accepted { must_restart } = reply else {
            bail!(UNEXPECTED_REPLY)
        };
        let mut out = Output::new(&json!({ "follows": followed, "must_restart": must_restart }));
        out.line(format!("accepted: this machine follows {followed}"));
        if must_restart {
            let start = folder.start_command();
            out.note(format_args!(
                "The node stops to set its ledger aside. Unless it is a service, run `{start}`."
            ));
        }
        Ok(out)
    }

    fn confirm(&self, question: &str) -> Result<()> {
        ensure!(
            self.yes || is_confirmed(question)?,
            "nothing was changed; to go on without a question, pass --yes"
        );
        Ok(())
    }
}

fn readmit(folder: &NodeDir, names: &[MemberName]) -> Result<Output> {
    let action = Action::Readmit(names.to_vec());
    let Reply::Readmitted = send(folder, action, &|| folder.holder().is_some())? else {
        bail!(UNEXPECTED_REPLY)
    };

    let out = Output::new(&json!({ "readmitted": names }));
    Ok(out.with_line(format!("readmitted {}", list(names))))
}

fn send(folder: &NodeDir, action: Action, is_running: &dyn Fn() -> bool) -> Result<Reply> {
    match member_recovery::ask(folder.path(), action, is_running) {
        Err(AskError::Refused(reason)) => Err(RefusedError(reason).into()),
        answer => Ok(answer?),
    }
}

/// Runs a stopped node in this process until `work` returns. `work` receives a check of whether the
/// node still runs.
fn with_node<T>(config: Config, work: impl FnOnce(&dyn Fn() -> bool) -> Result<T>) -> Result<T> {
    crate::damage::repair(&NodeDir::at(&config.node.data_dir)?)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("starting the runtime")?;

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
    runtime
        .block_on(node)
        .context("the node crashed")?
        .context("cannot start the node")?;
    outcome
}

fn describe(plan: &RecoveryPlan) {
    let RecoveryPlan {
        height,
        survivor,
        becomes_operator,
        replaced,
        followers,
        removed,
    } = plan;

    note(format_args!(
        "This machine is at block {height}. Recovery will:"
    ));
    let operator = if *becomes_operator {
        ", and an operator"
    } else {
        ""
    };
    note(format_args!(
        "- make {survivor} the only validator{operator}"
    ));
    if !replaced.is_empty() {
        note(format_args!(
            "- take the seats of these validators, which stay members: {}",
            list(replaced)
        ));
    }
    note(format_args!(
        "- keep every block that {survivor} has, and undo later ones, including removals of members"
    ));
    if !removed.is_empty() {
        note(format_args!(
            "- remove these members, which you did not keep at the restore: {}",
            list(removed)
        ));
    }

    let members = [
        std::slice::from_ref(survivor),
        replaced.as_slice(),
        followers.as_slice(),
    ]
    .concat();
    note(format_args!(
        "- continue with these members: {}",
        list(&members)
    ));
    note("- revoke all open invitations, because a later block may have revoked or used them");

    note(if *becomes_operator {
        "Each other member must accept this."
    } else {
        "The other members follow. One that has later blocks stops, and asks its owner which \
         ledger to keep."
    });
    note(
        "If the list has a member that you have removed, remove it again right after the recovery.",
    );
    note("If a missing validator is only switched off, start it instead.");
}

fn list(names: &[MemberName]) -> String {
    names
        .iter()
        .map(MemberName::as_str)
        .collect::<Vec<_>>()
        .join(", ")
}
