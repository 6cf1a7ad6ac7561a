//! The second day of a sweep: fix a bug, rerun the failed rows, gather the results, and trace them.

use std::time::Duration;

use mesh30k_api::routes;
use mesh30k_api::tasks::{NewCode, PartRow, PartStatus, RetryRequest, RevisionParams};
use mesh30k_client::ClientError;
use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{CommandOutput, MESH_FAILED};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, read, start, started, write};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Mount;
use serde_json::Value;

/// Divides by zero for every tenth seed. `stamp` differs in every run.
const FIT: &str = "import os, sys
from model import scale
seed, rate = int(sys.argv[1]), float(sys.argv[2])
score = scale * rate / (seed % 10)
open('score.txt', 'w').write(str(score))
open('stamp', 'w').write(os.urandom(8).hex())
print('score', score, sep='\\n')
";
/// The fix also needs a file that git does not track.
const FIX: &str = "sed -i 's/(seed % 10)/(seed % 10 or ten)/; 1a from limits import ten' fit.py
    echo 'ten = 10' >limits.py";
const SECRET: &str = "correct-horse-battery";
const SWEEP_TIMEOUT: Duration = Duration::from_secs(1_200);

#[test]
fn fixed_rows_run_again_and_the_record_outlives_the_node() {
    let mut ana = started("ana", "init", "lab");
    sweep_day(&ana, 20);
    later_task_takes_over_a_row(&ana);
    job_cannot_forge_a_record(&ana);
    only_the_submitter_revises_a_task(&ana);
    new_code_survives_a_restart(&mut ana);

    ana.node = None;
    record_reproduces_rows(&ana, [8, 9]);
}

#[test]
#[ignore = "runs 1,100 Python programs on a mesh, and 1,000 locally: make soak"]
fn exactly_the_hundred_failed_rows_of_a_thousand_run_again() {
    let mut ana = started("ana", "init", "lab --native-jobs all");
    let _ben = joined(&ana, "ben", "--native-jobs all");
    sweep_day(&ana, 1_000);

    ana.node = None;
    record_reproduces_rows(&ana, [0, 999]);
}

fn sweep_day(user: &Member, rows: u32) {
    let table = (1..=rows).map(|seed| format!("{seed},0.{}\n", seed % 7 + 1));
    write(
        user,
        "rows.csv",
        format!("seed,rate\n{}", String::from_iter(table)),
    );
    write(user, "fit.py", FIT);
    write(user, "model.py", "scale = 1\n");
    ok(
        user,
        "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm first
         echo 'scale = 2' >model.py; echo private-notes >notes.txt",
    );

    let run = format!(
        "KEY={SECRET} mesh30k run --name sweep --project --each rows.csv --out results --env KEY \
         --env INDEX=https://ana:{SECRET}@example.org -- python3 -B fit.py {{seed}} {{rate}}"
    );
    let first = slowly(user, 1, &run);
    assert!(first.stderr.contains("--current"), "{}", first.stderr);
    let (id, before) = parts_of(user, "sweep");
    let is_broken = |part: u32| part % 10 == 9;
    assert!(
        before
            .iter()
            .all(|row| row.has_failed() == is_broken(row.part))
    );
    let stamps = || ok(user, "grep -H '' results/*/stamp");
    let old_stamps = stamps();

    // The command may be typed in any directory.
    let retry = "mesh30k task retry sweep --failed --current --send project/limits.py";
    slowly(user, 0, &format!("{FIX}; cd ..; KEY={SECRET} {retry}"));
    let new_stamps = stamps();
    assert!(old_stamps.split(' ').all(|it| new_stamps.contains(it)));
    assert_eq!(new_stamps.split(' ').count(), rows as usize);

    let record = record_of(user, "results", id);
    for (old, new) in before.iter().zip(parts_of(user, "sweep").1) {
        assert_eq!(new.status, PartStatus::Done);
        assert_eq!(new.result != old.result, is_broken(old.part));
        let row = &record["rows"][old.part as usize];
        assert_eq!(row["revision"], 1 + u32::from(is_broken(old.part)));
        assert_eq!(row["values"]["seed"], (old.part + 1).to_string());
    }
    let shown = ok(
        user,
        "mesh30k task show sweep --json >../shown.json; mesh30k task show sweep",
    );
    assert!(shown.contains(&ok(user, "git rev-parse HEAD")), "{shown}");
    let as_json: Value = serde_json::from_str(&read(user, "../shown.json")).unwrap();
    assert_eq!(as_json["record"], record);
    let leaks = format!("grep -rlE '{SECRET}|private-notes' results ../shown.json || true");
    assert_eq!(ok(user, &leaks), "");
    assert!(!shown.contains(SECRET), "{shown}");

    table_equals_that_of_a_local_run(user);
}

fn table_equals_that_of_a_local_run(user: &Member) {
    slowly(
        user,
        0,
        r#"set -e; mesh30k task result sweep --table >../all.csv
        mkdir ../local; cp *.py ../local; tail -n +2 rows.csv | while IFS=, read seed rate; do
          echo "$seed,$rate,$(cd ../local; python3 fit.py $seed $rate </dev/null | tail -n 1)"
        done >../local.csv
        python3 -c 'import csv, sys
for row in csv.DictReader(sys.stdin): print(row["seed"], row["rate"], row["score"], sep=",")' <../all.csv | diff - ../local.csv"#,
    );
}

/// Uses nothing but a clone and the record.
fn record_reproduces_rows(user: &Member, parts: [usize; 2]) {
    let path = ok(
        user,
        "grep -l '\"name\": \"sweep\"' $PWD/results/.mesh30k-records/*/record.json",
    );
    let record: Value = serde_json::from_str(&read(user, &path)).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    ok(
        user,
        "echo 'scale = 3' >model.py; rm limits.py; git -c user.name=a -c user.email=a@b commit -qam later",
    );

    for part in parts {
        let row = &record["rows"][part];
        let revision = &record["revisions"][row["revision"].as_u64().unwrap() as usize - 1];
        let score = ok(
            user,
            &format!(
                "git clone -q . ../again-{part}; cd ../again-{part}; git checkout -q {}
                 git apply $(dirname {path})/{}; {} >/dev/null; cat score.txt",
                text(&revision["commit"]),
                text(&revision["patch"]),
                text(&row["command"]),
            ),
        );
        let saved = format!("results/{}/score.txt", text(&row["directory"]));
        assert_eq!(score, read(user, &saved));
    }
}

fn later_task_takes_over_a_row(user: &Member) {
    let run = "mesh30k run --name again --project --untracked send --each ../one.csv --out results";
    let command = "python3 -B fit.py {seed} {rate}";
    let id = ok(
        user,
        &format!("head -n 2 rows.csv >../one.csv; {run} --detach -- {command}"),
    );
    let log = "results/.mesh30k-records/saved.jsonl";
    ok(
        user,
        &format!("timeout 120 sh -c 'until grep -q {id:.8} {log}; do sleep 0.1; done'"),
    );

    let record = record_of(user, "results", id.parse().unwrap());
    let dir = record["rows"][0]["directory"].as_str().unwrap();
    let last = ok(
        user,
        &format!("grep -F '\"{dir}/stamp\"' {log} | tail -n 1"),
    );
    assert_eq!(
        serde_json::from_str::<Value>(&last).unwrap()["task"],
        id[..8]
    );
    let files = record["revisions"][0]["files"].to_string();
    assert!(
        files.contains("limits.py") && !files.contains(".mesh30k-records"),
        "{files}"
    );
}

fn job_cannot_forge_a_record(user: &Member) {
    let forge = "mkdir out/.mesh30k-records; echo forged >out/.mesh30k-records/saved.jsonl";
    let script = format!("mesh30k run --out ../forged --keep-names -- sh -c '{forge}'");
    ok(user, &script);
    assert!(!read(user, "../forged/.mesh30k-records/saved.jsonl").contains("forged"));
}

fn only_the_submitter_revises_a_task(owner: &Member) {
    let token = ok(owner, "mesh30k node token add bob --jobs");
    let bob = owner.api().with_token(&token);
    let as_bob = format!(
        "MESH30K_API={} MESH30K_API_TOKEN={token} mesh30k",
        bob.base()
    );
    let run = format!("mkdir ../bob; cd ../bob; echo exit 3 >a.sh; {as_bob} run -- sh a.sh");
    exits(owner, 3, &run, &[]);
    let id = bob.tasks().unwrap()[0].id;

    let retry = format!("task retry {id} --failed --current");
    exits(
        owner,
        MESH_FAILED,
        &format!("mesh30k {retry}"),
        &["must not choose"],
    );
    let refusal = |answer: Result<(), ClientError>| match answer {
        Err(ClientError::Refused(problem)) => problem.status,
        other => panic!("not refused: {other:?}"),
    };
    let with_tree = |tree: BlobRef| RetryRequest {
        failed: true,
        code: Some(Box::new(NewCode {
            args: vec!["true".to_owned()],
            mounts: vec![Mount {
                path: "/".to_owned(),
                tree,
            }],
            ..NewCode::default()
        })),
        ..RetryRequest::default()
    };
    let owners_blob = owner.api().put_blob_bytes(b"the owner's").unwrap();
    let request = with_tree(owners_blob);
    assert_eq!(
        refusal(owner.api().retry_task(&id, &request).map(drop)),
        409
    );
    assert_eq!(refusal(bob.retry_task(&id, &request).map(drop)), 404);

    let sweep = parts_of(owner, "sweep").0;
    let foreign = routes::TASK_REVISION
        .at(&sweep)
        .query(&RevisionParams::default());
    assert_eq!(refusal(bob.call(foreign).map(drop)), 404);
    assert_eq!(
        ok(
            owner,
            &format!("echo echo fixed >../bob/a.sh; {as_bob} {retry}")
        ),
        "fixed"
    );
}

/// The restart also puts the results back into the cache, where those of the old code must not
/// count for the new.
fn new_code_survives_a_restart(user: &mut Member) {
    let run = "mesh30k run --name cached --idempotent --array 1-2 -- sh a.sh {index}";
    let script =
        format!("mkdir ../cached; cd ../cached; echo '[ $1 = 1 ] && echo old' >a.sh; {run}");
    exits(user, 1, &script, &[]);
    ok(
        user,
        "echo echo new >../cached/a.sh; mesh30k node drain
         mesh30k task retry cached --failed --current --detach",
    );

    user.node = None;
    user.resume();
    user.wait_ready();
    assert_eq!(
        ok(user, "mesh30k node resume >&2; mesh30k task wait cached"),
        "old new"
    );
    let revisions = parts_of(user, "cached")
        .1
        .into_iter()
        .map(|row| row.revision);
    assert_eq!(Vec::from_iter(revisions), [1, 2]);
    assert_eq!(ok(user, &format!("cd ../cached; {run}")), "new new");
}

/// Runs a script that starts a program for each row.
fn slowly(user: &Member, code: i32, script: &str) -> CommandOutput {
    let output = start(user, "script", script).ended_within(SWEEP_TIMEOUT);
    assert_eq!(output.code, Some(code), "{script}: {}", output.stderr);
    output
}

fn parts_of(user: &Member, name: &str) -> (Hash, Vec<PartRow>) {
    let tasks = user.api().tasks().unwrap();
    let task = tasks.iter().find(|it| it.name.as_deref() == Some(name));
    let id = task.unwrap().id;
    (id, user.api().task_parts(&id).unwrap())
}

fn record_of(user: &Member, dir: &str, id: Hash) -> Value {
    let path = format!("{dir}/.mesh30k-records/{}/record.json", id.short());
    serde_json::from_str(&read(user, &path)).unwrap()
}
