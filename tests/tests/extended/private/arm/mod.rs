//! The ARM64 binary as a member of an x86-64 mesh, under qemu-user.
//!
//! qemu-user has no seccomp, so `emulate.sh` runs the sandbox workers without their filter, and
//! logs their system calls instead. Confinement on ARM64, and therefore native jobs, need a real
//! machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mesh30k_api::tasks::PartRow;
use mesh30k_ledger::types::NodeId;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::output::Exit;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Names another ARM64 binary than that of `make build-arm`, such as the one of a release.
const BINARY_VARIABLE: &str = "MESH30K_ARM_BINARY";
/// The binary is unoptimised and emulated, and other tests run beside it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(300);
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// The source of the sandbox's seccomp allowlist.
const ALLOWLIST: &str = include_str!("../../../../../node/tasks/sandbox/src/worker/linux.rs");

fn arm_binary() -> PathBuf {
    let built = Path::new(ROOT).join("target/aarch64-unknown-linux-gnu/debug/mesh30k");
    let binary = std::env::var_os(BINARY_VARIABLE).map_or(built, PathBuf::from);
    assert!(
        binary.is_file(),
        "{} does not exist; run `make build-arm`, or set {BINARY_VARIABLE}",
        binary.display()
    );
    binary
}

/// Joins the mesh of `inviter` with the ARM64 binary. Its workers log to the directory `qemu` in
/// its home.
fn join_emulated(inviter: &Member) -> Member {
    let mut member = Member::new("pi");
    let mut emulate =
        Command::new(Path::new(ROOT).join("tests/tests/extended/private/arm/emulate.sh"));
    emulate
        .arg("aarch64")
        .arg(arm_binary())
        .arg(member.shell.home().join("qemu"));
    assert!(emulate.status().unwrap().success());
    let join = format!(
        "exec \"$PWD/qemu/mesh30k\" join {} --name pi --region KE --listen /ip4/127.0.0.1/tcp/{} \
         --api-listen 127.0.0.1:{}",
        inviter.invite(""),
        member.p2p_port,
        member.api_port
    );
    let mut node = member.shell.paste("node", &join);
    wait_until("pi has joined", JOIN_TIMEOUT, || {
        assert!(!node.has_ended(), "{}", node.said());
        let said = unwrapped(&node.said());
        if said.contains("Ctrl-C stops the node") {
            Ok(())
        } else {
            Err(said)
        }
    });
    member.node = Some(node);
    member
}

/// Appends a custom section of 8 MiB. A larger module may take longer to compile, and emulation
/// needs that time.
fn padded(module: &[u8]) -> Vec<u8> {
    const SECTION_ID_AND_LEB128_LENGTH: [u8; 5] = [0, 0x80, 0x80, 0x80, 0x04];
    let mut padded = [module, &SECTION_ID_AND_LEB128_LENGTH].concat();
    padded.resize(padded.len() + (8 << 20), 0);
    padded
}

fn node_id(member: &Member) -> NodeId {
    member.api().status().unwrap().node.unwrap()
}

/// Runs a job on `host`, and returns what must be the same on every host: the exit, the output and
/// the fuel.
fn run_on(requester: &Member, host: &Member, job: &str) -> (Exit, BlobRef, u64) {
    let command = format!(
        "exec mesh30k run --host {} --rerun --text hello --json {job}",
        host.name
    );
    let ended = requester
        .shell
        .paste("job", &command)
        .ended_within(JOB_TIMEOUT);
    let answer: serde_json::Value =
        serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{job}: {ended:?}"));
    let part: PartRow = serde_json::from_value(answer["parts"][0].clone()).unwrap();
    let result = part.result.unwrap_or_else(|| panic!("{job}: {ended:?}"));
    let run = result.run.unwrap();
    assert_eq!(run.host, node_id(host));
    (result.exit, result.output, run.fuel)
}

/// Returns the system calls that the workers of `member` made after they would have installed their
/// filter.
fn confined_calls(member: &Member) -> BTreeSet<String> {
    let mut calls = BTreeSet::new();
    for entry in fs::read_dir(member.shell.home().join("qemu")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().unwrap() != "trace" {
            continue;
        }
        let trace = fs::read(&path).unwrap();
        let trace = String::from_utf8_lossy(&trace);
        let Some((_, confined)) = trace.split_once(" seccomp(") else {
            continue;
        };
        assert!(!confined.contains("Unknown syscall"), "{confined}");
        // A line reads `PID name(arguments) = result`.
        let names = confined
            .lines()
            .skip(1)
            .filter_map(|line| line.split(' ').nth(1)?.split_once('('));
        calls.extend(names.map(|(name, _)| name.to_owned()));
    }
    calls
}

#[test]
#[ignore = "needs qemu-user and a cross-compiled binary: make soak"]
fn arm_member_agrees_on_job_results_and_state_roots() {
    let ana = Member::init("ana");
    let mut ben = ana.add("ben");
    let pi = join_emulated(&ana);
    ana.wait_validators(3);

    let home = ana.shell.home();
    fs::write(
        home.join("tools.wasm"),
        padded(&fs::read(home.join("toolbox.wasm")).unwrap()),
    )
    .unwrap();
    fs::write(
        home.join("floats.wasm"),
        padded(&wat::parse_str(include_str!("floats.wat")).unwrap()),
    )
    .unwrap();
    for (job, exit) in [
        ("tools.wasm -- spin 30", Exit::Code(0)),
        ("tools.wasm -- random", Exit::Code(0)),
        ("tools.wasm -- alloc 20", Exit::Code(0)),
        ("--fuel 1000000 tools.wasm -- loop", Exit::OutOfFuel),
        ("floats.wasm", Exit::Trap("integer overflow".to_owned())),
    ] {
        let on_x86 = run_on(&ana, &ben, job);
        assert_eq!(on_x86.0, exit, "{job}");
        assert_eq!(run_on(&ana, &pi, job), on_x86, "{job}");
    }

    let mut calls = confined_calls(&pi);
    assert!(calls.contains("write"), "{calls:?}");
    // With debug assertions, the standard library checks a descriptor before closing it. It ignores
    // a refusal.
    calls.remove("fcntl");
    let words: BTreeSet<&str> = ALLOWLIST
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .collect();
    calls.retain(|call| !words.contains(format!("SYS_{call}").as_str()));
    assert!(
        calls.is_empty(),
        "the seccomp filter would refuse {calls:?}"
    );

    // A validator signs the state root that it has computed. Without ben, a block needs equal roots
    // from ana and pi.
    ben.node = None;
    let before = ana.api().status().unwrap().ordered_height;
    ana.shell.run_ok("freeze --reason drill");
    ana.shell.run_ok("thaw --reason over");
    let block = wait_until("pi has executed a new block", OUTCOME_TIMEOUT, || {
        let height = pi
            .api()
            .status()
            .map_err(|error| error.to_string())?
            .final_height;
        let block = ana.api().block(height).map_err(|error| error.to_string())?;
        let is_signed_by_both = [&ana, &pi]
            .iter()
            .all(|member| block.certified_by.contains(&node_id(member)));
        if height > before && is_signed_by_both {
            Ok(block)
        } else {
            Err(format!("{block:?}"))
        }
    });
    assert_eq!(pi.api().block(block.height).unwrap().id, block.id);
}
