//! Soak test: 1,000 tasks for 20 programs on four hosts, while programs and nodes are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use mesh30k_api::tasks::{AgentQuery, RetryRequest, TaskState};
use mesh30k_client::tasks::agent_task;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::types::Skill;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::tasks::submit;
use mesh30k_tests::wait::wait_until;
use parking_lot::Mutex;

const NODES: u32 = 5;
const PROGRAMS: u32 = 20;
const TASKS: u32 = 1_000;
const REQUESTERS: usize = 16;
const WAIT_MAX: Duration = Duration::from_secs(90);
const DONE_MAX: Duration = Duration::from_secs(600);
/// The worker script. The workers and the fault injector append to one log file, which orders all
/// events.
const PROGRAM: &str = r#"read task seconds; echo "start $0 $task" >> journal; sleep "$seconds"; echo "$task $seconds""#;

/// Returns a task's duration in seconds. Some tasks run longer than both the lease and the
/// node-to-node request timeout.
const fn seconds(task: u32) -> u32 {
    match (task % 100, task % 20) {
        (0, _) => 35,
        (_, 0) => 6,
        _ => 1,
    }
}

/// Node 1 is the requester. It hosts no program, because its work would be free.
const fn node_of(program: u32) -> u32 {
    program % (NODES - 1) + 2
}

/// The skill lets a task move between programs that have different names and owners.
fn attach(home: &Path, mesh: &TestMesh, program: u32) -> Background {
    let script = format!(
        "exec mesh30k agent attach p{program} --skill review --allow anyone --no-trial -- sh -c '{PROGRAM}' \
         {program}"
    );
    let attached = Shell::at(home, mesh, node_of(program)).paste(&format!("p{program}"), &script);
    attached.wait_for("is agent");
    attached
}

#[test]
#[ignore = "takes minutes: make soak"]
fn tasks_are_paid_exactly_once_despite_kills() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(NODES as usize, 4, 10);
    let mut programs = (0..PROGRAMS)
        .map(|program| (program, attach(home.path(), &mesh, program)))
        .collect();
    let wallet = mesh.wallet("alice", 1);
    let audit = Audit::begin(&mesh, 1, "alice");
    let queue = Mutex::new(0..TASKS);
    let mut rounds = 0;
    thread::scope(|scope| {
        let requesters: Vec<_> = (0..REQUESTERS)
            .map(|_| scope.spawn(|| request(&wallet, &queue)))
            .collect();
        // Stop injecting faults once the last task has started. The longest tasks take 35 s, and
        // the faults would rarely let one finish.
        while !queue.lock().is_empty()
            && !requesters.iter().all(thread::ScopedJoinHandle::is_finished)
        {
            hurt(home.path(), &mut mesh, &mut programs, rounds);
            rounds += 1;
        }
    });
    let payments = audit.finish().payments;
    let paid: BTreeSet<_> = payments
        .iter()
        .map(|payment| payment.receipt.report.task)
        .collect();
    assert_eq!(
        (payments.len(), paid.len()),
        (TASKS as usize, TASKS as usize)
    );
    mesh.wait_same_chain();
    let repeated = repetitions(&fs::read_to_string(home.path().join("journal")).unwrap()).unwrap();
    eprintln!(
        "{TASKS} tasks; {rounds} nodes and {} programs killed; {repeated} tasks restarted",
        rounds * 3
    );
    assert!(repeated > 0, "no kill of {rounds} rounds met any work");
}

fn request(wallet: &Wallet, queue: &Mutex<Range<u32>>) {
    let api = wallet.client().as_owner().unwrap();
    let next = || queue.lock().next();
    while let Some(number) = next() {
        let input = format!("{number} {}\n", seconds(number)).into_bytes();
        let query = AgentQuery {
            skill: Some(Skill::Review),
            ..AgentQuery::default()
        };
        let spec = agent_task(query, &[api.put_blob_bytes(&input).unwrap()]);
        let task = wait_until("an agent is listed", WAIT_MAX, || {
            submit(wallet, spec.clone()).map_err(|error| error.to_string())
        });
        // The injected faults may kill every agent that a long task tries. The requester then
        // retries the task.
        wait_until("the task is done", DONE_MAX, || {
            match api.wait_task(&task).unwrap() {
                status if status.state == TaskState::Done => Ok(()),
                status => {
                    api.retry_task(&task, &RetryRequest::default()).unwrap();
                    Err(format!("{status:?}"))
                }
            }
        });
        assert_eq!(api.part_stdout(&task, 0).unwrap(), input);
    }
}

/// Kills and restarts three programs and one node (never the requesters' node).
fn hurt(home: &Path, mesh: &mut TestMesh, programs: &mut BTreeMap<u32, Background>, round: u32) {
    let mut journal = File::options()
        .append(true)
        .create(true)
        .open(home.join("journal"))
        .unwrap();
    let mut note = |word: &str, programs: &[u32]| {
        for program in programs {
            journal
                .write_all(format!("{word} {program}\n").as_bytes())
                .unwrap();
        }
    };
    let killed = [0, 1, 2].map(|turn| (round * 3 + turn) * 7 % PROGRAMS);
    let node = round % (NODES - 1) + 2;
    let cut_off: Vec<u32> = (0..PROGRAMS)
        .filter(|it| node_of(*it) == node && !killed.contains(it))
        .collect();
    note("down", &[&killed[..], &cut_off].concat());
    programs.retain(|program, _| !killed.contains(program));
    mesh.kill(node);
    mesh.restart(node);
    mesh.wait_caught_up(node, 1);
    note("up", &cut_off);
    for program in killed {
        wait_until("a killed program is missed", WAIT_MAX, || {
            let shown = Shell::at(home, mesh, node_of(program)).run(&[
                "agent",
                "show",
                &format!("p{program}"),
            ]);
            if shown.stdout.contains("away") {
                Ok(())
            } else {
                Err(format!("{shown:?}"))
            }
        });
        note("up", &[program]);
        programs.insert(program, attach(home, mesh, program));
    }
}

/// Returns the number of task restarts. Fails if a slow task was restarted while its program and
/// node were still alive.
fn repetitions(journal: &str) -> Result<usize, String> {
    let mut down = BTreeSet::new();
    let mut holders = BTreeMap::new();
    let mut begun = BTreeSet::new();
    let mut repeated = 0;
    for line in journal.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["down", program] => down.extend([program]),
            ["up", program] => down.retain(|other| *other != program),
            ["start", program, task] => {
                repeated += usize::from(!begun.insert(task));
                if let Some(holder) = holders
                    .insert(task, program)
                    .filter(|_| seconds(task.parse().unwrap()) > 5)
                {
                    return Err(format!(
                        "task {task} went to program {program} while {holder} lived"
                    ));
                }
            }
            _ => return Err(format!("the journal says `{line}`")),
        }
        holders.retain(|_, holder| !down.contains(holder));
    }
    Ok(repeated)
}

#[test]
fn checker_distinguishes_lost_from_duplicated_work() {
    assert_eq!(repetitions("start 1 20\ndown 1\nup 1\nstart 2 20"), Ok(1));
    assert!(repetitions("down 1\nup 1\nstart 1 20\ndown 3\nstart 2 20").is_err());
}
