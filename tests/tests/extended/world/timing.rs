//! Measurements over distant links, side by side with plain TCP and etcd. Each prints its rows for
//! docs/reference/measurements.md. `RUNS` sets the number of samples for a median.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_home::keys::identity::read_account_key;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{AccountId, Uftns};
use mesh30k_tests::chain::Chain;
use mesh30k_tests::cli::Background;
use mesh30k_tests::internet::{Emulator, Internet, Link, Machine, Router};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, pause, wait_closely, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{COMMAND_TIMEOUT, Site, TRANSFER_TIMEOUT, init, launch};

const RUNS_DEFAULT: usize = 3;
const SHARE_OF_TCP_MIN: f64 = 0.8;
const SLOWDOWN_BESIDE_DOWNLOAD_MAX: f64 = 2.0;
const TIMES_ETCD_MAX: f64 = 2.5;
const PARTS: u32 = 1_000;
const SLOWDOWN_OF_DISTANT_PARTS_MAX: f64 = 1.3;
const ROUND_TRIPS_PER_RUN_MAX: f64 = 2.5;
const ROUND_TRIPS_PER_EDIT_MAX: f64 = 4.0;
const ECHO_OVERHEAD_MS_MAX: f64 = 20.0;
const TRANSACTIONS_MAX: usize = 100;
/// Longer than a leader's lease and the block interval.
const PAUSE: Duration = Duration::from_secs(3);
/// The time in which a download fills the queues.
const RAMP_UP: Duration = Duration::from_secs(8);

const JITTERY: Link = link(60, 40);
/// Two such sites are 140 to 160 ms apart.
const DISTANT: Link = link(70, 10);

const fn link(round_trip_ms: u32, jitter_ms: u32) -> Link {
    Link {
        region: None,
        round_trip_ms,
        jitter_ms,
        loss_percent: 0,
        uplink_mbit: Some(50),
    }
}

fn median(sample: impl FnMut() -> f64) -> f64 {
    let runs = std::env::var("RUNS").map_or(RUNS_DEFAULT, |runs| runs.parse().unwrap());
    let mut samples: Vec<f64> = std::iter::repeat_with(sample).take(runs).collect();
    samples.sort_by(f64::total_cmp);
    samples[runs / 2]
}

fn seconds<T>(action: impl FnOnce() -> T) -> f64 {
    let began = Stopwatch::start();
    action();
    began.elapsed().as_secs_f64()
}

/// Times a command in its shell, because the harness notices an exit up to 25 ms late.
fn command_seconds(site: &Site, arguments: &str) -> f64 {
    let script = format!(
        "began=$(date +%s%N); mesh30k {arguments} >/dev/null; echo $(($(date +%s%N) - began))"
    );
    site.script(&script, TRANSFER_TIMEOUT)
        .parse::<f64>()
        .unwrap()
        / 1e9
}

/// Opens a TCP connection, on which `from` sends until the returned end is dropped.
fn plain_stream(from: &Machine, to: &Machine) -> TcpStream {
    to.enter();
    let listener = TcpListener::bind((to.ip(), 0)).unwrap();
    from.enter();
    let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    thread::spawn(move || while sender.write_all(&[0; 1 << 16]).is_ok() {});
    listener.accept().unwrap().0
}

fn plain_mbit(from: &Machine, to: &Machine, megabytes: u64) -> f64 {
    let took_s = seconds(|| {
        let mut file = plain_stream(from, to).take(megabytes * 1_000_000);
        io::copy(&mut file, &mut io::sink()).unwrap()
    });
    8.0 * megabytes as f64 / took_s
}

#[test]
#[ignore = "checks timings: make soak"]
fn emulator_keeps_its_round_trip_rate_and_loss() {
    let mut internet = Internet::create();
    let [virginia, frankfurt] =
        [Some(Router::Symmetric), None].map(|router| internet.machine(router));
    let mut links = ["us-east-1", "eu-central-1"].map(|region| Link {
        region: Some(region),
        ..link(0, 0)
    });
    let emulator = internet.emulate(&links);

    // A handshake takes one and a half round trips.
    let round_trip_ms = median(|| seconds(|| plain_stream(&virginia, &frankfurt))) * 1e3 / 1.5;
    let clean_mbit = plain_mbit(&virginia, &frankfurt, 100);
    links[0].loss_percent = 1;
    emulator.set(&links);
    let lossy_mbit = plain_mbit(&virginia, &frankfurt, 5);

    println!("{round_trip_ms:.1} ms, {clean_mbit:.1} Mbit/s, and {lossy_mbit:.1} Mbit/s with loss");
    assert!((90.0..105.0).contains(&round_trip_ms));
    assert!((40.0..50.0).contains(&clean_mbit));
    // The formula of Mathis et al. gives 1.5 Mbit/s.
    assert!((0.5..5.0).contains(&lossy_mbit));
}

/// A private mesh in which a laptop uses a distant host. Only the host's link is slow, so plain
/// TCP from the host to the public server meets the same conditions.
struct DistantHost {
    sites: [Site; 3],
    emulator: Emulator,
    _internet: Internet,
    _root: TempDir,
}

impl DistantHost {
    /// Puts the host and the laptop each behind such a router.
    fn start(router: Option<Router>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut internet = Internet::create();
        let sites = [("server", None), ("host", router), ("laptop", router)]
            .map(|(name, router)| Site::new(root.path(), name, internet.machine(router)));
        let emulator = internet.emulate(&[Link::default(), JITTERY]);
        init(&sites, &[]);

        let relayed = usize::from(router == Some(Router::Symmetric));
        wait_until(
            "the laptop has its path to the host",
            COMMAND_TIMEOUT,
            || {
                let paths = sites[2].api().status().unwrap().paths;
                if [paths.direct_members.len(), paths.relayed_members.len()]
                    == [2 - relayed, relayed]
                {
                    Ok(())
                } else {
                    Err(format!("{paths:?}"))
                }
            },
        );
        Self {
            sites,
            emulator,
            _internet: internet,
            _root: root,
        }
    }

    /// Returns the speed of a whole `blob get`, as a share of plain TCP's.
    fn share_of_tcp(&self, name: &str, link: Link, megabytes: u64) -> f64 {
        let [server, host, laptop] = &self.sites;
        self.emulator.set(&[Link::default(), link]);

        let ours =
            median(|| 8.0 * megabytes as f64 / command_seconds(laptop, &host.share(megabytes)));
        let plain = median(|| plain_mbit(&host.machine, &server.machine, megabytes));
        println!(
            "| {name} | {ours:.1} Mbit/s | {plain:.1} Mbit/s | {:.2} |",
            ours / plain
        );
        ours / plain
    }

    fn beside_plain_tcp(&self, measure: impl FnOnce() -> f64 + Send) -> f64 {
        let [server, host, _] = &self.sites;
        let mut stream = plain_stream(&host.machine, &server.machine);
        thread::scope(|scope| {
            let measurement = scope.spawn(|| {
                pause(RAMP_UP);
                measure()
            });
            while !measurement.is_finished() {
                stream.read_exact(&mut [0; 1 << 16]).unwrap();
            }
            measurement.join().unwrap()
        })
    }

    fn task_seconds(&self) -> f64 {
        median(|| command_seconds(&self.sites[2], "run --host host -- true"))
    }

    fn task_seconds_beside(&self, download: &str) -> f64 {
        let mut download = self.sites[2].spawn(&format!("exec {download} >/dev/null"));
        pause(RAMP_UP);
        let took_s = self.task_seconds();
        assert!(!download.has_ended(), "{}", download.said());
        took_s
    }
}

const PATHS: [(&str, Option<Router>); 3] = [
    ("direct", None),
    ("both behind NAT", Some(Router::PortRestricted)),
    ("through a relay", Some(Router::Symmetric)),
];

#[test]
#[ignore = "checks timings for 20 minutes: make soak"]
fn files_keep_up_with_tcp() {
    let mut shares = Vec::new();
    for (name, router) in PATHS {
        shares.push(DistantHost::start(router).share_of_tcp(
            &format!("60 to 100 ms, {name}"),
            JITTERY,
            100,
        ));
    }

    let mesh = DistantHost::start(None);
    for (least_ms, most_ms) in [(80, 80), (75, 85), (70, 90), (4, 44)] {
        let name = format!("{least_ms} to {most_ms} ms");
        shares.push(mesh.share_of_tcp(&name, link(least_ms, most_ms - least_ms), 100));
    }
    shares.push(mesh.beside_plain_tcp(|| {
        mesh.share_of_tcp("4 to 44 ms, beside other traffic", link(4, 40), 100)
    }));

    assert!(
        shares.iter().all(|share| *share >= SHARE_OF_TCP_MIN),
        "{shares:.2?}"
    );
}

#[test]
#[ignore = "checks timings for 6 minutes: make soak"]
fn files_keep_up_with_tcp_despite_loss() {
    let lossy = Link {
        loss_percent: 1,
        ..JITTERY
    };
    let share = DistantHost::start(None).share_of_tcp("60 to 100 ms, 1 % loss", lossy, 10);

    assert!(share >= SHARE_OF_TCP_MIN, "{share:.2}");
}

#[test]
#[ignore = "checks timings: make soak"]
fn downloads_do_not_hold_up_tasks() {
    const SERVE: &str = "exec mesh30k run --host host --port 8100 -- sh -c 'truncate -s 500M big; exec python3 -m http.server 8100'";
    const CURL: &str = "curl -sSf --noproxy '*' 127.0.0.1:8100/big";

    let mut slowdowns = Vec::new();
    for (name, router) in PATHS {
        let mesh = DistantHost::start(router);
        let [_, host, laptop] = &mesh.sites;
        let _job = laptop.spawn(SERVE);
        laptop.script(
            &format!("{CURL} --head --retry 60 --retry-delay 1 --retry-all-errors"),
            COMMAND_TIMEOUT,
        );
        let narrow = Link {
            uplink_mbit: Some(5),
            ..JITTERY
        };
        mesh.emulator.set(&[Link::default(), narrow]);

        let plain_s = mesh.beside_plain_tcp(|| mesh.task_seconds());
        let port_s = mesh.task_seconds_beside(CURL);
        let blob_s = mesh.task_seconds_beside(&format!("mesh30k {}", host.share(50)));
        println!("| {name} | {blob_s:.2} s | {port_s:.2} s | {plain_s:.2} s |");
        slowdowns.push(port_s.max(blob_s) / plain_s);
    }
    assert!(
        slowdowns
            .iter()
            .all(|slowdown| *slowdown <= SLOWDOWN_BESIDE_DOWNLOAD_MAX),
        "{slowdowns:.2?}"
    );
}

#[test]
#[ignore = "checks timings: make soak"]
fn free_tasks_need_few_round_trips() {
    const ROUND_TRIP_MS: u32 = 80;

    let mesh = DistantHost::start(None);
    let laptop = &mesh.sites[2];
    let without_and_with_delay = |command: &str| {
        [0, ROUND_TRIP_MS].map(|round_trip_ms| {
            let link = Link {
                round_trip_ms,
                ..Link::default()
            };
            mesh.emulator.set(&[Link::default(), link]);
            after_pause(|| command_seconds(laptop, command))
        })
    };
    println!("| time for | without delay | at {ROUND_TRIP_MS} ms | difference |");

    let [near_s, far_s] = without_and_with_delay("run --host host -- true");
    let round_trips = (far_s - near_s) * 1e3 / f64::from(ROUND_TRIP_MS);
    println!("| one `run` | {near_s:.3} s | {far_s:.3} s | {round_trips:.2} round trips |");

    let parts = format!("run --host host --array 1-{PARTS} -- true {{index}}");
    let [near_s, far_s] = without_and_with_delay(&parts);
    let slowdown = far_s / near_s;
    println!("| {PARTS} empty parts | {near_s:.2} s | {far_s:.2} s | {slowdown:.2} times |");

    assert!(round_trips <= ROUND_TRIPS_PER_RUN_MAX, "{round_trips:.2}");
    assert!(slowdown <= SLOWDOWN_OF_DISTANT_PARTS_MAX, "{slowdown:.2}");
}

#[test]
#[ignore = "checks timings: make soak"]
fn edited_project_needs_few_round_trips() {
    const ROUND_TRIP_MS: u32 = 80;
    const CREATE: &str =
        "mkdir project; cd project; for n in $(seq 5000); do seq $n $((n + 99)) >$n.txt; done
        git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm first";
    const EDIT_AND_RUN: &str = "cd project; date +%N >>1.txt; began=$(date +%s%N)
        mesh30k run --host host --project -- true; echo $(($(date +%s%N) - began))";

    let mesh = DistantHost::start(None);
    let laptop = &mesh.sites[2];
    let edit_seconds = || {
        laptop
            .script(EDIT_AND_RUN, TRANSFER_TIMEOUT)
            .parse::<f64>()
            .unwrap()
            / 1e9
    };
    laptop.script(CREATE, TRANSFER_TIMEOUT);
    edit_seconds();

    let [near_s, far_s] = [0, ROUND_TRIP_MS].map(|round_trip_ms| {
        let link = Link {
            round_trip_ms,
            ..Link::default()
        };
        mesh.emulator.set(&[Link::default(), link]);
        after_pause(edit_seconds)
    });
    let round_trips = (far_s - near_s) * 1e3 / f64::from(ROUND_TRIP_MS);
    println!(
        "| one edit in 5,000 files | {near_s:.3} s | {far_s:.3} s | {round_trips:.2} round trips |"
    );
    assert!(round_trips <= ROUND_TRIPS_PER_EDIT_MAX, "{round_trips:.2}");
}

#[test]
#[ignore = "checks timings: make soak"]
fn piped_line_returns_in_one_round_trip() {
    const ROUND_TRIP_MS: u32 = 80;
    /// Prints the microseconds that each line takes. The first also waits for the job's start.
    const ECHO: &str = r#"bash -c 'coproc mesh30k run --host host -- cat
        for n in $(seq 22); do
            sleep 0.3; began=${EPOCHREALTIME/[.,]}
            echo $n >&${COPROC[1]}; read -r line <&${COPROC[0]}; [ $line = $n ] || exit 1
            echo $((${EPOCHREALTIME/[.,]} - began))
        done; input=${COPROC[1]}; exec {input}>&-; wait'"#;

    let mesh = DistantHost::start(None);
    let link = Link {
        round_trip_ms: ROUND_TRIP_MS,
        ..Link::default()
    };
    mesh.emulator.set(&[Link::default(), link]);

    let printed = mesh.sites[2].script(ECHO, COMMAND_TIMEOUT);
    let lines = printed.lines().skip(1);
    let mut took_ms = Vec::from_iter(lines.map(|us| us.parse::<f64>().unwrap() / 1e3));
    took_ms.sort_by(f64::total_cmp);
    let median_ms = took_ms[took_ms.len() / 2];
    let slowest_ms = took_ms[took_ms.len() - 1];
    println!("| a piped line | median {median_ms:.1} ms | slowest {slowest_ms:.1} ms |");
    assert!(median_ms <= f64::from(ROUND_TRIP_MS) + ECHO_OVERHEAD_MS_MAX);
}

/// Reads the task as untyped JSON, so that it can also measure an older binary.
#[test]
#[ignore = "checks timings: make soak"]
fn paid_parts_share_transactions() {
    const TOOLBOX: &str = "run builtin:toolbox --rerun";

    let root = tempfile::tempdir().unwrap();
    let mut internet = Internet::create();
    let sites = ["ana", "ben", "cleo", "dev"]
        .map(|name| Site::new(root.path(), name, internet.machine(None)));
    let (validators, users) = sites.split_at(3);
    launch(validators, users);
    let user = &users[0];
    let count_transactions = || Chain::fetch(&user.api()).unwrap().places().len();

    // Every node compiles the module before the measurement.
    for host in validators {
        let id = host.id().0;
        user.run(&format!("{TOOLBOX} --verify always --host {id} -- true"));
    }
    pause(PAUSE);
    let transactions_before = count_transactions();

    let began = Stopwatch::start();
    let id = user.run(&format!(
        "{TOOLBOX} --remote --array 1-{PARTS} --detach -- true {{index}}"
    ));
    user.script(&format!("exec mesh30k task wait {id}"), TRANSFER_TIMEOUT);
    let task = wait_for_settlement(user, &id);
    let settled_s = began.elapsed().as_secs_f64();
    let transactions = count_transactions() - transactions_before;

    let done_ms = task["ended"].as_f64().unwrap() - task["created"].as_f64().unwrap();
    println!(
        "| {PARTS} paid parts, until done | {:.2} s |",
        done_ms / 1e3
    );
    println!("| the same, until settled | {settled_s:.2} s |");
    println!("| their transactions | {transactions} |");
    print_command_times(user);

    assert_eq!(task["bill"]["paid_parts"], PARTS, "{task}");
    assert!(transactions <= TRANSACTIONS_MAX, "{transactions}");
}

/// Returns the status of a task once it is settled.
fn wait_for_settlement(user: &Site, id: &str) -> Value {
    wait_closely("the task is settled", COMMAND_TIMEOUT, || {
        let shown = user.run(&format!("task show {id} --json"));
        let task = serde_json::from_str::<Value>(&shown).unwrap()["task"].take();
        if task["is_settled"] == true {
            Ok(task)
        } else {
            Err(task.to_string())
        }
    })
}

/// Also prints the headline figures: what a user of a launched network waits for.
#[test]
#[ignore = "checks timings, and needs etcd: make soak"]
fn write_after_a_pause_keeps_up_with_etcd() {
    let root = tempfile::tempdir().unwrap();
    let mut internet = Internet::create();
    let sites = ["ana", "ben", "cleo", "dev"]
        .map(|name| Site::new(root.path(), name, internet.machine(None)));
    let (validators, users) = sites.split_at(3);
    launch(validators, users);
    let _etcd = start_etcd(validators);

    println!("Without delay:");
    print_command_times(&users[0]);
    compare_writes(validators);

    println!("At 140 to 160 ms:");
    let _emulator = internet.emulate(&[DISTANT; 4]);
    print_command_times(&users[0]);
    let times_etcd = compare_writes(validators);
    assert!(times_etcd <= TIMES_ETCD_MAX, "{times_etcd:.2}");
}

/// Returns the median of samples that each follow a pause. A first sample warms the caches.
fn after_pause(sample: impl Fn() -> f64) -> f64 {
    sample();
    median(|| {
        pause(PAUSE);
        sample()
    })
}

fn print_command_times(user: &Site) {
    for (name, command) in [
        ("a payment", "wallet send 0.001 node:1"),
        (
            "a paid task",
            "run builtin:toolbox --rerun --host 2 -- true",
        ),
    ] {
        println!(
            "| {name} | {:.2} s |",
            after_pause(|| command_seconds(user, command))
        );
    }
}

/// Writes through the HTTP API of each system's leader. Returns our time, divided by etcd's.
fn compare_writes(validators: &[Site]) -> f64 {
    let founder = &validators[0];
    let key = read_account_key(
        &founder
            .shell
            .home()
            .join("data/mesh30k/harbour-testnet/keys/account.key"),
    );
    let id = founder.api().status().unwrap().leader.unwrap();
    let leader = validators.iter().find(|site| site.id() == id).unwrap();
    let wallet = Wallet::open(leader.api(), key.unwrap()).unwrap();
    let transfer = Operation::Transfer(Transfer {
        to: AccountId([7; 20]),
        amount: Uftns::ftns(1),
        memo: String::new(),
    });
    let ours_s =
        after_pause(|| seconds(|| wallet.execute(transfer.clone(), OUTCOME_TIMEOUT).unwrap()));

    let etcd = etcd_leader(validators);
    let put = json!({"key": "a2V5", "value": "dmFsdWU="});
    let etcd_s = after_pause(|| seconds(|| etcd.post::<_, Value>("/v3/kv/put", &put).unwrap()));

    println!(
        "| a write | {:.0} ms | etcd: {:.0} ms | {:.2} |",
        ours_s * 1e3,
        etcd_s * 1e3,
        ours_s / etcd_s
    );
    ours_s / etcd_s
}

fn start_etcd(sites: &[Site]) -> Vec<Background> {
    sites[0].script("etcd --version", COMMAND_TIMEOUT);
    let members: Vec<_> = sites
        .iter()
        .map(|site| format!("{}=http://{}:2380", site.name, site.machine.ip()))
        .collect();
    let cluster = members.join(",");

    let processes = sites.iter().map(|site| {
        site.spawn(&format!(
            "no_proxy='*' exec etcd --name {} --initial-cluster {cluster} --listen-peer-urls \
             http://0.0.0.0:2380 --initial-advertise-peer-urls http://{}:2380",
            site.name,
            site.machine.ip()
        ))
    });
    processes.collect()
}

/// Moves this thread to etcd's leader, and returns a client for its JSON gateway.
fn etcd_leader(sites: &[Site]) -> ApiClient {
    let mut candidates = sites.iter().cycle();
    wait_until("etcd has a leader", OUTCOME_TIMEOUT, || {
        candidates.next().unwrap().machine.enter();
        let client = ApiClient::new("http://127.0.0.1:2379").without_token();
        match client.post::<_, Value>("/v3/maintenance/status", &json!({})) {
            Ok(status) if status["leader"] == status["header"]["member_id"] => Ok(client),
            other => Err(format!("{other:?}")),
        }
    })
}
