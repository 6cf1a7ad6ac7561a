//! Meshes of the previous release's real binary are updated one machine at a time, under payments
//! and tasks, at a round trip of 150 ms.
//!
//! Ana, Ben and Cleo are validators and hosts, and Ana is the operator. Dan submits the tasks. The
//! order of the updates gives each of these roles an older and a newer counterpart.

mod payments;
mod work;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::in_parallel;
use mesh30k_ledger::types::{AccountId, ProposalId};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::chain::Chain;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::internet::{Internet, Link, Machine};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::{Stopwatch, wait_until};

use self::payments::Payments;
use self::work::Work;
use super::{COMMAND_TIMEOUT, Site, init, launch};

const BUILD_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/previous-release.sh");
const OLD: &str = "0.1.0";
/// Two such sites are 140 to 160 ms apart.
const DISTANT: Link = Link {
    region: None,
    round_trip_ms: 70,
    jitter_ms: 10,
    loss_percent: 0,
    uplink_mbit: Some(50),
};

fn previous_release() -> PathBuf {
    let built = Command::new(BUILD_SCRIPT)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(built.status.success(), "{BUILD_SCRIPT} has failed");
    PathBuf::from(String::from_utf8(built.stdout).unwrap().trim())
}

/// Creates a site whose `mesh30k` is a link to `binary`, so that an update can replace it.
fn site_with(binary: &Path, root: &Path, name: &'static str, machine: Machine) -> Site {
    let mut site = Site::new(root, name, machine);
    let link = installed(&site);
    symlink(binary, &link).unwrap();
    site.shell = site.shell.with_program(&link);
    site
}

fn installed(site: &Site) -> PathBuf {
    site.shell.home().join("mesh30k")
}

fn is_updated(site: &Site) -> bool {
    fs::read_link(installed(site)).unwrap() == program()
}

/// Returns the account of a site's node.
fn account_of(site: &Site) -> AccountId {
    let row: AccountRow = serde_json::from_str(&site.run("wallet balance --json")).unwrap();
    row.account
}

/// Stops the node as its owner would, replaces the binary, and starts the node again.
fn update(site: &Site, payments: &Payments) {
    let node = site.node.lock().take().unwrap();
    let stopped = node.interrupt();
    assert_eq!(stopped.code, Some(0), "{stopped:?}");
    payments.on_stopped();

    fs::remove_file(installed(site)).unwrap();
    symlink(program(), installed(site)).unwrap();
    site.start("join");
    assert_eq!(
        site.api().status().unwrap().version,
        env!("CARGO_PKG_VERSION")
    );
}

/// Repeats a command until it prints `words` on either stream, whatever its exit code is.
#[track_caller]
fn wait_for_words(site: &Site, arguments: &str, words: &str) {
    let what = format!("`{arguments}` on {} prints `{words}`", site.name);
    let script = format!("mesh30k {arguments} 2>&1 || true");
    wait_until(&what, COMMAND_TIMEOUT, || {
        let said = unwrapped(&site.script(&script, COMMAND_TIMEOUT));
        if said.contains(words) {
            Ok(())
        } else {
            Err(said)
        }
    });
}

fn freeze_and_thaw(operator: &Site, sites: &[Site]) {
    for (command, freezes) in [("freeze", 1), ("thaw", 0)] {
        operator.run(&format!("{command} --reason drill"));
        in_parallel(sites, |site| {
            let what = format!("{} has recorded the {command}", site.name);
            wait_until(&what, COMMAND_TIMEOUT, || {
                let active = site.api().status().unwrap().freezes;
                if active.len() == freezes && active.iter().all(|freeze| freeze.recorded) {
                    Ok(())
                } else {
                    Err(format!("{active:?}"))
                }
            });
        });
    }
}

/// The founder votes last, because that may end the vote.
fn vote([founder, proposer, voter]: [&Site; 3], title: &str) {
    let opened = proposer.run(&format!("gov propose text '{title}' --json"));
    let opened: TransactionRow = serde_json::from_str(&opened).unwrap();
    let id: ProposalId = opened.created[0].parse().unwrap();

    for site in [voter, founder] {
        wait_until("the proposal arrives", COMMAND_TIMEOUT, || {
            site.api().proposal(id).map_err(|error| error.to_string())
        });
        site.run(&format!("gov vote {id} yes"));
    }
}

fn assert_no_peer_was_penalised(site: &Site) {
    let metrics = site.api().text("/metrics").unwrap();
    for counter in ["misbehaviour", "peers_refused", "gossip_rejected"] {
        let zero = format!("mesh30k_p2p_{counter}_total 0");
        assert!(
            metrics.lines().any(|line| line == zero),
            "{} lacks `{zero}`:\n{metrics}",
            site.name
        );
    }
}

fn update_one_at_a_time(create: fn(&[Site], &[Site])) {
    let previous = previous_release();
    // A failed test keeps the nodes' logs.
    let root = tempfile::tempdir().unwrap().keep();
    println!("the logs are in {}", root.display());
    let mut internet = Internet::create();
    let sites = ["ana", "ben", "cleo", "dan"]
        .map(|name| site_with(&previous, &root, name, internet.machine(None)));
    let _emulator = internet.emulate(&[DISTANT; 4]);
    let [ana, ben, cleo, dan] = &sites;

    create(&sites[..3], &sites[3..]);
    let status = ana.api().status().unwrap();
    assert_eq!(status.version, OLD);
    if status.kind.is_membership_closed() {
        ana.run("wallet faucet");
    }
    let mut payments = Payments::fund(ana, &sites[..3]);
    let mut work = Work::prepare(dan, &sites[..3]);
    freeze_and_thaw(ana, &sites);
    let audit = Audit::of(dan.api(), account_of(dan));

    for (site, witness) in [(ben, cleo), (dan, ben), (ana, dan), (cleo, ana)] {
        let began = Stopwatch::start();
        payments.start(site, witness);
        work.start(site);

        update(site, &payments);
        work.open_gates();
        payments.finish();
        freeze_and_thaw(ana, &sites);
        vote([ana, ben, cleo], &format!("{} is updated", site.name));

        work.check_declined();
        work.finish_possible();
        sites.iter().for_each(assert_no_peer_was_penalised);
        println!("updated {} in {:.1?}", site.name, began.elapsed());
    }

    let parts = work.finish();
    dan.machine.enter();
    let statement = audit.finish();
    if status.kind.is_work_paid() {
        assert_eq!(statement.runs(), parts, "{statement:?}");
    }
    for site in &sites {
        payments.check(&Chain::fetch(&site.api()).unwrap());
    }
    println!(
        "{} payments; {parts} parts, of which {} were paid",
        payments.count(),
        statement.runs()
    );

    drop(sites);
    // An agent's program may still be writing.
    let _ = fs::remove_dir_all(root);
}

#[test]
#[ignore = "builds the previous release, and takes minutes: make soak"]
fn private_mesh_is_updated_one_machine_at_a_time() {
    update_one_at_a_time(init);
}

#[test]
#[ignore = "builds the previous release, and takes minutes: make soak"]
fn launched_network_is_updated_one_machine_at_a_time() {
    update_one_at_a_time(launch);
}
