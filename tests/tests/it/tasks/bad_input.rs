//! Mistakes and hostile programs. Each ends with an exit code and a message, and the audit finds no money lost.

use std::os::unix::fs::symlink;

use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::{MESH_FAILED, Requester, two_nodes};

const TOOLBOX: &str = "run toolbox.wasm --remote --key alice";

#[test]
fn bad_input_is_explained_and_loses_no_money() {
    let mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    let unpaid = |step: &dyn Fn()| {
        let audit = Audit::begin(&mesh, 1, "alice");
        step();
        let statement = audit.finish();
        assert!(statement.payments.is_empty(), "{statement:?}");
    };
    unpaid(&|| only_wasi_commands_run(&user));
    unpaid(&|| bad_paths_are_refused(&user));
    unpaid(&|| drop(user.exits(MESH_FAILED, &format!("{TOOLBOX} --max-cost 0.00001 -- true"), "--max-cost")));
    unpaid(&|| drop(user.exits(MESH_FAILED, &format!("{TOOLBOX} -- recurse"), "stack")));
    let audit = Audit::begin(&mesh, 1, "alice");
    limits_end_bombs(&user);
    program_cannot_leave_its_directories(&user);
    let statement = audit.finish();
    assert!(statement.payments.len() == 7 && statement.cost_uftns() < 10_000, "{statement:?}");
    unpaid(&|| freeze_is_named(&mesh, &user));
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
        assert_eq!(user.exits(MESH_FAILED, "run bad.wasm --remote --key alice", words).stdout, "");
    }
    user.exits(MESH_FAILED, "run missing.wasm --remote --key alice", "missing.wasm");
}

fn bad_paths_are_refused(user: &Requester) {
    user.write("secret", "top secret");
    user.write("plain/file", "public");
    user.write("linked/file", "public");
    symlink("../secret", user.path("linked/link")).unwrap();
    let answer = user.exits(MESH_FAILED, &format!("{TOOLBOX} --mount linked:/m -- cat /m/link"), "leads out of");
    assert_eq!(answer.stdout, "");
    user.exits(2, &format!("{TOOLBOX} --mount plain:/m/../etc -- true"), "without `.`, `..`");
    // Root may write anywhere, but nobody can create a directory below a file.
    user.exits(MESH_FAILED, &format!("{TOOLBOX} --out secret/out -- true"), "secret/out");
}

/// Reaching a limit is a result, so the host is paid for its work up to the limit.
fn limits_end_bombs(user: &Requester) {
    user.exits(152, &format!("{TOOLBOX} --fuel 500000000 -- loop"), "--fuel");
    user.exits(1, &format!("{TOOLBOX} --memory 32MiB -- alloc 64"), "");
    user.exits(153, &format!("{TOOLBOX} --max-output 1MiB -- flood > flooded"), "--max-output");
    assert!(user.read("flooded").len() <= 1 << 20);
}

fn program_cannot_leave_its_directories(user: &Requester) {
    let mounted = format!("{TOOLBOX} --mount plain:/m --out results");
    assert_eq!(user.exits(1, &format!("{mounted} -- cat /m/../secret"), "").stdout, "");
    // New files outside /out exist only in the sandbox's memory, and mounted files cannot be changed.
    user.ok(&format!("{mounted} -- cp /m/file /out/../escaped"));
    user.ok(&format!("{mounted} -- cp /m/file /m/copy"));
    user.exits(1, &format!("{mounted} -- cp /m/file /m/file"), "");
    assert!(!user.path("escaped").exists() && !user.path("plain/copy").exists());
}

fn freeze_is_named(mesh: &TestMesh, user: &Requester) {
    user.ok("freeze --scope sector:0 --reason rewiring");
    wait_until("the host knows of the freeze", OUTCOME_TIMEOUT, || match mesh.status(2).unwrap().freezes.len() {
        1 => Ok(()),
        freezes => Err(format!("{freezes} freezes")),
    });
    user.exits(MESH_FAILED, &format!("{TOOLBOX} -- echo frozen"), "rewiring");
}
