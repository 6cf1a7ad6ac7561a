//! `run --all --compare`, and the conflicts that it logs. These checks share the mesh of
//! [`super::together`].

use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, ok, read};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

const QUESTION: &str = "secret-question";

pub(super) fn majority_of_agents_wins_and_an_operator_settles(lab: &Lab) {
    let [ana, ben, _] = &lab.members;
    for (member, answer) in lab.members.iter().zip(["42", "42", "17"]) {
        let program = format!("sh -c 'echo total; echo is {answer}; echo $$ >&2'");
        let attach = "mesh30k agent attach sum --save --no-trial";
        ok(member, &format!("{attach} -- {program}"));
    }
    wait_until("all three agents answer", OUTCOME_TIMEOUT, || {
        let output = ana.shell.run(&["run", "sum", "--all", "--text", "x"]);
        let lines = output.stdout.lines().count();
        (lines == 6).then_some(()).ok_or(format!("{output:?}"))
    });

    let run = format!("mesh30k run sum --all --compare --text {QUESTION}");
    let words = ["the outputs differ", "2 of 3 parts agreed"];
    assert_eq!(exits(ana, 0, &run, &words).stdout, "total\nis 42\n");

    // The requester's node traces the difference.
    let id = open_conflicts(ana, 1).remove(0);
    let show = format!("mesh30k mesh conflict show {id}");
    let row: Value = serde_json::from_str(&ok(ana, &format!("{show} --json"))).unwrap();
    let trace = &row["trace"];
    assert_eq!(trace["stdin"]["text"], QUESTION, "{row}");
    assert_eq!(trace["sides"][1]["parts"][0]["name"], "sum@cleo", "{row}");
    assert_eq!(
        trace["sides"][1]["divergence"],
        json!({"stdout": {"line": 2, "found": "is 17\n", "instead_of": "is 42\n"}})
    );
    assert!(ok(ana, &show).contains("each side ran a different version"));

    // Another member sees the sides, but nothing from which to guess the input or an output.
    let public = ok(
        ben,
        &format!("{show}; mesh30k mesh conflict verify 0 --json"),
    );
    assert!(public.contains("on cleo (version"), "{public}");
    for secret in [QUESTION, "total\nis 42\n", "total\nis 17\n"] {
        let hash = Hash::of(secret.as_bytes()).short();
        assert!(
            !public.contains(&secret[..5]) && !public.contains(&hash),
            "{public}"
        );
    }

    // No decision quarantines.
    let resolve = format!("mesh30k mesh conflict resolve {id} --reason checked");
    exits(ana, 4, &format!("{resolve} uphold"), &["from 1 to 2"]);
    let settled = ok(ana, &format!("{resolve} choose --side 2"));
    assert!(settled.contains("chosen side 2"), "{settled}");
    assert_eq!(
        ok(ben, "mesh30k mesh conflict list"),
        "no open conflicts and no agents in quarantine"
    );
}

pub(super) fn native_jobs_need_two_thirds_of_all_members(lab: &Lab) {
    let ana = lab.ana();
    let install = |scripts: [&str; 3]| {
        for (member, script) in ["ana", "ben", "cleo"].into_iter().zip(scripts) {
            lab.install(member, "measure", script);
        }
    };
    let run = "mesh30k run --all --compare --out measured --overwrite -- measure";

    install(["echo 1", "echo 2", "echo broken >&2; exit 3"]);
    let words = [
        "1 gave the most common output, 1 another, and 1 none",
        "broken",
    ];
    assert_eq!(exits(ana, MESH_FAILED, run, &words).stdout, "");
    open_conflicts(ana, 1);

    // The requester's own host is the one that differs, and only in a file.
    let right = "echo done; echo 42 >out/value";
    install(["echo done; echo 17 >out/value", right, right]);
    assert_eq!(ok(ana, run), "done");
    assert_eq!(read(ana, "measured/value"), "42\n");
    assert_eq!(ok(ana, "LC_ALL=C ls -A measured"), ".mesh30k-records value");
    let id = open_conflicts(ana, 2).remove(1);
    let shown = ok(ana, &format!("mesh30k mesh conflict show {id}"));
    assert!(shown.contains(r#"in the file "out/value""#), "{shown}");

    let chain = "id=$(mesh30k run --all --compare --detach -- measure)
        mesh30k run --local --after $id -- cat in/value";
    assert_eq!(ok(ana, chain), "42");
}

/// Waits for `count` open conflicts, and returns their ids, the oldest first.
fn open_conflicts(user: &Member, count: usize) -> Vec<String> {
    wait_until("the conflicts are logged", OUTCOME_TIMEOUT, || {
        let list = user.shell.run(&["mesh", "conflict", "list"]).stdout;
        let rows = list.lines().filter(|row| row.contains("differing outputs"));
        let ids = rows.filter_map(|row| row.split_whitespace().next());
        let ids: Vec<String> = ids.map(str::to_owned).collect();
        if ids.len() == count {
            Ok(ids)
        } else {
            Err(list)
        }
    })
}
