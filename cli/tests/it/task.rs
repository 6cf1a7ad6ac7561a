//! Tests of the checks that `mesh30k run` makes before it contacts the node.

use std::fs;

use crate::fake_node::FakeNode;
use crate::{exit_and_output, mesh30k};

#[test]
fn invalid_task_is_rejected_before_any_request() {
    let node = FakeNode::start(Vec::new());
    let home = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| fs::write(home.path().join(name), bytes).unwrap();
    write("empty.wasm", b"");
    write("text.wasm", b"(module)");
    write("component.wasm", b"\0asm\x0d\0\x01\0");
    write("valid.wasm", b"\0asm\x01\0\0\0");
    for (arguments, said) in [
        (&["empty.wasm"][..], "cannot run empty.wasm"),
        (&["text.wasm"], "cannot run text.wasm"),
        (&["component.wasm"], "cannot run component.wasm"),
        (&["missing.wasm"], "cannot read missing.wasm: No such file"),
        (&["bin/missing"], "cannot read bin/missing: No such file"),
        (&["https://example.org/a.wasm"], "a.wasm#sha256=HEX"),
        (
            &["valid.wasm", "--out", "valid.wasm/out"],
            "cannot write to the output directory",
        ),
        (&["infer", "--env", "A=b"], "takes only stdin"),
    ] {
        let all = [&["run", "--api", node.api.as_str()][..], arguments].concat();
        let (code, shown, errors) = exit_and_output(&mesh30k(home.path(), &all).output().unwrap());
        assert!(
            code == Some(125) && shown.is_empty() && errors.contains(said),
            "{all:?}: {errors}"
        );
    }
    assert!(
        node.asked.try_recv().is_err(),
        "no request may reach the node"
    );
}

#[test]
fn mesh_failure_differs_from_syntax_error() {
    let home = tempfile::tempdir().unwrap();
    let code = |arguments: &[&str]| {
        mesh30k(home.path(), arguments)
            .env("MESH30K_API", "127.0.0.1:1")
            .output()
            .unwrap()
            .status
            .code()
    };
    for command in [
        &["run"][..],
        &["task", "wait"],
        &["task", "result"],
        &["task", "retry"],
    ] {
        assert_eq!(
            code(&[command, &["abc"]].concat()),
            Some(125),
            "{command:?}"
        );
        assert_eq!(
            code(&[command, &["abc", "--unknown"]].concat()),
            Some(2),
            "{command:?}"
        );
    }
    assert_eq!(code(&["task", "show", "abc"]), Some(3));
}
