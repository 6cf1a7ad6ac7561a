//! A freeze pauses work, and a thaw continues it.

use std::fs;
use std::path::PathBuf;

use mesh30k_api::tasks::Stage;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, started};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// A job that sleeps until the test wakes it. A second run of it would never end.
pub(super) struct Sleeper {
    pub(super) task: String,
    /// The directory in `/proc` of its `sleep`.
    process: PathBuf,
}

impl Sleeper {
    /// Starts the job with the command `run`, and waits until it sleeps. Afterwards it runs the
    /// script `then`.
    pub(super) fn start(user: &Member, run: &str, then: &str) -> Self {
        let unique_s = format!("600.{}", ok(user, "echo $$"));
        let task = ok(
            user,
            &format!("{run} --detach -- sh -c 'sleep {unique_s}; {then}'"),
        );
        let wanted = format!("sleep\0{unique_s}\0");
        let (process, _) = wait_until("the job sleeps", OUTCOME_TIMEOUT, || {
            command_lines()
                .find(|(_, line)| *line == wanted)
                .ok_or_else(String::new)
        });
        Self { task, process }
    }

    pub(super) fn wake(&self, user: &Member) {
        ok(
            user,
            &format!("kill {}", self.process.file_name().unwrap().display()),
        );
    }

    fn wait_for_state(&self, state: &str) {
        wait_until(&format!("the job is {state}"), OUTCOME_TIMEOUT, || {
            let status = fs::read_to_string(self.process.join("status")).unwrap();
            if status.contains(state) {
                Ok(())
            } else {
                Err(status)
            }
        });
    }
}

/// Returns each process's directory and command line.
pub(super) fn command_lines() -> impl Iterator<Item = (PathBuf, String)> {
    let dirs = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .map(|entry| entry.path());
    dirs.filter_map(|dir| {
        fs::read_to_string(dir.join("cmdline"))
            .ok()
            .map(|line| (dir, line))
    })
}

#[test]
fn frozen_work_continues_after_the_thaw() {
    let ana = started("ana", "init", "lab --native-jobs all");
    let mut ben = joined(&ana, "ben", "--native-jobs all");
    let foreign = Sleeper::start(
        &ben,
        "mesh30k run --host ana --memory 64MiB",
        "echo foreign",
    );
    let own = Sleeper::start(&ben, "mesh30k run --local --memory 64MiB", "echo own");

    ok(&ana, "mesh30k freeze --reason drill");
    foreign.wait_for_state("(stopped)");
    own.wait_for_state("(stopped)");
    let late = [
        "--host ana -- echo late",
        "builtin:toolbox --local -- echo late",
    ]
    .map(|job| ok(&ben, &format!("mesh30k run --detach {job}")));
    ok(&ben, &format!("mesh30k task cancel {}", own.task));
    wait_until("the cancelled job is gone", OUTCOME_TIMEOUT, || {
        if own.process.exists() {
            Err(String::new())
        } else {
            Ok(())
        }
    });
    ben.prints(&format!("task show {}", foreign.task), "waiting for a thaw");

    ben.node = None;
    ben.resume();
    for task in late.iter().chain([&foreign.task]) {
        ben.prints(&format!("task show {task}"), "drill");
    }
    foreign.wait_for_state("(stopped)");
    ben.prints(
        &format!("task show {}", foreign.task),
        "as before the restart",
    );
    let shown = ok(&ben, &format!("mesh30k task show {}", foreign.task));
    assert!(!shown.contains("resumed"), "{shown}");
    ana.prints("node drain", "until a thaw");
    ok(&ana, "mesh30k node resume");

    ok(&ana, "mesh30k thaw --reason over");
    foreign.wait_for_state("(sleeping)");
    foreign.wake(&ben);
    assert_eq!(
        ok(&ben, &format!("mesh30k task wait {}", foreign.task)),
        "foreign"
    );
    assert_eq!(
        late.map(|task| ok(&ben, &format!("mesh30k task wait {task}"))),
        ["late"; 2]
    );
    restarted_host_runs_nothing_until_the_thaw(&ana, &mut ben);
}

fn restarted_host_runs_nothing_until_the_thaw(ana: &Member, ben: &mut Member) {
    let foreign = Sleeper::start(ana, "mesh30k run --host ben --memory 64MiB", "true");
    let own = Sleeper::start(ben, "mesh30k run --local --memory 64MiB", "true");
    ok(ana, "mesh30k freeze --reason again");
    foreign.wait_for_state("(stopped)");
    own.wait_for_state("(stopped)");
    ben.prints(&format!("task show {}", own.task), "waiting for a thaw");

    ben.node = None;
    ben.resume();
    ana.prints(&format!("task show {}", foreign.task), "the run was lost");
    ana.prints("status", "0 jobs running, 2 queued");
    let shown = ok(ben, &format!("mesh30k task show {}", own.task));
    assert!(!shown.contains("resumed"), "{shown}");

    ok(ana, "mesh30k thaw --reason over");
    ben.prints("node jobs", "ana running");
    ben.prints("node jobs", "ben running");
    wait_until("the timeline has both runs", OUTCOME_TIMEOUT, || {
        let timeline = ana
            .api()
            .task_timeline(&foreign.task.parse().unwrap())
            .unwrap();
        let placements = timeline
            .iter()
            .filter(|entry| entry.stage == Stage::Placed)
            .count();
        if placements >= 2 {
            Ok(())
        } else {
            Err(format!("{timeline:?}"))
        }
    });
}

#[test]
fn member_learns_of_a_missed_freeze_before_it_starts_its_services() {
    let ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", "");
    ben.node = None;
    ok(&ana, "mesh30k freeze --reason missed");
    let frozen_at = ana.api().status().unwrap().final_height;

    ben.resume();
    wait_until("the node runs tasks", OUTCOME_TIMEOUT, || {
        let owner = ben.api().as_owner().map_err(|error| error.to_string())?;
        owner
            .get::<serde_json::Value>("/v1/saved-agents")
            .map_err(|error| error.to_string())
    });
    assert!(ben.api().status().unwrap().final_height >= frozen_at);
}
