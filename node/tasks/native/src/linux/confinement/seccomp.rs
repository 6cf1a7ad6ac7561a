//! The seccomp filters of native jobs.
//!
//! Ordinary programs need most system calls, so these are denylists. Calls that are newer than the
//! lists fail with `ENOSYS`, as on an older kernel. We assemble the BPF ourselves because
//! `seccompiler` has no notifications.

use std::io;

use libc::{
    BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, c_int, c_long,
    sock_filter,
};

use self::Test::{Is, IsNot, Masked};
use crate::protocol::Launch;

pub(super) const SYS_FCHMODAT2: c_long = 452;
/// `mseal`, from Linux 6.10. The calls of the x32 ABI also have higher numbers.
const NEWEST_REVIEWED_CALL: u32 = 462;

/// Offsets in `struct seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const ARGUMENTS_OFFSET: u32 = 16;

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const BROKER: u32 = libc::SECCOMP_RET_USER_NOTIF;
const DENY: u32 = fail(libc::EPERM);
/// Reports success and does nothing.
const IGNORE: u32 = fail(0);

pub(super) const SOCKET_TYPE_MASK: c_int = 0xf;
/// The second byte of an `ioctl` request names its family, and the top two bits its direction.
const IOCTL_FAMILY_MASK: c_int = 0xff00;
const IOCTL_WRITES: c_int = 1 << 30;
/// The families that change a file's attributes even through a read-only descriptor: generic, ext4,
/// XFS and Btrfs.
const FILE_IOCTL_FAMILIES: [u8; 4] = [b'f', b'v', b'X', 0x94];
/// It changes a directory, although its number says that it only reads.
const FS_IOC_SET_ENCRYPTION_POLICY: c_int = 0x800c_6613_u32.cast_signed();
const FIOSETOWN: c_int = 0x8901;
const SIOCSPGRP: c_int = 0x8902;
const F_SETOWN_EX: c_int = 15;
/// The access mode that opens a file only for `ioctl`. Landlock allows it everywhere, even for
/// terminals and disks.
const OPEN_FOR_IOCTL: c_int = libc::O_WRONLY | libc::O_RDWR;

const FORBIDDEN: &[c_long] = &[
    // Other processes.
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    // Namespaces. Without a new one, a job has no capability to mount anything.
    libc::SYS_setns,
    // Keyrings.
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    // Frequent sources of kernel exploits and leaks.
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_syslog,
    libc::SYS_fanotify_init,
];

/// Calls for which programs have a fallback.
const UNAVAILABLE: &[c_long] = &[
    // A filter cannot see what these do.
    libc::SYS_clone3,
    libc::SYS_io_uring_setup,
    // These hold memory that we cannot measure, and which outlives a part. Without namespaces, they
    // also reach the owner's programs.
    libc::SYS_memfd_secret,
    libc::SYS_shmget,
    libc::SYS_msgget,
    libc::SYS_semget,
    libc::SYS_mq_open,
];

/// Calls that reach the owner's programs and files where there are no namespaces.
const UNAVAILABLE_WITH_LANDLOCK: &[c_long] = &[
    libc::SYS_shmat,
    libc::SYS_shmctl,
    libc::SYS_msgsnd,
    libc::SYS_msgrcv,
    libc::SYS_msgctl,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_semctl,
    libc::SYS_mq_unlink,
    libc::SYS_inotify_add_watch,
    // A filter cannot see its flags.
    libc::SYS_openat2,
];

/// Landlock does not guard extended attributes, which hold data such as the address of a download.
const XATTR_CALLS: &[c_long] = &[
    libc::SYS_getxattr,
    libc::SYS_lgetxattr,
    libc::SYS_listxattr,
    libc::SYS_llistxattr,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
    libc::SYS_fremovexattr,
];

/// The calls that send a signal to the process or thread in their first argument.
pub(super) const SIGNAL_CALLS: &[c_long] = &[
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
];

const fn fail(errno: c_int) -> u32 {
    libc::SECCOMP_RET_ERRNO | errno.cast_unsigned()
}

/// A test of the low 32 bits of the argument with the given index.
#[derive(Clone, Copy)]
enum Test {
    Is(u32, c_int),
    IsNot(u32, c_int),
    /// The index, a mask, and the value of the masked bits.
    Masked(u32, c_int, c_int),
}

const fn has(index: u32, flags: c_int) -> Test {
    Masked(index, flags, flags)
}

/// A BPF program in which the first matching rule decides.
pub(crate) struct Filter(pub(crate) Vec<sock_filter>);

impl Filter {
    /// A filter that needs a broker, and allows the calls that a broker makes.
    pub(super) fn for_broker_trial() -> io::Result<Self> {
        Self::build(Self::add_connection_rules)
    }

    /// A job with the network or with a router always has a broker.
    pub(crate) fn inside_bubblewrap(launch: &Launch) -> io::Result<Self> {
        Self::build(|filter| {
            if launch.access.has_network {
                filter.always(&[libc::SYS_listen], BROKER);
                filter.add_connection_rules();
            } else if launch.has_router() {
                filter.always(&[libc::SYS_connect], BROKER);
            }
            if launch.has_broker {
                filter.always(&[libc::SYS_memfd_create], BROKER);
            }
            // The next part inherits the limits of init.
            filter.when(libc::SYS_prlimit64, &[Is(0, 1)], DENY);
            filter.add_visibility_rule();
            filter.add_common_rules();
        })
    }

    pub(crate) fn with_landlock(has_network: bool, can_scope_signals: bool) -> io::Result<Self> {
        Self::build(|filter| {
            if has_network {
                filter.always(&[libc::SYS_listen], BROKER);
            } else {
                filter.add_offline_rules();
            }
            filter.always(&[libc::SYS_memfd_create], BROKER);
            filter.add_visibility_rule();
            filter.add_landlock_rules(can_scope_signals);
        })
    }

    /// Allows only Unix sockets. The broker supplies [stand-ins](super::offline) for IP sockets, and
    /// refuses the calls that name an IP address.
    fn add_offline_rules(&mut self) {
        for (family, address_bytes) in [
            (libc::AF_INET, size_of::<libc::sockaddr_in>() as c_int),
            (libc::AF_INET6, size_of::<libc::sockaddr_in6>() as c_int),
        ] {
            self.when(libc::SYS_socket, &[Is(0, family)], BROKER);
            self.when(libc::SYS_bind, &[Is(2, address_bytes)], BROKER);
            self.when(libc::SYS_sendto, &[Is(5, address_bytes)], BROKER);
        }
        self.when(
            libc::SYS_socket,
            &[IsNot(0, libc::AF_UNIX)],
            fail(libc::EACCES),
        );

        // Programs set these options before they name an address.
        for level in [libc::IPPROTO_IP, libc::IPPROTO_IPV6, libc::IPPROTO_TCP] {
            self.when(libc::SYS_setsockopt, &[Is(1, level)], IGNORE);
        }
    }

    /// Keeps a process from hiding its open files from the helper.
    fn add_visibility_rule(&mut self) {
        self.when(
            libc::SYS_prctl,
            &[Is(0, libc::PR_SET_DUMPABLE), Is(1, 0)],
            IGNORE,
        );
    }

    /// The filter of a server under Landlock. It gets its sockets from a broker, and stays in its
    /// process group.
    pub(crate) fn for_server(can_scope_signals: bool, has_memory_limit: bool) -> io::Result<Self> {
        Self::build(|filter| {
            if has_memory_limit {
                filter.add_single_process_rules();
            }

            filter.when(
                libc::SYS_bind,
                &[Is(2, size_of::<libc::sockaddr_in>() as c_int)],
                BROKER,
            );

            // Landlock does not check this call, which binds an unbound socket to a free port on
            // every address.
            filter.always(&[libc::SYS_listen], IGNORE);

            // The server does not know that its socket may be a Unix socket.
            filter.when(
                libc::SYS_setsockopt,
                &[Is(1, libc::IPPROTO_TCP), Is(2, libc::TCP_NODELAY)],
                IGNORE,
            );

            filter.always(&[libc::SYS_setsid, libc::SYS_setpgid], DENY);
            filter.when(
                libc::SYS_socket,
                &[Masked(1, SOCKET_TYPE_MASK, libc::SOCK_DGRAM)],
                fail(libc::EACCES),
            );
            filter.add_landlock_rules(can_scope_signals);
        })
    }

    /// Keeps all memory in the private mappings of one process, where it can be measured.
    fn add_single_process_rules(&mut self) {
        for flag in [libc::CLONE_THREAD, libc::CLONE_FILES] {
            self.when(libc::SYS_clone, &[Masked(0, flag, 0)], DENY);
        }
        #[cfg(target_arch = "x86_64")]
        self.always(&[libc::SYS_fork, libc::SYS_vfork], DENY);
        self.always(
            &[
                libc::SYS_memfd_create,
                libc::SYS_unshare,
                libc::SYS_close_range,
            ],
            fail(libc::ENOSYS),
        );
        self.when(libc::SYS_mmap, &[has(3, libc::MAP_SHARED)], DENY);
    }

    fn add_landlock_rules(&mut self, can_scope_signals: bool) {
        if !can_scope_signals {
            self.add_signal_rules();
        }
        self.always(UNAVAILABLE_WITH_LANDLOCK, fail(libc::ENOSYS));
        self.add_file_rules();
        self.add_scheduling_rules();
        self.add_connection_rules();
        self.add_common_rules();
    }

    fn add_common_rules(&mut self) {
        self.always(FORBIDDEN, DENY);
        self.always(UNAVAILABLE, fail(libc::ENOSYS));
        self.always(&[libc::SYS_sched_setaffinity], IGNORE);

        // One call could fill the disk between two samples. glibc falls back to writing.
        self.always(&[libc::SYS_fallocate], fail(libc::EOPNOTSUPP));
        for call in [libc::SYS_clone, libc::SYS_unshare] {
            self.when(call, &[has(0, libc::CLONE_NEWUSER)], DENY);
        }

        // If the broker died, a job could otherwise become its own broker.
        self.when(
            libc::SYS_seccomp,
            &[has(1, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER as c_int)],
            DENY,
        );
        self.when(libc::SYS_ioctl, &[Is(1, libc::TIOCSTI as c_int)], DENY);

        // Some of these reserve disk space, and others set attributes that the next part would
        // find.
        for family in FILE_IOCTL_FAMILIES {
            let is_change = Masked(
                1,
                IOCTL_WRITES | IOCTL_FAMILY_MASK,
                IOCTL_WRITES | (c_int::from(family) << 8),
            );
            self.when(libc::SYS_ioctl, &[is_change], fail(libc::EOPNOTSUPP));
        }
        self.when(
            libc::SYS_ioctl,
            &[Is(1, FS_IOC_SET_ENCRYPTION_POLICY)],
            fail(libc::EOPNOTSUPP),
        );

        // A lease blocks every other process that opens the file, even if the job has it on a
        // read-only mount.
        self.when(libc::SYS_fcntl, &[Is(1, libc::F_SETLEASE)], DENY);

        self.when(libc::SYS_socketpair, &[IsNot(0, libc::AF_UNIX)], DENY);
        let families = [
            libc::AF_UNIX,
            libc::AF_INET,
            libc::AF_INET6,
            libc::AF_NETLINK,
        ];
        self.when(
            libc::SYS_socket,
            &families.map(|family| IsNot(0, family)),
            fail(libc::EAFNOSUPPORT),
        );
        self.when(
            libc::SYS_socket,
            &[Is(0, libc::AF_NETLINK), IsNot(2, libc::NETLINK_ROUTE)],
            DENY,
        );

        // With protocol 0, this type means SCTP, which reaches any address without `connect`.
        self.when(
            libc::SYS_socket,
            &[
                IsNot(0, libc::AF_UNIX),
                Masked(1, SOCKET_TYPE_MASK, libc::SOCK_SEQPACKET),
            ],
            DENY,
        );
        let protocols = [0, libc::IPPROTO_TCP, libc::IPPROTO_UDP];
        self.when(
            libc::SYS_socket,
            &protocols.map(|protocol| IsNot(2, protocol)),
            fail(libc::EPROTONOSUPPORT),
        );
    }

    /// Sends `connect` to the broker, and closes the ways around it: Unix datagrams and TCP Fast
    /// Open.
    fn add_connection_rules(&mut self) {
        self.always(&[libc::SYS_connect], BROKER);
        for call in [libc::SYS_socket, libc::SYS_socketpair] {
            for kind in [libc::SOCK_DGRAM, libc::SOCK_RAW] {
                self.when(
                    call,
                    &[Is(0, libc::AF_UNIX), Masked(1, SOCKET_TYPE_MASK, kind)],
                    fail(libc::EACCES),
                );
            }
        }
        for (call, index) in [
            (libc::SYS_sendto, 3),
            (libc::SYS_sendmsg, 2),
            (libc::SYS_sendmmsg, 3),
        ] {
            self.when(
                call,
                &[has(index, libc::MSG_FASTOPEN)],
                fail(libc::EOPNOTSUPP),
            );
        }
    }

    fn add_file_rules(&mut self) {
        self.when(
            libc::SYS_openat,
            &[has(2, OPEN_FOR_IOCTL)],
            fail(libc::EACCES),
        );

        self.always(
            &[
                libc::SYS_fchmod,
                libc::SYS_fchmodat,
                SYS_FCHMODAT2,
                libc::SYS_utimensat,
            ],
            BROKER,
        );

        // As user 0, `tar` and `cp -p` fail if they cannot set the owner.
        self.always(&[libc::SYS_fchown, libc::SYS_fchownat], IGNORE);
        self.always(XATTR_CALLS, fail(libc::EOPNOTSUPP));

        // The calls with which glibc implements `sem_open` and `shm_open`.
        for flag in [libc::O_EXCL, libc::O_NOFOLLOW] {
            self.when(
                libc::SYS_openat,
                &[Is(0, libc::AT_FDCWD), has(2, libc::O_RDWR | flag)],
                BROKER,
            );
        }
        for call in [libc::SYS_linkat, libc::SYS_unlinkat] {
            self.when(call, &[Is(0, libc::AT_FDCWD)], BROKER);
        }

        #[cfg(target_arch = "x86_64")]
        {
            self.when(
                libc::SYS_open,
                &[has(1, OPEN_FOR_IOCTL)],
                fail(libc::EACCES),
            );
            self.always(&[libc::SYS_chmod, libc::SYS_link, libc::SYS_unlink], BROKER);
            self.always(&[libc::SYS_chown, libc::SYS_lchown], IGNORE);
            self.always(
                &[libc::SYS_utime, libc::SYS_utimes, libc::SYS_futimesat],
                DENY,
            );
        }
    }

    /// Lets a process change only its own limits and priority.
    fn add_scheduling_rules(&mut self) {
        self.when(libc::SYS_prlimit64, &[IsNot(0, 0)], DENY);
        for call in [
            libc::SYS_sched_setscheduler,
            libc::SYS_sched_setparam,
            libc::SYS_sched_setattr,
        ] {
            self.when(call, &[IsNot(0, 0)], IGNORE);
        }
        self.when(libc::SYS_setpriority, &[Is(0, 0), Is(1, 0)], ALLOW);
        self.always(&[libc::SYS_setpriority, libc::SYS_ioprio_set], IGNORE);
    }

    /// Replaces Landlock's signal scope before Linux 6.12.
    fn add_signal_rules(&mut self) {
        self.always(SIGNAL_CALLS, BROKER);
        let helper_group = std::process::id().cast_signed();
        self.when(libc::SYS_setpgid, &[Is(1, helper_group)], DENY);
        self.always(&[libc::SYS_pidfd_send_signal], fail(libc::ENOSYS));
        for command in [libc::F_SETOWN, F_SETOWN_EX] {
            self.when(libc::SYS_fcntl, &[Is(1, command)], DENY);
        }
        for request in [FIOSETOWN, SIOCSPGRP] {
            self.when(libc::SYS_ioctl, &[Is(1, request)], DENY);
        }
    }

    fn build(add_rules: impl FnOnce(&mut Self)) -> io::Result<Self> {
        let audit_architecture = match std::env::consts::ARCH {
            "x86_64" => 0xc000_003e,
            "aarch64" => 0xc000_00b7,
            other => {
                return Err(io::Error::other(format!(
                    "there is no seccomp filter for {other}"
                )));
            }
        };

        // Call numbers differ between architectures, so kill a process that uses another one.
        let mut filter = Self(vec![
            load(ARCHITECTURE_OFFSET),
            jump(BPF_JEQ, audit_architecture, 1, 0),
            statement(BPF_RET, libc::SECCOMP_RET_KILL_PROCESS),
            load(NUMBER_OFFSET),
            jump(BPF_JGT, NEWEST_REVIEWED_CALL, 0, 1),
            statement(BPF_RET, fail(libc::ENOSYS)),
        ]);
        add_rules(&mut filter);
        filter.0.push(statement(BPF_RET, ALLOW));
        Ok(filter)
    }

    fn always(&mut self, calls: &[c_long], action: u32) {
        for call in calls {
            self.0.extend([
                jump(BPF_JEQ, *call as u32, 0, 1),
                statement(BPF_RET, action),
            ]);
        }
    }

    /// Adds a rule that applies if all `tests` hold. Between rules, the accumulator holds the
    /// call's number.
    fn when(&mut self, call: c_long, tests: &[Test], action: u32) {
        let mut body = vec![statement(BPF_RET, action)];

        // Each test is put in front, so that it knows how far to jump if it fails.
        for test in tests {
            let rest = body.len() as u8;
            let (index, mask, comparison) = match *test {
                Is(index, value) => (index, !0, jump(BPF_JEQ, value.cast_unsigned(), 0, rest)),
                IsNot(index, value) => (index, !0, jump(BPF_JEQ, value.cast_unsigned(), rest, 0)),
                Masked(index, mask, value) => {
                    (index, mask, jump(BPF_JEQ, value.cast_unsigned(), 0, rest))
                }
            };
            let masking = statement(BPF_ALU | BPF_AND, mask.cast_unsigned());
            body.splice(
                ..0,
                [load(ARGUMENTS_OFFSET + 8 * index), masking, comparison],
            );
        }

        body.push(load(NUMBER_OFFSET));
        self.0.push(jump(BPF_JEQ, call as u32, 0, body.len() as u8));
        self.0.extend(body);
    }
}

const fn statement(code: u32, operand: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k: operand,
    }
}

const fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_ABS, offset)
}

const fn jump(comparison: u32, operand: u32, skip_if_true: u8, skip_if_false: u8) -> sock_filter {
    sock_filter {
        jt: skip_if_true,
        jf: skip_if_false,
        ..statement(BPF_JMP | comparison, operand)
    }
}
