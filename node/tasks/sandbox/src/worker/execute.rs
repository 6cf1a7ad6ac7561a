//! Loads a compiled module and the files of a job, and runs it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use mesh30k_types::blob::Tree;
use rustix::io::Errno;
use wasmtime::{Engine, Module};

use super::{channel, guest, rlimits, system};
use crate::error::{SandboxError, printable};
use crate::protocol::{ExecuteRequest, HostPath, Reply};
use crate::wasi::Wasi;

pub(super) fn serve(engine: &Engine, request: ExecuteRequest) -> Result<(), SandboxError> {
    let ExecuteRequest { job, .. } = &request;
    job.check().map_err(SandboxError::cannot("run the job"))?;

    let bad_code = |reason: String| channel::send(&Reply::BadCode(printable(&reason)));
    let code = match open_code(&request) {
        Ok(code) => code,
        Err(error) => return bad_code(error.to_string()),
    };

    // Opening every file now means that the confined process needs no access to the file system at
    // all.
    let open_max = rlimits::raise_open_files();
    let open = |path: &HostPath| {
        File::open(path.as_path()).map_err(|error| open_error(&error, path, open_max))
    };
    let mut files = BTreeMap::from([(job.stdin.hash, open(&request.stdin)?)]);
    for (hash, path) in &request.files {
        files.insert(*hash, open(path)?);
    }

    rlimits::apply(request.limits)?;
    system::confine()?;
    let module = match load(engine, code) {
        Ok(module) => module,
        Err(error) => return bad_code(format!("{error:#}")),
    };
    system::seal()?;

    let trees: Result<Vec<_>, _> = request
        .trees
        .iter()
        .map(|bytes| Tree::from_bytes(bytes))
        .collect();
    let wasi = Wasi::new(
        job,
        &trees.map_err(SandboxError::cannot("read a mount"))?,
        files,
    )?;
    guest::run(&module, wasi, job.limits, request.granted, request.is_held)
}

/// Opens the compiled code. Fails if it is missing or does not match its checksum.
fn open_code(request: &ExecuteRequest) -> io::Result<File> {
    let file = File::open(request.code.as_path())?;
    match request.checksum {
        Some(expected) if blake3::Hasher::new().update_reader(&file)?.finalize() != expected.0 => {
            Err(io::Error::other(
                "the compiled code does not match its checksum; check the disk",
            ))
        }
        _ => Ok(file),
    }
}

#[expect(unsafe_code, reason = "loading machine code is inherently unsafe")]
fn load(engine: &Engine, code: File) -> wasmtime::Result<Module> {
    // SAFETY: The file must be unmodified output of wasmtime. It comes from this node's compiler
    // process, matches its checksum, and is never changed in place. If a module has subverted the
    // compiler, this process is already confined.
    unsafe { Module::deserialize_open_file(engine, code) }
}

fn open_error(error: &io::Error, path: &HostPath, open_max: u64) -> SandboxError {
    if Errno::from_io_error(error) == Some(Errno::MFILE) {
        SandboxError::Stopped(format!(
            "the mounts have more files than this host's limit of {open_max} open files; mount \
             fewer files, or raise the node's hard limit (`ulimit -Hn`)"
        ))
    } else {
        SandboxError::Host(format!("cannot open {}: {error}", path.as_path().display()))
    }
}
