//! Resource bombs. A job's own limits give a result, and the host's limits give an error.

use std::fs;
use std::time::Duration;

use mesh30k_sandbox::{DiskGuard, SandboxError};
use mesh30k_types::output::Exit;

use crate::host::{Host, import};

#[tokio::test]
async fn endless_loop_uses_exactly_its_fuel() {
    let host = Host::new();
    let host_calls = host.wat(
        &import("sched_yield", ""),
        "(loop (drop (call $sched_yield)) (br 0))",
    );
    let in_start_function = host.wat("(func $spin (loop (br 0))) (start $spin)", "");
    let fills = host.wat(
        "",
        "(loop (memory.fill (i32.const 0) (i32.const 0) (i32.const 65536)) (br 0))",
    );
    for mut run in [host.toolbox("loop"), host_calls, in_start_function, fills] {
        for fuel in [0, 25_000_001] {
            run.job.limits.fuel = fuel;
            let execution = host.run(run.clone()).await.execution;
            assert_eq!((execution.exit, execution.fuel), (Exit::OutOfFuel, fuel));
        }
    }
}

#[tokio::test]
async fn passing_the_limit_after_the_last_check_is_out_of_fuel() {
    let host = Host::new();
    let mut run = host.wat("", &"(i32.store (i32.const 0) (i32.const 1))".repeat(1_000));
    run.job.limits.fuel = host.run(run.clone()).await.execution.fuel - 1;
    assert_eq!(host.exit(run).await, Exit::OutOfFuel);
}

#[tokio::test]
async fn timeout_and_stack_overflow_are_not_results() {
    let host = Host::new();
    let mut endless = host.toolbox("loop");
    endless.timeout = Duration::from_millis(50);
    assert!(
        matches!(host.error(endless).await, SandboxError::Stopped(text) if text.contains("tasks.wall_ms"))
    );
    assert!(
        matches!(host.error(host.toolbox("recurse")).await, SandboxError::Stopped(text) if text.contains("stack"))
    );
}

#[tokio::test]
async fn memory_bombs_stop_at_the_limit() {
    const LIMIT_BYTES: u64 = 4 << 20;
    let host = Host::new();
    let trap_when_full =
        |grow| format!("(loop (br_if 0 (i32.ne {grow} (i32.const -1)))) unreachable");
    let keep_exceptions = "(loop (table.set (i32.rem_u (global.get 0) (i32.const 200000))
        (block (result exnref) (try_table (catch_all_ref 0) (throw 0 (v128.const i64x2 0 0))) unreachable))
        (global.set 0 (i32.add (global.get 0) (i32.const 1))) (br 0))";
    for mut run in [
        host.wat("", &trap_when_full("(memory.grow (i32.const 1))")),
        host.wat(
            "(table 0 funcref)",
            &trap_when_full("(table.grow (ref.null func) (i32.const 1000))"),
        ),
        host.wat("(table 1000000 funcref)", ""),
        host.wat(
            "(tag (param v128)) (table 200000 exnref) (global (mut i32) (i32.const 0))",
            keep_exceptions,
        ),
        host.job(
            &wat::parse_str(r#"(module (memory (export "memory") 65) (func (export "_start")))"#)
                .unwrap(),
            "",
            "",
        ),
    ] {
        run.job.limits.memory_bytes = LIMIT_BYTES;
        let execution = host.run(run).await.execution;
        assert!(
            matches!(&execution.exit, Exit::Trap(text) if text.contains("raise --memory")),
            "{execution:?}"
        );
    }
    let mut run = host.toolbox("alloc 5");
    assert!(host.run(run.clone()).await.execution.peak_memory_bytes > 5 << 20);
    run.job.limits.memory_bytes = LIMIT_BYTES;
    assert_eq!(
        host.run(run).await.stderr,
        "toolbox: alloc: Out of memory\n"
    );
}

/// The worker inherits a memory limit that is below the job's. The program must not see `malloc`
/// fail.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn lack_of_host_memory_is_not_a_result() {
    let script = format!(
        r#"ulimit -d 200000; exec '{}' sandbox-worker "$@""#,
        crate::host::WORKER
    );
    let host = Host::start(
        tempfile::tempdir().unwrap(),
        &["/bin/sh", "-c", &script, "sh"],
    );
    let run = host.wat("", "(drop (memory.grow (i32.const 8000)))");
    assert!(
        matches!(host.error(run).await, SandboxError::Stopped(text) if text.contains("free memory"))
    );
}

#[tokio::test]
async fn output_and_inode_bombs_stop_at_the_limit() {
    let host = Host::new();
    let mut flood = host.toolbox("flood");
    flood.job.limits.output_bytes = 100 << 10;
    let output = host.run(flood).await;
    assert_eq!(
        (output.execution.exit, output.stdout.len()),
        (Exit::OutputLimit, 100 << 10)
    );

    let items = import("path_create_directory", "i32 i32 i32") + &import("random_get", "i32 i32");
    let mut inodes = host.wat(
        &format!(r#"{items} (data (i32.const 0) "tmp/")"#),
        "(loop (drop (call $random_get (i32.const 4) (i32.const 3)))
            (drop (call $path_create_directory (i32.const 3) (i32.const 0) (i32.const 7))) (br 0))",
    );
    inodes.job.limits.output_bytes = 1 << 20;
    assert_eq!(host.exit(inodes).await, Exit::OutputLimit);
}

/// Go's linker emits this many segments. The program traps unless each byte is in its place.
#[tokio::test]
async fn module_with_100_000_data_segments_compiles() {
    let host = Host::new();
    let segments: Vec<_> = (0..100_000)
        .map(|index| format!(r#"(data (i32.const {}) "a")"#, index * 16))
        .collect();
    let text = format!(
        r#"(module (memory (export "memory") 25) {} (func (export "_start") (local $at i32)
            (loop (if (i64.ne (i64.load (local.get $at)) (i64.const 97)) (then unreachable))
                (br_if 0 (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 16))) (i32.const 1600000))))))"#,
        segments.concat()
    );
    assert_eq!(
        host.exit(host.job(&wat::parse_str(text).unwrap(), "", ""))
            .await,
        Exit::Code(0)
    );
}

/// Each of the nested loops has 1,000 parameters, so this small module needs far more than the
/// compiler may use.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn compile_bomb_is_stopped_and_remembered() {
    let host = Host::new();
    let types = "i32 ".repeat(1_000);
    let blocks = 4_000;
    let loops = "loop (type $wide) (br_if 0 (i32.load (i32.const 0))) ".repeat(blocks);
    let body = format!(
        "{} {loops} {} unreachable",
        "i32.const 0 ".repeat(1_000),
        "end ".repeat(blocks)
    );
    let bomb = host.wat(
        &format!("(type $wide (func (param {types}) (result {types})))"),
        &body,
    );
    assert!(bomb.job.module.size < 64 << 10);
    let error = host.error(bomb.clone()).await;
    let SandboxError::Stopped(text) = &error else {
        panic!("{error:?}")
    };
    let limits = ["limit of 5 s of CPU time;", " MiB of memory;"];
    assert_eq!(
        limits.iter().filter(|limit| text.contains(**limit)).count(),
        1,
        "{text}"
    );
    assert!(
        text.contains(&format!(
            "cannot compile the module of {} bytes",
            bomb.job.module.size
        )),
        "{text}"
    );
    // Compiling again would now give another error.
    fs::remove_file(&bomb.module).unwrap();
    assert_eq!(host.error(bomb).await, error);
    assert_eq!(host.exit(host.wat("", "")).await, Exit::Code(0));
}

#[tokio::test]
async fn io_errors_are_the_hosts_fault() {
    let host = Host::new();
    let mut truncated = host.toolbox("cat");
    truncated.job.stdin.size = 10;
    let mut missing = host.toolbox("true");
    missing.stdin.push("missing");
    let mut wrong_module = host.wat("", "");
    wrong_module.module.clone_from(&missing.module);
    let mut full_disk = host.toolbox("true");
    full_disk.output = if cfg!(target_os = "linux") {
        "/dev/full"
    } else {
        "/"
    }
    .into();
    for run in [truncated, missing, wrong_module, full_disk] {
        assert!(matches!(host.error(run).await, SandboxError::Host(_)));
    }
}

#[tokio::test]
async fn nothing_is_written_without_room_on_the_disk() {
    let host = Host::new();
    let full = || SandboxError::Host("no room".to_owned());
    let mut run = host.wat("", "");
    run.disk = DiskGuard::new(move |_| Err(full()));
    assert_eq!(host.error(run.clone()).await, full());
    assert!(!host.sandbox.is_compiled(&run.job.module.hash));

    assert_eq!(host.exit(host.wat("", "")).await, Exit::Code(0));
    assert_eq!(host.error(run.clone()).await, full());
    assert_eq!(fs::metadata(&run.output).unwrap().len(), 0);
}
