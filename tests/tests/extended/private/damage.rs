//! A member survives the loss of any one file, and returns from a backup after the loss of all.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_api::members::MemberList;
use mesh30k_home::store::{Log, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::native::{exits, ok, started, write};
use mesh30k_tests::store::snapshot;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_since, wait_until};

use super::recovery::{assert_revoked, intruder_with};

const TALLY: &str = r#"printf I >> "$MESH30K_WORK_STATE"; cat "$MESH30K_WORK_STATE""#;
const PLAN: &str =
    "plan(inputs=[\"in.txt\"]);\nfile.write(from=file(\"in.txt\"), path=\"copy.txt\");";

#[derive(Clone, Copy, Debug)]
enum Damage {
    Halved,
    Emptied,
    Deleted,
}

impl Damage {
    fn apply(self, path: &Path) {
        let bytes = fs::read(path).unwrap();
        // A settings file that is cut at the end of a line looks edited. A unit test covers that.
        let middle = (1..=bytes.len() / 2)
            .rev()
            .find(|at| !bytes[at - 1..=*at].contains(&b'\n'))
            .unwrap_or(0);
        match self {
            Self::Halved => fs::write(path, &bytes[..middle]).unwrap(),
            Self::Emptied => fs::write(path, "").unwrap(),
            Self::Deleted => fs::remove_file(path).unwrap(),
        }
    }
}

/// A member with an agent that has state, a task, a run, a schedule and a token.
struct Scene {
    member: Member,
    calls: usize,
}

impl Scene {
    fn new(member: Member) -> Self {
        let home = member.shell.home();
        fs::create_dir(home.join("work")).unwrap();
        for (name, text) in [
            ("tally.sh", TALLY),
            ("work/in.txt", "text"),
            ("work/nightly.plan", PLAN),
        ] {
            fs::write(home.join(name), text).unwrap();
        }
        member
            .shell
            .run_ok("agent attach --save tally -- sh tally.sh");
        member.shell.run_ok("node token add editor --spend 5");
        member.shell.run_ok("plan run work/nightly.plan --yes");
        let scheduled = member.shell.run(&[
            "plan",
            "run",
            "work/nightly.plan",
            "--cron",
            "0 3 * * *",
            "--yes",
        ]);
        assert_eq!(scheduled.code, Some(0), "{scheduled:?}");
        let mut scene = Self { member, calls: 0 };
        scene.check("the setup");
        scene
    }

    fn stop(&mut self) {
        self.member.node.take().unwrap().interrupt();
    }

    fn said(&self) -> String {
        unwrapped(&self.member.node.as_ref().unwrap().said())
    }

    fn restart(&mut self, after: &str) {
        self.start();
        self.check(after);
    }

    /// Starts the node. If it names a file that the owner may have deleted on purpose, follows its
    /// advice.
    fn start(&mut self) {
        self.member.resume();
        self.member.node.as_ref().unwrap().wait_for("Joining");
        if let Some((_, advice)) = self.said().split_once("run `mv ") {
            let (from, to) = advice.split_once('`').unwrap().0.split_once(' ').unwrap();
            self.member.node = None;
            fs::rename(from, to).unwrap();
            self.member.resume();
        }
    }

    /// Checks that the ledger accepts a transaction, that the member votes, and that it has its
    /// data.
    fn check(&mut self, after: &str) {
        let started = Stopwatch::start();
        wait_until_voting(&self.member);
        let run = |command: &str| {
            wait_since(
                started,
                &format!("`{command}` after {after}"),
                OUTCOME_TIMEOUT,
                || {
                    let answer = self.member.shell.run(&Vec::from_iter(command.split(' ')));
                    if answer.code == Some(0) {
                        Ok(answer.stdout)
                    } else {
                        Err(format!("{answer:?}\n{}", self.said()))
                    }
                },
            )
        };
        let invitation = run("invite");
        run(&format!("invite --revoke {}", invitation.trim()));
        assert!(run("node token list").contains("editor"), "{after}");
        assert!(run("plan list --json").contains("0 3 * * *"), "{after}");
        let tally = run(&format!("run tally --text {}", self.calls));
        // A task whose journal was truncated may run again.
        assert!(
            tally.len() > self.calls,
            "{after}: the agent has lost its state: {tally}"
        );
        self.calls = tally.len();
    }
}

/// Waits until the member has a seat with its current key, and is not fenced.
fn wait_until_voting(member: &Member) {
    wait_until("the member votes", OUTCOME_TIMEOUT, || {
        let said = || member.node.as_ref().unwrap().said();
        let seats = member
            .api()
            .validators()
            .map_err(|error| format!("{error}\n{}", said()))?
            .validators;
        let status = member.api().status().map_err(|error| error.to_string())?;
        let is_voting = status.role == "validator" && {
            let key = member.validator_key();
            seats
                .iter()
                .any(|seat| key == seat.validator_key.to_string())
        };
        if is_voting { Ok(()) } else { Err(said()) }
    });
}

/// Returns one file of each kind below `dir`. Names that differ only in numbers and hashes are of
/// one kind.
fn files_by_kind(dir: &Path) -> BTreeMap<String, PathBuf> {
    let mut files = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
        if name.ends_with(".damaged") {
            continue;
        }
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.is_file() {
            let words = name.split_inclusive(['/', '.', '-', '+']);
            let kind: String = words
                .filter(|word| !word.contains(|it: char| it.is_ascii_digit()))
                .collect();
            files.insert(kind, path);
        }
    }
    files
}

fn count_runs(data_dir: &Path) -> usize {
    Log::ids(&snapshot(data_dir), Table::Runs).unwrap().len()
}

fn damage_each_file(member: Member) {
    let mut scene = Scene::new(member);
    let dir = scene.member.dir();
    // The database gets table files at its second start.
    scene.stop();
    scene.restart("a restart");
    scene.stop();
    for kind in files_by_kind(&dir).into_keys() {
        for damage in [Damage::Halved, Damage::Emptied, Damage::Deleted] {
            let Some(path) = files_by_kind(&dir).remove(&kind) else {
                continue;
            };
            let before = fs::read(&path).unwrap();
            let case = format!("{damage:?} {}", path.display());
            println!("{case}");
            damage.apply(&path);
            scene.restart(&case);
            let user_data = ["agents", "checkpoints/own", "keys", "plans/stored", "tasks"];
            let has_data = !before.is_empty();
            if has_data && user_data.iter().any(|folder| kind.starts_with(*folder)) {
                let is_named = scene
                    .said()
                    .contains(path.file_name().unwrap().to_str().unwrap());
                assert!(
                    is_named || fs::read(&path).is_ok_and(|now| now == before),
                    "{case}: {}",
                    scene.said()
                );
            }
            if has_data && ["store/log", "store/sst", "store/CURRENT"].contains(&kind.as_str()) {
                assert!(
                    scene.said().contains("the store was damaged"),
                    "{case}: {}",
                    scene.said()
                );
            }
            scene.stop();
        }
    }
}

#[test]
fn only_member_survives_damaged_files_and_a_lost_disk() {
    let mut scene = Scene::new(Member::init("ana"));
    let dir = scene.member.dir();
    scene.member.node = None;
    for name in [
        "node.toml",
        "network.json",
        "keys/transport.key",
        "attached/tokens.json",
    ] {
        Damage::Deleted.apply(&dir.join(name));
    }
    for name in [
        "signlog",
        "store_id",
        "keys/account.key",
        "attached/owner.token",
    ] {
        Damage::Halved.apply(&dir.join(name));
    }
    fs::remove_dir_all(dir.join("checkpoints")).unwrap();
    scene.restart("damage to small files");
    assert!(
        scene
            .said()
            .contains("transport.key was missing or damaged"),
        "{}",
        scene.said()
    );

    let home = scene.member.shell.home().to_owned();
    fs::write(home.join("right"), "right").unwrap();
    fs::write(home.join("wrong"), "wrong").unwrap();
    let token = scene.member.invite("");
    let [kept, leaked] = ["kept", "leaked"].map(|name| {
        scene
            .member
            .shell
            .run_ok(&format!("node token add {name} --jobs"))
    });
    for command in [
        "agent attach notes --manual",
        "agent attach diary --save --no-trial -- seq 3",
        "node blob put work/in.txt --public",
    ] {
        scene.member.shell.run_ok(command);
    }
    Damage::Halved.apply(&dir.join("attached/tokens.json"));
    fs::write(
        home.join("work/ask.plan"),
        r#"human.confirm(question="Go?");"#,
    )
    .unwrap();
    scene
        .member
        .shell
        .run_ok("plan run work/ask.plan --yes --detach");
    scene
        .member
        .shell
        .run_ok("node backup --out ana.backup --passphrase-file right");
    scene
        .member
        .shell
        .run_ok(&format!("invite --revoke {token}"));
    scene.member.shell.run_ok("node token revoke leaked");
    scene.member.node = None;
    fs::rename(home.join("data"), home.join("lost")).unwrap();
    let refused = scene.member.shell.run(&[
        "node",
        "restore",
        "ana.backup",
        "--passphrase-file",
        "wrong",
    ]);
    assert!(
        unwrapped(&refused.stderr).contains("passphrase is wrong") && !dir.exists(),
        "{refused:?}"
    );
    let restored = restore_without_leaked_grants(&scene.member);
    assert!(
        restored.contains("revokes all open invitations"),
        "{restored}"
    );
    scene.start();
    // The node makes no block in its first 8 s.
    wait_until(
        "the invitation of the backup",
        OUTCOME_TIMEOUT,
        || match scene.member.api().get::<MemberList>("/v1/members") {
            Ok(list) if !list.invitations.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    let intruder = intruder_with(&token);
    scene.check("a restore");
    assert_revoked(intruder);
    assert_leaked_grants_are_revoked(&scene.member, &kept, &leaked);
    assert!(count_runs(&dir) > 0);
    // The new member replays rounds that have the same validator key.
    scene.member.add("ben");
    scene.member.prints("plan list", "its journal was restored");
}

/// Keeps all but the token `leaked`, the agents `notes` and `diary`, the blob and the plan `ask`.
/// Returns what the command prints.
fn restore_without_leaked_grants(ana: &Member) -> String {
    let restore = "node restore ana.backup --passphrase-file right --only-member";
    let undecided = ana.shell.run(&Vec::from_iter(restore.split(' ')));
    assert!(
        undecided.code == Some(2) && !ana.dir().exists(),
        "{undecided:?}"
    );
    let listed = unwrapped(&undecided.stderr);
    let words = Vec::from_iter(listed.split(' '));
    let nightly = words
        .windows(3)
        .filter(|it| it[1] == "(plan" && it[2].starts_with("nightly"))
        .map(|it| it[0]);
    let keep =
        Vec::from_iter(nightly.chain(["token:editor", "token:kept", "agent:tally"])).join(",");
    let restored = unwrapped(&ana.shell.run_ok(&format!("{restore} --keep {keep}")));
    for outcome in [
        "Kept token:editor",
        "mesh30k node token renew editor",
        "Kept plan:",
        "Revoked token:leaked",
        "Revoked agent:notes",
        "Revoked agent:diary",
        "Revoked blob:",
        "Revoked plan:",
    ] {
        assert!(restored.contains(outcome), "{restored}");
    }
    // Until its process attaches again, an agent has its stored allow list.
    let agents = fs::read_to_string(ana.dir().join("attached/agents.json")).unwrap();
    assert_eq!(agents.matches("\"anyone\"").count(), 1, "{agents}");
    let pins = fs::read_to_string(ana.dir().join("blobs/pins.json")).unwrap();
    assert!(pins.contains("in.txt"), "{pins}");
    assert!(!pins.contains("\"is_public\": true"), "{pins}");
    // The spare copy must not bring the token back.
    Damage::Deleted.apply(&ana.dir().join("attached/tokens.json"));
    restored
}

fn assert_leaked_grants_are_revoked(ana: &Member, kept: &str, leaked: &str) {
    let api = format!("http://127.0.0.1:{}", ana.api_port);
    ana.prints("run diary --text owner", "1 2 3");
    for (token, agent, is_allowed) in [
        (kept, "tally", true),
        (leaked, "tally", false),
        (kept, "diary", false),
    ] {
        let guest = Shell::new(ana.shell.home()).with("MESH30K_API_TOKEN", token.trim());
        let answer = guest.run(&["--api", &api, "run", agent, "--text", "guest"]);
        assert_eq!(answer.code == Some(0), is_allowed, "{answer:?}");
    }
    assert!(
        !fs::read_to_string(ana.dir().join("attached/agents.json"))
            .unwrap()
            .contains("notes")
    );
    let plans = ana
        .dir()
        .join("plans/stored")
        .read_dir()
        .unwrap()
        .map(|entry| fs::read(entry.unwrap().path()).unwrap());
    let revoked = plans.filter(|plan| {
        String::from_utf8_lossy(plan).contains(r#""is_revoked":true,"approval":null"#)
    });
    assert_eq!(revoked.count(), 1);
}

#[test]
fn restored_node_refuses_and_removes_the_members_that_were_not_kept() {
    let mut ana = Member::init("ana");
    let mut ben = Member::new("ben");
    ben.start("join", &ana.invite("--admin"));
    ben.wait_ready();
    ana.shell
        .run_ok("agent attach numbers --save --no-trial -- seq 3");
    ana.shell.run_ok("node config set native.allow ben");
    ana.shell.run_ok("node config set native.network true");
    write(&ana, "scans/first", "");
    ok(&ana, "mesh30k node data add scans scans");
    ana.shell.run_ok("node backup --out ana.backup");
    ben.wait_members("a connection to ana", |members| members[0].is_online);
    let token = ben.invite("");
    ben.node = None;
    let mut cleo = Member::new("cleo");
    cleo.start("join", &token);
    cleo.wait_ready();
    ana.node = None;
    fs::remove_dir_all(ana.dir()).unwrap();

    let grants = [
        "operator:ben",
        "later-members",
        "native:ben",
        "setting:native.network",
        "data:scans",
        "agent:numbers",
    ];
    exits(&ana, 2, "mesh30k node restore ../ana.backup", &grants);
    ana.shell
        .run_ok("node restore ana.backup --keep later-members,agent:numbers");
    let config = fs::read_to_string(ana.dir().join("node.toml")).unwrap();
    assert!(!config.contains("\"ben\""), "{config}");
    assert!(!config.contains("network = true"), "{config}");

    // The later blocks show that ben has invited cleo. The refusal outlasts a restart.
    ana.resume();
    ana.prints("status", "This node refuses ben, cleo");
    ana.node = None;
    ana.resume();
    ben.resume();
    ana.prints("status", "This node refuses ben, cleo");
    ben.wait_members("a connection to cleo", |members| {
        members.len() == 3 && members[2].is_online
    });
    assert_ne!(ana.api().status().unwrap().role, "validator");
    ana.wait_members("no other member is served", |members| {
        members.iter().all(|it| it.is_online == it.is_self)
    });

    // With cleo as its witness, the node recovers by itself.
    ana.shell.run_ok("node recover --readmit cleo");
    wait_until_voting(&ana);
    // The owner's invitation counts, whether or not ben has been removed yet.
    let _dan = ana.add("dan");
    ana.wait_members("dan is served", |members| {
        members
            .iter()
            .any(|it| it.name.as_str() == "dan" && it.is_online)
    });
    cleo.wait_members("the removal of ben", |members| {
        members
            .iter()
            .map(|it| it.name.as_str())
            .eq(["ana", "cleo", "dan"])
    });
    cleo.prints("run numbers --text x", "1 2 3");
}

#[test]
#[ignore = "waits for a stall timeout: make soak"]
fn only_member_revokes_restored_invitations_after_a_recovery() {
    recover_from_a_backup_with_a_revoked_invitation(Member::init("ana"));
}

#[test]
#[ignore = "waits for a stall timeout: make soak"]
fn last_of_several_members_revokes_restored_invitations_after_a_recovery() {
    let ana = Member::init("ana");
    drop(ana.add("ben"));
    recover_from_a_backup_with_a_revoked_invitation(ana);
}

fn recover_from_a_backup_with_a_revoked_invitation(mut ana: Member) {
    let token = ana.invite("");
    ana.shell.run_ok("node backup --out ana.backup");
    ana.shell.run_ok(&format!("invite --revoke {token}"));
    ana.node = None;
    fs::remove_dir_all(ana.dir()).unwrap();
    // Without `--only-member`, the node makes no block until the recovery.
    ana.shell.run_ok("node restore ana.backup --keep all");
    ana.resume();
    wait_until(
        "the invitation of the backup",
        OUTCOME_TIMEOUT,
        || match ana.api().get::<MemberList>("/v1/members") {
            Ok(list) if !list.invitations.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    let intruder = intruder_with(&token);
    let recovered = ana.shell.run(&["node", "recover", "--yes"]);
    let is_told = unwrapped(&recovered.stderr).contains("invitations were revoked");
    assert!(recovered.code == Some(0) && is_told, "{recovered:?}");
    assert!(
        unwrapped(&recovered.stderr).contains("continue with these members: ana"),
        "{recovered:?}"
    );
    assert_revoked(intruder);
    // A new invitation works.
    ana.add("cleo");
}

#[test]
#[ignore = "checks timings: make soak"]
fn mesh_outlives_the_founders_disk_and_takes_the_founder_back() {
    let [mut ana, ben, cleo] = three_members();
    ana.shell.run_ok("node backup --out ana.backup");
    ana.node = None;
    fs::remove_dir_all(ana.dir()).unwrap();
    let lost = Stopwatch::start();
    let lost_at = cleo.api().status().unwrap().final_height;
    ben.run_remote_task("without");
    ben.wait_members("the ledger records the task", |members| {
        members[2].usage.hosted.parts == 1
    });
    assert!(ben.api().status().unwrap().final_height > lost_at);
    eprintln!(
        "the others were working {:.1?} after the loss",
        lost.elapsed()
    );

    let refused = ana.shell.run(&["join"]);
    assert!(
        unwrapped(&refused.stderr).contains("mesh30k node restore"),
        "{refused:?}"
    );
    ana.shell.run_ok("node restore ana.backup --keep all");
    ana.resume();
    wait_until_voting(&ana);
    ana.prints("invite", "mesh30k_");
    eprintln!("the founder was back {:.1?} after the loss", lost.elapsed());
    assert!(lost.elapsed() < Duration::from_secs(60));
}

#[test]
fn only_member_rebuilds_its_database_and_states_the_loss() {
    let mut ana = Member::init("ana");
    ana.shell
        .run_ok("agent attach numbers --save --no-trial -- seq 50000");
    let task = ana.shell.run_ok("run numbers --text x --detach");
    ana.shell.run_ok(&format!("task wait {}", task.trim()));
    wait_until("the ledger has a copy", OUTCOME_TIMEOUT, || {
        fs::metadata(ana.dir().join("spare.d/ledger")).map_err(|error| error.to_string())
    });
    ana.node = None;
    Damage::Deleted.apply(&ana.dir().join("db/CURRENT"));
    fs::remove_dir_all(ana.dir().join("blobs")).unwrap();
    ana.resume();
    wait_until_voting(&ana);
    ana.prints("invite", "mesh30k_");
    ana.prints("status", "database was rebuilt");
    let said = wait_until("the lost output is reported", OUTCOME_TIMEOUT, || {
        let said = unwrapped(&ana.shell.run(&["task", "result", task.trim()]).stderr);
        if said.contains("run the task again") {
            Ok(said)
        } else {
            Err(said)
        }
    });
    assert!(!said.contains("keeps the task"), "{said}");
}

#[test]
fn failed_run_from_a_restored_store_is_paused_before_it_repeats_a_step() {
    let mut ana = started("ana", "init", "lab");
    write(
        &ana,
        "failing.plan",
        "plan();\nnative.run(command=\"false\");",
    );
    ok(&ana, "! mesh30k plan run failing.plan --yes");
    ana.node = None;
    let backup = tempfile::tempdir_in(ana.shell.home()).unwrap();
    let store = snapshot(&ana.dir());
    let id = Hash(
        Log::ids(&store, Table::Runs)
            .unwrap()
            .remove(0)
            .try_into()
            .unwrap(),
    );
    store.back_up_to(backup.path()).unwrap();
    fs::remove_dir_all(ana.dir().join(mesh30k_home::store::DIR)).unwrap();
    for name in [mesh30k_home::store::DIR, mesh30k_home::store::MARK_FILE] {
        fs::rename(backup.path().join(name), ana.dir().join(name)).unwrap();
    }
    ana.resume();
    ana.wait_ready();
    exits(
        &ana,
        0,
        &format!("! mesh30k plan resume {id}"),
        &["now paused", "may already have run"],
    );
}

#[test]
fn only_member_reports_a_deleted_store_and_keeps_its_tokens_and_schedules() {
    let mut scene = Scene::new(Member::init("ana"));
    scene.member.node = None;
    fs::remove_dir_all(scene.member.dir().join("store")).unwrap();
    scene.restart("the loss of the store");
    scene.member.prints("status", "The store was damaged");
}

#[test]
#[ignore = "waits for a recovery: make soak"]
fn only_member_survives_a_cut_database_log_and_states_the_loss() {
    let mut ana = Member::init("ana");
    for _ in 0..3 {
        ana.invite("");
    }
    wait_until("the ledger has a copy", OUTCOME_TIMEOUT, || {
        fs::metadata(ana.dir().join("spare.d/ledger")).map_err(|error| error.to_string())
    });
    ana.node = None;
    Damage::Halved.apply(&files_by_kind(&ana.dir())["db/log"]);
    ana.resume();
    ana.prints("status", "Later blocks are lost");
    wait_until_voting(&ana);
    ana.prints("invite", "mesh30k_");
}

#[test]
#[ignore = "starts its own mesh: make soak"]
fn status_names_an_agent_that_has_lost_its_state() {
    let mut ana = Scene::new(Member::init("ana")).member;
    ana.node = None;
    fs::remove_dir_all(ana.dir().join("checkpoints")).unwrap();
    for copy in ana
        .dir()
        .join("spare.d")
        .read_dir()
        .unwrap()
        .map(Result::unwrap)
    {
        if copy
            .file_name()
            .to_string_lossy()
            .starts_with("checkpoints")
        {
            fs::remove_file(copy.path()).unwrap();
        }
    }
    ana.resume();
    ana.prints("run tally --text lost", "I");
    ana.prints("status", "its state is now empty");
}

#[test]
#[ignore = "rebuilds the database: make soak"]
fn only_member_keeps_its_last_transactions_after_a_clean_stop() {
    let mut ana = Member::init("ana");
    let titles = ["first", "second", "third"];
    for title in titles {
        ana.shell
            .run_ok(&format!("gov propose text {title} --description test"));
    }
    ana.node.take().unwrap().interrupt();
    Damage::Deleted.apply(&ana.dir().join("db/CURRENT"));
    ana.resume();
    wait_until_voting(&ana);
    ana.prints("status", "database was rebuilt");
    let proposals = ana.shell.run_ok("gov list");
    assert!(
        titles.iter().all(|title| proposals.contains(title)),
        "{proposals}"
    );
}

#[test]
#[ignore = "waits for a recovery: make soak"]
fn members_follow_a_new_round_with_the_same_validator_key() {
    let mut ana = Member::init("ana");
    let ben = ana.add("ben");
    ana.node = None;
    Damage::Deleted.apply(&ana.dir().join("signlog"));
    ana.resume();
    wait_until_voting(&ana);
    let _cleo = ana.add("cleo");
    ben.wait_validators(3);
}

#[test]
#[ignore = "waits for the next minute: make soak"]
fn restored_schedule_does_not_repeat_a_run() {
    let mut ana = Scene::new(Member::init("ana")).member;
    let scheduled = ana.shell.run(&[
        "plan",
        "run",
        "work/nightly.plan",
        "--cron",
        "* * * * *",
        "--yes",
    ]);
    assert_eq!(scheduled.code, Some(0), "{scheduled:?}");
    ana.shell.run_ok("node backup --out ana.backup");
    let backed_up = count_runs(&ana.dir());
    wait_until(
        "a scheduled run",
        OUTCOME_TIMEOUT + Duration::from_secs(60),
        || {
            if count_runs(&ana.dir()) > backed_up {
                Ok(())
            } else {
                Err("none has started".to_owned())
            }
        },
    );
    ana.node = None;
    fs::remove_dir_all(ana.dir()).unwrap();
    ana.shell
        .run_ok("node restore ana.backup --only-member --keep all");
    ana.resume();
    ana.prints("plan list --json", "may have run after the backup");
}

#[test]
#[ignore = "restores twice: make soak"]
fn old_backup_follows_members_that_joined_later() {
    let mut ana = Member::init("ana");
    ana.shell.run_ok("node backup --out ana.backup");
    let mut others = Vec::new();
    for (name, validators) in [("ben", 1), ("cleo", 3)] {
        others.push(ana.add(name));
        others[0].wait_validators(validators);
        ana.node = None;
        fs::remove_dir_all(ana.dir()).unwrap();
        ana.shell.run_ok("node restore ana.backup --keep all");
        ana.resume();
        wait_until_voting(&ana);
        ana.wait_members("the later members", |members| {
            members.len() == others.len() + 1
        });
        ana.prints("invite", "mesh30k_");
        others[0].run_remote_task(name);
    }
}

#[test]
#[ignore = "restarts the node three times per file: make soak"]
fn mesh_of_one_survives_damage_to_any_file() {
    damage_each_file(Member::init("ana"));
}

#[test]
#[ignore = "restarts the node three times per file: make soak"]
fn mesh_of_three_survives_damage_to_any_file() {
    let [ana, _ben, _cleo] = three_members();
    damage_each_file(ana);
}
