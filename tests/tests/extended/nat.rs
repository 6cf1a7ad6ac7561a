//! NAT traversal: a public network is founded on separate machines with the documented commands,
//! and nodes join it from behind NAT routers.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_api::events::Recipient;
use mesh30k_api::mesh::MeshLayout;
use mesh30k_api::routes;
use mesh30k_api::status::{NatKind, Reachability, Status};
use mesh30k_arrival_core::event::{EventKind, Strategy};
use mesh30k_client::ApiClient;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_client::wallet::Wallet;
use mesh30k_home::keys::keystore::{Keystore, Passphrase};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::internet::{Internet, Machine, Router};
use mesh30k_tests::tasks::paid_cat;
use mesh30k_tests::wait::{Stopwatch, wait_closely, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

const API: &str = "http://127.0.0.1:7400";
const PASSPHRASE: &str = "only in this laboratory";
/// A generous timeout. The test prints the actual times, and only the soak test enforces limits on
/// them.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A participant's machine, with `mesh30k join` running in the background.
struct Site {
    node: Option<Background>,
    machine: Machine,
    shell: Shell,
}

impl Site {
    #[track_caller]
    fn run_ok(&self, command: &str) -> String {
        self.machine.enter();
        self.shell.run_ok(command)
    }

    fn join(&mut self, flags: &str) {
        self.machine.enter();
        let command = format!("join ../network.json --region KE {flags}");
        self.node = Some(
            self.shell
                .start(&command.split_whitespace().collect::<Vec<_>>()),
        );
    }

    fn node(&self) -> &Background {
        self.node.as_ref().unwrap()
    }

    fn api(&self) -> ApiClient {
        self.machine.enter();
        ApiClient::new(API)
    }

    #[track_caller]
    fn wait_for(&self, what: &str, holds: impl Fn(&Status) -> bool) -> Status {
        wait_until(what, TIMEOUT, || match self.api().status() {
            Ok(status) if holds(&status) => Ok(status),
            other => Err(format!("{other:?}\n{}", self.node().said())),
        })
    }

    fn id(&self) -> NodeId {
        self.wait_for("it is registered", |status| status.hosted_agents > 0)
            .node
            .unwrap()
    }

    fn agents(&self) -> Vec<AgentId> {
        let id = self.id();
        let layout: MeshLayout = wait_until("its layout", TIMEOUT, || {
            self.api()
                .get("/v1/mesh/layout")
                .map_err(|error| error.to_string())
        });
        let clusters = layout
            .sectors
            .into_iter()
            .flat_map(|sector| sector.clusters);
        let agents = clusters.flat_map(|cluster| cluster.agents.into_iter().zip(cluster.hosts));
        agents
            .filter_map(|(agent, host)| (host == id).then_some(agent))
            .collect()
    }
}

/// Four validators and two bootstrap nodes, none of which hosts agents. The operators use the first
/// three machines.
struct Network {
    servers: Vec<Site>,
    internet: Internet,
    /// The directory that holds the public files and all home directories.
    root: TempDir,
}

impl Network {
    fn found() -> Self {
        let mut network = Self {
            servers: Vec::new(),
            internet: Internet::create(),
            root: tempfile::tempdir().unwrap(),
        };
        let mut servers: Vec<Site> = (0..6).map(|_| network.site(None)).collect();
        servers[0].run_ok("network init harbour-1 --out ../network.json");
        for (n, site) in servers.iter().enumerate() {
            let at = format!("--dir node --address /ip4/{}/tcp/7430", site.machine.ip());
            site.run_ok(&match n {
                ..4 => format!("network introduce validator server-{n} {at} --region KE"),
                _ => format!("network introduce bootstrap server-{n} {at}"),
            });
            site.run_ok(&format!("network add ../network.json server-{n}.json"));
            if n < 3 {
                site.run_ok("wallet key add operator");
                site.run_ok(&format!("network introduce operator operator-{n}"));
                site.run_ok(&format!("network add ../network.json operator-{n}.json"));
            }
        }
        for site in &servers[..2] {
            site.run_ok("network sign ../network.json");
        }
        for (n, site) in servers.iter_mut().enumerate() {
            site.join(if n < 4 {
                "--dir node --agents 0"
            } else {
                "--dir node --bootstrap-node"
            });
        }
        for site in &servers {
            site.node().wait_for("Joined in");
        }
        Self { servers, ..network }
    }

    fn site(&mut self, router: Option<Router>) -> Site {
        let machine = self.internet.machine(router);
        let home: PathBuf = self.root.path().join(machine.ip());
        fs::create_dir(&home).unwrap();
        let shell = Shell::new(&home)
            .with("MESH30K_PASSPHRASE", PASSPHRASE)
            .with("MESH30K_KEYS", "keys");
        Site {
            node: None,
            machine,
            shell,
        }
    }

    /// Returns the first operator's funded wallet, connected to the node at `site`.
    fn operator_at(&self, site: &Site) -> Wallet {
        let keys = Keystore::new(self.servers[0].shell.home().join("keys"));
        let key = keys
            .unlock(
                &"operator".parse().unwrap(),
                &Passphrase::new(PASSPHRASE.to_owned()).unwrap(),
            )
            .unwrap();
        Wallet::open(site.api(), SecretKey::from_seed(*key.seed())).unwrap()
    }

    /// Adds a node behind NAT. Returns the node and the time from `mesh30k join` until it completed
    /// its first event and task.
    fn home(&mut self, router: Router) -> (Site, Duration) {
        let mut home = self.site(Some(router));
        let began = Stopwatch::start();
        home.join("--agents 2");
        home.node().wait_for("Joined in");
        let took = self.useful(&home, began, &format!("joining behind {router:?}"));
        (home, took)
    }

    /// Waits until the node's agents have answered an event and one of them has been paid for a
    /// task. Returns the time elapsed on `since`.
    fn useful(&self, home: &Site, since: Stopwatch, after: &str) -> Duration {
        let host = home.id();
        let agents = home.agents();
        let operator = self.operator_at(&self.servers[0]);
        // Built-in workers take no actions. A question travels through the same tree.
        let order = EventRequest {
            kind: EventKind::Ask,
            payload: b"state".to_vec(),
            to: agents.iter().copied().map(Recipient::Id).collect(),
            ..EventRequest::cascade(Strategy::Hold)
        };
        let remaining = TIMEOUT.saturating_sub(since.elapsed());
        wait_closely(&format!("useful after {after}"), remaining, || {
            let (_, report) =
                events::run(&operator, &order, TIMEOUT).map_err(|error| error.to_string())?;
            if report.acted != agents.len() as u64 || report.hedged > 0 {
                return Err(format!("{report:?}\n{}", home.node().said()));
            }
            paid_cat(&operator, &[host], b"hello")
        });
        eprintln!("useful {:.1?} after {after}", since.elapsed());
        since.elapsed()
    }

    fn changes_address(&self, home: &mut Site) -> Duration {
        home.machine.reconnect();
        self.useful(home, Stopwatch::start(), "a change of address")
    }

    /// Suspends the node until its peers drop it and `at_least` has passed, then resumes it.
    /// Returns the time until it completes an event and a task again.
    fn sleeps(&self, home: &mut Site, at_least: Duration) -> Duration {
        let asleep = Stopwatch::start();
        let peers = self.servers[0].api().status().unwrap().peers;
        home.node().signal(Signal::STOP);
        home.machine.unplug();
        self.servers[0].wait_for("it is given up", |status| status.peers < peers);
        std::thread::sleep(at_least.saturating_sub(asleep.elapsed()));
        home.machine.reconnect();
        home.node().signal(Signal::CONT);
        self.useful(
            home,
            Stopwatch::start(),
            &format!("{:.0?} of sleep", asleep.elapsed()),
        )
    }
}

#[test]
fn nodes_behind_nat_join_work_and_reconnect() {
    let mut network = Network::found();
    let [mut restricted, mut symmetric, open] =
        [Router::PortRestricted, Router::Symmetric, Router::FullCone]
            .map(|router| network.home(router).0);
    for (home, nat) in [
        (&restricted, NatKind::Cone),
        (&symmetric, NatKind::Symmetric),
    ] {
        let status = home.wait_for("its router", |it| {
            (it.reachability, it.nat) == (Reachability::Relayed, Some(nat))
        });
        assert_eq!(status.replay, "", "nothing is imitated");
        let id = status.node;
        let tree = home.api().call(routes::MESH_TREE).unwrap();
        let sector = &tree.sectors[0];
        let leads = sector
            .clusters
            .iter()
            .any(|cluster| cluster.lead == id || cluster.deputy == id);
        assert!(!leads && !sector.voters.contains(&id.unwrap()), "{tree:?}");
    }
    open.wait_for("it is dialled", |status| {
        status.reachability == Reachability::Direct
    });
    eprintln!(
        "{}\n{}",
        symmetric.node().said(),
        symmetric.run_ok("doctor")
    );

    let host = symmetric.id();
    paid_cat(
        &network.operator_at(&restricted),
        &[host],
        &vec![7; 2 << 20],
    )
    .expect("a task from home to home");
    network.changes_address(&mut symmetric);
    network.sleeps(&mut restricted, Duration::ZERO);

    for (order, freezes) in [("freeze", 1), ("thaw", 0)] {
        network.servers[1].run_ok(&format!("{order} --reason drill --offline ../{order}.json"));
        for server in &network.servers[1..=2] {
            server.run_ok(&format!("wallet tx sign ../{order}.json --yes"));
        }
        network.servers[2].run_ok(&format!("wallet tx submit ../{order}.json"));
        symmetric.wait_for(order, |status| status.freezes.len() == freezes);
    }
}

#[test]
#[ignore = "checks timings and sleeps for ten minutes: make soak"]
fn join_and_reconnect_times_meet_slo() {
    let mut network = Network::found();
    let median = |mut times: Vec<Duration>| *times.select_nth_unstable(2).1;
    let mut homes = Vec::new();
    for router in [Router::PortRestricted, Router::Symmetric] {
        let (joined, times): (Vec<_>, Vec<_>) = (0..5).map(|_| network.home(router)).unzip();
        assert!(median(times) <= Duration::from_secs(30), "{router:?}");
        homes.extend(joined);
    }
    let back = Duration::from_secs(15);
    assert!(
        median(
            homes
                .iter_mut()
                .step_by(2)
                .map(|home| network.changes_address(home))
                .collect()
        ) <= back
    );
    assert!(network.sleeps(&mut homes[1], Duration::from_secs(600)) <= back);
}

#[test]
#[ignore = "needs miniupnpd and network namespaces: make soak"]
fn port_is_mapped_unless_disabled() {
    let mut network = Network::found();
    for (flags, reached) in [
        ("", Reachability::Direct),
        ("--set p2p.port_mapping=false", Reachability::Relayed),
    ] {
        let mut home = network.site(Some(Router::PortRestricted));
        // Grant a different port from the one that the node requests.
        let _daemon = home.machine.grant_port(7431, home.shell.home());
        home.join(&format!("--agents 2 {flags}"));
        home.wait_for(&format!("it is reached: {reached:?}"), |status| {
            status.reachability == reached
        });
        network.useful(&home, Stopwatch::start(), "the dial back");
    }
}
