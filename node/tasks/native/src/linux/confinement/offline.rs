//! Notices when a job without the network tries to use it, so that its failure can be explained.
//!
//! In a network namespace, the kernel counts such attempts. Under Landlock, the job gets a Unix
//! socket in place of each IP socket, and the broker sees the address that it then asks for. To
//! create a socket is no attempt, because libraries do so to find out whether IPv6 exists.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::Pid;

use super::seccomp::SOCKET_TYPE_MASK;
use crate::linux::processes;
use crate::protocol::Launch;

/// Each of the kernel's two tables has about 4 KiB at most.
const TABLE_BYTES_MAX: usize = 16 << 10;

/// Whether the broker has refused the network. A helper runs one part at a time.
static HAS_REFUSED: AtomicBool = AtomicBool::new(false);

/// Records an attempt under Landlock, and returns its error.
pub(super) fn refuse() -> io::Error {
    HAS_REFUSED.store(true, Ordering::SeqCst);
    Errno::ACCESS.into()
}

/// Returns the stand-in for an IP socket. `kind` is the second argument of `socket`. The stand-in
/// for UDP has the type `SEQPACKET`, because a Unix datagram could reach any path.
pub(super) fn stand_in(kind: libc::c_int) -> io::Result<OwnedFd> {
    let own_type = match kind & SOCKET_TYPE_MASK {
        libc::SOCK_STREAM => SocketType::STREAM,
        libc::SOCK_DGRAM => SocketType::SEQPACKET,
        _ => return Err(Errno::ACCESS.into()),
    };
    let mut flags = SocketFlags::CLOEXEC;
    flags.set(SocketFlags::NONBLOCK, kind & libc::SOCK_NONBLOCK != 0);
    Ok(socket_with(AddressFamily::UNIX, own_type, flags, None)?)
}

/// The attempts in one sandbox.
#[derive(Default)]
pub(crate) struct Attempts {
    /// The statistics of its network namespace. They stay readable after its last process has ended.
    tables: Vec<File>,
    /// The counts at the end of the previous part.
    earlier: Counts,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    /// Connections and datagrams to other machines.
    unrouted: u64,
    /// Datagrams to a closed port on loopback, where the host's DNS resolver often is.
    undelivered: u64,
    /// TCP connections on loopback.
    refused: u64,
    accepted: u64,
}

impl Attempts {
    pub(crate) fn watch(launch: &Launch, init: Pid) -> Self {
        HAS_REFUSED.store(false, Ordering::SeqCst);
        if launch.access.has_network || !launch.has_own_network() {
            return Self::default();
        }

        // A kernel without IPv6 has only the first table.
        let open = |name| File::open(format!("/proc/{}/net/{name}", init.as_raw_pid())).ok();
        Self {
            tables: ["snmp", "snmp6"].into_iter().filter_map(open).collect(),
            earlier: Counts::default(),
        }
    }

    /// Returns whether the job has tried the network since the last call.
    pub(crate) fn take(&mut self) -> io::Result<bool> {
        if self.tables.is_empty() {
            return Ok(HAS_REFUSED.swap(false, Ordering::SeqCst));
        }

        let mut text = String::new();
        let mut bytes = vec![0; TABLE_BYTES_MAX];
        for table in &self.tables {
            let length = table.read_at(&mut bytes, 0)?;
            text.push_str(&String::from_utf8_lossy(&bytes[..length]));
        }
        let now = Counts::parse(&text);
        let earlier = std::mem::replace(&mut self.earlier, now);

        // A client that waits for the job's own server is refused at first.
        let has_missed_server = now.refused > earlier.refused && now.accepted == earlier.accepted;
        Ok(now.unrouted > earlier.unrouted
            || now.undelivered > earlier.undelivered
            || has_missed_server)
    }
}

impl Counts {
    fn parse(text: &str) -> Self {
        // For IPv4, a protocol has a line of names and a line of values.
        let of_ipv4 = |protocol: &str, name: &str| -> Option<u64> {
            let mut lines = text.lines().filter(|line| line.starts_with(protocol));
            let mut columns = lines.next()?.split(' ').zip(lines.next()?.split(' '));
            columns.find(|(label, _)| *label == name)?.1.parse().ok()
        };
        let ipv4 = |protocol, name| of_ipv4(protocol, name).unwrap_or(0);
        let ipv6 = |name| processes::field(text, name).unwrap_or(0);
        Self {
            unrouted: ipv4("Ip:", "OutNoRoutes") + ipv6("Ip6OutNoRoutes"),
            undelivered: ipv4("Udp:", "NoPorts") + ipv6("Udp6NoPorts"),
            refused: ipv4("Tcp:", "AttemptFails"),
            accepted: ipv4("Tcp:", "PassiveOpens"),
        }
    }
}
