//! A simulated internet built from network namespaces: a backbone, public servers, and hosts behind
//! NAT routers. It is isolated from the real network. Requires root, iproute2 and nftables.
//!
//! ```text
//! server N ------------------------------ 10.N.0.2 --- backbone
//! host N -- 192.168.1.2 --- router N ---- 10.N.0.2 -------'
//! ```

mod emulator;

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub use self::emulator::{Emulator, Link};

/// The NAT behaviour of a router (RFC 4787).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Router {
    /// Preserves source ports and admits only replies.
    PortRestricted,
    /// Like `PortRestricted`, but always maps the default port, 7430, to 17430.
    ChangedPort,
    /// Uses a different external port for each connection.
    Symmetric,
    /// Admits all inbound connections, like a router with port forwarding.
    FullCone,
}

/// A network namespace, deleted when dropped.
#[derive(Debug)]
struct Namespace(String);

impl Namespace {
    fn new(name: &str) -> Option<Self> {
        // One process can have several internets.
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!(
            "mesh30k-{}-{}-{name}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let made = Command::new("ip")
            .args(["netns", "add", &name])
            .output()
            .ok()?
            .status
            .success()
            .then(|| Self(name))?;
        made.sh("ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward");
        Some(made)
    }

    fn enter(&self) {
        let file = File::open(format!("/run/netns/{}", self.0)).unwrap();
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let run = Command::new("ip")
            .args(["netns", "exec", &self.0, "sh", "-ec", script])
            .output()
            .unwrap();
        assert!(run.status.success(), "{script}: {run:?}");
        String::from_utf8_lossy(&run.stdout).into_owned()
    }

    /// Creates a namespace with the address `net`.2 and links it to this one by a veth pair. This
    /// namespace becomes its gateway, at `net`.1.
    fn attach(&self, name: &str, net: &str) -> Self {
        let far = Self::new(name).expect("one more namespace");
        self.sh(&format!(
            "ip link add {name} type veth peer name uplink netns {}",
            far.0
        ));
        self.sh(&format!(
            "ip address add {net}.1/24 dev {name}; ip link set {name} up"
        ));
        far.take_address(net, 2);
        far
    }

    fn take_address(&self, net: &str, host: u8) {
        // Most users have CUBIC. This machine may use BBR, which hardly reacts to loss.
        self.sh(&format!(
            "ip -4 address flush dev uplink; ip address add {net}.{host}/24 dev uplink; ip link set uplink up
             ip route replace default via {net}.1 congctl cubic"
        ));
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.0]).output();
    }
}

/// The backbone network.
#[derive(Debug)]
pub struct Internet {
    backbone: Namespace,
    sites: u8,
}

impl Internet {
    /// Creates an empty network.
    ///
    /// # Panics
    /// Panics if the tools or privileges are missing.
    pub fn create() -> Self {
        let backbone = Namespace::new("backbone")
            .expect("this test needs root and iproute2, for network namespaces");
        Command::new("nft")
            .arg("--version")
            .output()
            .expect("this test needs nftables");
        Self { backbone, sites: 0 }
    }

    /// Adds `N` machines that share one Ethernet segment, so that multicast reaches all of them.
    pub fn lan<const N: usize>(&mut self) -> [Machine; N] {
        self.sites += 1;
        let net = format!("10.{}.0", self.sites);
        let switch = format!("lan{}", self.sites);
        self.backbone.sh(&format!(
            "ip link add {switch} type bridge mcast_snooping 0; ip address add {net}.1/24 dev \
             {switch}; ip link set {switch} up"
        ));
        let mut host = 0;
        [(); N].map(|()| {
            host += 20;
            let port = format!("{switch}-{host}");
            let edge = Namespace::new(&format!("{switch}-{host}")).expect("a namespace");
            self.backbone.sh(&format!(
                "ip link add {port} type veth peer name uplink netns {}; ip link set {port} master \
                 {switch} up",
                edge.0
            ));
            edge.take_address(&net, host);
            Machine {
                net: net.clone(),
                host,
                edge,
                behind: None,
            }
        })
    }

    /// Gives the sites these links, in the order in which they were added. Add all sites first.
    pub fn emulate(&self, links: &[Link]) -> Emulator {
        Emulator::start(&self.backbone, self.sites.into(), links)
    }

    /// Silently drops all packets between two machines of different sites, until
    /// [`Self::restore_links`].
    pub fn cut_link(&self, one: &Machine, other: &Machine) {
        let one = one.ip();
        let other = other.ip();
        let rules =
            format!("ip saddr {one} ip daddr {other} drop; ip saddr {other} ip daddr {one} drop;");
        let chain = format!("chain cut {{ type filter hook forward priority 0; {rules} }}");
        self.backbone
            .sh(&format!("nft 'table ip cuts {{ {chain}; }}'"));
    }

    /// Restores all links that were cut.
    pub fn restore_links(&self) {
        self.backbone
            .sh("nft add table ip cuts; nft delete table ip cuts");
    }

    /// Adds a machine in its own address prefix, optionally behind a NAT router.
    pub fn machine(&mut self, router: Option<Router>) -> Machine {
        self.sites += 1;
        let net = format!("10.{}.0", self.sites);
        let edge = self.backbone.attach(&format!("site{}", self.sites), &net);
        let behind = router.map(|router| {
            let ports = if router == Router::Symmetric { "random,fully-random" } else { "" };
            let changed = if router == Router::ChangedPort { "tcp sport 7430 masquerade to :17430;" } else { "" };
            let open = if router == Router::FullCone { "iifname uplink dnat to 192.168.1.2" } else { "" };
            // Drop unsolicited packets silently, as consumer routers do. Rejecting them would make
            // dials fail at once instead of timing out.
            edge.sh(&format!(
                "nft 'table ip router {{
                    chain outward {{ {changed} masquerade {ports}; }}
                    chain leaving {{ type nat hook postrouting priority 100; oifname uplink jump outward; }}
                    chain coming {{ type nat hook prerouting priority -100; {open}; }}
                    chain own {{ type filter hook input priority 0; iifname uplink drop; }}
                }}'"
            ));
            edge.attach(&format!("home{}", self.sites), "192.168.1")
        });
        Machine {
            net,
            host: 2,
            edge,
            behind,
        }
    }
}

/// A public server, or a host together with its NAT router.
#[derive(Debug)]
pub struct Machine {
    net: String,
    host: u8,
    edge: Namespace,
    behind: Option<Namespace>,
}

impl Machine {
    /// Returns the machine's public IP address.
    pub fn ip(&self) -> String {
        format!("{}.{}", self.net, self.host)
    }

    /// Moves the calling thread into this machine's network namespace. New sockets and child
    /// processes of the thread inherit the namespace.
    pub fn enter(&self) {
        self.behind.as_ref().unwrap_or(&self.edge).enter();
    }

    /// Starts miniupnpd on the router, with its files in `dir`. Only the external port `port` may
    /// be mapped.
    ///
    /// # Panics
    /// Panics if miniupnpd is not installed.
    pub fn grant_port(&self, port: u16, dir: &Path) -> Daemon {
        Command::new("miniupnpd")
            .arg("--version")
            .output()
            .expect("this test needs miniupnpd-nftables");
        // miniupnpd requires a public external address, so configure a dummy one.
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
        let words = [
            "netns",
            "exec",
            &self.edge.0,
            "miniupnpd",
            "-d",
            "-f",
            "miniupnpd.conf",
            "-P",
            "miniupnpd.pid",
        ];
        Daemon(
            Command::new("ip")
                .args(words)
                .current_dir(dir)
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }

    /// Returns the number of bytes that the machine's link has received, according to the kernel.
    pub fn received_bytes(&self) -> u64 {
        self.edge
            .sh("cat /sys/class/net/uplink/statistics/rx_bytes")
            .trim()
            .parse()
            .unwrap()
    }

    /// Returns the size of all IP packets that the machine's link has sent and received.
    pub fn ip_bytes(&self) -> u64 {
        const ETHERNET_HEADER_BYTES: u64 = 14;
        let counts = self
            .edge
            .sh("cd /sys/class/net/uplink/statistics; cat [rt]x_bytes [rt]x_packets");
        let counts: Vec<u64> = counts.lines().map(|line| line.parse().unwrap()).collect();
        counts[0] + counts[1] - ETHERNET_HEADER_BYTES * (counts[2] + counts[3])
    }

    /// Replaces all addresses of a machine on a LAN by one in `2001:db8:network::/64`.
    pub fn use_only_ipv6(&self, network: u8) {
        self.edge.sh(&format!(
            "ip address flush dev uplink scope global; ip address add 2001:db8:{network}::{}/64 \
             dev uplink nodad",
            self.host
        ));
    }

    /// Disconnects the machine from the network.
    pub fn unplug(&self) {
        self.edge.sh("ip link set uplink down");
    }

    /// Assigns a new public address, as an ISP does on reconnection. A host behind a router is not
    /// notified.
    pub fn reconnect(&mut self) {
        self.host += 1;
        self.edge.take_address(&self.net, self.host);
    }
}

/// A process that is part of the network, killed when dropped.
#[derive(Debug)]
pub struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
