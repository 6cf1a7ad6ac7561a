//! The first month of a public test network, with default parameters. Each person has a machine of
//! their own, and all machines share one stepped clock. Two laptops behind NAT host most of the
//! agents, and are off every night.
//!
//! After each step, a remote task and a payment must succeed within a minute. Most of the test's
//! time passes in [`Month::advance`], because a running node follows a step of its clock only after
//! 30 s.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_api::status::SolePower;
use mesh30k_api::validators::ValidatorRow;
use mesh30k_client::ApiClient;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::types::{NodeId, PERIOD_MS, ProposalId};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::clock::FakeClock;
use mesh30k_tests::internet::{Internet, Machine, Router};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_since, wait_until};
use rustix::process::Signal;

use super::{Person, READY, operator_keys};

/// The time from a step until a task and a payment have succeeded.
const STEP_MAX: Duration = Duration::from_secs(60);
const MINUTE_S: i64 = 60;
const HOUR_S: i64 = 3_600;
/// A night is one step of the clock, and takes nearly the whole day. A host that misses a whole day
/// would not count.
const NIGHT_S: i64 = 24 * HOUR_S - 10 * MINUTE_S;
const LAPTOP_AGENTS: u32 = 4;

/// Indexes into [`Month::sites`].
const FOUNDER: usize = 0;
const STAYER: usize = 1;
const LEAVER: usize = 2;
const SUCCESSOR: usize = 3;
const LAPTOPS: [usize; 2] = [4, 5];
const NEWCOMER: usize = 6;

/// A person's machine.
struct Site {
    node: Option<Background>,
    person: Person,
    machine: Machine,
}

impl Site {
    /// Returns the person, whose commands and requests now run on this machine.
    fn enter(&self) -> &Person {
        self.machine.enter();
        &self.person
    }

    fn start(&mut self, command: &str) {
        self.node = Some(self.enter().starts(command));
    }

    fn node(&self) -> &Background {
        self.node.as_ref().unwrap()
    }

    fn id(&self) -> NodeId {
        self.enter().client.status().unwrap().node.unwrap()
    }

    /// Sends a signal to the node, and waits until it has ended.
    fn stop(&mut self, signal: Signal) {
        let Some(node) = self.node.take() else { return };
        let pid = node.pid();
        node.signal(signal);
        node.ended();
        FakeClock::clean_up_after(pid);
    }

    /// Returns the commands for others that `network launch` has printed: the plain `join`, and
    /// those with a token.
    fn invitations(&self) -> Vec<String> {
        self.node().wait_for(READY);
        commands_in(&self.node().said(), "mesh30k join http")
    }

    #[track_caller]
    fn wait_for_seats(&self, what: &str, holds: impl Fn(&[ValidatorRow]) -> bool) {
        wait_until(what, OUTCOME_TIMEOUT, || {
            match self.enter().client.validators() {
                Ok(answer) if holds(&answer.validators) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}

/// Returns the commands in a program's output that begin with `words`. Each ends with its line or
/// with a backtick.
fn commands_in(output: &str, words: &str) -> Vec<String> {
    let commands = output
        .lines()
        .filter_map(|line| line[line.find(words)?..].split('`').next());
    commands
        .map(|command| command.trim_end().to_owned())
        .collect()
}

struct Month {
    sites: Vec<Site>,
    clock: FakeClock,
    offset_s: i64,
    day: u32,
    /// The command with which anyone can join.
    join: String,
    slowest: Duration,
    /// Holds the home directories and the backup. It is kept if the test fails.
    root: PathBuf,
    _internet: Internet,
}

impl Month {
    /// Sets up the machines, at 08:00 UTC.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap().keep();
        println!("the nodes' files are in {}", root.display());
        let clock = FakeClock::new(root.join("clock"));
        let offset_s = 32 * HOUR_S - i64::try_from(wall_ms() % PERIOD_MS / 1_000).unwrap();
        clock.set(offset_s);
        let mut internet = Internet::create();
        let mut sites = Vec::new();
        for (index, name) in ["ana", "ben", "cem", "dan", "eva", "fay", "gus"]
            .into_iter()
            .enumerate()
        {
            let is_server = index <= SUCCESSOR;
            let home = root.join(name);
            fs::create_dir(&home).unwrap();
            let shell = Shell::new(&home)
                .with("MESH30K_PASSPHRASE", "only this person knows it")
                .with("MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY", "false");
            let flags = format!("--agents {}", if is_server { 1 } else { LAPTOP_AGENTS });
            let person = Person {
                shell: clock.apply_to(shell),
                client: ApiClient::new("127.0.0.1:7400"),
                flags,
            };
            let machine = internet.machine(if is_server {
                None
            } else {
                Some(Router::PortRestricted)
            });
            sites.push(Site {
                node: None,
                person,
                machine,
            });
        }
        Self {
            sites,
            clock,
            offset_s,
            day: 1,
            join: String::new(),
            slowest: Duration::ZERO,
            root,
            _internet: internet,
        }
    }

    /// Performs a step. Then `user` runs a task on another machine, and pays. Failed commands are
    /// repeated.
    #[track_caller]
    fn step<T>(&mut self, what: &str, user: usize, action: impl FnOnce(&mut Self) -> T) -> T {
        let result = action(self);
        let began = Stopwatch::start();
        let what = format!("day {}, {what}", self.day);
        self.wait_for_block();
        let person = self.sites[user].enter();
        let payee = if user == FOUNDER { "node:2" } else { "node:1" };
        // The text differs each time, so that no cached result can answer.
        let task = format!(
            "run builtin:toolbox --remote --timeout 45s --text {} -- upper",
            wall_ms()
        );
        for command in [task, format!("wallet send 0.001 {payee}")] {
            wait_since(began, &format!("{what}: {command}"), STEP_MAX, || {
                let output = person.shell.run(&command.split(' ').collect::<Vec<_>>());
                if output.code == Some(0) {
                    Ok(())
                } else {
                    Err(format!("{output:?}"))
                }
            });
        }
        let took = began.elapsed();
        println!("{what}: {:.1} s", took.as_secs_f64());
        assert!(took <= STEP_MAX, "{what} took {took:?}");
        self.slowest = self.slowest.max(took);
        result
    }

    /// Steps all clocks, and waits until the chain has followed.
    fn advance(&mut self, seconds: i64) {
        self.offset_s += seconds;
        self.clock.set(self.offset_s);
        self.wait_for_block();
    }

    /// Waits until every running node has a final block with the current time.
    #[track_caller]
    fn wait_for_block(&self) {
        let recent_ms = wall_ms().saturating_add_signed((self.offset_s - 20) * 1_000);
        for site in self.sites.iter().filter(|site| site.node.is_some()) {
            let what = format!(
                "day {}: {} has a new block",
                self.day,
                site.person.shell.home().display()
            );
            wait_until(&what, STEP_MAX, || match site.enter().client.status() {
                Ok(status) if status.final_time.0 >= recent_ms => Ok(()),
                other => Err(format!("{other:?}")),
            });
        }
    }

    /// Lets the voting period and the timelock of the open proposals pass.
    fn pass_vote(&mut self) {
        self.advance(10 * MINUTE_S);
        self.advance(MINUTE_S);
    }

    /// Lets the days and nights pass until the morning of `day`.
    fn live_until(&mut self, day: u32) {
        while self.day < day {
            self.step("the laptops are off", STAYER, |month| {
                month.sites[LAPTOPS[0]].stop(Signal::INT);
                month.sites[LAPTOPS[1]].stop(Signal::KILL);
                month.advance(NIGHT_S);
            });
            self.day += 1;
            self.step(
                "the laptops are on",
                LAPTOPS[self.day as usize % 2],
                |month| {
                    for laptop in LAPTOPS {
                        month.sites[laptop].start("mesh30k join");
                    }
                },
            );
        }
    }

    /// Starts each server with a token, and lets the founder's vote for it pass.
    fn add_validators(&mut self, servers: &[usize], invitations: &[String]) {
        for (server, command) in servers.iter().zip(invitations) {
            self.sites[*server].start(command);
        }
        for server in servers {
            self.sites[*server].node().wait_for("applied for a seat");
            let vote = format!("Voted for node {} ", self.sites[*server].id());
            wait_until("the founder's node votes", OUTCOME_TIMEOUT, || {
                let said = unwrapped(&self.sites[FOUNDER].node().said());
                if said.contains(&vote) {
                    Ok(())
                } else {
                    Err(said)
                }
            });
        }
        self.pass_vote();
        self.sites[FOUNDER].wait_for_seats("there are three validators", |seats| seats.len() == 3);
    }

    fn lose_and_restore_founders_disk(&mut self) {
        let id = self.sites[FOUNDER].id();
        let key_of = |seats: &[ValidatorRow]| {
            seats
                .iter()
                .find(|seat| seat.node == id)
                .map(|seat| seat.validator_key)
        };
        let lost_key = key_of(
            &self.sites[STAYER]
                .enter()
                .client
                .validators()
                .unwrap()
                .validators,
        );
        self.step("the founder's disk is lost", LAPTOPS[0], |month| {
            let founder = &mut month.sites[FOUNDER];
            founder.stop(Signal::KILL);
            let home = founder.person.shell.home();
            fs::rename(home, home.with_extension("lost")).unwrap();
            fs::create_dir(home).unwrap();
        });
        self.live_until(self.day + 1);
        self.step(
            "the founder restores the backup of day 1",
            FOUNDER,
            |month| {
                let founder = &mut month.sites[FOUNDER];
                let restored = founder
                    .enter()
                    .shell
                    .run_ok("node restore ../node.backup --keep all");
                founder.start(&commands_in(&restored, "mesh30k join")[0]);
            },
        );
        self.sites[STAYER].wait_for_seats("the founder's seat has a new key", |seats| {
            key_of(seats).is_some_and(|key| Some(key) != lost_key)
        });
    }

    fn change_founders_address(&mut self) {
        self.step("the founder's address changes", LAPTOPS[0], |month| {
            month.sites[FOUNDER].machine.reconnect()
        });
        self.step(
            "the founder launches at the new address",
            FOUNDER,
            |month| {
                let founder = &mut month.sites[FOUNDER];
                let address = founder.machine.ip();
                let advice = unwrapped(&founder.enter().shell.run(&["doctor"]).stdout);
                let named = commands_in(&advice, "mesh30k network launch");
                founder.stop(Signal::INT);
                founder.start(&named.first().expect(&advice).replace("ADDRESS", &address));
            },
        );
        self.join = self.sites[FOUNDER].invitations().remove(0);
        assert!(
            self.join.contains(&self.sites[FOUNDER].machine.ip()),
            "{}",
            self.join
        );
    }

    /// Follows the guide's steps 2 to 4 of the handover.
    fn hand_over(&mut self) {
        let keys =
            operator_keys([STAYER, SUCCESSOR, LAPTOPS[0]].map(|index| &self.sites[index].person));
        let last: ProposalId = self.sites[FOUNDER]
            .enter()
            .follows("gov propose operators", &keys)
            .unwrap();
        self.pass_vote();
        let founder = self.sites[FOUNDER].enter();
        wait_until(
            "the last proposal is executed",
            OUTCOME_TIMEOUT,
            || match founder.client.proposal(last) {
                Ok(detail) if detail.row.status == ProposalStatus::Executed => Ok(()),
                other => Err(format!("{other:?}")),
            },
        );
        founder.sees_powers(&[SolePower::Votes]);
        founder.follows("wallet send 50000000", &keys);
        self.sites[STAYER].enter().sees_powers(&[]);
    }
}

impl Drop for Month {
    fn drop(&mut self) {
        for node in self.sites.iter_mut().filter_map(|site| site.node.take()) {
            let pid = node.pid();
            drop(node);
            FakeClock::clean_up_after(pid);
        }
        if !std::thread::panicking() {
            fs::remove_dir_all(&self.root).unwrap();
        }
    }
}

#[test]
#[ignore = "takes half an hour, and needs root: make soak"]
fn test_network_survives_its_first_month() {
    let mut month = Month::new();
    let invitations = month.step("launch", LAPTOPS[0], |month| {
        let founder = &mut month.sites[FOUNDER];
        founder.start(&format!(
            "mesh30k network launch harbour --address {}",
            founder.machine.ip()
        ));
        let invitations = founder.invitations();
        founder
            .enter()
            .shell
            .run_ok("node backup --out ../node.backup");
        for laptop in LAPTOPS {
            month.sites[laptop].start(&invitations[0]);
        }
        for laptop in LAPTOPS {
            month.sites[laptop].node().wait_for(READY);
        }
        invitations
    });
    month.step("two validators join", LAPTOPS[1], |month| {
        month.add_validators(&[STAYER, LEAVER], &invitations[1..])
    });

    // A host counts only after some days of service, and a day here is too short for the voters to
    // attest it.
    for day in 2..=6 {
        month.live_until(day);
        month.advance(2 * MINUTE_S);
    }
    // Otherwise the nights would prove nothing.
    wait_until(
        "the laptops count for the operating mode",
        OUTCOME_TIMEOUT,
        || {
            let health = month.sites[STAYER].enter().client.status().unwrap().health;
            if health.counted >= 2 * LAPTOP_AGENTS {
                Ok(())
            } else {
                Err(format!("{health:?}"))
            }
        },
    );

    month.live_until(8);
    month.lose_and_restore_founders_disk();

    month.live_until(14);
    month.change_founders_address();

    month.live_until(19);
    month.step("a validator leaves", LAPTOPS[0], |month| {
        let leaver = &mut month.sites[LEAVER];
        assert!(
            unwrapped(&leaver.enter().shell.run_ok("node leave --yes")).contains("safe to stop")
        );
        leaver.stop(Signal::INT);
    });

    month.live_until(22);
    month.step("another validator joins", LAPTOPS[1], |month| {
        let launched = month.sites[FOUNDER]
            .enter()
            .shell
            .run_ok("network launch harbour");
        month.add_validators(
            &[SUCCESSOR],
            &commands_in(&launched, "mesh30k join http")[1..],
        );
    });

    month.live_until(25);
    month.step("the founder hands over", LAPTOPS[0], Month::hand_over);

    month.live_until(32);
    month.step("a newcomer joins", NEWCOMER, |month| {
        month.sites[NEWCOMER].start(&month.join)
    });
    println!("the slowest step took {:.1} s", month.slowest.as_secs_f64());
}
