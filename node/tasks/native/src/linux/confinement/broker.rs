//! The system call broker: decides the calls that depend on a path or an address, which a filter
//! cannot read.
//!
//! Another thread of the job could change an argument after the broker has checked it. So the
//! broker copies the argument and makes the call itself. It lets a call continue only if Landlock
//! still checks that call, or if the decision rests on registers alone.
//!
//! It also gives a job without namespaces a private `/dev/shm`, which Python's `multiprocessing`
//! needs. It creates a job's memfds, so that they can be measured wherever the job keeps them.
#![expect(
    clippy::disallowed_methods,
    reason = "the helper has no supervisor, and a panic affects only its part"
)]

use std::ffi::OsStr;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, thread};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;
use rustix::net::{SocketType, listen, sockopt};
use rustix::process::Pid;

use super::caller::Caller;
use super::router::{self, Route, Router};
use super::seccomp::{Filter, SIGNAL_CALLS, SYS_FCHMODAT2};
use super::{network, offline};
use crate::linux::limits::memory::Memfds;
use crate::linux::processes;
use crate::linux::sys::{self, Listener};
use crate::protocol::Access;

/// Each blocking `connect` gets a thread, up to this many. Further calls wait.
const THREADS_MAX: usize = 64;
/// The position of the port in `sockaddr_in` and in `sockaddr_in6`.
const PORT_BYTES: Range<usize> = 2..4;

pub(crate) struct Broker {
    pub(crate) listener: Listener,
    /// The job's own directories, by the names that it uses.
    pub(crate) own_dirs: Vec<PathBuf>,
    /// The directory that stands in for `/dev/shm`. Only the broker can create entries there.
    pub(crate) shared_memory: PathBuf,
    pub(crate) access: Access,
    /// The ancestor of all the job's processes.
    pub(crate) init: Pid,
    pub(crate) memfds: Memfds,
    /// Set if the job has a network namespace of its own, which some of its connections leave.
    pub(crate) router: Option<Arc<Router>>,
}

enum Verdict {
    Done,
    /// A new descriptor, and its `O_CLOEXEC` flag.
    Opened(OwnedFd, libc::c_int),
    Continue,
    /// Another thread will answer.
    Deferred,
}

/// Returns whether this kernel, and the container if there is one, let a broker connect a job's
/// sockets.
pub(crate) fn can_connect() -> bool {
    // A filter applies to one thread, so a temporary thread can try it.
    let trial = thread::Builder::new().spawn(|| {
        sys::install_filter(&Filter::for_broker_trial()?.0)?;
        Caller {
            thread: std::process::id(),
        }
        .duplicate(libc::STDIN_FILENO)
    });
    trial.is_ok_and(|trial| matches!(trial.join(), Ok(Ok(_))))
}

impl Broker {
    /// Answers calls on a new thread until the sandbox's last process is gone. Without that thread,
    /// the calls fail.
    pub(crate) fn start(self) -> io::Result<Arc<Self>> {
        let broker = Arc::new(self);
        let served = Arc::clone(&broker);
        thread::Builder::new().spawn(move || served.serve())?;
        Ok(broker)
    }

    /// Returns whether a thread is still connecting one of the job's sockets.
    pub(crate) fn is_connecting(self: &Arc<Self>) -> bool {
        // The helper has one reference, and the thread that answers calls has another.
        Arc::strong_count(self) > 2
    }

    fn serve(self: Arc<Self>) -> io::Result<()> {
        while let Some(call) = self.listener.next_call()? {
            self.answer(call.id, self.decide(&call));
        }
        Ok(())
    }

    fn answer(&self, id: u64, verdict: io::Result<Verdict>) {
        let answered = verdict.and_then(|verdict| match verdict {
            Verdict::Done => self.listener.respond(id, 0, 0),
            Verdict::Opened(file, flags) => self.listener.respond_with(id, &file, flags),
            Verdict::Continue => {
                self.listener
                    .respond(id, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32)
            }
            Verdict::Deferred => Ok(()),
        });
        if let Err(error) = answered {
            // This fails only if the caller has died.
            drop(
                self.listener
                    .respond(id, error.raw_os_error().unwrap_or(libc::EFAULT), 0),
            );
        }
    }

    fn decide(self: &Arc<Self>, call: &libc::seccomp_notif) -> io::Result<Verdict> {
        let caller = &Caller { thread: call.pid };
        let [first, second, third, fourth, ..] = call.data.args;
        let descriptor = first as RawFd;
        let own = |base, pointer, flags| self.own_file(caller, base, pointer, flags);
        let shared = |pointer| self.shared_path(caller, pointer);

        match libc::c_long::from(call.data.nr) {
            libc::SYS_connect => self.connect(call.id, caller, descriptor, second, third as u32),
            libc::SYS_listen => self.listen(caller.duplicate(descriptor)?, second as libc::c_int),
            libc::SYS_socket => {
                let kind = second as libc::c_int;
                let flags = kind & libc::SOCK_CLOEXEC;
                Ok(Verdict::Opened(offline::stand_in(kind)?, flags))
            }
            libc::SYS_bind => {
                let mut family = [0; size_of::<libc::sa_family_t>()];
                caller.read(second, &mut family)?;
                match family_of(&family)? {
                    libc::AF_UNIX => Ok(Verdict::Continue),
                    _ => Err(Errno::ACCESS.into()),
                }
            }
            libc::SYS_sendto => Err(offline::refuse()),
            libc::SYS_memfd_create => {
                let flags = if second as u32 & libc::MFD_CLOEXEC == 0 {
                    0
                } else {
                    libc::O_CLOEXEC
                };
                Ok(Verdict::Opened(self.memfds.create(second as u32)?, flags))
            }
            libc::SYS_fchmod => change_mode(&own(descriptor, 0, 0)?, second),
            libc::SYS_fchmodat => change_mode(&own(descriptor, second, 0)?, third),
            SYS_FCHMODAT2 => change_mode(&own(descriptor, second, fourth)?, third),
            libc::SYS_utimensat => change_times(&own(descriptor, second, fourth)?, caller, third),
            libc::SYS_openat => open_shared(shared(second), third),
            libc::SYS_linkat => link_shared(shared(second).zip(shared(fourth))),
            libc::SYS_unlinkat => unlink_shared(shared(second)),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chmod => change_mode(&own(libc::AT_FDCWD, first, 0)?, second),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_link => link_shared(shared(first).zip(shared(second))),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_unlink => unlink_shared(shared(first)),
            number if SIGNAL_CALLS.contains(&number) => check_signal(self.init, first as i32),
            _ => Err(Errno::NOSYS.into()),
        }
    }

    /// Opens the file that an `*at` call names, if it is the job's own. A null `pointer` means the
    /// descriptor `base` itself.
    fn own_file(
        &self,
        caller: &Caller,
        base: RawFd,
        pointer: u64,
        flags: u64,
    ) -> io::Result<OwnedFd> {
        let path = if pointer == 0 {
            PathBuf::new()
        } else {
            caller.read_path(pointer)?
        };
        let follows_links = flags & libc::AT_SYMLINK_NOFOLLOW as u64 == 0;
        let open_flags = if follows_links {
            OFlags::empty()
        } else {
            OFlags::NOFOLLOW
        };
        self.check_own(caller.resolve(base, &path, open_flags)?)
    }

    /// Maps a path in `/dev/shm` to the job's own directory. Returns `None` for any other path.
    fn shared_path(&self, caller: &Caller, pointer: u64) -> Option<PathBuf> {
        let path = caller
            .read_path(pointer)
            .ok()
            .filter(|path| path.parent() == Some(Path::new("/dev/shm")))?;
        Some(self.shared_memory.join(path.file_name()?))
    }

    fn check_own(&self, file: OwnedFd) -> io::Result<OwnedFd> {
        let path = fs::read_link(sys::path_of(&file))?;
        if self.own_dirs.iter().any(|dir| path.starts_with(dir)) {
            Ok(file)
        } else {
            Err(Errno::ACCESS.into())
        }
    }

    fn listen(&self, socket: OwnedFd, backlog: libc::c_int) -> io::Result<Verdict> {
        if let Some(router) = &self.router {
            // If the job listened on a socket of the host, anyone could reach it, not only its
            // submitter.
            if !router.is_inside(&socket)? {
                return Err(Errno::ACCESS.into());
            }
            listen(&socket, backlog)?;
            return Ok(Verdict::Done);
        }

        let copy = TcpStream::from(socket.try_clone()?);
        // A Unix socket has no port.
        let port = || copy.local_addr().map_or(0, |address| address.port());
        let check = |port| {
            if port == 0 {
                Ok(())
            } else {
                network::check_listening_port(&self.access, self.init, port)
            }
        };

        let checked_port = port();
        check(checked_port)?;
        listen(&socket, backlog)?;

        // Another thread of the job may have bound the socket meanwhile.
        if port() != checked_port
            && let Err(error) = check(port())
        {
            copy.shutdown(Shutdown::Both)?;
            return Err(error);
        }
        Ok(Verdict::Done)
    }

    fn connect(
        self: &Arc<Self>,
        id: u64,
        caller: &Caller,
        descriptor: RawFd,
        pointer: u64,
        length: u32,
    ) -> io::Result<Verdict> {
        // The broker checks and connects with its own copy of the address, which the job cannot
        // change.
        let mut address = vec![0; size_of::<libc::sockaddr_storage>().min(length as usize)];
        caller.read(pointer, &mut address)?;
        let mut socket = caller.duplicate(descriptor)?;

        let route = match (&self.router, ip_address(&address)?) {
            (None, Some(destination)) if !self.access.has_network => {
                // `getaddrinfo` connects a UDP socket to each address of `localhost`, to sort them.
                let is_lookup = destination.ip().is_loopback()
                    && destination.port() != network::DNS_PORT
                    && sockopt::socket_type(&socket)? != SocketType::STREAM;
                if is_lookup {
                    return Err(Errno::ACCESS.into());
                }
                return Err(offline::refuse());
            }
            (Some(router), Some(destination)) if router.is_inside(&socket)? => {
                Some((Arc::clone(router), router.route(&socket, destination)?))
            }
            _ => None,
        };
        let socket_file = match route {
            Some((router, Route::Tunnel(destination))) => {
                return self.finish(id, true, move || {
                    address.splice(PORT_BYTES, router.dial(destination)?.to_be_bytes());
                    sys::connect(&socket, &address).map(|()| Verdict::Done)
                });
            }
            // If the job has no network access, its namespaces confine every other call. So the
            // call may continue, even if the job changes the address after this check.
            _ if self.router.is_some() && !self.access.has_network => return Ok(Verdict::Continue),
            Some((_, Route::Sandbox)) => None,
            Some((_, Route::Host)) => {
                self.check_address(caller, &socket, &address)?;
                socket = router::host_socket_like(&socket)?;
                self.listener.replace(
                    id,
                    descriptor,
                    &socket,
                    caller.close_on_exec_flag(descriptor)?,
                )?;
                None
            }
            None => self.check_address(caller, &socket, &address)?,
        };

        // If the caller has died, its ID may belong to another process by now.
        if !self.listener.is_waiting(id) {
            return Err(Errno::SRCH.into());
        }

        let may_block = !rustix::fs::fcntl_getfl(&socket)?.contains(OFlags::NONBLOCK);
        let connect = move || {
            if let Some(file) = &socket_file {
                address.splice(
                    size_of::<libc::sa_family_t>()..,
                    sys::path_of(file).into_bytes(),
                );
            }
            sys::connect(&socket, &address).map(|()| Verdict::Done)
        };
        self.finish(id, may_block, connect)
    }

    fn finish(
        self: &Arc<Self>,
        id: u64,
        may_block: bool,
        call: impl FnOnce() -> io::Result<Verdict> + Send + 'static,
    ) -> io::Result<Verdict> {
        if !may_block || Arc::strong_count(self) > THREADS_MAX {
            return call();
        }
        let broker = Arc::clone(self);
        thread::Builder::new().spawn(move || broker.answer(id, call()))?;
        Ok(Verdict::Deferred)
    }

    /// Fails if the job may not connect to an encoded `sockaddr`. Returns the file of a Unix
    /// socket.
    fn check_address(
        &self,
        caller: &Caller,
        socket: &OwnedFd,
        address: &[u8],
    ) -> io::Result<Option<OwnedFd>> {
        if let Some(destination) = ip_address(address)? {
            // Programs connect UDP sockets to find routes. Denying that would gain nothing, because
            // `sendto` is not filtered.
            if sockopt::socket_type(socket)? != SocketType::DGRAM {
                network::check_destination(
                    &self.access,
                    self.init,
                    destination.ip(),
                    destination.port(),
                )?;
            }
            return Ok(None);
        }

        match family_of(address)? {
            libc::AF_UNSPEC => Ok(None),
            libc::AF_UNIX => {
                let name = address
                    .get(2..)
                    .and_then(|name| name.split(|byte| *byte == 0).next());
                // An abstract address starts with NUL.
                let path =
                    OsStr::from_bytes(name.filter(|name| !name.is_empty()).ok_or(Errno::ACCESS)?);
                self.check_own(caller.resolve(libc::AT_FDCWD, Path::new(path), OFlags::empty())?)
                    .map(Some)
            }
            _ => Err(Errno::AFNOSUPPORT.into()),
        }
    }
}

fn family_of(address: &[u8]) -> Result<libc::c_int, Errno> {
    Ok(u16::from_ne_bytes(bytes_at(address, 0)?).into())
}

/// Decodes a `sockaddr`, unless it is of another family than IPv4 and IPv6. A mapped IPv4 address
/// becomes plain.
fn ip_address(address: &[u8]) -> Result<Option<SocketAddr>, Errno> {
    let host = match family_of(address)? {
        libc::AF_INET => IpAddr::from(bytes_at::<4>(address, 4)?),
        libc::AF_INET6 => IpAddr::from(bytes_at::<16>(address, 8)?).to_canonical(),
        _ => return Ok(None),
    };
    Ok(Some(SocketAddr::new(
        host,
        u16::from_be_bytes(bytes_at(address, PORT_BYTES.start)?),
    )))
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], Errno> {
    bytes
        .get(offset..)
        .and_then(<[u8]>::first_chunk)
        .copied()
        .ok_or(Errno::INVAL)
}

fn change_mode(file: &OwnedFd, mode: u64) -> io::Result<Verdict> {
    rustix::fs::chmod(
        sys::path_of(file),
        Mode::from_raw_mode(mode as u32) - Mode::SUID - Mode::SGID,
    )?;
    Ok(Verdict::Done)
}

fn change_times(file: &OwnedFd, caller: &Caller, pointer: u64) -> io::Result<Verdict> {
    let time = |offset| -> io::Result<Timespec> {
        if pointer == 0 {
            return Ok(Timespec {
                tv_sec: 0,
                tv_nsec: rustix::fs::UTIME_NOW,
            });
        }
        let mut fields = [[0; 8]; 2];
        caller.read(pointer.saturating_add(offset), fields.as_flattened_mut())?;
        let [tv_sec, tv_nsec] = fields.map(i64::from_ne_bytes);
        Ok(Timespec { tv_sec, tv_nsec })
    };

    let times = Timestamps {
        last_access: time(0)?,
        last_modification: time(size_of::<Timespec>() as u64)?,
    };
    rustix::fs::utimensat(CWD, sys::path_of(file), &times, AtFlags::empty())?;
    Ok(Verdict::Done)
}

fn open_shared(path: Option<PathBuf>, flags: u64) -> io::Result<Verdict> {
    let Some(path) = path else {
        return Ok(Verdict::Continue);
    };
    let creation =
        OFlags::from_bits_retain(flags as u32) & (OFlags::CREATE | OFlags::EXCL | OFlags::TRUNC);
    let flags = creation | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(Verdict::Opened(
        rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?,
        libc::O_CLOEXEC,
    ))
}

fn link_shared(paths: Option<(PathBuf, PathBuf)>) -> io::Result<Verdict> {
    paths.map_or(Ok(Verdict::Continue), |(old, new)| {
        fs::hard_link(old, new).map(|()| Verdict::Done)
    })
}

fn unlink_shared(path: Option<PathBuf>) -> io::Result<Verdict> {
    path.map_or(Ok(Verdict::Continue), |path| {
        fs::remove_file(path).map(|()| Verdict::Done)
    })
}

/// Allows a signal to the job's own processes and groups. `target` is the first argument of `kill`.
fn check_signal(init: Pid, target: i32) -> io::Result<Verdict> {
    let is_own = match target {
        // The filter keeps the job out of the helper's group.
        0 => true,
        1.. => processes::descends_from(target, init),
        _ => processes::list(init)
            .iter()
            .any(|process| -process.group == target),
    };
    if is_own {
        Ok(Verdict::Continue)
    } else {
        Err(Errno::SRCH.into())
    }
}
