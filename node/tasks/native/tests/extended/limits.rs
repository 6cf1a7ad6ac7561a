//! Limits and measurements. Every hostile job here also limits itself.

use std::time::Duration;

use mesh30k_native::{Confinement, InputTree, NativeRun, Runner};
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::output::Exit;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;

use crate::host::{HELPER, Host, add_mount, eventually, stdout, test_as_each_user};

const MEMORY_BYTES: u64 = 32 << 20;

#[tokio::test]
async fn every_kind_of_memory_counts() {
    let scripts = [
        "data = b'x' * (40 << 20)",
        "os.fork(); os.fork(); data = b'x' * (10 << 20)",
        "fd = os.memfd_create('x'); [os.write(fd, bytes(1 << 20)) for _ in range(40)]",
        "fd = _posixshmem.shm_open('/x', os.O_CREAT | os.O_RDWR); [os.write(fd, bytes(1 << 20)) \
         for _ in range(40)]",
        "data = mmap.mmap(-1, 40 << 20); [data.write(bytes(1 << 20)) for _ in range(40)]",
        "import socket; a, b = socket.socketpair()\nfor _ in range(5): f = os.memfd_create('x'); \
         os.write(f, bytes(8 << 20)); socket.send_fds(a, [b'.'], [f]); os.close(f)\npass",
    ];
    for host in Host::each_mode() {
        for script in scripts {
            let script = format!("import os, mmap, time, _posixshmem; {script}; time.sleep(30)");
            let mut run = host.command(&["python3", "-c", &script]);
            run.grant.memory_bytes = MEMORY_BYTES;
            let outcome = host.run(run).await;
            assert_eq!(
                outcome.index.exit,
                Exit::OutOfMemory {
                    limit_bytes: MEMORY_BYTES
                },
                "{script}: {outcome:?}"
            );
        }
    }
}

#[tokio::test]
async fn interactive_job_loses_only_the_processes_that_exceed_its_memory() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let greedy = "perl -e 'vec($x, 40 << 20, 8) = 1; sleep 30'";
    let over_limit = Exit::OutOfMemory {
        limit_bytes: MEMORY_BYTES,
    };
    let cases = [
        (
            format!("sleep 30 & {greedy} || {greedy} || kill $!"),
            Exit::Code(0),
        ),
        (format!("exec {greedy}"), over_limit.clone()),
        (
            "head -c 40M /dev/zero >/dev/shm/x; sleep 30".to_owned(),
            over_limit,
        ),
    ];
    for (script, exit) in cases {
        let mut run = host.shell(&script);
        run.grant.memory_bytes = MEMORY_BYTES;
        run.job.connectivity.idle_timeout_ms = Some(3_600_000);
        let outcome = host.run(run).await;
        assert_eq!(outcome.index.exit, exit, "{script}: {outcome:?}");
        let is_explained = outcome.stderr.contains("memory limit of 32 MiB");
        assert!(is_explained || exit != Exit::Code(0), "{outcome:?}");
    }
}

test_as_each_user!(closed_memfds_do_not_count);
async fn closed_memfds_do_not_count(user: Option<u32>) {
    let script = "import os, time\n\
        for _ in range(20): f = os.memfd_create('x'); os.write(f, bytes(4 << 20)); os.close(f)\n\
        time.sleep(0.4)";
    for host in Host::each_mode_as(user) {
        let mut run = host.command(&["python3", "-c", script]);
        run.grant.memory_bytes = MEMORY_BYTES;
        host.succeed(run).await;
    }
}

test_as_each_user!(pages_shared_after_a_fork_count_once);
async fn pages_shared_after_a_fork_count_once(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let mut run = host
            .shell("perl -e 'vec($x, 16 << 20, 8) = 1; fork; fork; fork; select $a, $a, $a, 0.5'");
        run.grant.memory_bytes = MEMORY_BYTES;
        let peak_bytes = host.succeed(run).await.execution.peak_memory_bytes;
        assert!(
            (16 << 20..MEMORY_BYTES).contains(&peak_bytes),
            "{peak_bytes}"
        );
    }
}

test_as_each_user!(descriptors_in_sockets_do_not_block_other_parts);
async fn descriptors_in_sockets_do_not_block_other_parts(user: Option<u32>) {
    let script = "import socket, time\na, b = socket.socketpair()\ntry:\n \
                  for _ in range(200): socket.send_fds(a, [b'.'], [0] * 10)\n\
                  except OSError: pass\nprint('full'); time.sleep(100)";
    let mut host = Host::new(Confinement::Bubblewrap, user);
    host.settings
        .helper
        .splice(..0, ["prlimit", "--nofile=1024"].map(Into::into));
    host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
    let (stop, stopped) = watch::channel(false);
    let hostile = NativeRun {
        stop: stopped,
        ..host.command(&["python3", "-c", script])
    };
    let logs = hostile.logs.clone();
    let (outcome, ()) = tokio::join!(host.run(hostile), async {
        eventually("the socket is full", || !stdout(&logs).is_empty()).await;
        host.succeed(host.shell("true")).await;
        stop.send_replace(true);
    });
    assert_eq!(outcome.index.exit, Exit::Stopped);
}

#[tokio::test]
async fn fork_bomb_is_ended() {
    for host in Host::each_mode() {
        let outcome = host
            .run(host.shell("perl -e 'for (1..1100) { fork or last } sleep 60'"))
            .await;
        assert_eq!(outcome.index.exit, Exit::ProcessLimit { limit: 1_024 });
    }
}

#[tokio::test]
async fn every_kind_of_output_counts() {
    let scripts = [
        "yes",
        "yes >&2",
        "head -c 2M /dev/zero >out/large",
        "head -c 2M /dev/zero >$TMPDIR/large; sleep 30",
        "exec >deleted; rm deleted; head -c 2M /dev/zero; sleep 30",
        "perl -e 'for (1..40) { mkdir 1 x 250; chdir 1 x 250 } open F, q(>f); print F 1 x 2e6; \
         close F; sleep 30'",
    ];
    for host in Host::each_mode() {
        for script in scripts {
            let mut run = host.shell(script);
            run.job.resources.output_bytes = Some(1 << 20);
            let index = host.run(run).await.index;
            assert_eq!(index.exit, Exit::OutputLimit, "{script}");
            assert!(
                index.stdout_bytes + index.stderr_bytes + index.files.values().sum::<u64>()
                    <= 1 << 20
            );
        }
        let mut run = host.shell("seq 300 | xargs touch; sleep 30");
        run.scratch_bytes = Some(1 << 20);
        assert_eq!(
            host.run(run).await.index.exit,
            Exit::OutputLimit,
            "empty files use the disk too"
        );
        let mut run = host.shell("printf 1234; sleep 0.2");
        host.mount(&mut run, "/", "input", b"does not count");
        run.scratch_bytes = Some(4);
        host.succeed(run).await;
    }
}

#[tokio::test]
async fn large_inputs_do_not_raise_the_limit() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let large = vec![1; 16 << 20];
    let mut run = host.shell("head -c 2M /dev/zero >written; sleep 30");
    for name in ["a", "b"] {
        host.mount(&mut run, "/", name, &large);
    }
    run.scratch_bytes = Some(1 << 20);
    assert_eq!(host.run(run).await.index.exit, Exit::OutputLimit);
}

#[tokio::test]
async fn full_disk_is_the_failure_of_the_host() {
    let mut host = Host::new(Confinement::Landlock, None);
    // In the helper's namespace, the parts are on a small disk.
    let script = "mount -t tmpfs -o size=8m tmpfs $0/parts; exec $1";
    let helper = [
        "unshare",
        "-rm",
        "sh",
        "-ec",
        script,
        host.settings.dir.to_str().unwrap(),
        HELPER,
    ];
    host.settings.helper = helper.map(Into::into).into();
    host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
    for script in [
        "head -c 9M /dev/zero >large",
        "head -c 7900K /dev/zero >large; sleep 30",
    ] {
        let failure = host.runner.run(host.shell(script)).await.unwrap_err();
        assert_eq!(failure.code, FailureCode::Failed);
        assert!(failure.detail.contains("disk is full"), "{failure}");
    }
    host.succeed(host.shell("true")).await;
}

/// All helpers join the namespace of the returned process, in which the parts are on a small disk.
async fn host_with_disk(size: &str) -> (Host, tokio::process::Child) {
    let mut host = Host::new(Confinement::Landlock, None);
    let script = format!(
        "mount -t tmpfs -o size={size},nr_inodes=6000 tmpfs $0/parts; echo; exec sleep 600"
    );
    let mut disk = tokio::process::Command::new("unshare");
    disk.args(["-rm", "sh", "-ec", &script])
        .arg(&host.settings.dir)
        .stdout(std::process::Stdio::piped());
    let mut disk = disk.kill_on_drop(true).spawn().unwrap();
    disk.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let target = disk.id().unwrap().to_string();
    let helper = [
        "nsenter",
        "--user",
        "--mount",
        "--preserve-credentials",
        "--target",
        &target,
        HELPER,
    ];
    host.settings.helper = helper.map(Into::into).into();
    host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
    (host, disk)
}

async fn wait_for_log(host: &Host, disk: &tokio::process::Child) {
    let parts = format!(
        "/proc/{}/root{}/parts",
        disk.id().unwrap(),
        host.settings.dir.display()
    );
    let has_log = || {
        std::fs::read_dir(&parts)
            .unwrap()
            .flatten()
            .any(|entry| entry.path().extension().is_some())
    };
    eventually("the other job runs", has_log).await;
}

#[tokio::test]
async fn part_waits_only_if_another_copy_of_its_input_fills_the_disk() {
    let (host, disk) = host_with_disk("24m").await;
    let with_input = |bytes: usize| {
        let mut run = host.shell("echo; sleep 30");
        host.mount(&mut run, "/", "large", &vec![1; bytes]);
        host.runner.run(run)
    };
    assert_eq!(
        with_input(24 << 20).await.unwrap_err().code,
        FailureCode::Failed
    );
    let second = async {
        wait_for_log(&host, &disk).await;
        with_input(16 << 20).await
    };
    let refused = tokio::select! {
        first = with_input(16 << 20) => first,
        second = second => second,
    };
    assert_eq!(refused.unwrap_err().code, FailureCode::Unavailable);
}

#[tokio::test]
async fn full_disk_ends_only_the_part_that_has_written_the_most() {
    let (host, disk) = host_with_disk("16m").await;

    let (stop, stopped) = watch::channel(false);
    let innocent = host.shell("head -c 1M /dev/zero >file; while :; do echo; sleep 0.05; done");
    let (outcome, ()) = tokio::join!(
        host.run(NativeRun {
            stop: stopped,
            ..innocent
        }),
        async {
            wait_for_log(&host, &disk).await;
            for script in [
                "head -c 15000K /dev/zero >large; sleep 30",
                "seq 2500 | xargs touch; sleep 30",
            ] {
                assert_eq!(
                    host.runner.run(host.shell(script)).await.unwrap_err().code,
                    FailureCode::Failed,
                    "{script}"
                );
            }
            let mut run = host.shell("sleep 30");
            let listing = Tree::new(
                (0..2_500)
                    .map(|number| (number.to_string(), TreeEntry::Directory))
                    .collect(),
            )
            .unwrap();
            add_mount(
                &mut run,
                "/",
                InputTree {
                    listing,
                    files: [].into(),
                },
            );
            assert_eq!(
                host.runner.run(run).await.unwrap_err().code,
                FailureCode::Failed,
                "inputs take inodes too"
            );
            stop.send_replace(true);
        }
    );
    assert_eq!(outcome.index.exit, Exit::Stopped);
}

#[tokio::test]
async fn time_limit_excludes_waiting_for_the_owners_programs() {
    for host in Host::each_mode().take(1) {
        let busy_loop = || {
            tokio::process::Command::new("timeout")
                .args(["3", "sh", "-c", "while :; do :; done"])
                .spawn()
        };
        let _owners_programs: Vec<_> = (0..std::thread::available_parallelism().unwrap().get())
            .map(|_| busy_loop().unwrap())
            .collect();
        let mut run = host.shell("i=0; while [ $i -lt 100000 ]; do i=$((i + 1)); done");
        run.is_foreign = true;
        run.job.resources.time_ms = Some(2_000);
        assert_eq!(host.run(run).await.index.exit, Exit::Code(0));
    }
}

#[tokio::test]
async fn time_limit_excludes_suspension() {
    for host in Host::each_mode() {
        let mut run = host.shell("setsid sh -c 'while :; do echo; sleep 0.02; done' & wait");
        let (suspend, suspended) = watch::channel(false);
        let logs = run.logs.clone();
        run.suspended = suspended;
        run.job.resources.time_ms = Some(1_000);
        let control = async {
            eventually("the job runs", || !stdout(&logs).is_empty()).await;
            suspend.send(true).unwrap();
            tokio::time::sleep(Duration::from_millis(1_200)).await;
            let before = stdout(&logs).len();
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert_eq!(stdout(&logs).len(), before);
            suspend.send(false).unwrap();
            before
        };
        let (outcome, bytes_while_suspended) = tokio::join!(host.run(run), control);
        assert_eq!(outcome.index.exit, Exit::TimeLimit);
        assert!(outcome.stdout.len() > bytes_while_suspended);
        assert!(
            (1_000_000..2_000_000).contains(&outcome.execution.wall_us),
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn cpu_time_includes_orphans() {
    let burn = "perl -e '1 until (times)[0] + (times)[1] >= 0.2'";
    for host in Host::each_mode() {
        let cpu_us = host.succeed(host.shell(burn)).await.execution.cpu_us;
        assert!((190_000..390_000).contains(&cpu_us), "{cpu_us}");
        let orphan = host
            .succeed(host.shell(&format!("({burn} &) | cat; sleep 0.6")))
            .await
            .execution;
        assert!(orphan.cpu_us >= 180_000, "{orphan:?}");
    }
}

test_as_each_user!(closed_directories_count);
async fn closed_directories_count(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let mut run = host.shell(
            "mkdir -p a/b; exec >a/b/f; chmod 400 a/b; chmod 0 a .; head -c 2M /dev/zero; sleep 30",
        );
        run.scratch_bytes = Some(1 << 20);
        assert_eq!(host.run(run).await.index.exit, Exit::OutputLimit);
    }
}

#[tokio::test]
async fn broken_cgroup_falls_back_to_polling() {
    let mut host = Host::new(Confinement::Landlock, None);
    // The script answers the first request, and reports the cgroup `/none`.
    let script = r"head -c 5 >/dev/null; printf '\14\0\0\0\0\1\5\0\0\0/none\1'; exec $0";
    host.settings.helper = ["sh", "-ec", script, HELPER].map(Into::into).into();
    host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
    let enforcement = host.runner.enforcement().await;
    assert!(
        !enforcement.has_cgroup && enforcement.obstacles.concat().contains("cgroup"),
        "{enforcement:?}"
    );
    host.succeed(host.shell("true")).await;
}

#[tokio::test]
async fn foreign_job_keeps_its_cores_and_the_lowest_priority() {
    for host in Host::each_mode() {
        let mut run = host.shell(
            "echo $OMP_NUM_THREADS; env -i taskset ff nproc; cut -d ' ' -f 19,41 /proc/self/stat
            cat /proc/self/oom_score_adj",
        );
        run.is_foreign = true;
        assert_eq!(
            host.succeed(run).await.stdout,
            format!("1\n1\n19 {}\n1000\n", libc::SCHED_IDLE)
        );
    }
}

#[tokio::test]
async fn part_leaves_the_reserve_of_the_node_free() {
    let mut host = Host::new(Confinement::Landlock, None);
    host.settings.disk_reserve_bytes = u64::MAX;
    host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
    let failure = host.runner.run(host.shell("true")).await.unwrap_err();
    assert_eq!(failure.code, FailureCode::Unavailable, "{failure}");
}
