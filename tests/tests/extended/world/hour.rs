//! An hour across the world: people use a mesh whose validators are on different continents.
//!
//! No command is retried. A failed step does not end the test, which lists all failures at its end
//! and then keeps the logs. `SOAK_MINUTES` sets the length, but each step runs at least once.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::thread;
use std::time::Duration;

use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::in_parallel;
use mesh30k_ledger::types::{SectorId, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::internet::{Internet, Link, Router};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, pause, wait_until};
use parking_lot::Mutex;
use rustix::process::Signal;

use super::observer::{Group, Observer};
use super::{Site, TRANSFER_TIMEOUT, init, launch};

const MINUTES_DEFAULT: u64 = 60;
/// The time from a leader's end until it is replaced, and a write and a task have succeeded.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// A third of the one-way delay to the ship, so a program that acts on arrival exceeds it.
const SPREAD_MAX_MS: u64 = 100;
const ANSWER_TOKENS: usize = 200;

/// A private mesh has the first three.
const SERVERS: [(&str, &str); 4] = [
    ("virginia", "us-east-1"),
    ("frankfurt", "eu-central-1"),
    ("tokyo", "ap-northeast-1"),
    ("sao-paulo", "sa-east-1"),
];
const WIFI: Link = Link {
    region: Some("eu-central-1"),
    round_trip_ms: 4,
    jitter_ms: 40,
    loss_percent: 1,
    uplink_mbit: Some(5),
};
const SATELLITE: Link = Link {
    region: None,
    round_trip_ms: 600,
    jitter_ms: 0,
    loss_percent: 0,
    uplink_mbit: None,
};

type Step = (&'static str, fn(&World));

const STEPS: [Step; 9] = [
    ("run jobs", World::run_jobs),
    ("write", World::write_everywhere),
    ("vote", World::vote),
    ("stream an answer", World::stream_answer),
    ("act at T", World::act_at_t),
    ("freeze", World::freeze),
    ("move 100 MB", World::move_files),
    ("kill the ledger's leader", |world| {
        world.stop_leader(Group::Ledger, Signal::KILL)
    }),
    ("stop the sector's leader", |world| {
        world.stop_leader(Group::Sector(SectorId(0)), Signal::INT)
    }),
];
/// Coprime to the number of steps, so that each step gets its turn after a pause.
const STEPS_PER_PAUSE: usize = 4;
const PAUSES_MINUTES: [u64; 4] = [1, 1, 2, 6];

#[derive(Clone, Copy, Debug)]
enum Network {
    Private,
    Launched,
}

#[test]
#[ignore = "takes SOAK_MINUTES, by default an hour: make soak"]
fn private_mesh_works_across_the_world() {
    soak(Network::Private, &SERVERS[..3]);
}

#[test]
#[ignore = "takes SOAK_MINUTES, by default an hour: make soak"]
fn launched_network_works_across_the_world() {
    soak(Network::Launched, &SERVERS);
}

fn soak(network: Network, servers: &[(&'static str, &'static str)]) {
    let minutes =
        std::env::var("SOAK_MINUTES").map_or(MINUTES_DEFAULT, |minutes| minutes.parse().unwrap());
    let root = tempfile::tempdir().unwrap().keep();
    println!("{network:?}: the logs are in {}", root.display());

    let mut internet = Internet::create();
    let (sites, links) = place_sites(&mut internet, &root, servers);
    let _emulator = internet.emulate(&links);
    let world = World {
        network,
        sites,
        observer: Mutex::default(),
        failures: Mutex::default(),
    };

    let began = Stopwatch::start();
    let (validators, laptops) = world.sites.split_at(servers.len());
    match network {
        Network::Private => init(validators, laptops),
        Network::Launched => launch(validators, laptops),
    }
    let _model_server = world.attach_agents();
    world.log(&format!("join: {:.1?}", began.elapsed()));
    world.inspect("join");

    let mut pauses = PAUSES_MINUTES.into_iter().cycle();
    for (count, (name, step)) in (1..).zip(STEPS.into_iter().cycle()) {
        world.perform(name, || step(&world));
        if count >= STEPS.len() && began.elapsed().as_secs() >= 60 * minutes {
            break;
        }
        if count % STEPS_PER_PAUSE == 0 {
            world.perform("idle", || {
                pause(Duration::from_secs(60 * pauses.next().unwrap()))
            });
        }
    }

    let failures = world.failures.lock().join("\n");
    assert!(
        failures.is_empty(),
        "the logs are in {}\n{failures}",
        root.display()
    );
    drop(world);
    // An agent's program may still be writing.
    let _ = fs::remove_dir_all(root);
}

fn place_sites(
    internet: &mut Internet,
    root: &Path,
    servers: &[(&'static str, &'static str)],
) -> (Vec<Site>, Vec<Link>) {
    let servers = servers.iter().map(|&(name, region)| {
        let link = Link {
            region: Some(region),
            uplink_mbit: Some(50),
            ..Link::default()
        };
        (name, None, link)
    });
    let laptops = [
        ("cafe", Some(Router::PortRestricted), WIFI),
        ("ship", None, SATELLITE),
    ];

    servers
        .chain(laptops)
        .map(|(name, router, link)| (Site::new(root, name, internet.machine(router)), link))
        .unzip()
}

struct World {
    network: Network,
    sites: Vec<Site>,
    observer: Mutex<Observer>,
    failures: Mutex<Vec<String>>,
}

/// The bookkeeping.
impl World {
    fn site(&self, name: &str) -> &Site {
        self.sites.iter().find(|site| site.name == name).unwrap()
    }

    fn laptops(&self) -> [&Site; 2] {
        ["cafe", "ship"].map(|name| self.site(name))
    }

    fn log(&self, text: &str) {
        println!("{} {:?}: {text}", TimeMs(wall_ms()), self.network);
    }

    fn fail(&self, text: &str) {
        self.log(&format!("FAILED: {text}"));
        self.failures
            .lock()
            .push(format!("{}: {text}", TimeMs(wall_ms())));
    }

    /// Records a panic of `action` as a failure.
    fn attempt(&self, name: &str, action: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(action)) {
            let message = panic.downcast_ref().map_or("see above", String::as_str);
            self.fail(&format!("{name}: {message}"));
        }
    }

    fn perform(&self, name: &str, step: impl FnOnce()) {
        let began = Stopwatch::start();
        self.attempt(name, step);
        self.log(&format!("{name}: {:.1?}", began.elapsed()));
        self.inspect(name);
    }

    fn inspect(&self, step: &str) {
        for site in self.sites.iter().filter(|site| site.node.lock().is_some()) {
            let context = format!("{} after `{step}`", site.name);
            self.attempt(&context, || {
                for violation in self.observer.lock().inspect(site) {
                    self.fail(&format!("{context}: {violation}"));
                }
            });
        }
    }
}

/// The steps.
impl World {
    fn attach_agents(&self) -> StandIn {
        in_parallel(&self.sites, |site| {
            let log = site.shell.home().join("acted");
            site.run(&format!(
                "agent attach lamp --allow anyone --save --on-event -- sh -c 'date +%s%3N >>{}'",
                log.display()
            ))
        });

        let host = self.site("tokyo");
        host.machine.enter();
        let server = StandIn::start(
            &host.shell,
            &format!("--model tiny --rate 20 --tokens {ANSWER_TOKENS}"),
        );
        host.run(&format!(
            "agent attach --save --no-trial --model tiny --server {}",
            server.url
        ));
        for laptop in self.laptops() {
            wait_for_servers(&laptop.api(), "tiny", 1);
        }
        server
    }

    /// Each machine works for the previous one, so the laptops also work with each other.
    fn run_jobs(&self) {
        let pairs: Vec<_> = self
            .sites
            .iter()
            .zip(self.sites.iter().cycle().skip(1))
            .collect();
        in_parallel(&pairs, |(requester, host)| {
            self.attempt("run a job", || run_job(requester, host))
        });

        if matches!(self.network, Network::Private) {
            let output = self.site("ship").run("run --all --together -- echo hello");
            assert_eq!(
                output.matches("hello").count(),
                self.sites.len(),
                "{output}"
            );
        }
    }

    /// Pays, or changes the ledger in another way if the mesh has no money.
    fn write(&self, site: &Site) {
        match self.network {
            Network::Private => propose(site),
            Network::Launched => site.run("wallet send 0.001 node:1"),
        };
    }

    fn write_everywhere(&self) {
        in_parallel(&self.sites[1..], |site| {
            self.attempt("write", || self.write(site))
        });
    }

    fn vote(&self) {
        let id = propose(self.site("ship"));

        // A majority ends the vote early, so no more sites take part.
        for site in ["ship", "cafe", "virginia"].map(|name| self.site(name)) {
            wait_until("the proposal arrives", OUTAGE_MAX, || {
                let proposal = site.api().proposal(id.parse().unwrap());
                proposal.map_err(|error| format!("{}: {error}", site.name))
            });
            site.run(&format!("gov vote {id} yes"));
        }
    }

    fn stream_answer(&self) {
        let tokens: Vec<_> = (0..ANSWER_TOKENS)
            .map(|index| format!("w{index}"))
            .collect();
        let answer = tokens.join(" ");
        in_parallel(&self.laptops(), |laptop| {
            let chat = laptop.spawn("exec mesh30k chat --model tiny --text hello");
            chat.wait_for("w0");
            assert!(
                !chat.said().contains(&answer),
                "{}: the answer was not streamed",
                laptop.name
            );

            let output = chat.ended();
            assert!(
                output.code == Some(0) && output.stdout.trim() == answer,
                "{}: {output:?}",
                laptop.name
            );
        });
    }

    fn act_at_t(&self) {
        let logs: Vec<_> = self
            .sites
            .iter()
            .map(|site| site.shell.home().join("acted"))
            .collect();
        for log in &logs {
            fs::write(log, "").unwrap();
        }
        self.site("virginia")
            .run("event cascade --to lamp --min 100%");

        let times_ms: Vec<u64> = logs
            .iter()
            .map(|log| {
                fs::read_to_string(log)
                    .unwrap()
                    .trim()
                    .parse()
                    .expect("each lamp acts once")
            })
            .collect();
        let spread_ms = times_ms.iter().max().unwrap() - times_ms.iter().min().unwrap();
        self.log(&format!("the lamps acted within {spread_ms} ms"));
        assert!(
            spread_ms <= SPREAD_MAX_MS,
            "the lamps acted at {times_ms:?}"
        );
    }

    fn freeze(&self) {
        for (command, freezes) in [("freeze", 1), ("thaw", 0)] {
            self.attempt(command, || {
                self.site("virginia")
                    .run(&format!("{command} --reason drill"));
                in_parallel(&self.sites, |site| {
                    wait_until(site.name, OUTAGE_MAX, || {
                        match site.api().status().unwrap().freezes {
                            active if active.len() == freezes => Ok(()),
                            active => Err(format!("{active:?}")),
                        }
                    });
                });
            });
        }
    }

    /// Fills the cafe's uplink and the ship's downlink. Both laptops keep working meanwhile.
    fn move_files(&self) {
        in_parallel(&[["cafe", "frankfurt"], ["virginia", "ship"]], |names| {
            let [sender, receiver] = names.map(|name| self.site(name));
            let download = format!(
                "mesh30k {} >received; cmp received ../{}/sent",
                sender.share(100),
                sender.name
            );

            thread::scope(|scope| {
                scope.spawn(|| {
                    // Let TCP fill the queues.
                    pause(Duration::from_secs(10));
                    self.attempt("work beside a download", || {
                        run_job(receiver, sender);
                        self.write(receiver);
                        run_job(sender, receiver);
                    });
                });
                let began = Stopwatch::start();
                receiver.script(&download, TRANSFER_TIMEOUT);
                self.log(&format!("{}: {:.1?}", names.join(" to "), began.elapsed()));
            });
        });
    }

    fn stop_leader(&self, group: Group, signal: Signal) {
        let id = self.observer.lock().leader(group);
        let leader = self.sites.iter().find(|site| site.id() == id).unwrap();
        let host = self.sites.iter().find(|site| site.id() != id).unwrap();
        let user = self.site("cafe");

        self.observer.lock().expect_departure(id);
        let node = leader.node.lock().take().unwrap();
        node.signal(signal);
        let stopped = Stopwatch::start();
        let services: [(&str, &(dyn Fn() + Sync)); 3] = [
            ("a write", &|| self.write(user)),
            ("a task", &|| run_job(user, host)),
            ("new leaders", &|| self.wait_for_elections(host)),
        ];
        in_parallel(&services, |(name, service)| {
            self.attempt(name, service);
            let outage = stopped.elapsed();
            let result = format!("without {}: {name} after {outage:.1?}", leader.name);
            if outage <= OUTAGE_MAX {
                self.log(&result);
            } else {
                self.fail(&result);
            }
        });

        // The old leader's return must not cause a second election.
        self.attempt("exit", || drop(node.ended()));
        leader.start("join");
    }

    /// Waits for the expected elections, which also shows that the observer notices them.
    fn wait_for_elections(&self, witness: &Site) {
        wait_until("each group has a new term", OUTCOME_TIMEOUT, || {
            let mut observer = self.observer.lock();
            for violation in observer.elections(witness) {
                self.fail(&violation);
            }
            match observer.vacant().first() {
                None => Ok(()),
                Some(group) => Err(format!("{group:?}")),
            }
        });
    }
}

fn run_job(requester: &Site, host: &Site) {
    let command = format!(
        "run builtin:toolbox --rerun --host {} --text hello -- upper",
        host.id().0
    );
    assert_eq!(requester.run(&command), "HELLO");
}

/// Opens a proposal, and returns its id.
fn propose(site: &Site) -> String {
    let opened = site.run(&format!("gov propose text 'Meet at {}' --json", wall_ms()));
    serde_json::from_str::<TransactionRow>(&opened)
        .unwrap()
        .created
        .remove(0)
}
