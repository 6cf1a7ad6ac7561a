//! Mistakes and hostile programs. Each ends with an exit code and a message, and the audit finds no
//! money lost.

use std::os::unix::fs::symlink;

use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::tasks::sandbox_workers;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::two_nodes;

const TOOLBOX: &str = "run toolbox.wasm --remote --key alice";

#[test]
fn bad_input_is_explained_and_loses_no_money() {
    let mut mesh = two_nodes();
    let host_pid = mesh.pid(2);
    let user = Requester::at(&mesh, 1);
    let unpaid = |step: &dyn Fn()| {
        let audit = Audit::begin(&mesh, 1, "alice");
        step();
        let statement = audit.finish();
        assert!(statement.payments.is_empty(), "{statement:?}");
    };
    unpaid(&|| only_wasi_commands_run(&user));
    unpaid(&|| bad_paths_are_refused(&user));
    unpaid(&|| {
        drop(user.exits(
            MESH_FAILED,
            &format!("{TOOLBOX} --max-cost 0.00001 -- true"),
            "--max-cost",
        ))
    });
    unpaid(&|| drop(user.exits(MESH_FAILED, &format!("{TOOLBOX} -- recurse"), "stack")));
    let audit = Audit::begin(&mesh, 1, "alice");
    limits_end_bombs(&user);
    program_cannot_leave_its_directories(&user);
    let statement = audit.finish();
    assert!(
        statement.payments.len() == 7 && statement.cost_uftns() < 10_000,
        "{statement:?}"
    );
    unpaid(&|| paid_run_outlasts_a_freeze(host_pid, &user));
    strangers_get_no_secrets(&user);
}

fn only_wasi_commands_run(user: &Requester) {
    let whole = user.read("toolbox.wasm");
    for (content, words) in [
        (&b"hello, world"[..], "not a WebAssembly"),
        (&b"\0asm\x0d\0\x01\0"[..], "component"),
        (&b"\0asm\x01\0\0\0"[..], "_start"),
        (&whole[..whole.len() / 2], "invalid or unsupported"),
    ] {
        user.write("bad.wasm", content);
        assert_eq!(
            user.exits(MESH_FAILED, "run bad.wasm --remote --key alice", words)
                .stdout,
            ""
        );
    }
    user.exits(
        MESH_FAILED,
        "run missing.wasm --remote --key alice",
        "missing.wasm",
    );
}

fn bad_paths_are_refused(user: &Requester) {
    user.write("secret", "top secret");
    user.write("plain/file", "public");
    user.write("linked/file", "public");
    symlink("../secret", user.path("linked/link")).unwrap();
    let answer = user.exits(
        MESH_FAILED,
        &format!("{TOOLBOX} --mount linked:/m -- cat /m/link"),
        "leads out of",
    );
    assert_eq!(answer.stdout, "");
    user.exits(
        2,
        &format!("{TOOLBOX} --mount plain:/m/../etc -- true"),
        "without `.`, `..`",
    );
    // Root may write anywhere, but nobody can create a directory below a file.
    user.exits(
        MESH_FAILED,
        &format!("{TOOLBOX} --out secret/out -- true"),
        "secret/out",
    );
}

/// Reaching a limit is a result, so the host is paid for its work up to the limit.
fn limits_end_bombs(user: &Requester) {
    user.exits(
        152,
        &format!("{TOOLBOX} --fuel 500000000 -- loop"),
        "--fuel",
    );
    user.exits(1, &format!("{TOOLBOX} --memory 32MiB -- alloc 64"), "");
    user.exits(
        153,
        &format!("{TOOLBOX} --max-output 1MiB -- flood > flooded"),
        "--max-output",
    );
    assert!(user.read("flooded").len() <= 1 << 20);
}

fn program_cannot_leave_its_directories(user: &Requester) {
    let mounted = format!("{TOOLBOX} --mount plain:/m --out results");
    assert_eq!(
        user.exits(1, &format!("{mounted} -- cat /m/../secret"), "")
            .stdout,
        ""
    );
    // New files outside /out exist only in the sandbox's memory, and mounted files cannot be
    // changed.
    user.ok(&format!("{mounted} -- cp /m/file /out/../escaped"));
    user.ok(&format!("{mounted} -- cp /m/file /m/copy"));
    user.exits(1, &format!("{mounted} -- cp /m/file /m/file"), "");
    assert!(!user.path("escaped").exists() && !user.path("plain/copy").exists());
}

fn paid_run_outlasts_a_freeze(host_pid: u32, user: &Requester) {
    let task = user.ok(&format!("{TOOLBOX} --detach -- loop"));
    let worker = || sandbox_workers(host_pid).pop().ok_or_else(String::new);
    let before = wait_until("the job runs", OUTCOME_TIMEOUT, worker);
    for (command, is_frozen) in [("freeze", true), ("thaw", false)] {
        user.ok(&format!("{command} --scope sector:0 --reason rewiring"));
        wait_until(
            &format!("the task shows the {command}"),
            OUTCOME_TIMEOUT,
            || {
                let status = user.tasks().remove(0);
                assert!(!status.state.has_ended(), "{status:?}");
                let names_freeze = status
                    .reason
                    .as_ref()
                    .is_some_and(|reason| reason.contains("rewiring"));
                if names_freeze == is_frozen {
                    Ok(())
                } else {
                    Err(format!("{status:?}"))
                }
            },
        );
    }
    assert_eq!(worker(), Ok(before));
    user.ok(&format!("task cancel {}", task.trim()));
}

fn strangers_get_no_secrets(user: &Requester) {
    for placement in ["", "--remote"] {
        user.exits(
            MESH_FAILED,
            &format!("run toolbox.wasm --env HOME {placement} -- true"),
            "stranger",
        );
    }
}
