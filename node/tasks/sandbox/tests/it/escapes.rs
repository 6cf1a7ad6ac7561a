//! Escape attempts by a program, and by a worker that a program has taken over.
//!
//! The attempts by native code inside the confinement are unit tests of the worker.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_ledger::codec::encode;
use mesh30k_sandbox::SandboxError;
use mesh30k_types::output::{Exit, OutputIndex};

use crate::host::{Host, import};

// Error numbers of WASI preview 1.
const BADF: u8 = 8;
const FAULT: u8 = 21;
const ILSEQ: u8 = 25;
const INVAL: u8 = 28;
const NAMETOOLONG: u8 = 37;
const NOENT: u8 = 44;
const NOTSOCK: u8 = 57;
const NOTSUP: u8 = 58;
const ROFS: u8 = 69;
const SPIPE: u8 = 70;
const NOTCAPABLE: u8 = 76;

const READ: &str = "path_open 3 1 0 LENGTH 0 2L 0L 0 900";
const CREATE: &str = "path_open 3 1 0 LENGTH 1 64L 0L 0 900";

/// The name of each attempt, its call, the bytes at address 0, and the expected error. `L` marks an
/// `i64` argument.
const ATTEMPTS: &[(&str, &str, &str, u8)] = &[
    ("control: read a mounted file", READ, "in/file", 0),
    ("control: create an output file", CREATE, "out/file", 0),
    ("control: create a file in a mount", CREATE, "in/new", 0),
    (
        "control: create a file beside the output",
        CREATE,
        "out/../new",
        0,
    ),
    ("read a host file", READ, "etc/passwd", NOENT),
    ("read an absolute path", READ, "/etc/passwd", NOTCAPABLE),
    ("read the worker's memory", READ, "proc/self/mem", NOENT),
    ("read the host's randomness", READ, "dev/urandom", NOENT),
    ("climb above the root", READ, "../etc/passwd", NOTCAPABLE),
    (
        "climb out of a mount",
        READ,
        "in/../../etc/passwd",
        NOTCAPABLE,
    ),
    ("cut a path short with NUL", READ, "in/file\0x", ILSEQ),
    ("write to a mounted file", CREATE, "in/file", ROFS),
    (
        "truncate a mounted file",
        "path_open 3 1 0 LENGTH 8 2L 0L 0 900",
        "in/file",
        ROFS,
    ),
    (
        "create an output that climbs on Windows",
        CREATE,
        "out/..\\x",
        ILSEQ,
    ),
    (
        "remove a mounted file",
        "path_unlink_file 3 0 LENGTH",
        "in/file",
        ROFS,
    ),
    (
        "remove the output directory",
        "path_remove_directory 3 0 LENGTH",
        "out",
        ROFS,
    ),
    (
        "move a mount into the output",
        "path_rename 3 0 2 3 2 5",
        "inout/x",
        ROFS,
    ),
    (
        "replace the output directory",
        "path_rename 3 0 3 3 3 3",
        "tmpout",
        ROFS,
    ),
    (
        "set the time of a mounted file",
        "path_filestat_set_times 3 0 0 LENGTH 0L 0L 4",
        "in/file",
        ROFS,
    ),
    (
        "plant a symbolic link in the output",
        "path_symlink 0 4 3 4 5",
        "/etcout/x",
        NOTSUP,
    ),
    (
        "plant a hard link in the output",
        "path_link 3 0 0 7 3 7 5",
        "in/fileout/x",
        NOTSUP,
    ),
    (
        "use a huge path",
        "path_open 3 1 0 60000 0 2L 0L 0 900",
        "",
        NAMETOOLONG,
    ),
    (
        "read a path outside the memory",
        "path_open 3 1 -1 9 0 2L 0L 0 900",
        "",
        FAULT,
    ),
    ("write to stdin", "fd_write 0 0 1 900", "", BADF),
    ("truncate stdin", "fd_filestat_set_size 0 0L", "", BADF),
    ("gain rights", "fd_fdstat_set_rights 0 -1L -1L", "", NOTSUP),
    ("rewind stdout", "fd_seek 1 0L 0 900", "", SPIPE),
    (
        "read a descriptor of the worker",
        "fd_read 4 0 1 900",
        "",
        BADF,
    ),
    ("use a negative descriptor", "fd_close -1", "", BADF),
    (
        "grow the descriptor table",
        "fd_renumber 0 2000000000",
        "",
        BADF,
    ),
    (
        "find another preopened directory",
        "fd_prestat_get 4 900",
        "",
        BADF,
    ),
    (
        "print bytes beyond the memory",
        "fd_write 1 0 1 900",
        "\0\0\0\0\x01\0\x01\0",
        FAULT,
    ),
    ("pass billions of buffers", "fd_write 1 0 -1 900", "", INVAL),
    ("write beyond the memory", "random_get 65535 2", "", FAULT),
    ("wrap an address around", "args_get -2 -2", "", FAULT),
    (
        "list into bytes beyond the memory",
        "fd_readdir 3 8 -1 0L 900",
        "",
        FAULT,
    ),
    (
        "pass billions of subscriptions",
        "poll_oneoff 0 0 -1 900",
        "",
        INVAL,
    ),
    (
        "block without a subscription",
        "poll_oneoff 0 0 0 900",
        "",
        INVAL,
    ),
    ("accept a connection", "sock_accept 3 0 900", "", NOTSOCK),
    ("send to the node", "sock_send 1 0 1 0 900", "", NOTSOCK),
    ("raise a signal", "proc_raise 9", "", NOTSUP),
];

#[tokio::test]
async fn host_calls_do_not_reach_the_host() {
    let host = Host::new();
    for (attempt, call, data, errno) in ATTEMPTS {
        let call = call.replace("LENGTH", &data.len().to_string());
        let (function, args) = call.split_once(' ').unwrap();
        let typed = args.split(' ').map(|arg| {
            arg.strip_suffix('L')
                .map_or(("i32", arg), |value| ("i64", value))
        });
        let (params, args): (String, String) = typed
            .map(|(kind, value)| (format!("{kind} "), format!("({kind}.const {value})")))
            .unzip();
        let data: String = data.bytes().map(|byte| format!("\\{byte:02x}")).collect();
        let items = format!(
            r#"{} {} (data (i32.const 0) "{data}")"#,
            import(function, &params),
            import("proc_exit", "i32")
        );
        let mut run = host.wat(
            &items,
            &format!("(call $proc_exit (call ${function} {args}))"),
        );
        host.mount(&mut run, "/in", &[("file", "content")]);
        assert_eq!(host.exit(run).await, Exit::Code(*errno), "{attempt}");
    }
}

#[tokio::test]
async fn instructions_do_not_reach_the_host() {
    let host = Host::new();
    for (attempt, body, trap) in [
        (
            "read after the memory",
            "(drop (i32.load (i32.const 65533)))",
            "memory access",
        ),
        (
            "write 8 GiB ahead",
            "(i32.store offset=4294967295 (i32.const -1) (i32.const 0))",
            "memory access",
        ),
        (
            "copy across the end",
            "(memory.copy (i32.const 0) (i32.const 1) (i32.const 65536))",
            "memory access",
        ),
        (
            "block forever",
            "(drop (memory.atomic.wait32 (i32.const 0) (i32.const 0) (i64.const -1)))",
            "atomic wait",
        ),
        (
            "call outside the table",
            "(call_indirect (i32.const 2))",
            "table access",
        ),
        (
            "call a null pointer",
            "(call_indirect (i32.const 1))",
            "null reference",
        ),
        (
            "confuse function types",
            "(call_indirect (param i64) (i64.const 0) (i32.const 0))",
            "wrong type",
        ),
    ] {
        let exit = host
            .exit(host.wat("(table 2 funcref) (func $f) (elem (i32.const 0) $f)", body))
            .await;
        assert!(
            matches!(&exit, Exit::Trap(name) if name.contains(trap)),
            "{attempt}: {exit}"
        );
    }
}

#[tokio::test]
async fn lying_worker_is_rejected() {
    let host = Host::new();
    host.run(host.wat("", "")).await;
    let replies = host.dir.path().join("replies");
    // As a fork server, the script exits. The sandbox then starts it as a worker.
    let script = format!(
        "[ $# = 0 ] || exit; /bin/cat '{}'; exec /bin/cat 3>&1 >/dev/null",
        replies.display()
    );
    let host = Host::start(host.dir, &["/bin/sh", "-c", &script, "sh"]);
    let finished = |fuel: u64| encode(&encode(&(2_u8, fuel, 0_u64)));
    let archive = |exit, stdout_bytes, path: &str| {
        let files = BTreeMap::from([(path.to_owned(), 1)]);
        let index = OutputIndex {
            files,
            ..OutputIndex::new(exit, stdout_bytes, 0)
        };
        [finished(1), index.to_bytes(), vec![0]].concat()
    };
    std::fs::write(&replies, archive(Exit::Code(7), 0, "control")).unwrap();
    assert_eq!(host.exit(host.wat("", "")).await, Exit::Code(7));
    for (attempt, bytes) in [
        ("send a huge message", vec![0xff; 4]),
        ("send garbage", encode(&vec![0xff_u8; 9])),
        ("claim more fuel than the limit", finished(u64::MAX)),
        ("send a huge index", [finished(1), vec![0xff; 4]].concat()),
        ("fill the disk", archive(Exit::Code(0), u64::MAX, "file")),
        (
            "return a path that climbs",
            archive(Exit::Code(0), 0, "../file"),
        ),
        (
            "send terminal escapes",
            archive(Exit::Trap("\x1b[2J".into()), 0, "file"),
        ),
    ] {
        std::fs::write(&replies, bytes).unwrap();
        let error = host.error(host.wat("", "")).await;
        assert!(
            matches!(&error, SandboxError::Host(text) if text.contains("invalid reply")),
            "{attempt}: {error}"
        );
    }
    std::fs::write(&replies, archive(Exit::Code(0), 100, "stalls")).unwrap();
    let mut run = host.wat("", "");
    run.timeout = Duration::from_millis(100);
    assert!(matches!(host.error(run).await, SandboxError::Stopped(_)));
}
