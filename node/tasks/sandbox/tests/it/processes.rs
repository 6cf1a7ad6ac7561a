//! The worker process as the kernel sees it.

use std::fs;
use std::process::{Command, Stdio};

use mesh30k_platform::process::descendants;
use mesh30k_sandbox::{FuelMeter, Load, Run, SandboxError};
use mesh30k_types::output::Exit;
use rustix::process::{Pid, Signal, kill_process};

use crate::host::{Host, WORKER, until};

/// Returns a host that records each start of the worker's program. The processes have its directory
/// as an argument, and inherit descriptor 9 for a file named `leaked`.
fn observed_host() -> Host {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display().to_string();
    let script =
        format!(r#"cd "$1"; echo $$ >>started; exec '{WORKER}' sandbox-worker "$@" 9>leaked"#);
    Host::start(dir, &["/bin/sh", "-c", &script, "sh", &path])
}

/// Returns the fork servers, and the workers that were started directly, in the order of starting.
fn started(host: &Host) -> Vec<i32> {
    let text = fs::read_to_string(host.dir.path().join("started")).unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// Returns the youngest of the running workers.
fn last_worker(host: &Host) -> i32 {
    let start_time = |pid: i32| {
        let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).ok();
        if read("comm")? != "mesh30k-sandbox\n"
            || !read("cmdline")?.contains(host.dir.path().to_str()?)
        {
            return None;
        }
        // This is field 22.
        stat(pid).get(19)?.parse::<u64>().ok()
    };
    let pids = descendants().unwrap().into_iter().map(u32::cast_signed);
    let workers = pids.filter_map(|pid| Some((start_time(pid)?, pid)));
    workers.max().unwrap().1
}

/// Returns whether the process has ended and has been reaped.
fn is_gone(pid: i32) -> bool {
    !fs::exists(format!("/proc/{pid}")).unwrap()
}

/// Returns the fields of `/proc/PID/stat` from the third one on. A process that has ended has none.
fn stat(pid: i32) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = text
        .rsplit_once(") ")
        .filter(|(_, fields)| !fields.starts_with('Z'));
    fields
        .into_iter()
        .flat_map(|(_, fields)| fields.split(' '))
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn worker_is_confined_and_dies_with_its_future() {
    let host = observed_host();
    let meter = FuelMeter::new(1_000_000);
    let mut run = Box::pin(host.sandbox.run(Run {
        meter: meter.clone(),
        ..host.toolbox("loop")
    }));
    tokio::select! {
        result = &mut run => panic!("{result:?}"),
        () = meter.paused() => {}
    }
    let pid = last_worker(&host);
    let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
    let facts = (read("status") + &read("limits"))
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    for fact in [
        "NoNewPrivs: 1",
        "Seccomp: 2",
        "Threads: 1",
        "core file size 0 0",
        "file size 0 0 bytes Max data",
        "cpu time 602 603",
    ] {
        assert!(facts.contains(fact), "{fact}: {facts}");
    }
    // Fields 19 and 41 are the nice value and the scheduling policy.
    assert_eq!((&*stat(pid)[16], &*stat(pid)[38]), ("19", "5"));
    assert!(!started(&host).contains(&pid), "the worker was not forked");
    // Fields 4 and 5 are the parent and the process group.
    assert_eq!(
        stat(pid)[1..3],
        [std::process::id().to_string(), pid.to_string()]
    );
    drop(run);
    until(|| is_gone(pid)).await;
}

#[tokio::test]
async fn killed_fork_server_harms_no_job() {
    let host = observed_host();
    let meter = FuelMeter::new(1_000);
    let (paused, ()) = tokio::join!(
        host.exit(Run {
            meter: meter.clone(),
            ..host.toolbox("spin 30")
        }),
        async {
            meter.paused().await;
            let server = started(&host).pop().unwrap();
            // On a slow machine, it may have expired.
            _ = kill_process(Pid::from_raw(server).unwrap(), Signal::KILL);
            assert_eq!(host.run(host.toolbox("echo next")).await.stdout, "next\n");
            until(|| is_gone(server)).await;
            meter.grant(u64::MAX);
        }
    );
    assert_eq!(paused, Exit::Code(0));
}

#[tokio::test]
async fn fork_server_is_replaced_after_100_workers() {
    let host = observed_host();
    // The compiler is a worker too.
    for _ in 0..100 {
        assert_eq!(host.exit(host.wat("", "")).await, Exit::Code(0));
    }
    // On a slow machine, more servers expire.
    let servers = started(&host);
    assert!((2..50).contains(&servers.len()), "{servers:?}");
    until(|| is_gone(servers[0])).await;
}

/// Calls `check` with the process id of a worker that runs a program.
async fn inspect_worker(is_foreign: bool, check: fn(i32)) {
    let host = observed_host();
    host.run(host.toolbox("true")).await;
    host.sandbox.offer(1, true);
    let meter = FuelMeter::unlimited();
    let mut run = Box::pin(host.sandbox.run(Run {
        meter: meter.clone(),
        is_foreign,
        ..host.toolbox("loop")
    }));
    tokio::select! {
        result = &mut run => panic!("{result:?}"),
        () = until(|| meter.used() > 0) => {}
    }
    let pid = last_worker(&host);
    check(pid);
    drop(run);
    until(|| stat(pid).is_empty()).await;
}

#[tokio::test]
async fn foreign_workers_yield_to_the_owner() {
    let host = observed_host();
    let meters = [FuelMeter::unlimited(), FuelMeter::unlimited()];
    let foreign = |meter: &FuelMeter| Run {
        meter: meter.clone(),
        is_foreign: true,
        ..host.toolbox("loop")
    };
    let used = |index: usize| meters[index].used();
    host.run(host.toolbox("true")).await;
    host.sandbox.offer(2, true);
    let checks = async {
        until(|| used(0) > 0 && used(1) > 0).await;
        let pid = last_worker(&host);
        host.sandbox.offer(1, true);
        until(|| {
            host.sandbox.foreign_load()
                == Load {
                    slots: 1,
                    running: 1,
                    waiting: 1,
                }
        })
        .await;
        assert_eq!(host.run(host.toolbox("echo own")).await.stdout, "own\n");
        host.sandbox.offer(2, false);
        let before = [used(0), used(1)];
        until(|| used(0) > before[0] && used(1) > before[1]).await;
        pid
    };
    let pid = tokio::select! {
        result = host.sandbox.run(foreign(&meters[0])) => panic!("{result:?}"),
        result = host.sandbox.run(foreign(&meters[1])) => panic!("{result:?}"),
        pid = checks => pid,
    };
    until(|| stat(pid).is_empty()).await;
}

#[tokio::test]
async fn frozen_worker_stops_until_the_thaw() {
    let host = observed_host();
    let run = Run {
        meter: FuelMeter::unlimited(),
        ..host.toolbox("loop")
    };
    let checks = async {
        until(|| run.meter.used() > 0).await;
        run.gate.set_frozen(true);
        let pid = last_worker(&host);
        until(|| stat(pid)[0] == "T").await;
        let frozen_fuel = run.meter.used();
        run.gate.set_frozen(false);
        until(|| run.meter.used() > frozen_fuel).await;
    };
    tokio::select! {
        result = host.sandbox.run(run.clone()) => panic!("{result:?}"),
        () = checks => {}
    }
}

#[tokio::test]
async fn killed_worker_gives_no_result() {
    let host = observed_host();
    let meter = FuelMeter::unlimited();
    let (error, ()) = tokio::join!(
        host.error(Run {
            meter: meter.clone(),
            ..host.toolbox("loop")
        }),
        async {
            until(|| meter.used() > 0).await;
            kill_process(Pid::from_raw(last_worker(&host)).unwrap(), Signal::KILL).unwrap();
        }
    );
    assert!(matches!(error, SandboxError::Stopped(_)));
    assert_eq!(host.run(host.toolbox("echo again")).await.stdout, "again\n");
}

#[tokio::test]
async fn worker_has_no_environment_and_dies_with_the_node() {
    let host = Host::new();
    let module = host.wat("", "(loop (br 0))").module;
    let mut node = Command::new(WORKER)
        .arg(host.dir.path())
        .arg(module)
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    // The CPU time limit distinguishes the worker from the compiler.
    let is_worker = |pid: &i32| {
        stat(*pid).get(1) == Some(&node.id().to_string())
            && fs::read_to_string(format!("/proc/{pid}/limits"))
                .is_ok_and(|limits| limits.contains(" 3602 "))
    };
    let find = || {
        fs::read_dir("/proc")
            .unwrap()
            .filter_map(|dir| dir.ok()?.file_name().to_str()?.parse().ok())
            .find(is_worker)
    };
    until(|| find().is_some()).await;
    let pid = find().unwrap();
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    node.kill().and_then(|()| node.wait()).unwrap();
    until(|| stat(pid).is_empty()).await;
    assert!(environment.is_empty());
}

mod extended {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    #[ignore = "is slow: make test-all"]
    async fn hung_fork_server_is_not_the_jobs_fault() {
        let host = observed_host();
        host.run(host.wat("", "")).await;
        let server = started(&host).pop().unwrap();
        // On a slow machine, it may have expired.
        _ = kill_process(Pid::from_raw(server).unwrap(), Signal::STOP);

        // The sandbox waits longer than this for the server.
        let mut run = host.wat("", "");
        run.timeout = Duration::from_secs(4);
        assert_eq!(host.exit(run).await, Exit::Code(0));
        until(|| is_gone(server)).await;
    }

    #[tokio::test]
    #[ignore = "is slow: make test-all"]
    async fn idle_sandbox_keeps_no_fork_server() {
        let host = observed_host();
        host.run(host.wat("", "")).await;
        until(|| started(&host).into_iter().all(is_gone)).await;
    }

    #[tokio::test]
    #[ignore = "needs root: make test-all"]
    async fn worker_closes_inherited_descriptors() {
        inspect_worker(false, |pid| {
            // Only root can list the descriptors of a process that is not dumpable.
            for fd in fs::read_dir(format!("/proc/{pid}/fd")).expect("this test needs root") {
                assert!(
                    !fs::read_link(fd.unwrap().path())
                        .unwrap()
                        .ends_with("leaked")
                );
            }
        })
        .await;
    }

    #[tokio::test]
    #[ignore = "needs a kernel with autogroups: make test-all"]
    async fn foreign_worker_has_its_own_idle_autogroup() {
        inspect_worker(true, |pid| {
            let autogroup = fs::read_to_string(format!("/proc/{pid}/autogroup"))
                .expect("this test needs autogroups");
            // Field 6 is the session.
            assert!(
                stat(pid)[3] == pid.to_string() && autogroup.contains("nice 19"),
                "{autogroup}"
            );
        })
        .await;
    }
}
