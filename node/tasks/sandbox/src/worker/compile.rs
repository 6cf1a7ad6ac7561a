//! Validates a module and compiles it to machine code.

use std::fs;

use mesh30k_types::blob::BlobRef;
use wasmtime::{Engine, Error, ExternType, Module, OutOfMemory};

use super::{channel, guest, rlimits, segments, system};
use crate::compiler::SIMPLIFY;
use crate::error::SandboxError;
use crate::header::check_module_header;
use crate::protocol::{CompileRequest, Reply};

pub(super) fn serve(engine: &Engine, request: &CompileRequest) -> Result<(), SandboxError> {
    let path = request.path.as_path();
    let wasm = fs::read(path).map_err(SandboxError::cannot(format!("read {}", path.display())))?;

    // The cache is keyed by this hash, so a wrong file would affect other jobs.
    if BlobRef::of(&wasm) != request.module {
        return Err(SandboxError::Host(format!(
            "{} does not match the hash of the module",
            path.display()
        )));
    }

    // The module is untrusted, so confine the process before parsing it.
    rlimits::apply(request.limits)?;
    system::confine()?;
    system::seal()?;

    check_module_header(&wasm)?;
    Module::validate(engine, &wasm).map_err(|error| {
        SandboxError::BadModule(format!(
            "invalid or unsupported WebAssembly module: {error:#}"
        ))
    })?;

    let wasm = segments::merged(&wasm).unwrap_or(wasm);
    let stopped = |error: Error| {
        let reason = if error.is::<OutOfMemory>() {
            request.limits.memory_exceeded()
        } else {
            format!("{error:#}")
        };
        SandboxError::Stopped(format!("{reason}; {SIMPLIFY}"))
    };
    let module = Module::from_binary(engine, &wasm).map_err(stopped)?;
    check_exports(&module)?;
    guest::link(&module)?;

    let code = module.serialize().map_err(stopped)?;
    channel::send_with(&Reply::Compiled(code.len() as u64), |out| {
        out.write_all(&code)
    })
}

fn check_exports(module: &Module) -> Result<(), SandboxError> {
    let start = module.get_export(guest::START);
    let is_command =
        matches!(start, Some(ExternType::Func(ty)) if ty.params().len() + ty.results().len() == 0);
    let problem = match module.get_export(guest::MEMORY) {
        _ if !is_command => {
            "the module exports no `_start` function without parameters and results, so it is not \
             a WASI command; build a program with a `main` function for wasm32-wasip1"
        }
        Some(ExternType::Memory(memory)) if !memory.is_shared() => return Ok(()),
        Some(ExternType::Memory(_)) => {
            "the module uses shared memory; build it for wasm32-wasip1, without threads"
        }
        _ => "the module does not export its memory as `memory`; build it for wasm32-wasip1",
    };
    Err(SandboxError::BadModule(problem.to_owned()))
}
