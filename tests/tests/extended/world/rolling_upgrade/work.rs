//! The tasks that are in progress during each update, and what their user sees.

use std::fs;
use std::path::PathBuf;

use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::in_parallel;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::wait_until;

use super::{COMMAND_TIMEOUT, OLD, Site, account_of, is_updated, wait_for_words};

/// An agent that reads a path, and answers once that file exists. It also ends if the test's files
/// are deleted.
const GATE: &str = r#"read -r gate
touch "$gate.reached"
while [ ! -e "$gate" ] && [ -e "$gate.reached" ]; do sleep 0.1; done
printf passed"#;
const BATCH_PARTS: usize = 60;

/// The work of one requester.
pub(super) struct Work<'a> {
    requester: &'a Site,
    hosts: &'a [Site],
    pending: Vec<Task<'a>>,
    gates: Vec<PathBuf>,
    /// Number of parts that have delivered their results.
    parts: usize,
    _model_servers: Vec<StandIn>,
}

struct Task<'a> {
    id: String,
    /// `None` if any host can run the task.
    host: Option<&'a Site>,
    output: String,
}

/// Gives a host a gate agent and a model, both with its name.
fn equip(host: &Site) -> StandIn {
    let name = host.name;
    fs::write(host.shell.home().join("gate.sh"), GATE).unwrap();
    host.run(&format!(
        "agent attach gate-{name} --allow anyone --save --no-trial -- sh gate.sh"
    ));

    let server = StandIn::start(&host.shell, &format!("--model tiny-{name}"));
    host.run(&format!(
        "agent attach --save --no-trial --model tiny-{name} --server {}",
        server.url
    ));
    server
}

impl<'a> Work<'a> {
    pub(super) fn prepare(requester: &'a Site, hosts: &'a [Site]) -> Self {
        let model_servers = in_parallel(hosts, equip);
        for host in hosts {
            wait_for_servers(&requester.api(), &format!("tiny-{}", host.name), 1);
        }
        Self {
            requester,
            hosts,
            pending: Vec::new(),
            gates: Vec::new(),
            parts: 0,
            _model_servers: model_servers,
        }
    }

    /// Starts the tasks that span the update of `next`: a call to each host's gate, and a batch
    /// that any host may run.
    pub(super) fn start(&mut self, next: &Site) {
        for host in self.hosts {
            let gate = host.shell.home().join(format!("gate-before-{}", next.name));
            let arguments = format!("gate-{} --timeout 1h --text {}", host.name, gate.display());
            self.submit(&arguments, Some(host), "passed");
            if self.shares_release(host) {
                wait_until("the call reaches the gate", COMMAND_TIMEOUT, || {
                    fs::metadata(gate.with_extension("reached")).map_err(|error| error.to_string())
                });
            }
            self.gates.push(gate);
        }

        let lines: String = (0..BATCH_PARTS)
            .map(|line| format!("{}-{line}\n", next.name))
            .collect();
        fs::write(self.requester.shell.home().join("lines"), &lines).unwrap();
        let batch =
            "builtin:toolbox --remote --input lines --split lines --part-size 1 -- spin 100";
        let id = self.submit(batch, None, lines.trim());
        let status = wait_until("the batch has a result", COMMAND_TIMEOUT, || {
            match self.status(&id) {
                status if status.parts_done > 0 => Ok(status),
                status => Err(format!("{status:?}")),
            }
        });
        assert!(!status.state.has_ended(), "{status:?}");
    }

    pub(super) fn open_gates(&mut self) {
        for gate in self.gates.drain(..) {
            fs::write(gate, "").unwrap();
        }
    }

    /// Checks that the requester is told who must update, for each host of another release.
    pub(super) fn check_declined(&self) {
        let requester = self.requester;
        for host in self.hosts.iter().filter(|it| !self.shares_release(it)) {
            let advice = if is_updated(requester) {
                for command in ["status", "ask --model absent hello"] {
                    wait_for_words(requester, command, "(update there to share tasks");
                }
                format!("runs mesh30k {OLD}, but this machine's")
            } else {
                format!("but this machine has {OLD}; update this machine")
            };

            let job = format!("builtin:toolbox --host {} --text x -- upper", host.id().0);
            let id = requester.run(&format!("run --detach {job}"));
            wait_for_words(requester, &format!("task show {id}"), &advice);
            requester.run(&format!("task cancel {id}"));
            wait_for_words(requester, &format!("run --timeout 5s {job}"), &advice);

            let question = format!("ask --model tiny-{}@{} hello", host.name, account_of(host));
            wait_for_words(requester, &question, &advice);
        }
    }

    /// Waits for the results of all tasks that have a host of the requester's release. The others
    /// must wait.
    pub(super) fn finish_possible(&mut self) {
        for task in std::mem::take(&mut self.pending) {
            if task.host.is_some_and(|host| !self.shares_release(host)) {
                let status = self.status(&task.id);
                assert!(status.failure.is_none(), "{status:?}");
                self.pending.push(task);
                continue;
            }

            let output = self.requester.run(&format!("task wait {}", task.id));
            assert_eq!(output, task.output);
            let status = self.status(&task.id);
            assert!(status.liars.is_empty(), "{status:?}");
            self.parts += status.parts_done as usize;
        }
    }

    /// Returns the number of all parts.
    pub(super) fn finish(self) -> usize {
        assert!(self.pending.is_empty());
        self.parts
    }

    fn submit(&mut self, arguments: &str, host: Option<&'a Site>, output: &str) -> String {
        let id = self.requester.run(&format!("run --detach {arguments}"));
        self.pending.push(Task {
            id: id.clone(),
            host,
            output: output.to_owned(),
        });
        id
    }

    fn status(&self, id: &str) -> TaskStatus {
        let owner = self.requester.api().as_owner().unwrap();
        owner.task(&id.parse().unwrap()).unwrap()
    }

    fn shares_release(&self, host: &Site) -> bool {
        is_updated(host) == is_updated(self.requester)
    }
}
