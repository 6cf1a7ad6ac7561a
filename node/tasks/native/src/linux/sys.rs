//! Wrappers for the system calls that the standard library and our build of rustix lack.
#![expect(unsafe_code, reason = "this module makes raw system calls")]

use std::ffi::{CStr, CString, c_void};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fs, io, iter, mem, ptr};

use mesh30k_platform::descriptors;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};

pub(super) use mesh30k_platform::descriptors::path_of;

const F_SETSIG: libc::c_int = 10;

fn checked<T: Default + PartialOrd>(result: T) -> io::Result<T> {
    if result < T::default() {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// Reads a clock. [`ClockId::Monotonic`] stands still while the machine sleeps.
pub(super) fn time(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// Returns whether `source` becomes readable, or is closed by its peer, within `timeout`.
pub(super) fn is_readable(source: &impl AsFd, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    Ok(retry_on_intr(|| poll(&mut [PollFd::new(source, PollFlags::IN)], Some(&timeout)))? > 0)
}

/// Closes all descriptors above 2, except `kept`.
///
/// # Safety
/// The process must never use or drop their owners again.
pub(super) unsafe fn close_descriptors(kept: &[RawFd]) -> io::Result<()> {
    let entries = fs::read_dir("/proc/self/fd")?;
    let numbers: Vec<RawFd> = entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    for number in numbers
        .into_iter()
        .filter(|number| *number > 2 && !kept.contains(number))
    {
        // SAFETY: The caller has given these up. The listing is already closed, and closing it
        // again only fails.
        unsafe { libc::close(number) };
    }
    Ok(())
}

/// Forks, and returns the child in the parent.
///
/// # Safety
/// The child must use no lock or data of another thread. It may allocate, because the C library
/// resets the lock of `malloc`.
pub(super) unsafe fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: The caller upholds the contract above.
    checked(unsafe { libc::fork() }).map(Pid::from_raw)
}

/// Ends a forked process, without running the destructors and exit handlers of its parent.
pub(super) fn exit(code: i32) -> ! {
    // SAFETY: The call has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Starts a child that shares this process's memory, as `vfork` does, and waits until it has called
/// `exec`.
///
/// `start` runs in the child on `stack`, and returns only if it fails. Returns the child's ID and
/// that error.
///
/// # Safety
/// This process must have only one thread, and `stack` must be large enough for `start`. The child
/// has its own descriptors, so `start` must leave none in the shared memory.
pub(super) unsafe fn spawn(
    stack: &mut [u8],
    start: &mut dyn FnMut() -> io::Error,
) -> io::Result<(i32, Option<io::Error>)> {
    struct Child<'a> {
        start: &'a mut dyn FnMut() -> io::Error,
        error: Option<io::Error>,
    }

    extern "C" fn run(child: *mut c_void) -> libc::c_int {
        // SAFETY: This is the pointer from below, and its owner is suspended.
        let child = unsafe { &mut *child.cast::<Child<'_>>() };
        child.error = Some((child.start)());
        exit(127)
    }

    let mut child = Child { start, error: None };
    let top = stack
        .as_mut_ptr_range()
        .end
        .map_addr(|address| address & !15);
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: Nothing else uses the memory until the child has called `exec` or has exited.
    let pid = checked(unsafe { libc::clone(run, top.cast(), flags, (&raw mut child).cast()) })?;
    Ok((pid, child.error))
}

/// A list of strings in the form that `exec` takes.
pub(super) struct Words {
    _words: Vec<CString>,
    pointers: Vec<*const libc::c_char>,
}

impl Words {
    pub(super) fn new(words: Vec<Vec<u8>>) -> io::Result<Self> {
        let words = words
            .into_iter()
            .map(CString::new)
            .collect::<Result<Vec<_>, _>>()?;
        let pointers = words
            .iter()
            .map(|word| word.as_ptr())
            .chain(iter::once(ptr::null()))
            .collect();
        Ok(Self {
            _words: words,
            pointers,
        })
    }
}

/// Replaces this process, and returns only if that fails. A script without `#!` runs in `/bin/sh`.
pub(super) fn exec(path: &CStr, args: &Words, env: &Words) -> io::Error {
    // SAFETY: The strings end with NUL, and the lists with a null pointer.
    unsafe { libc::execvpe(path.as_ptr(), args.pointers.as_ptr(), env.pointers.as_ptr()) };
    io::Error::last_os_error()
}

/// Makes the descriptor `number` refer to `file`, also after `exec`.
///
/// # Safety
/// `number` must be a standard stream, or the process must never use or drop its old owner again.
pub(super) unsafe fn install_descriptor(file: &OwnedFd, number: RawFd) -> io::Result<()> {
    // SAFETY: The caller has given up the descriptor that this closes.
    checked(unsafe { libc::dup2(file.as_raw_fd(), number) }).map(drop)
}

pub(super) fn restore_default_action(signal: libc::c_int) {
    // SAFETY: This installs no handler, and fails only for an invalid signal.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}

pub(super) fn ignore_termination() {
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
        // SAFETY: This installs no handler, and fails only for an invalid signal.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

/// Makes the kernel kill the group that this process leads when the other end of a pipe is closed.
/// Unlike the signal of a parent's death, it reaches every process, and they cannot turn it off
/// without the pipe.
pub(super) fn kill_group_on_hangup(end: &OwnedFd) -> io::Result<()> {
    let group = std::process::id().cast_signed();
    for (command, value) in [
        (F_SETSIG, libc::SIGKILL),
        (libc::F_SETOWN, -group),
        (libc::F_SETFL, libc::O_ASYNC),
    ] {
        // SAFETY: These commands take an integer.
        checked(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
    }
    Ok(())
}

/// Returns whether a file is open or mapped other than through `file`, even if only by a descriptor
/// in a socket.
pub(super) fn is_open_elsewhere(file: &OwnedFd) -> bool {
    // The kernel grants a write lease only to the sole user of a file. SIGURG, unlike the default,
    // does not kill us.
    let commands = [
        (F_SETSIG, libc::SIGURG),
        (libc::F_SETLEASE, libc::F_WRLCK),
        (libc::F_SETLEASE, libc::F_UNLCK),
    ];
    // SAFETY: These commands take an integer.
    commands
        .into_iter()
        .any(|(command, value)| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } < 0)
}

/// Applies an `F_OFD_*` command to a range of a file. Returns the type of the lock, which
/// `F_OFD_GETLK` changes.
pub(super) fn lock_range(
    file: &fs::File,
    command: libc::c_int,
    kind: libc::c_int,
    range: Range<i64>,
) -> io::Result<libc::c_int> {
    // SAFETY: The structure consists of integers.
    let mut lock: libc::flock = unsafe { mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_start = range.start;
    lock.l_len = range.end - range.start;
    // SAFETY: The structure is the one that these commands read and write.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) })?;
    Ok(lock.l_type.into())
}

/// A child that has ended, with the usage of all the processes that it has waited for.
pub(super) struct Reaped {
    pub(super) pid: i32,
    pub(super) status: ExitStatus,
    pub(super) cpu_us: u64,
    pub(super) peak_rss_bytes: u64,
}

pub(super) enum Children {
    Reaped(Reaped),
    Running,
    None,
}

pub(super) fn reap(should_block: bool) -> io::Result<Children> {
    let flags = libc::__WALL | if should_block { 0 } else { libc::WNOHANG };
    let mut status = 0;
    // SAFETY: `rusage` consists of integers.
    let mut usage: libc::rusage = unsafe { mem::zeroed() };
    let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;

    // SAFETY: Both pointers are valid for the call.
    match checked(unsafe { libc::wait4(-1, &raw mut status, flags, &raw mut usage) }) {
        Ok(0) => Ok(Children::Running),
        Ok(pid) => Ok(Children::Reaped(Reaped {
            pid,
            status: ExitStatus::from_raw(status),
            cpu_us: micros(usage.ru_utime) + micros(usage.ru_stime),
            peak_rss_bytes: (usage.ru_maxrss as u64) << 10,
        })),
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => Ok(Children::None),
        Err(error) => Err(error),
    }
}

pub(super) fn schedule_when_idle() -> io::Result<()> {
    let priority: libc::c_int = 0;
    // SAFETY: The kernel's `sched_param` is one integer.
    checked(unsafe {
        libc::syscall(
            libc::SYS_sched_setscheduler,
            0,
            libc::SCHED_IDLE,
            &raw const priority,
        )
    })
    .map(drop)
}

/// Enters new namespaces. Fails for other `flags` than those of the namespaces that we use.
pub(super) fn unshare(flags: libc::c_int) -> io::Result<()> {
    if flags & !(libc::CLONE_NEWNS | libc::CLONE_NEWPID | libc::CLONE_NEWCGROUP) != 0 {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: These flags do not affect memory or descriptors.
    checked(unsafe { libc::unshare(flags) }).map(drop)
}

pub(super) fn mount(
    source: &str,
    target: &str,
    kind: &CStr,
    flags: libc::c_ulong,
    options: &str,
) -> io::Result<()> {
    let source = CString::new(source)?;
    let target = CString::new(target)?;
    let options = CString::new(options)?;
    // SAFETY: The strings end with NUL.
    checked(unsafe {
        libc::mount(
            source.as_ptr(),
            target.as_ptr(),
            kind.as_ptr(),
            flags,
            options.as_ptr().cast(),
        )
    })
    .map(drop)
}

/// Mounts `source`, with all mounts below it, at `target` too. They keep their flags.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    let source = CString::new(source.as_os_str().as_encoded_bytes())?;
    let target = CString::new(target.as_os_str().as_encoded_bytes())?;
    let flags = libc::MS_BIND | libc::MS_REC;
    // SAFETY: The strings end with NUL, and a bind mount has neither a type nor options.
    checked(unsafe {
        libc::mount(
            source.as_ptr(),
            target.as_ptr(),
            std::ptr::null(),
            flags,
            std::ptr::null(),
        )
    })
    .map(drop)
}

/// Makes the mount at `dir` the root of this mount namespace, and detaches the old root.
pub(super) fn pivot_root(dir: &Path) -> io::Result<()> {
    rustix::process::chdir(dir)?;
    // This puts the old root on top of the new one; see `man 2 pivot_root`.
    rustix::process::pivot_root(".", ".")?;
    // SAFETY: The string ends with NUL.
    checked(unsafe { libc::umount2(c".".as_ptr(), libc::MNT_DETACH) })?;
    Ok(rustix::process::chdir("/")?)
}

/// Empties the bounding set, so that not even user 0 keeps a capability across `exec`.
pub(super) fn drop_bounding_set() -> io::Result<()> {
    for capability in 0..libc::c_ulong::from(u64::BITS) {
        // SAFETY: This option takes an integer.
        match checked(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability) }) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => break,
            dropped => dropped?,
        };
    }
    Ok(())
}

pub(super) fn landlock_version() -> io::Result<libc::c_long> {
    const GET_VERSION: libc::c_uint = 1;
    // SAFETY: With this flag, the call reads no memory.
    checked(unsafe {
        libc::syscall(
            libc::SYS_landlock_create_ruleset,
            0_usize,
            0_usize,
            GET_VERSION,
        )
    })
}

/// Installs a seccomp filter on this thread, and returns the descriptor that receives its
/// notifications.
pub(super) fn install_filter(instructions: &[libc::sock_filter]) -> io::Result<OwnedFd> {
    // Without the second flag, a signal could restart a call that the broker has already made.
    let flags =
        libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    let listener = set_filter(instructions, flags)?;
    // SAFETY: With these flags, the result is a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as RawFd) })
}

/// Installs a seccomp filter on this thread.
pub(super) fn set_filter(
    instructions: &[libc::sock_filter],
    flags: libc::c_ulong,
) -> io::Result<libc::c_long> {
    rustix::thread::set_no_new_privs(true)?;
    let program = libc::sock_fprog {
        len: instructions.len() as u16,
        filter: instructions.as_ptr().cast_mut(),
    };
    // SAFETY: The kernel only reads `program`.
    checked(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        )
    })
}

/// The receiving end of a seccomp filter's notifications (`man 2 seccomp_unotify`).
pub(super) struct Listener(pub(super) OwnedFd);

impl Listener {
    /// Waits for a call. Returns `None` once the filter's last process is gone.
    pub(super) fn next_call(&self) -> io::Result<Option<libc::seccomp_notif>> {
        loop {
            let mut events = [PollFd::new(&self.0, PollFlags::IN)];
            retry_on_intr(|| poll(&mut events, None))?;
            if events[0].revents().contains(PollFlags::HUP) {
                return Ok(None);
            }
            // This fails if a signal has interrupted the caller meanwhile.
            if let Ok(call) = self.receive() {
                return Ok(Some(call));
            }
        }
    }

    fn receive(&self) -> io::Result<libc::seccomp_notif> {
        // SAFETY: The structure consists of integers, and is the one that this request writes.
        unsafe {
            let mut call: libc::seccomp_notif = mem::zeroed();
            checked(libc::ioctl(
                self.0.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_RECV,
                &raw mut call,
            ))?;
            Ok(call)
        }
    }

    pub(super) fn is_waiting(&self, id: u64) -> bool {
        // SAFETY: This request reads one `u64`.
        unsafe {
            libc::ioctl(
                self.0.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_ID_VALID,
                &raw const id,
            ) == 0
        }
    }

    pub(super) fn respond(&self, id: u64, errno: i32, flags: u32) -> io::Result<()> {
        let mut response = libc::seccomp_notif_resp {
            id,
            val: 0,
            error: -errno,
            flags,
        };
        // SAFETY: The structure is the one that this request reads.
        checked(unsafe {
            libc::ioctl(
                self.0.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND,
                &raw mut response,
            )
        })
        .map(drop)
    }

    /// Makes the call return a new descriptor for `file`.
    pub(super) fn respond_with(
        &self,
        id: u64,
        file: &OwnedFd,
        file_flags: libc::c_int,
    ) -> io::Result<()> {
        self.add_descriptor(
            id,
            libc::SECCOMP_ADDFD_FLAG_SEND as u32,
            0,
            file,
            file_flags,
        )
    }

    /// Makes the caller's descriptor `number` refer to `file`. The call still needs a response.
    pub(super) fn replace(
        &self,
        id: u64,
        number: RawFd,
        file: &OwnedFd,
        file_flags: libc::c_int,
    ) -> io::Result<()> {
        self.add_descriptor(
            id,
            libc::SECCOMP_ADDFD_FLAG_SETFD as u32,
            number,
            file,
            file_flags,
        )
    }

    fn add_descriptor(
        &self,
        id: u64,
        flags: u32,
        number: RawFd,
        file: &OwnedFd,
        file_flags: libc::c_int,
    ) -> io::Result<()> {
        let request = libc::seccomp_notif_addfd {
            id,
            flags,
            srcfd: file.as_raw_fd().cast_unsigned(),
            newfd: number.cast_unsigned(),
            newfd_flags: file_flags.cast_unsigned(),
        };
        // SAFETY: The structure is the one that this request reads.
        checked(unsafe {
            libc::ioctl(
                self.0.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_ADDFD,
                &raw const request,
            )
        })?;
        Ok(())
    }
}

/// Connects `socket` to an encoded `sockaddr`.
pub(super) fn connect(socket: &OwnedFd, address: &[u8]) -> io::Result<()> {
    // SAFETY: The kernel copies `address.len()` bytes, at any alignment.
    checked(unsafe {
        libc::connect(
            socket.as_raw_fd(),
            address.as_ptr().cast(),
            address.len() as u32,
        )
    })
    .map(drop)
}

/// Returns a number that identifies the network namespace of a socket. It needs Linux 5.14.
pub(super) fn network_of(socket: &OwnedFd) -> io::Result<u64> {
    const SO_NETNS_COOKIE: libc::c_int = 71;
    let mut cookie = 0_u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    let value = (&raw mut cookie).cast();
    // SAFETY: The kernel writes at most `length` bytes to `cookie`.
    checked(unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            SO_NETNS_COOKIE,
            value,
            &raw mut length,
        )
    })?;
    Ok(cookie)
}

/// Blocks SIGCHLD, and returns a descriptor that is readable while that signal is pending.
pub(super) fn watch_children() -> io::Result<OwnedFd> {
    let signals = mask_sigchld(libc::SIG_BLOCK)?;
    // SAFETY: The kernel only reads the set, and the result is a new descriptor.
    unsafe {
        let number = checked(libc::signalfd(
            -1,
            &raw const signals,
            libc::SFD_CLOEXEC | libc::SFD_NONBLOCK,
        ))?;
        Ok(OwnedFd::from_raw_fd(number))
    }
}

/// Undoes [`watch_children`] in a child, because a blocked signal stays blocked after `exec`.
pub(super) fn unblock_sigchld() -> io::Result<()> {
    mask_sigchld(libc::SIG_UNBLOCK).map(drop)
}

fn mask_sigchld(how: libc::c_int) -> io::Result<libc::sigset_t> {
    // SAFETY: Zeros make an empty set, and the calls use only that.
    unsafe {
        let mut signals: libc::sigset_t = mem::zeroed();
        libc::sigaddset(&raw mut signals, libc::SIGCHLD);
        checked(libc::sigprocmask(how, &raw const signals, ptr::null_mut()))?;
        Ok(signals)
    }
}

/// Takes the listener that a filtered process has already sent.
pub(super) fn receive_listener(socket: &UnixDatagram) -> io::Result<Listener> {
    descriptors::receive_one(socket).map(Listener)
}
