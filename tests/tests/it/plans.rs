//! Native jobs as the steps of a plan, and trials with apply and undo.

use std::fs;

use mesh30k_plans_core::api::PlanDetail;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::Member;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely};
use serde_json::{Value, json};

#[test]
fn step_runs_the_program_that_an_earlier_step_has_built() {
    let mesh = TestMesh::start_distant(2, 1, 6);
    let user = Requester::at(&mesh, 2);
    let source = r#"built = native.run(command="install", args=["upper.sh", "out/upper"],
            mount={"/upper.sh": file("upper.sh")}, output="files");
        words = native.run(command="tools/upper", mount={"/tools": built}, each=["a", "1", "b"], on_failure="skip");
        file.write(from=file.join(from=words), path="words.txt");"#;
    user.write("job/job.plan", source);
    user.write("job/upper.sh", "#!/bin/sh\ntr a-z A-Z | grep '[A-Z]'\n");

    let detail: PlanDetail =
        serde_json::from_str(&user.ok("--json plan simulate job/job.plan")).unwrap();
    let simulation = detail.simulation.unwrap();
    assert!(
        simulation.effects[0]
            .description
            .starts_with(r#"native.run(command="install""#),
        "{simulation:?}"
    );
    assert_eq!(
        simulation.writes[0].diff, None,
        "the simulation has run a program"
    );

    user.ok("plan run --yes job/job.plan");
    assert_eq!(user.read("job/words.txt"), b"A\nB\n");

    let owner = mesh.api(2).as_owner().unwrap();
    let listed: Value = owner.get("/v1/tasks").unwrap();
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.with_token(made["token"].as_str().unwrap());
    let retry = format!(
        "/v1/tasks/{}/retry",
        listed["tasks"][0]["id"].as_str().unwrap()
    );
    let refusal = login
        .post::<_, Value>(&retry, &json!({}))
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("a dashboard login cannot repeat"),
        "{refusal}"
    );
}

#[test]
fn trial_holds_writes_back_and_undo_restores_files() {
    let mut ana = Member::init("ana");
    sh(
        &ana,
        "mkdir site; echo mine >site/report.txt; chmod 750 site/report.txt",
    );
    apply_writes_the_previewed_bytes(&ana);
    trial_stops_before_an_agent_and_undo_names_it(&ana);
    edit_of_an_input_is_never_lost(&ana);
    name_means_one_folder(&ana);
    cut_off_answer_fails_unless_the_user_has_set_a_limit(&ana);
    undo_follows_a_crash(&mut ana);
}

/// Runs a script, and returns all that it has printed.
#[track_caller]
fn exits(member: &Member, code: i32, script: &str) -> String {
    let output = member.shell.paste("script", script).ended();
    assert_eq!(output.code, Some(code), "{script}: {output:?}");
    unwrapped(&(output.stdout + &output.stderr))
}

#[track_caller]
fn sh(member: &Member, script: &str) -> String {
    exits(member, 0, script)
}

/// Stores a plan in the folder `site`.
fn write_plan(member: &Member, name: &str, source: &str) {
    let path = member.shell.home().join(format!("site/{name}.plan"));
    fs::write(path, source).unwrap();
}

/// Returns the names and contents of everything in the folder, and which files have mode 750.
fn snapshot(member: &Member) -> String {
    let list = "(find site; find site -type f -exec cksum {} +; find site -perm 750) | sort";
    sh(member, list)
}

fn apply_writes_the_previewed_bytes(ana: &Member) {
    let model = StandIn::start(&ana.shell, "");
    let _agent = model.attach(&ana.shell, "--model stand-in --no-trial");
    wait_for_servers(&ana.api().as_owner().unwrap(), "stand-in", 1);
    let source = r##"plan(purpose="luxury");
        text = model.ask(prompt="#tokens=1", cache=false);
        file.write(from=text, path="report.txt");
        file.write(from=native.run(command="echo", args=["job"]), path="report.txt", append=true);
        file.write(from="new", path="a/b/new.txt");"##;
    write_plan(ana, "edit", source);
    let before = snapshot(ana);

    exits(ana, 4, "mesh30k plan run site/edit.plan --trial");
    assert_eq!(model.stats().requests, 0);
    let preview = sh(ana, "mesh30k plan run site/edit.plan --trial --yes");
    assert!(preview.contains("| -mine | +w0 job"), "{preview}");
    assert_eq!(snapshot(ana), before);

    let refusal = exits(
        ana,
        4,
        "echo edit >site/report.txt; mesh30k plan apply edit",
    );
    assert!(refusal.contains("after the trial: report.txt"), "{refusal}");
    sh(ana, "echo mine >site/report.txt");
    assert_eq!(snapshot(ana), before);

    sh(ana, "mesh30k plan apply edit");
    assert_eq!(sh(ana, "cat site/a/b/new.txt site/report.txt"), "neww0 job");
    assert_eq!(model.stats().requests, 1);
    sh(ana, "find site/.replaced -prune -perm 700 | grep .");

    let refusal = exits(
        ana,
        1,
        "printf edit >site/a/b/new.txt; mesh30k plan undo edit",
    );
    assert!(refusal.contains("new.txt\" was edited"), "{refusal}");
    assert_eq!(sh(ana, "cat site/a/b/new.txt site/report.txt"), "editmine");
    sh(ana, "printf new >site/a/b/new.txt; mesh30k plan undo edit");
    assert_eq!(snapshot(ana), before);
    let log = sh(ana, "mesh30k plan logs edit");
    assert!(log.contains("the owner applied the trial"), "{log}");

    // Both the model call and the job have the plan's purpose.
    ana.prints("market carbon report --by purpose", "luxury 2 ");
}

fn cut_off_answer_fails_unless_the_user_has_set_a_limit(ana: &Member) {
    let model = StandIn::start(&ana.shell, "--model wordy --context 2048 --tokens 3000");
    let _agent = model.attach(&ana.shell, "--model wordy --no-trial");
    wait_for_servers(&ana.api().as_owner().unwrap(), "wordy", 1);
    let script = r#"mkdir cut; cd cut; echo '"a"' >questions.jsonl
        echo 'model.ask(model="wordy", prompt="a");' >all.plan
        echo 'model.ask(model="wordy", prompt="a", max_tokens=2);' >start.plan
        echo '{"messages": [{"role": "user", "content": "a"}], "max_tokens": 2}' >start.json"#;
    sh(ana, script);

    let ask = "ask --model wordy a </dev/null";
    let batch = "ask --model wordy --input cut/questions.jsonl";
    let chat = "chat long --model wordy --text a";
    for (whole, limited) in [
        (ask, format!("{ask} --max-tokens 2")),
        (batch, format!("{batch} --max-tokens 2")),
        (chat, format!("{chat} --max-tokens 2")),
        ("run wordy --text a", "run wordy <cut/start.json".to_owned()),
        (
            "plan run cut/all.plan --yes",
            "plan run cut/start.plan --yes".to_owned(),
        ),
    ] {
        let failed = sh(ana, &format!("! mesh30k {whole}"));
        assert!(failed.contains("was cut off"), "{whole}: {failed}");
        let answer = sh(ana, &format!("mesh30k {limited}"));
        assert!(answer.contains("w0 w1"), "{limited}: {answer}");
    }
}

fn trial_stops_before_an_agent_and_undo_names_it(ana: &Member) {
    let attach = "exec mesh30k agent attach bank --no-trial -- tee paid";
    let agent = ana.shell.paste("bank", attach);
    agent.wait_for("is agent");
    let source = r#"saved = file.write(from="lost", path="report.txt");
        pay = agent.ask(agent="bank", input="1", after=saved);
        native.run(command="false", after=pay);"#;
    write_plan(ana, "pay", source);
    let before = snapshot(ana);

    let stopped = sh(ana, "mesh30k plan run site/pay.plan --trial --yes");
    assert!(stopped.contains("performs: pay (agent.ask)"), "{stopped}");
    assert!(!ana.shell.home().join("paid").exists());

    exits(ana, 1, "mesh30k plan run site/pay.plan");
    let undone = sh(ana, "mesh30k plan undo pay");
    assert!(undone.contains("performed its step pay"), "{undone}");
    assert_eq!(snapshot(ana), before);
    exits(ana, 4, "mesh30k plan resume pay");
}

fn edit_of_an_input_is_never_lost(ana: &Member) {
    sh(
        ana,
        "mkdir site/notes; echo a >site/notes/a; echo r >site/r.txt",
    );
    let source = r#"ok = human.confirm(question="Write?");
        file.write(from=file("notes"), path="copies", keep_names=true, when=ok);
        file.write(from="fixed ${file("r.txt")}", path="r.txt", when=ok);"#;
    write_plan(ana, "fix", source);
    let start = "mesh30k plan run site/fix.plan --yes --detach";
    let finish = "until mesh30k plan answer fix yes; do sleep 0.1; done; mesh30k plan wait fix";

    sh(
        ana,
        &format!("{start} --trial; echo edit >>site/r.txt; {finish}"),
    );
    let refusal = exits(ana, 4, "touch site/notes/b; mesh30k plan apply fix");
    assert!(refusal.contains("trial: notes/b, r.txt;"), "{refusal}");

    let refusal = exits(
        ana,
        4,
        &format!("{start}; echo more >>site/r.txt; {finish}"),
    );
    assert!(refusal.contains("after the run read it"), "{refusal}");
    assert_eq!(sh(ana, "cat site/r.txt"), "r edit more");
}

fn name_means_one_folder(ana: &Member) {
    write_plan(
        ana,
        "big",
        r#"file.write(from=file("in.txt"), path="out.txt");"#,
    );
    sh(
        ana,
        "for d in A B; do mkdir $d; cp site/big.plan $d; seq -f $d%g 9000 >$d/in.txt; done",
    );
    exits(
        ana,
        2,
        "mesh30k plan run A/big.plan --trial --cron '0 3 * * *'",
    );
    let preview = sh(ana, "mesh30k plan run A/big.plan --trial --yes");
    sh(ana, "mesh30k plan run B/big.plan --trial --yes");

    // The diff is cut, so the preview names a command that prints the file.
    let command = preview.split('`').find(|it| it.contains("blob get"));
    sh(ana, &format!("{} | cmp - A/in.txt", command.unwrap()));

    for command in ["apply", "cancel"] {
        let refusal = exits(ana, 2, &format!("mesh30k plan {command} big"));
        assert!(refusal.contains("several folders"), "{refusal}");
    }
    sh(
        ana,
        "(cd A; mesh30k plan apply big) && cmp A/in.txt A/out.txt && test ! -e B/out.txt",
    );

    sh(ana, "mesh30k plan run A/big.plan");
    let refusal = exits(ana, 1, "(cd A; mesh30k plan undo big)");
    let (_, command) = refusal.split_once("Next: ").unwrap();
    sh(ana, &format!("{command} && test ! -e A/out.txt"));
}

/// Kills the node while it writes a directory, first in an apply and then in a run.
fn undo_follows_a_crash(ana: &mut Member) {
    sh(ana, "mkdir site/in; seq 100 | split -l 1 - site/in/");
    let source = r#"saved = file.write(from="lost", path="report.txt");
        file.write(from=file("in"), path="out", keep_names=true, after=saved);"#;
    write_plan(ana, "copy", source);
    let before = snapshot(ana);
    sh(ana, "mesh30k plan run site/copy.plan --trial --yes");

    for command in ["apply copy", "run site/copy.plan --detach"] {
        let command = format!("exec mesh30k plan {command}");
        let _writer = ana.shell.paste("writer", &command);
        let first = ana.shell.home().join("site/out/aa");
        wait_closely("a file is written", OUTCOME_TIMEOUT, || {
            fs::metadata(&first).map_err(|error| error.to_string())
        });
        ana.node = None;
        ana.resume();
        ana.wait_ready();

        sh(ana, "mesh30k plan undo copy");
        assert_eq!(snapshot(ana), before, "after {command}");
    }
}
