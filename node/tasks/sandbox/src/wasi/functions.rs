//! The table of all WASI preview 1 functions.

use mesh30k_types::output::Exit;

use super::abi::{Args, Errno};
use super::fault::{Fault, Halt, Result};
use super::fuel;
use super::memory::Memory;
use super::state::Wasi;

/// The module name under which programs import the functions.
pub(crate) const NAMESPACE: &str = "wasi_snapshot_preview1";

type Handler = fn(&mut Wasi, &mut Memory, Args) -> Result;

/// A function that a program can import.
#[derive(Debug)]
pub(crate) struct Function {
    pub(super) name: &'static str,
    /// One letter per parameter: `i` for `i32` and `I` for `i64`.
    pub(crate) params: &'static str,
    handler: Handler,
}

const fn function(name: &'static str, params: &'static str, handler: Handler) -> Function {
    Function {
        name,
        params,
        handler,
    }
}

pub(super) static FUNCTIONS: [Function; 46] = [
    function("args_get", "ii", Wasi::args_get),
    function("args_sizes_get", "ii", Wasi::args_sizes_get),
    function("clock_res_get", "ii", Wasi::clock_res_get),
    function("clock_time_get", "iIi", Wasi::clock_time_get),
    function("environ_get", "ii", Wasi::environ_get),
    function("environ_sizes_get", "ii", Wasi::environ_sizes_get),
    function("fd_advise", "iIIi", ignored),
    function("fd_allocate", "iII", Wasi::fd_allocate),
    function("fd_close", "i", Wasi::fd_close),
    function("fd_datasync", "i", ignored),
    function("fd_fdstat_get", "ii", Wasi::fd_fdstat_get),
    function("fd_fdstat_set_flags", "ii", Wasi::fd_fdstat_set_flags),
    function("fd_fdstat_set_rights", "iII", unsupported),
    function("fd_filestat_get", "ii", Wasi::fd_filestat_get),
    function("fd_filestat_set_size", "iI", Wasi::fd_filestat_set_size),
    function("fd_filestat_set_times", "iIIi", Wasi::fd_filestat_set_times),
    function("fd_pread", "iiiIi", Wasi::fd_pread),
    function("fd_prestat_dir_name", "iii", Wasi::fd_prestat_dir_name),
    function("fd_prestat_get", "ii", Wasi::fd_prestat_get),
    function("fd_pwrite", "iiiIi", Wasi::fd_pwrite),
    function("fd_read", "iiii", Wasi::fd_read),
    function("fd_readdir", "iiiIi", Wasi::fd_readdir),
    function("fd_renumber", "ii", Wasi::fd_renumber),
    function("fd_seek", "iIii", Wasi::fd_seek),
    function("fd_sync", "i", ignored),
    function("fd_tell", "ii", Wasi::fd_tell),
    function("fd_write", "iiii", Wasi::fd_write),
    function("path_create_directory", "iii", Wasi::path_create_directory),
    function("path_filestat_get", "iiiii", Wasi::path_filestat_get),
    function(
        "path_filestat_set_times",
        "iiiiIIi",
        Wasi::path_filestat_set_times,
    ),
    function("path_link", "iiiiiii", unsupported),
    function("path_open", "iiiiiIIii", Wasi::path_open),
    function("path_readlink", "iiiiii", Wasi::path_readlink),
    function("path_remove_directory", "iii", Wasi::path_remove_directory),
    function("path_rename", "iiiiii", Wasi::path_rename),
    function("path_symlink", "iiiii", |_, _, _| Err(Errno::Notsup.into())),
    function("path_unlink_file", "iii", Wasi::path_unlink_file),
    function("poll_oneoff", "iiii", Wasi::poll_oneoff),
    // As in POSIX, only the lowest byte of the exit code counts.
    function("proc_exit", "i", |_, _, [code, ..]| {
        Err(Exit::Code(code as u8).into())
    }),
    function("proc_raise", "i", |_, _, _| Err(Errno::Notsup.into())),
    function("random_get", "ii", Wasi::random_get),
    function("sched_yield", "", |_, _, _| Ok(())),
    function("sock_accept", "iii", not_a_socket),
    function("sock_recv", "iiiiii", not_a_socket),
    function("sock_send", "iiiii", not_a_socket),
    function("sock_shutdown", "ii", not_a_socket),
];

fn ignored(wasi: &mut Wasi, _: &mut Memory, [fd, ..]: Args) -> Result {
    wasi.descriptors.get(fd).map(drop)
}

fn unsupported(wasi: &mut Wasi, _: &mut Memory, [fd, ..]: Args) -> Result {
    wasi.descriptors.get(fd).and(Err(Errno::Notsup.into()))
}

fn not_a_socket(wasi: &mut Wasi, _: &mut Memory, [fd, ..]: Args) -> Result {
    wasi.descriptors.get(fd).and(Err(Errno::Notsock.into()))
}

impl Function {
    pub(crate) fn find(namespace: &str, name: &str) -> Option<&'static Self> {
        FUNCTIONS
            .iter()
            .find(|function| namespace == NAMESPACE && function.name == name)
    }

    pub(crate) fn returns_errno(&self) -> bool {
        self.name != "proc_exit"
    }
}

impl Wasi {
    /// Calls a function, subtracts its cost from `fuel_left`, and returns its error number, which
    /// is 0 for success.
    pub(crate) fn call(
        &mut self,
        function: &Function,
        memory: &mut [u8],
        args: Args,
        fuel_left: &mut u64,
    ) -> std::result::Result<u16, Halt> {
        self.fuel.left = *fuel_left;
        let result = self
            .fuel
            .charge(fuel::CALL, 1)
            .and_then(|()| (function.handler)(self, &mut Memory(memory), args));
        *fuel_left = self.fuel.left;
        match result {
            Ok(()) => Ok(0),
            Err(Fault::Errno(errno)) => Ok(errno as u16),
            Err(Fault::Halt(halt)) => Err(halt),
        }
    }
}
