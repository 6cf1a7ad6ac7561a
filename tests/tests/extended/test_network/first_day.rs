//! What the founder of a test network and one newcomer can do without any other role holder.

use std::fs;

use mesh30k_api::jobs::JobState;
use mesh30k_api::routes;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::types::{ProposalId, Uftns};
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::stand_in::wait_for_servers;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use tempfile::TempDir;

use super::{Person, READY};
use crate::models::hub::{Hub, ends};

struct Launched {
    founder: Person,
    newcomer: Person,
    _nodes: [Background; 2],
    _root: TempDir,
}

fn launch(options: &str) -> Launched {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, newcomer] =
        ["ana", "ben"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let server = founder.starts(&format!(
        "mesh30k network launch harbour --address 127.0.0.1 --set network.publish=127.0.0.1:{} \
         {options}",
        ports.free().unwrap()
    ));
    server.wait_for(READY);

    let said = server.said();
    let mut lines = said.lines().map(str::trim);
    let node = newcomer.starts(lines.find(|line| line.starts_with("mesh30k join")).unwrap());
    node.wait_for(READY);
    Launched {
        founder,
        newcomer,
        _nodes: [server, node],
        _root: root,
    }
}

/// Repeats a command until it prints `words`, and returns its output.
#[track_caller]
fn prints(shell: &Shell, command: &str, words: &str) -> String {
    wait_until(command, OUTCOME_TIMEOUT, || {
        let output = shell.run(&command.split(' ').collect::<Vec<_>>());
        if unwrapped(&output.stdout).contains(words) {
            Ok(output.stdout)
        } else {
            Err(format!("{output:?}"))
        }
    })
}

#[test]
fn founder_alone_attests_signals_and_decides() {
    let network = launch("");
    let founder = &network.founder.shell;
    let newcomer = &network.newcomer.shell;

    // `status` has the command that the reviewer needs.
    newcomer.run_ok("market carbon declare region BD");
    let status = prints(founder, "status", "declares region BD");
    let attest = status.lines().find(|line| line.contains("carbon attest"));
    founder.script_ok(attest.unwrap().trim_start_matches([' ', '$']));
    prints(founder, "market carbon show node:2", "BD, attested");
    assert!(!founder.run_ok("status").contains("carbon attest"));

    founder.run_ok("gov carbon signal BD flood");
    prints(newcomer, "gov info emergencies", "BD: flood in force");

    let proposed = newcomer.run(&["gov", "propose", "text", "Hello"]);
    let said = unwrapped(&proposed.stderr);
    for words in ["without its vote", "You lose it", "as soon as its result"] {
        assert!(said.contains(words), "{proposed:?}");
    }
    prints(founder, "gov list", "Hello");
    founder.run_ok("gov vote 1 yes");
    wait_until(
        "the vote ends before its deadline",
        OUTCOME_TIMEOUT,
        || match network.newcomer.client.proposal(ProposalId(1)) {
            Ok(it)
                if matches!(
                    it.row.status,
                    ProposalStatus::Queued | ProposalStatus::Executed
                ) =>
            {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        },
    );
}

/// Queues an ordinary job and then one for disaster response on the founder's only core. Returns
/// whether the second one starts first.
fn urgent_job_overtakes(network: &Launched) -> bool {
    let founder = &network.founder.client;
    let newcomer = &network.newcomer.shell;
    let tasks_in = |state| -> Vec<String> {
        let jobs = founder.call(routes::JOBS).unwrap().jobs;
        let selected = jobs.iter().filter(|job| job.state == state);
        selected.map(|job| job.task.unwrap().to_string()).collect()
    };
    let submit = |purpose, state| {
        let options = format!("--host 1 --verify never --purpose {purpose} --detach");
        let id = newcomer.run_ok(&format!("run builtin:toolbox {options} -- spin 1000000"));
        let id = id.trim().to_owned();
        wait_until("the host lists the job", OUTCOME_TIMEOUT, || {
            let tasks = tasks_in(state);
            let found = tasks.iter().find(|task| **task == id);
            found.cloned().ok_or(format!("{tasks:?}"))
        })
    };

    let first = submit("general-research", JobState::Running);
    let ordinary = submit("general-research", JobState::Queued);
    let urgent = submit("disaster-response", JobState::Queued);
    newcomer.run_ok(&format!("task cancel {first}"));
    let next = wait_until("the next job starts", OUTCOME_TIMEOUT, || {
        let running = tasks_in(JobState::Running);
        let next = running.iter().find(|task| **task != first);
        next.cloned().ok_or(format!("{running:?}"))
    });

    for task in [&ordinary, &urgent] {
        newcomer.run_ok(&format!("task cancel {task}"));
    }
    next == urgent
}

#[test]
fn purpose_counts_only_once_it_is_attested() {
    // A paid job would leave its core whenever it reaches its price limit.
    let network = launch("--set resources.cores=1 --set tasks.price_percent=0");
    let founder = &network.founder.shell;
    let newcomer = &network.newcomer.shell;
    founder.run_ok("gov carbon signal BD flood");
    assert!(!urgent_job_overtakes(&network));

    newcomer.run_ok("market carbon declare purpose disaster-response");
    prints(founder, "status", "declares purpose");
    founder.run_ok("gov carbon attest node:2 purpose disaster-response");
    assert!(urgent_job_overtakes(&network));
}

/// Adds `base`, and `tuned` with `options`. Returns the hub and the id of `tuned`.
fn add_models(shell: &Shell, options: &str) -> (Hub, String) {
    let hub = Hub::start(shell);
    let mut file = fs::read(shell.home().join("tiny.gguf")).unwrap();
    *file.last_mut().unwrap() ^= 1;
    fs::write(shell.home().join("tuned.gguf"), file).unwrap();

    ends(
        hub.model(shell, "add tiny.gguf --name base"),
        0,
        "Added base",
    );
    // A repeated command changes nothing.
    for _ in 0..2 {
        let add = format!("add tuned.gguf --derived-from base {options}");
        ends(hub.model(shell, &add), 0, "Added tuned");
    }
    let shown = shell.run_ok("market show tuned");
    let id = shown.split_whitespace().nth(2).unwrap().to_owned();
    (hub, id)
}

#[test]
fn host_of_a_derived_model_pays_its_royalty() {
    let network = launch("");
    let Launched {
        founder, newcomer, ..
    } = &network;
    let (hub, id) = add_models(&newcomer.shell, "--royalty 5%");
    let raise = hub.model(&newcomer.shell, "add tuned.gguf --royalty 6%");
    ends(raise, 2, "cannot rise");
    let mut file = fs::read(newcomer.shell.home().join("tiny.gguf")).unwrap();
    *file.last_mut().unwrap() ^= 2;
    fs::write(newcomer.shell.home().join("v2.gguf"), file).unwrap();
    let replace = hub.model(&newcomer.shell, "add v2.gguf --name tuned --replace");
    ends(replace, 2, "cannot be added later");

    let server = Hub::start(&founder.shell);
    prints(&founder.shell, &format!("market show {id}"), "0 runs");
    let serve = format!("serve {id} --price 1");
    ends(server.model(&founder.shell, &serve), 0, "tuned answered");
    wait_for_servers(&newcomer.client, "tuned", 1);
    for number in 0..20 {
        newcomer
            .shell
            .run_ok(&format!("ask --model tuned {number}"));
    }

    prints(&newcomer.shell, "market show tuned", "20 runs");
    prints(&newcomer.shell, "market show base", "20 citations");
    let tuned = newcomer.client.listing(&id, None).unwrap().record;
    assert!(tuned.impact.earned > Uftns::ZERO, "{tuned:?}");
    prints(&newcomer.shell, "wallet history", "royalty");

    // A task pays it too.
    newcomer.shell.run_ok("run tuned --text hello");
    prints(&newcomer.shell, "market show tuned", "21 runs");
    let after_task = newcomer.client.listing(&id, None).unwrap().record;
    assert!(after_task.impact.earned > tuned.impact.earned);
}

#[test]
fn private_mesh_counts_remote_and_local_calls() {
    let ana = Member::init("ana");
    let ben = ana.add("ben");
    let (hub, _) = add_models(&ana.shell, "");
    ends(hub.model(&ana.shell, "serve tuned"), 0, "tuned answered");
    wait_for_servers(&ben.api(), "tuned", 1);

    for (number, member) in (0..20).zip([&ana, &ben].into_iter().cycle()) {
        member.shell.run_ok(&format!("ask --model tuned {number}"));
    }
    ben.prints("market show tuned", "20 runs");
    ben.prints("market show base", "20 citations");
}
