//! What a person saves in an interactive job survives the loss of its host.

use std::time::Duration;

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, start, started, write};
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::wait_until;
use rustix::process::Signal;

use super::checkpoints::{restart, stop, wait_for};
use super::tunnels::Forwarded;

const LONG: Duration = Duration::from_secs(600);

/// The ways in which a host ends a run, and takes the job again.
const OUTAGES: [fn(&mut Member); 2] = [
    |host| {
        stop(host, Signal::TERM);
        restart(host);
    },
    |host| _ = ok(host, "mesh30k node drain --wait && mesh30k node resume"),
];
/// After this, the host refuses the job for ten minutes.
const OWNER_STOP: &str =
    "mesh30k node jobs stop $(mesh30k node jobs | awk '/running/ { print $1 }')";

#[test]
fn work_survives_each_orderly_stop_and_needs_no_further_run() {
    let ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", "--native-jobs all");
    let serve = r#"echo >>runs; echo "run $(wc -l <runs);"; exec sleep 1000"#;
    let id = ok(
        &ana,
        &format!("mesh30k run --host ben --port 0:8888 --detach -- sh -c '{serve}'"),
    );
    let work = |run: usize| {
        wait_for(&ana, &format!("task logs {id}"), &format!("run {run};"));
        // No tree can have the second name, which must not cost the first file.
        let script = format!(r#"echo {run} >>notes; touch "a\\b""#);
        ok(
            &ana,
            &format!("mesh30k task shell {id} -- sh -c '{script}'"),
        );
    };

    for (run, interrupt) in (1..).zip(OUTAGES) {
        work(run);
        interrupt(&mut ben);
    }
    work(3);
    ok(&ben, OWNER_STOP);
    wait_for(&ana, &format!("task show {id}"), "may return there");
    ok(&ana, &format!("mesh30k task cancel {id}"));

    wait_for(&ana, &format!("task show {id}"), "has only a checkpoint");
    let notes = format!("mesh30k task files {id} notes");
    assert_eq!(ok(&ana, &notes), "1 2 3");
}

#[test]
fn work_of_ranks_survives_a_stop_of_their_host() {
    let ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", "--native-jobs all");
    let options = "--host ben --nodes 2 --share-hosts --port 0:8888 --detach";
    let work = r#"echo work {index} >notes; echo "ready {index};"; exec sleep 1000"#;
    let id = ok(&ana, &format!("mesh30k run {options} -- sh -c '{work}'"));
    for rank in 0..2 {
        wait_for(&ana, &format!("task logs {id}"), &format!("ready {rank};"));
    }

    stop(&mut ben, Signal::TERM);
    wait_for(&ana, &format!("task show {id}"), "has only a checkpoint");
    for rank in 0..2 {
        let notes = format!("mesh30k task files {id} --part {rank} notes");
        assert_eq!(ok(&ana, &notes), format!("work {rank}"));
    }
}

#[test]
#[ignore = "installs JupyterLab from PyPI with uv, and starts a browser: make soak"]
fn notebook_survives_its_host_and_a_greedy_cell_and_adds_a_package() {
    const FLAGS: &str = "--native-jobs all --set native.network=true";
    let ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", FLAGS);
    let kernel = r#""kernelspec":{"name":"python3","display_name":"Python 3"}"#;
    let notebook =
        format!(r#"{{"cells":[],"metadata":{{{kernel}}},"nbformat":4,"nbformat_minor":5}}"#);
    write(&ana, "new.ipynb", notebook);
    write(&ana, "requirements.txt", "jupyterlab==4.7.0\npip\n");
    let options = "--remote --port 0:8888 --memory 600MiB --allow-network --checkpoint-interval \
                   5s --environment requirements.txt --env JUPYTER_TOKEN=secret --mount new.ipynb";
    let job = Forwarded::start(&ana, "job", &format!("run {options} -- jupyter lab"));
    let id = &job.id;

    let wait_for_run = |run: usize| {
        wait_until("JupyterLab has started", LONG, || {
            let logs = start(&ana, "logs", &format!("mesh30k task logs {id} 2>&1")).ended();
            match logs.stdout.matches("is running at").count() {
                runs if runs >= run => Ok(()),
                _ => Err(logs.stdout),
            }
        });
    };
    let mut typed = Vec::new();
    let mut add_cell = |code: &str, words: &str| {
        let browse = format!(
            "XDG_CACHE_HOME='{}/../..' exec node '{}/tests/extended/native/notebook.mjs' \
             'http://{}/lab/tree/new.ipynb?token=secret' '{code}' '{words}'",
            installed("browser").display(),
            env!("CARGO_MANIFEST_DIR"),
            job.address
        );
        let page = start(&ana, "browser", &browse).ended_within(LONG);
        assert_eq!(page.code, Some(0), "{page:?}");
        assert!(
            typed.iter().all(|code| page.stdout.contains(code)),
            "{page:?}"
        );
        typed.push(code.to_owned());
    };

    wait_for_run(1);
    add_cell("%pip install humanize==4.9.0", "Successfully installed");
    add_cell("import humanize; humanize.intword(10**9)", "1.0 billion");
    add_cell("greedy = [1] * 10**8; input()", "Kernel Restarting");
    for (run, interrupt) in (2..).zip(OUTAGES) {
        interrupt(&mut ben);
        wait_for_run(run);
        add_cell(&format!("{run} * 1111"), &(run * 1111).to_string());
    }

    let copied = format!("task files {id} --from-checkpoint new.ipynb");
    wait_for(&ana, &copied, "3333");
    stop(&mut ben, Signal::KILL);
    restart(&mut ben);
    wait_for_run(4);
    add_cell("4 * 1111", "4444");

    let _cleo = joined(&ana, "cleo", FLAGS);
    ok(&ben, OWNER_STOP);
    wait_for_run(5);
    add_cell("5 * 1111", "5555");
    job.command.interrupt();

    // The shared environment has not changed.
    let other = "mesh30k run --host ben --environment requirements.txt -- python -m humanize";
    exits(&ana, 1, other, &["No module named humanize"]);
}
