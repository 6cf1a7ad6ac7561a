//! Escape attempts by native code, as if a program had taken over its worker.
//!
//! seccomp and Landlock apply to one thread, so each test confines a thread of its own.
#![expect(unsafe_code, reason = "the tests make raw system calls")]

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use libc::c_long;

use super::*;

fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join().unwrap())
}

/// Each call has invalid arguments, so without the filter it fails harmlessly and with another
/// error than `EPERM`.
const ATTEMPTS: &[(&str, c_long)] = &[
    ("open a file", libc::SYS_openat),
    ("open a file with the newer call", libc::SYS_openat2),
    ("open a file by handle", libc::SYS_open_by_handle_at),
    ("read a file's metadata", libc::SYS_newfstatat),
    (
        "read a file's metadata with the newer call",
        libc::SYS_statx,
    ),
    ("list a directory", libc::SYS_getdents64),
    ("read a link", libc::SYS_readlinkat),
    ("remove a file", libc::SYS_unlinkat),
    ("rename a file", libc::SYS_renameat2),
    ("create a directory", libc::SYS_mkdirat),
    ("create a symbolic link", libc::SYS_symlinkat),
    ("create a device", libc::SYS_mknodat),
    ("change an input's mode", libc::SYS_fchmod),
    ("truncate a file", libc::SYS_truncate),
    ("lock an input", libc::SYS_flock),
    ("control a device", libc::SYS_ioctl),
    ("direct SIGIO at another process", libc::SYS_fcntl),
    ("create an anonymous file", libc::SYS_memfd_create),
    ("mount a file system", libc::SYS_mount),
    ("change the root", libc::SYS_chroot),
    ("run a program", libc::SYS_execve),
    ("run a program from a descriptor", libc::SYS_execveat),
    ("fork", libc::SYS_clone),
    ("fork with the newer call", libc::SYS_clone3),
    ("create a namespace", libc::SYS_unshare),
    ("enter a namespace", libc::SYS_setns),
    ("create a socket", libc::SYS_socket),
    ("connect", libc::SYS_connect),
    ("send a message", libc::SYS_sendmsg),
    ("signal a process", libc::SYS_kill),
    ("signal a thread", libc::SYS_tgkill),
    ("trace a process", libc::SYS_ptrace),
    ("read another process's memory", libc::SYS_process_vm_readv),
    (
        "write another process's memory",
        libc::SYS_process_vm_writev,
    ),
    ("take another process's descriptor", libc::SYS_pidfd_getfd),
    ("attach shared memory", libc::SYS_shmat),
    ("read the kernel's keyring", libc::SYS_keyctl),
    ("use io_uring", libc::SYS_io_uring_setup),
    ("load a BPF program", libc::SYS_bpf),
    ("open a performance counter", libc::SYS_perf_event_open),
    ("handle page faults", libc::SYS_userfaultfd),
    ("load a kernel module", libc::SYS_finit_module),
    ("poison a page", libc::SYS_madvise),
    ("raise a limit", libc::SYS_prlimit64),
    ("raise the priority", libc::SYS_setpriority),
    ("change the scheduling policy", libc::SYS_sched_setscheduler),
    ("outlive the node", libc::SYS_prctl),
    ("change the filter", libc::SYS_seccomp),
    #[cfg(target_arch = "x86_64")]
    (
        "open a file through the x32 ABI",
        0x4000_0000 | libc::SYS_openat,
    ),
];

#[test]
fn seccomp_denies_native_escapes() {
    let errors = on_own_thread(|| {
        confine().and_then(|()| seal()).unwrap();
        let attempt = |(_, number): &(&str, c_long)| {
            // As a pointer, descriptor, process id or set of flags, this value is invalid.
            let invalid: c_long = -77_777_777;
            // SAFETY: The kernel validates all arguments, and none of them points into this
            // process.
            let result = unsafe {
                libc::syscall(
                    *number, invalid, invalid, invalid, invalid, invalid, invalid,
                )
            };
            (result, io::Error::last_os_error().raw_os_error())
        };
        ATTEMPTS.iter().map(attempt).collect::<Vec<_>>()
    });
    for ((name, _), error) in ATTEMPTS.iter().zip(errors) {
        assert_eq!(error, (-1, Some(libc::EPERM)), "{name}");
    }
}

#[test]
fn seccomp_denies_mappings_that_avoid_the_memory_limit() {
    let errors = on_own_thread(|| {
        seccomp(false).unwrap();
        [
            libc::MAP_PRIVATE,
            libc::MAP_SHARED,
            libc::MAP_PRIVATE | libc::MAP_GROWSDOWN,
        ]
        .map(|flags| {
            // SAFETY: A length of zero is invalid, so the call maps nothing.
            unsafe {
                libc::mmap(
                    std::ptr::null_mut(),
                    0,
                    libc::PROT_READ,
                    flags | libc::MAP_ANONYMOUS,
                    -1,
                    0,
                )
            };
            io::Error::last_os_error().raw_os_error()
        })
    });
    assert_eq!(errors, [libc::EINVAL, libc::EPERM, libc::EPERM].map(Some));
}

/// Tries five kinds of access on a thread that has called `restrict`. Returns that call's result,
/// and which of them succeed. All succeed without it.
fn real_access<T: Send>(restrict: fn() -> T) -> (T, [bool; 5]) {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("node.key");
    fs::write(&key, "secret").unwrap();
    let api = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = api.local_addr().unwrap();
    let attempts = || {
        [
            fs::read(&key).is_ok(),
            fs::write(dir.path().join("planted.cwasm"), "code").is_ok(),
            fs::read_dir(dir.path()).is_ok(),
            Command::new("/bin/sh").args(["-c", ":"]).status().is_ok(),
            TcpStream::connect(address).is_ok(),
        ]
    };
    assert_eq!(attempts(), [true; 5]);
    on_own_thread(|| (restrict(), attempts()))
}

#[test]
fn seccomp_alone_denies_real_access() {
    assert_eq!(real_access(|| seccomp(true).unwrap()).1, [false; 5]);
}

#[test]
fn description_says_whether_landlock_is_missing() {
    let is_missing = matches!(
        on_own_thread(|| landlock().unwrap()),
        RulesetStatus::NotEnforced
    );
    assert_eq!(confinement().contains("no Landlock"), is_missing);
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs Landlock: make test-all"]
    fn landlock_alone_denies_real_access() {
        match real_access(|| landlock().unwrap()) {
            (RulesetStatus::FullyEnforced, allowed) => assert_eq!(allowed, [false; 5]),
            // Older kernels do not restrict TCP.
            (RulesetStatus::PartiallyEnforced, allowed) => assert_eq!(allowed[..4], [false; 4]),
            (RulesetStatus::NotEnforced, _) => panic!("this test needs Landlock"),
        }
    }
}
