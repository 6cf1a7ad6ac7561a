//! Constants from the WASI preview 1 specification.

/// The arguments of a call, zero-extended and padded with zeros. `path_open` has the most.
pub(crate) type Args = [u64; 9];

/// The error numbers that this implementation returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Errno {
    Badf = 8,
    Exist = 20,
    Fault = 21,
    Ilseq = 25,
    Inval = 28,
    Isdir = 31,
    Mfile = 33,
    Nametoolong = 37,
    Noent = 44,
    Notdir = 54,
    Notempty = 55,
    Notsock = 57,
    Notsup = 58,
    Rofs = 69,
    Spipe = 70,
    Notcapable = 76,
}

pub(super) const FILETYPE_UNKNOWN: u8 = 0;
pub(super) const FILETYPE_DIRECTORY: u8 = 3;
pub(super) const FILETYPE_REGULAR_FILE: u8 = 4;

pub(super) const OFLAGS_CREAT: u64 = 1;
pub(super) const OFLAGS_DIRECTORY: u64 = 2;
pub(super) const OFLAGS_EXCL: u64 = 4;
pub(super) const OFLAGS_TRUNC: u64 = 8;

pub(super) const FDFLAGS_APPEND: u64 = 1;
pub(super) const FDFLAGS_ALL: u64 = 0x1f;

pub(super) const RIGHTS_FD_READ: u64 = 1 << 1;
pub(super) const RIGHTS_FD_WRITE: u64 = 1 << 6;
/// `fd_seek` and `fd_tell`.
pub(super) const RIGHTS_SEEK: u64 = 1 << 2 | 1 << 5;
/// The rights that apply to a regular file: bits 0 to 8, the three `fd_filestat` functions, and
/// polling.
pub(super) const RIGHTS_FILE: u64 = 0x1ff | 0b111 << 21 | 1 << 27;
/// The rights that apply to a directory: bits 9 to 26, without `fd_filestat_set_size`.
pub(super) const RIGHTS_DIRECTORY: u64 = 0x7ff_fe00 & !(1 << 22);

pub(super) const CLOCK_REALTIME: u64 = 0;
pub(super) const CLOCK_MONOTONIC: u64 = 1;
pub(super) const CLOCK_PROCESS_CPUTIME: u64 = 2;
pub(super) const CLOCK_THREAD_CPUTIME: u64 = 3;

pub(super) const EVENTTYPE_CLOCK: u8 = 0;
pub(super) const EVENTTYPE_FD_READ: u8 = 1;
pub(super) const EVENTTYPE_FD_WRITE: u8 = 2;
pub(super) const SUBCLOCKFLAGS_ABSTIME: u64 = 1;

pub(super) const IOVEC_BYTES: u64 = 8;
pub(super) const SUBSCRIPTION_BYTES: u64 = 48;
pub(super) const EVENT_BYTES: u64 = 32;
