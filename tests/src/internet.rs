//! A small internet of network namespaces: a backbone, servers on it, and homes behind routers. Its addresses exist nowhere else, and no
//! cable leads out of it. Needs root, iproute2 and nftables.
//!
//! ```text
//! server N ------------------------------ 10.N.0.2 --- backbone
//! home N -- 192.168.1.2 --- router N ---- 10.N.0.2 -------'
//! ```

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// What a router does to connections (RFC 4787).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Router {
    /// Keeps ports, and lets only answers in.
    PortRestricted,
    /// Takes another port for each connection.
    Symmetric,
    /// Lets everybody in, as one with a forwarded port does.
    FullCone,
}

/// A network namespace; gone when dropped.
#[derive(Debug)]
struct Namespace(String);

impl Namespace {
    fn new(name: &str) -> Option<Self> {
        let name = format!("mesh30k-{}-{name}", std::process::id());
        let made =
            Command::new("ip").args(["netns", "add", &name]).output().ok()?.status.success().then(|| Self(name))?;
        made.sh("ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward");
        Some(made)
    }

    #[track_caller]
    fn sh(&self, script: &str) {
        let run = Command::new("ip").args(["netns", "exec", &self.0, "sh", "-ec", script]).output().unwrap();
        assert!(run.status.success(), "{script}: {run:?}");
    }

    /// A new namespace at `net`.2, on a cable to this one, which is its gateway `net`.1.
    fn attach(&self, name: &str, net: &str) -> Self {
        let far = Self::new(name).expect("one more namespace");
        self.sh(&format!("ip link add {name} type veth peer name uplink netns {}", far.0));
        self.sh(&format!("ip address add {net}.1/24 dev {name}; ip link set {name} up"));
        far.take_address(net, 2);
        far
    }

    fn take_address(&self, net: &str, host: u8) {
        self.sh(&format!(
            "ip -4 address flush dev uplink; ip address add {net}.{host}/24 dev uplink; ip link set uplink up
             ip route replace default via {net}.1"
        ));
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.0]).output();
    }
}

/// The backbone.
#[derive(Debug)]
pub struct Internet {
    backbone: Namespace,
    sites: u8,
}

impl Internet {
    /// An empty one; none, which is said, where this process may not make it.
    #[must_use]
    pub fn new() -> Option<Self> {
        let backbone = Command::new("nft").arg("--version").output().ok().and_then(|_| Namespace::new("backbone"));
        if backbone.is_none() {
            eprintln!("NOT TESTED: homes behind routers, which needs root, iproute2 and nftables");
        }
        Some(Self { backbone: backbone?, sites: 0 })
    }

    /// A machine in an address range of its own, behind a router or not.
    pub fn machine(&mut self, router: Option<Router>) -> Machine {
        self.sites += 1;
        let net = format!("10.{}.0", self.sites);
        let edge = self.backbone.attach(&format!("site{}", self.sites), &net);
        let behind = router.map(|router| {
            let ports = if router == Router::Symmetric { "random,fully-random" } else { "" };
            let open = if router == Router::FullCone { "iifname uplink dnat to 192.168.1.2" } else { "" };
            // Home routers drop what nobody asked for; one that refused it would spare its callers their timeouts.
            edge.sh(&format!(
                "nft 'table ip router {{
                    chain leaving {{ type nat hook postrouting priority 100; oifname uplink masquerade {ports}; }}
                    chain coming {{ type nat hook prerouting priority -100; {open}; }}
                    chain own {{ type filter hook input priority 0; iifname uplink drop; }}
                }}'"
            ));
            edge.attach(&format!("home{}", self.sites), "192.168.1")
        });
        Machine { net, host: 2, edge, behind }
    }
}

/// A server, or a home with its router.
#[derive(Debug)]
pub struct Machine {
    net: String,
    host: u8,
    edge: Namespace,
    behind: Option<Namespace>,
}

impl Machine {
    /// The address that others see.
    #[must_use]
    pub fn ip(&self) -> String {
        format!("{}.{}", self.net, self.host)
    }

    /// From now on the calling thread is on this machine, and so are the sockets and processes it makes.
    pub fn enter(&self) {
        let file = File::open(format!("/run/netns/{}", self.behind.as_ref().unwrap_or(&self.edge).0)).unwrap();
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Its router runs miniupnpd, with files in `dir`, and grants this external port alone; none, which is said, without that program.
    #[must_use]
    pub fn grant_port(&self, port: u16, dir: &Path) -> Option<PortMapper> {
        if Command::new("miniupnpd").arg("--version").output().is_err() {
            eprintln!("NOT TESTED: port mapping, which needs miniupnpd (Debian: miniupnpd-nftables)");
            return None;
        }
        // It serves only a router with a public address, so it is told of one, which nobody uses.
        self.edge.sh(&format!(
            "nft 'table inet filter {{
                chain miniupnpd {{ }}
                chain prerouting_miniupnpd {{ }}
                chain postrouting_miniupnpd {{ }}
                chain coming {{ type nat hook prerouting priority -101; jump prerouting_miniupnpd; }}
            }}'
            printf '%s\\n' ext_ifname=uplink ext_ip=11.0.0.1 listening_ip=$(ls /sys/class/net | grep home) enable_natpmp=yes enable_upnp=no \
                'allow {port} 192.168.1.0/24 0-65535' 'deny 0-65535 0.0.0.0/0 0-65535' >{}/miniupnpd.conf",
            dir.display()
        ));
        let words = ["netns", "exec", &self.edge.0, "miniupnpd", "-d", "-f", "miniupnpd.conf", "-P", "miniupnpd.pid"];
        Some(PortMapper(Command::new("ip").args(words).current_dir(dir).stderr(Stdio::null()).spawn().unwrap()))
    }

    /// Nothing gets in or out any more.
    pub fn unplug(&self) {
        self.edge.sh("ip link set uplink down");
    }

    /// Its provider connects it anew, at another address. Behind a router nothing tells of it.
    pub fn reconnect(&mut self) {
        self.host += 1;
        self.edge.take_address(&self.net, self.host);
    }
}

/// A router's daemon that forwards ports on request; ended when dropped.
#[derive(Debug)]
pub struct PortMapper(Child);

impl Drop for PortMapper {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
