//! The workloads. Clients use the commands that a user types, and never send a request twice.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::tasks::TaskState;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::in_parallel;
use mesh30k_ledger::types::NodeId;
use mesh30k_plans_core::api::{RunDetail, RunState};
use mesh30k_tests::dice::Dice;
use mesh30k_tests::wait::pause;
use serde_json::Value;

use super::cluster::{CANDIDATE, Cluster, FOUNDER, Network, RECIPIENT};
use super::history::{PARTS, Request, TRANSFER_UFTNS, Workload, task_output};
use super::schedule::NODES;
use super::site::{Deadline, Site};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than any recovery may take, so that a violation can say how long it took.
const PROBE_TIMEOUT: Duration = Duration::from_secs(90);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two requests. The load is light, so that several runs can share two
/// cores.
const WORK_PAUSE_MS_MAX: usize = 1_500;
const MEMBERSHIP_PAUSE_MS_MAX: usize = 10_000;

/// Sends requests to one node.
pub(super) struct Client<'a> {
    cluster: &'a Cluster,
    site: &'a Site,
    workloads: Vec<Workload>,
    pause_ms_max: usize,
}

/// Checks that the workloads complete without faults. The nodes compile the WASI program meanwhile.
pub(super) fn warm_up(clients: &[Client<'_>]) -> Vec<Request> {
    // A new chain is too short for a snapshot.
    let probes = probe_except(clients, &[Workload::Election, Workload::Registration]);
    for last in probes.iter().filter_map(|attempts| attempts.last()) {
        assert!(
            last.is_complete(),
            "a workload fails without faults: {last:?}"
        );
    }
    probes.concat()
}

/// Repeats the workloads until each has completed. Another election would disturb the mesh again.
pub(super) fn probe(clients: &[Client<'_>]) -> Vec<Request> {
    probe_except(clients, &[Workload::Election]).concat()
}

fn probe_except(clients: &[Client<'_>], skipped: &[Workload]) -> Vec<Vec<Request>> {
    let probes = in_parallel(clients, |client| {
        let workloads = Vec::from_iter(
            client
                .workloads
                .iter()
                .copied()
                .filter(|it| !skipped.contains(it)),
        );
        in_parallel(&workloads, |workload| client.probe(*workload))
    });
    probes.concat()
}

impl<'a> Client<'a> {
    /// Returns a client for each node, and one that changes the membership.
    pub(super) fn all(cluster: &'a Cluster) -> Vec<Self> {
        let mut work = vec![
            Workload::Wasi,
            Workload::Native,
            Workload::Plan,
            Workload::Model,
            Workload::Blob,
            Workload::Vote,
        ];
        // A private mesh has no money.
        work.extend((cluster.network == Network::Public).then_some(Workload::Transfer));
        let changes = match cluster.network {
            Network::Private => vec![Workload::Membership],
            Network::Public => vec![Workload::Registration, Workload::Election],
        };
        let user = |site: &'a Site| Self {
            cluster,
            site,
            workloads: work.clone(),
            pause_ms_max: WORK_PAUSE_MS_MAX,
        };
        let site = cluster.site(FOUNDER);
        let operator = Self {
            cluster,
            site,
            workloads: changes,
            pause_ms_max: MEMBERSHIP_PAUSE_MS_MAX,
        };
        cluster.sites.iter().map(user).chain([operator]).collect()
    }

    /// Sends requests until `is_over`, without waiting for tasks and plans to finish.
    pub(super) fn send_until(&self, seed: u64, is_over: &AtomicBool) -> Vec<Request> {
        let mut dice = Dice::new(seed, &format!("{} {:?}", self.site.number, self.workloads));
        let workloads = dice.shuffled(&self.workloads).into_iter().cycle();
        let mut requests = Vec::new();
        for workload in workloads.take_while(|_| !is_over.load(Ordering::Relaxed)) {
            requests
                .push(self.request(workload, Deadline::after(REQUEST_TIMEOUT).or_when(is_over)));
            Deadline::after(dice.millis(0..self.pause_ms_max))
                .or_when(is_over)
                .wait();
        }
        requests
    }

    fn probe(&self, workload: Workload) -> Vec<Request> {
        let deadline = Deadline::after(PROBE_TIMEOUT);
        let mut attempts = Vec::new();
        loop {
            let request = self.request(workload, Deadline::after(REQUEST_TIMEOUT));
            let complete = |id: String| {
                self.wait_done(workload, &id, deadline)
                    .map_err(|error| format!("{error:#}"))
            };
            let completion = request.answer.clone().and_then(complete);
            let is_last = completion.is_ok() || deadline.has_passed();
            attempts.push(Request {
                ended: self.cluster.now(),
                completion: Some(completion),
                ..request
            });
            if is_last {
                return attempts;
            }
            pause(PROBE_INTERVAL);
        }
    }

    /// Waits for a task or a plan. Its output stays unread, so the node must keep it.
    fn wait_done(&self, workload: Workload, id: &str, deadline: Deadline<'_>) -> Result<()> {
        let api = self.site.api();
        if matches!(workload, Workload::Wasi | Workload::Native) {
            let task = deadline.retry(|| {
                let task = api.find_task(id)?;
                ensure!(
                    task.state.has_ended(),
                    "the task is {}: {:?}",
                    task.state,
                    task.reason
                );
                Ok(task)
            })?;
            ensure!(
                task.state == TaskState::Done,
                "the task is {}: {:?}",
                task.state,
                task.reason
            );
        } else if workload == Workload::Plan {
            let run = deadline.retry(|| {
                let run = api.get::<RunDetail>(&format!("/v1/runs/{id}"))?.run;
                ensure!(
                    run.state != RunState::Running,
                    "the run has finished only {} calls",
                    run.calls_done
                );
                Ok(run)
            })?;
            ensure!(
                run.state == RunState::Done,
                "the run is {}: {:?}",
                run.state,
                run.reason
            );
        }
        Ok(())
    }

    fn request(&self, workload: Workload, deadline: Deadline<'_>) -> Request {
        let tag = self.cluster.new_tag(workload);
        let began = self.cluster.now();
        let answer = self
            .send(workload, &tag, deadline)
            .map_err(|error| format!("{error:#}"));
        Request {
            tag,
            workload,
            node: self.site.number,
            began,
            ended: self.cluster.now(),
            answer,
            completion: None,
        }
    }

    fn send(&self, workload: Workload, tag: &str, deadline: Deadline<'_>) -> Result<String> {
        let task = "--detach --max-output 1MiB";
        let command = match workload {
            Workload::Wasi => {
                let lines = task_output(tag);
                format!(
                    "run builtin:toolbox {task} --remote --split lines --part-size 4 --text \
                     '{lines}' -- spin 100"
                )
            }
            Workload::Native => {
                let others = NODES
                    .into_iter()
                    .filter(|number| *number != self.site.number);
                let hosts: String = others.map(|number| format!(" --host {number}")).collect();
                format!(
                    "run {task}{hosts} --array 0-{} -- sh -c 'sleep 0.5; echo {tag}.{{index}}'",
                    PARTS - 1
                )
            }
            Workload::Plan => {
                fs::write(self.site.file(&format!("{tag}.plan")), plan(tag))?;
                format!("plan run {tag}.plan --yes --detach")
            }
            Workload::Model => format!("chat {tag} --model echo --text {tag}"),
            Workload::Blob => {
                fs::write(self.site.file(tag), tag)?;
                format!("node blob put {tag}")
            }
            Workload::Transfer => {
                format!("wallet send 0.{TRANSFER_UFTNS:06} {RECIPIENT} --memo {tag}")
            }
            Workload::Vote => {
                return self.vote(&format!("text {tag} --description test"), tag, deadline);
            }
            Workload::Election => {
                return self.vote(&self.validator_change(deadline)?, tag, deadline);
            }
            Workload::Registration => return self.on_spare(|spare| self.register(spare, deadline)),
            Workload::Membership => {
                return self.on_spare(|spare| self.admit_and_remove(spare, tag, deadline));
            }
        };
        self.site.run(&command, deadline)
    }

    fn vote(&self, proposal: &str, tag: &str, deadline: Deadline<'_>) -> Result<String> {
        let opened = self
            .site
            .run(&format!("gov propose {proposal} --json"), deadline)?;
        let opened: TransactionRow = serde_json::from_str(&opened)?;
        let id = opened.created.first().context("no proposal was created")?;
        self.site
            .run(&format!("gov vote {id} yes --reason {tag}"), deadline)
    }

    fn validator_change(&self, deadline: Deadline<'_>) -> Result<String> {
        let seats = self.site.api().validators()?.validators;
        if seats
            .iter()
            .any(|seat| seat.node == NodeId(CANDIDATE as u64))
        {
            return Ok(format!("remove-validator {CANDIDATE} --yes"));
        }
        let identity = self
            .cluster
            .site(CANDIDATE)
            .run("node identity --json", deadline)?;
        let identity: Value = serde_json::from_str(&identity)?;
        Ok(format!(
            "validator {CANDIDATE} {}",
            identity["validator_key"]
                .as_str()
                .context("no validator key")?
        ))
    }

    /// Wipes the spare machine after `action`, so that the next newcomer has a new identity.
    fn on_spare(&self, action: impl FnOnce(&Site) -> Result<String>) -> Result<String> {
        let spare = &self.cluster.spare;
        let answer = action(spare);
        spare.stop();
        for dir in [spare.data_dir(), spare.shell.home().join("data")]
            .iter()
            .filter(|dir| dir.exists())
        {
            fs::remove_dir_all(dir).unwrap();
        }
        answer
    }

    /// Returns the id and the account of the new node.
    fn register(&self, spare: &Site, deadline: Deadline<'_>) -> Result<String> {
        let file = self.cluster.network_file();
        spare.start(&format!(
            "join '{}' --region KE --agents 0 --set ledger.snapshot_after_blocks=8",
            file.display()
        ));
        spare.wait_ready(deadline)?;
        ensure!(
            spare
                .log()
                .contains("state synced from a certified snapshot"),
            "the newcomer used no snapshot"
        );
        let api = spare.api();
        let node = api
            .status()?
            .node
            .context("the newcomer is not registered")?;
        Ok(format!("{} {}", node.0, api.node_account(node)?))
    }

    fn admit_and_remove(&self, spare: &Site, tag: &str, deadline: Deadline<'_>) -> Result<String> {
        let token = self.site.run("invite", deadline)?;
        spare.start(&format!("join {token} --name {tag} --region KE --agents 0"));
        spare.wait_ready(deadline)?;
        self.site
            .run(&format!("mesh member remove {tag}"), deadline)
    }
}

/// Without `cache=false`, the run would reuse the result of its simulation.
fn plan(tag: &str) -> String {
    format!(
        r#"upper = wasm.run(program="builtin:toolbox", args=["upper"], on="remote", cache=false, stdin="{tag}");
        effect = agent.ask(agent="witness", input="{tag}", retries=2, after=upper);
        file.write(from="${{upper}}", path="{tag}.out", append=true, after=effect);"#
    )
}
