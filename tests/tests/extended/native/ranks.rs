//! `run --nodes`: one program on several members.

use std::time::Duration;

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::guide::block;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, joined, machine, ok, start, write};
use mesh30k_tests::wait::Stopwatch;

use super::tunnels::SCRIPT;

const GUIDE: &str = include_str!("../../../../docs/guides/interactive.md");
const PYTHON_GUIDE: &str = include_str!("../../../../docs/guides/python.md");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Long enough to install the programs.
const COMMAND_MAX: Duration = Duration::from_secs(1_200);
const ENDED_WITHIN: Duration = Duration::from_secs(90);

#[test]
fn ranks_reach_each_other_and_end_together() {
    let lab = Lab::start();
    let ana = lab.ana();
    write(ana, "tunnels.py", SCRIPT);
    assert_eq!(
        ok(
            ana,
            "mesh30k run --nodes 3 -- python3 tunnels.py ring >ring && sort ring"
        ),
        "0<2 1<0 2<1"
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run --nodes 4 -- true",
        &["only 3 of 4", "--share-hosts"],
    );
    let shared =
        "mesh30k run --nodes 2 --share-hosts --local -- python3 tunnels.py ring >ring && sort ring";
    assert_eq!(ok(ana, shared), "0<1 1<0");

    let waiting = start(
        ana,
        "waiting",
        "exec mesh30k run --nodes 2 -- sh -c 'echo live {index}; exec sleep 600'",
    );
    waiting.wait_for("live 0");
    waiting.interrupt();

    let failing = "mesh30k run --nodes 3 -- sh -c '[ {index} != 1 ] || exit 3; exec sleep 600'";
    exits(
        ana,
        MESH_FAILED,
        failing,
        &["rank 1 exited with code 3, so all ranks were stopped"],
    );
}

#[test]
#[ignore = "waits for a dead host for a minute: make soak"]
fn ranks_end_soon_after_a_host_dies() {
    let mut lab = Lab::start();
    let ranks = start(
        lab.ana(),
        "ranks",
        "mesh30k run --nodes 3 -- sh -c 'echo running {index}; exec sleep 600'",
    );
    ranks.wait_for("running 0");
    let since = Stopwatch::start();
    lab.members[2].node = None;
    let output = ranks.ended_within(ENDED_WITHIN);
    eprintln!("all ranks ended {:.1?} after the kill", since.elapsed());
    assert!(
        output.code == Some(MESH_FAILED) && output.stderr.contains("all ranks were stopped"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs root, and installs PyTorch and Dask: make soak"]
fn mpi_torchrun_and_dask_give_the_single_machine_result() {
    let mut ana = machine("ana");
    let lab = long(&ana, &format!("'{REPOSITORY}/.tools/lab.sh'"));
    let path = format!("{}/bin:{}", lab.trim(), std::env::var("PATH").unwrap());
    ana.shell = ana.shell.with("PATH", &path);
    ana.start("init", "lab");
    ana.wait_ready();
    let flags = format!("--native-jobs all --set native.paths={}/bin", lab.trim());
    let _hosts = ["ben", "cleo"].map(|name| joined(&ana, name, &flags));

    write(&ana, "allreduce.c", include_str!("allreduce.c"));
    write(&ana, "mpi.sh", block(GUIDE, "# mpi.sh"));
    let local = long(
        &ana,
        "mpicc allreduce.c -o allreduce && mpirun --allow-run-as-root --oversubscribe -n 3 \
         ./allreduce",
    );
    assert_eq!(long(&ana, block(GUIDE, "sh mpi.sh ./allreduce")), local);

    write(&ana, "train.py", include_str!("data_parallel.py"));
    let local = long(&ana, "torchrun --nproc-per-node 3 train.py");
    assert!(local.starts_with("weights"), "{local}");
    assert_eq!(long(&ana, block(GUIDE, "torchrun")), local);

    let install = format!(
        "python3 -m venv ../venv && ../venv/bin/pip install -q '{REPOSITORY}/cli/sdk[dask]' numpy"
    );
    long(&ana, &install);
    write(&ana, "cluster.py", block(PYTHON_GUIDE, "# cluster.py"));
    let expected = "import dask.array as da; x = da.arange(4_000_000, chunks=250_000); \
        print(x.dot(x[::-1] % 7).compute())";
    assert_eq!(
        long(&ana, "../venv/bin/python cluster.py"),
        long(&ana, &format!("../venv/bin/python -c '{expected}'"))
    );
}

/// Runs a script that may take long, and returns its stdout.
#[track_caller]
fn long(user: &Member, script: &str) -> String {
    let output = start(user, "long", script).ended_within(COMMAND_MAX);
    assert_eq!(
        output.code,
        Some(0),
        "{script}: {}\n{}",
        output.stdout,
        output.stderr
    );
    output.stdout
}
