//! Denial-of-service tests: adversarial peers without funds attack a mesh. It must keep working,
//! and its nodes' memory must stay bounded.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{EventRequest, run};
use mesh30k_ledger::operation::{
    Freeze as FreezeOperation, Operation, Thaw as ThawOperation, Transfer,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{Scope, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::Stopwatch;

/// The maximum memory growth of a node during one attack, in MiB.
const GROWTH_MAX_MIB: u64 = 64;
/// The memory that an accepted registration may take, in KiB. It adds 512 agents and a Raft group,
/// which take about 1 MiB.
const REGISTRATION_MAX_KIB: u64 = 1_536;
/// The time allowed for an operator command to be applied and recorded.
const ORDER_MAX: Duration = Duration::from_secs(2);
const SUMMARY_MAX: Duration = Duration::from_secs(30);
const PAYMENT_MAX: Duration = Duration::from_secs(20);
/// Number of honest agents. This is the maximum for eight new hosts under the admission limits of a
/// public network.
const HONEST_AGENTS: u32 = 64;

/// A running adversarial peer (`src/bin/stranger`).
struct Attacker(Child);

impl Attacker {
    fn start(mesh: &TestMesh, number: u32, seconds: u64, behaviours: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_stranger"));
        command
            .arg(mesh.layout().genesis_file())
            .arg(&mesh.node(number).address)
            .arg(seconds.to_string());
        Self(
            command
                .args(behaviours)
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    }

    /// Waits for the process to exit and returns the result of each attack.
    fn finish(self) -> String {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn resident_mib(mesh: &mut TestMesh, number: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", mesh.pid(number))).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1_024
}

fn order(mesh: &TestMesh, operation: Operation) -> Duration {
    let began = Stopwatch::start();
    mesh.wallet(OPERATOR, 2)
        .execute(operation, PAYMENT_MAX)
        .unwrap();
    began.elapsed()
}

/// Freezes and thaws one agent. Returns the duration of the slower command.
fn freeze_and_thaw(mesh: &TestMesh) -> Duration {
    let scope = "agent:1".parse::<Scope>().unwrap();
    let reason = "strangers".to_owned();
    let until = TimeMs(wall_ms() + 60_000);
    let frozen = order(
        mesh,
        Operation::Freeze(FreezeOperation {
            scope,
            reason: reason.clone(),
            until,
        }),
    );
    frozen.max(order(
        mesh,
        Operation::Thaw(ThawOperation { scope, reason }),
    ))
}

/// Regression test: each of these attacks once halted a mesh permanently or caused unbounded memory
/// growth.
#[test]
fn attacks_cannot_halt_mesh_or_exhaust_memory() {
    freeze_and_thaw(&attacked_mesh());
}

/// Returns how much a node may grow during the attack that had this result. The test mesh has no
/// admission limits, so the number of registrations depends on the machine's speed.
fn growth_max_mib(result: &str) -> u64 {
    let registrations: u64 = result
        .trim()
        .strip_prefix("register ")
        .map_or(0, |count| count.parse().unwrap());
    GROWTH_MAX_MIB.max(registrations * REGISTRATION_MAX_KIB / 1_024)
}

/// Starts a mesh, and checks that it survives each attack in turn.
fn attacked_mesh() -> TestMesh {
    let mut mesh = TestMesh::start(5, 4, 20);
    mesh.pay(2);
    for behaviour in ["babble-tx", "babble-control", "forge"] {
        let came_to = Attacker::start(&mesh, 1, 20, &[behaviour]).finish();
        assert_eq!(
            came_to.trim(),
            format!("{behaviour} 1"),
            "the node hangs up"
        );
    }
    let behaviours = [
        "usurp",
        "fill-pool",
        "register",
        "ask-without-reading",
        "dial",
        "gossip",
        "unknown-tx",
    ];
    for behaviour in behaviours {
        let before = resident_mib(&mut mesh, 1);
        let stranger = Attacker::start(&mesh, 1, 5, &[behaviour]);
        for number in [1, 2, 5] {
            mesh.pay(number);
        }
        let came_to = stranger.finish();
        mesh.pay(1);
        let grown = resident_mib(&mut mesh, 1).saturating_sub(before);
        assert!(
            grown <= growth_max_mib(&came_to),
            "{came_to}: the node grew from {before} by {grown} MiB"
        );
        assert!(
            !came_to.starts_with("usurp") || came_to.trim() == "usurp 0",
            "{came_to}"
        );
        assert_ne!(
            came_to.trim(),
            "unknown-tx 1",
            "a message of a later version must not lead to a ban"
        );
        eprintln!("{}; the node grew by {grown} MiB", came_to.trim());
    }
    mesh
}

/// A cgroup that limits its processes to a share of one CPU core.
struct CpuQuota(PathBuf);

impl CpuQuota {
    fn new(name: &str, permille: u32) -> Self {
        const PERIOD_US: u32 = 20_000;
        let quota_us = PERIOD_US / 1_000 * permille;
        let root = Path::new("/sys/fs/cgroup");
        let is_v2 = root.join("cgroup.controllers").exists();
        let parent = if is_v2 {
            root.to_owned()
        } else {
            root.join("cpu")
        };
        let folder = parent.join(format!("mesh30k-{name}-{}", std::process::id()));
        fs::create_dir(&folder).expect("a control group (needs root and the cpu controller)");
        if is_v2 {
            fs::write(root.join("cgroup.subtree_control"), "+cpu").unwrap();
            fs::write(folder.join("cpu.max"), format!("{quota_us} {PERIOD_US}")).unwrap();
        } else {
            fs::write(folder.join("cpu.cfs_period_us"), PERIOD_US.to_string()).unwrap();
            fs::write(folder.join("cpu.cfs_quota_us"), quota_us.to_string()).unwrap();
        }
        Self(folder)
    }

    fn hold(&self, process: &Child) {
        fs::write(self.0.join("cgroup.procs"), process.id().to_string()).unwrap();
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Measurements of a mesh over one interval.
#[derive(Debug)]
#[expect(dead_code, reason = "printed whole")]
struct Observed {
    payment_p99: Duration,
    payments: usize,
    arrived_permille: u64,
    order_max: Duration,
    resident_mib: Vec<u64>,
}

fn observe(mesh: &mut TestMesh, lasts: Duration) -> Observed {
    let began = Stopwatch::start();
    let alice = mesh.wallet("alice", 2);
    let operator = mesh.wallet(OPERATOR, 3);
    let mut took = Vec::new();
    let mut arrived = 0;
    let mut enrolled = 0;
    let mut order_max = Duration::ZERO;
    while began.elapsed() < lasts {
        for _ in 0..50 {
            let one = Stopwatch::start();
            let transfer = Transfer {
                to: mesh.account("bob"),
                amount: Uftns(1),
                memo: String::new(),
            };
            alice
                .execute(Operation::Transfer(transfer), PAYMENT_MAX)
                .expect("a payment is final");
            took.push(one.elapsed());
        }
        let (_, report) = run(
            &operator,
            &EventRequest::cascade(Strategy::Hold),
            SUMMARY_MAX,
        )
        .expect("an event");
        // The attackers' agents are enrolled but never respond, so every late or early release
        // comes from an honest agent.
        let untimely = report.acted.saturating_sub(report.on_time);
        arrived += report
            .acted
            .min(HONEST_AGENTS.into())
            .saturating_sub(untimely);
        enrolled += u64::from(HONEST_AGENTS);
        order_max = order_max.max(freeze_and_thaw(mesh));
    }
    took.sort_unstable();
    Observed {
        payment_p99: took[took.len() * 99 / 100],
        payments: took.len(),
        arrived_permille: arrived * 1_000 / enrolled.max(1),
        order_max,
        resident_mib: mesh
            .numbers()
            .into_iter()
            .map(|number| resident_mib(mesh, number))
            .collect(),
    }
}

/// Starts eight nodes with the admission limits of a public network.
fn mesh_with_public_limits() -> TestMesh {
    let doors = [
        Parameter::RegistrationTries,
        Parameter::RegistrationsPerPrefix,
        Parameter::NewHostAgents,
    ];
    TestMesh::start_with(8, 4, HONEST_AGENTS, |layout| {
        layout.use_defaults(&doors).unwrap()
    })
}

#[test]
#[ignore = "takes two minutes: make soak"]
fn registration_flood_is_limited_per_prefix() {
    let mesh = mesh_with_public_limits();
    let flood =
        |seconds| [1, 2, 3, 4].map(|number| Attacker::start(&mesh, number, seconds, &["register"]));
    let count = |stranger: Attacker| {
        stranger
            .finish()
            .trim()
            .trim_start_matches("register ")
            .parse::<u64>()
            .unwrap()
    };
    let mut sponsored = 0;
    // One honest node joins when the flood starts. A second joins after the flood has raised the
    // proof-of-work difficulty.
    for seconds in [45, 45] {
        let strangers = flood(seconds);
        assert_eq!(
            Attacker::start(&mesh, 1, 60, &["come-from-afar"])
                .finish()
                .trim(),
            "come-from-afar 1"
        );
        sponsored += strangers.into_iter().map(count).sum::<u64>();
    }
    // The mesh's own nodes registered from the same address and count towards the limit.
    assert!(
        (50..=100).contains(&sponsored),
        "{sponsored} were sponsored"
    );
}

/// Runs eight honest nodes against four attackers. The attackers run all attacks at once and share
/// 30 % of a CPU core.
#[test]
#[ignore = "takes ten minutes: make soak"]
fn mesh_meets_slos_under_combined_attack() {
    const LASTS: Duration = Duration::from_secs(300);
    let mut mesh = mesh_with_public_limits();
    let quiet = {
        // For the baseline, run a harmless process with the same CPU quota as the attackers.
        let allowance = CpuQuota::new("idle", 300);
        let mut busy = Command::new("sh")
            .args(["-c", "while :; do :; done"])
            .spawn()
            .unwrap();
        allowance.hold(&busy);
        let observed = observe(&mut mesh, LASTS);
        busy.kill().unwrap();
        busy.wait().unwrap();
        observed
    };
    let allowance = CpuQuota::new("strangers", 300);
    let everything = [
        "usurp",
        "register",
        "fill-pool",
        "ask-without-reading",
        "dial",
        "gossip",
    ];
    let strangers =
        [1, 2, 3, 5].map(|number| Attacker::start(&mesh, number, LASTS.as_secs(), &everything));
    for stranger in &strangers {
        allowance.hold(&stranger.0);
    }
    let hurt = observe(&mut mesh, LASTS);
    for stranger in strangers {
        eprintln!("{}", stranger.finish());
    }
    eprintln!("quiet: {quiet:?}\nhurt: {hurt:?}");
    assert!(hurt.payment_p99 <= quiet.payment_p99 * 3, "payments");
    assert!(hurt.arrived_permille >= 990, "arrival");
    assert!(hurt.order_max <= ORDER_MAX, "orders");
    let grown = quiet
        .resident_mib
        .iter()
        .zip(&hurt.resident_mib)
        .all(|(quiet, hurt)| hurt <= &(quiet * 2));
    assert!(grown, "memory");
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn freeze_is_prompt_after_attacks() {
        let mesh = attacked_mesh();
        assert_within("a freeze or thaw", ORDER_MAX, || freeze_and_thaw(&mesh));
    }
}
