//! Files that are not WASI commands are refused with advice.

use mesh30k_sandbox::SandboxError;
use mesh30k_sandbox::programs::TOOLBOX;

use crate::host::{Host, import};

#[tokio::test]
async fn invalid_modules_are_explained() {
    let host = Host::new();
    let file = |bytes: &[u8]| host.job(bytes, "", "");
    let module = |text| file(&wat::parse_str(text).unwrap());
    for (run, advice) in [
        (file(b""), "not a WebAssembly module"),
        (file(b"\x7fELF\x02\x01\x01\0"), "native executable"),
        (file(b"#!/usr/bin/env python3"), "script"),
        (file(b"\n(module)"), "text format"),
        (file(b"\0asm\x0d\0\x01\0"), "component"),
        (file(&TOOLBOX[..1_000]), "invalid or unsupported"),
        (
            module(r#"(module (memory (export "memory") 1))"#),
            "no `_start`",
        ),
        (
            module(r#"(module (memory (export "memory") 1) (func (export "_start") (param i32)))"#),
            "no `_start`",
        ),
        (
            module(r#"(module (func (export "_start")))"#),
            "does not export its memory",
        ),
        (
            module(r#"(module (memory (export "memory") 1 1 shared) (func (export "_start")))"#),
            "threads",
        ),
        (
            host.wat(
                "",
                "(drop (i32x4.relaxed_trunc_f32x4_s (v128.const i64x2 0 0)))",
            ),
            "invalid or unsupported",
        ),
        (module("(module (memory i64 1))"), "invalid or unsupported"),
        (
            host.wat(r#"(import "env" "system" (func))"#, ""),
            "imports env.system",
        ),
        (
            host.wat(r#"(import "wasi" "thread-spawn" (func))"#, ""),
            "without threads",
        ),
        (
            host.wat(r#"(import "\1b[2J" "x" (func))"#, ""),
            "imports  [2J.x",
        ),
        (host.wat(&import("fd_write", "i64"), ""), "invalid import"),
    ] {
        let error = host.error(run).await;
        assert!(
            matches!(&error, SandboxError::BadModule(text) if text.contains(advice)),
            "{advice}: {error:?}"
        );
    }
}
