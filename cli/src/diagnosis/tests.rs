//! Unit tests for faults that cannot be injected on the test machine. Integration tests cover the
//! other faults with the real binary.

use mesh30k_api::diagnosis::{FindingKind as Kind, Severity};
use mesh30k_api::members::ledger_outage;
use mesh30k_api::status::{Reachability, Status};
use mesh30k_ledger::features::members::Usage;
use mesh30k_ledger::types::{AccountId, ChainId, TimeMs};
use mesh30k_membership::probe::{Probe, ProbeFailure};
use mesh30k_runtime::disk::DiskLimits;
use serde_json::json;

use super::checklist;
use super::checks::diagnose;
use super::facts::{Disk, Facts, Keys, Launched, Process};

const HOUR_MS: i64 = 3_600_000;
const NOW_MS: u64 = 1_000_000_000;

/// Returns the facts of a healthy node, with `change` applied to its status.
fn facts(change: impl FnOnce(&mut Status)) -> Facts {
    let mut status: Status = serde_json::from_value(json!({
        "version": env!("CARGO_PKG_VERSION"), "chain": "test", "genesis": "00".repeat(32), "node": 7, "peer_id": "", "role": "observer",
        "peers": 3, "reachability": "relayed", "nat": "cone", "final_height": 9, "final_time": NOW_MS, "clock": NOW_MS,
        "ordered_height": 9, "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "mempool": 0, "hosted_agents": 2,
        "duties": [], "replay": "", "not_ready": [], "peak_rss_kib": 0,
    }))
    .unwrap();
    change(&mut status);
    let limits = DiskLimits {
        read_only_bytes: 256 << 20,
        resume_bytes: 384 << 20,
    };
    Facts {
        keys: Keys {
            account: Ok(AccountId([1; 20])),
            exposed: None,
        },
        disk: Disk {
            dir: "/data".into(),
            free_bytes: 1 << 30,
            limits,
            network_type: None,
        },
        set_aside: Vec::new(),
        ports: Vec::new(),
        proxy_variable: None,
        bootstrap: probes(&[Ok(Some(3))]),
        start_command: "mesh30k node run".into(),
        process: Process::Running(Box::new(status)),
        launched: None,
    }
}

fn probes(outcomes: &[Result<Option<i64>, ProbeFailure>]) -> Option<Vec<Probe>> {
    Some(
        outcomes
            .iter()
            .map(|&clock_ahead_ms| Probe {
                place: "a.example:7430".into(),
                clock_ahead_ms,
            })
            .collect(),
    )
}

/// Asserts that the findings other than `Ok` match `wanted`.
#[track_caller]
fn finds(facts: &Facts, wanted: &[(Severity, &str)]) {
    let found: Vec<_> = diagnose(facts)
        .into_iter()
        .filter(|finding| finding.severity != Severity::Ok)
        .collect();
    assert_eq!(found.len(), wanted.len(), "{found:#?}");
    for (finding, (severity, words)) in found.iter().zip(wanted) {
        assert!(
            finding.severity == *severity && finding.to_string().contains(words),
            "{finding:?}"
        );
        assert!(
            checklist::lines(finding)
                .iter()
                .all(|line| line.len() <= 80),
            "{:#?}",
            checklist::lines(finding)
        );
    }
}

#[test]
fn node_behind_nat_and_proxy_is_healthy() {
    finds(
        &Facts {
            proxy_variable: Some("HTTPS_PROXY"),
            ..facts(|_| {})
        },
        &[],
    );
}

#[test]
fn emergency_mode_is_a_warning() {
    let degraded = facts(|status| {
        status
            .alerts
            .push(Severity::Fail.of(Kind::Conflict, "urgent conflicts"))
    });
    finds(&degraded, &[(Severity::Warn, "urgent conflicts")]);
}

#[test]
fn private_member_needs_no_bootstrap_node() {
    let founder = facts(|status| (status.peers, status.leader) = (0, status.node));
    finds(
        &Facts {
            bootstrap: None,
            ..founder
        },
        &[],
    );
    finds(
        &Facts {
            bootstrap: None,
            ..facts(|status| status.peers = 0)
        },
        &[(Severity::Wait, "keeps dialling")],
    );
    let stopped = Facts {
        bootstrap: None,
        process: Process::Stopped,
        ..facts(|_| {})
    };
    finds(
        &stopped,
        &[(Severity::Fail, "start it with `mesh30k node run`")],
    );
}

#[test]
fn leader_waits_for_peers_only_if_its_ledger_needs_them() {
    for (severity, kind, awaited) in [
        (Severity::Wait, Kind::NotReady, "the reason"),
        (Severity::Fail, Kind::Behind, "keeps dialling"),
    ] {
        let leader = facts(|status| {
            status.peers = 0;
            status.leader = status.node;
            status.not_ready = vec!["the reason".to_owned()];
            status.alerts = vec![severity.of(kind, "the reason")];
        });
        finds(
            &Facts {
                bootstrap: None,
                ..leader
            },
            &[(Severity::Wait, awaited)],
        );
    }
}

#[test]
fn paused_mesh_names_missing_members_once() {
    let absent = json!({
        "node": 1, "name": "ana", "account": AccountId([1; 20]), "peer_id": "", "addresses": [], "is_self": false,
        "is_online": false, "is_operator": true, "is_validator": true, "is_leaving": false, "is_reachable": true,
        "is_temporary": false,
        "must_stay": true, "joined": 0, "region": "DE", "agents": 0, "usage": Usage::default(),
    });
    let outage = ledger_outage(&[serde_json::from_value(absent).unwrap()]).unwrap();
    for peers in [0, 1] {
        let paused = facts(|status| {
            status.peers = peers;
            status.not_ready = vec![outage.clone()];
            status.alerts = vec![Severity::Fail.of_error(Kind::Paused, &outage)];
        });
        finds(
            &paused,
            &[(Severity::Wait, "paused until ana can be reached")],
        );
    }
}

#[test]
fn lost_quorum_is_reported_before_block_is_stale() {
    let outage = Severity::Fail.of(Kind::Down, "nodes 3 and 4 are down");
    finds(
        &facts(|status| status.alerts.push(outage)),
        &[(Severity::Wait, "too many validators are down")],
    );
}

#[test]
fn dead_validator_and_missing_blocks_are_reported_as_soon_as_the_node_alerts() {
    let dead = Severity::Warn.of(Kind::Down, "node 3 is down");
    finds(
        &facts(|status| status.alerts.push(dead)),
        &[(Severity::Warn, "node 3 is down")],
    );
    let stall = Severity::Fail.of(Kind::Behind, "no new block");
    finds(
        &facts(|status| status.alerts.push(stall)),
        &[(Severity::Wait, "the last block, 9")],
    );
}

#[test]
fn clock_offset_is_not_blamed_on_chain() {
    for (ahead_ms, words) in [
        (2 * HOUR_MS, "2 h ahead of the network; set"),
        (-2 * HOUR_MS, "2 h behind the network; set"),
    ] {
        let off = facts(|status| status.clock = TimeMs(NOW_MS.saturating_add_signed(ahead_ms)));
        finds(
            &Facts {
                bootstrap: probes(&[Ok(Some(ahead_ms))]),
                ..off
            },
            &[(Severity::Fail, words)],
        );
    }
}

#[test]
fn ignores_single_bootstrap_node_with_false_time() {
    for lie in [i64::MIN, HOUR_MS] {
        finds(
            &Facts {
                bootstrap: probes(&[Ok(Some(lie)), Ok(Some(5))]),
                ..facts(|_| {})
            },
            &[],
        );
    }
}

#[test]
fn founder_whose_own_address_does_not_answer_is_told_to_launch_again() {
    let place = "192.0.2.4:7430";
    let moved = Facts {
        bootstrap: Some(vec![Probe {
            place: place.into(),
            clock_ahead_ms: Err(ProbeFailure::Silent),
        }]),
        launched: Some(Launched {
            chain: ChainId::new("harbour-testnet").unwrap(),
            address: place.parse().unwrap(),
        }),
        ..facts(|_| {})
    };
    finds(
        &moved,
        &[
            (Severity::Warn, "network launch harbour-testnet --address"),
            (Severity::Warn, "not compared"),
        ],
    );

    let stopped = Facts {
        process: Process::Stopped,
        proxy_variable: Some("HTTPS_PROXY"),
        ..moved
    };
    finds(
        &stopped,
        &[
            (Severity::Warn, "not compared"),
            (Severity::Fail, "not running"),
        ],
    );
}

#[test]
fn unresponsive_bootstrap_node_fails_only_without_alternative() {
    let firewall = "allow outbound TCP to that port in your firewall";
    let alone = || facts(|status| status.peers = 0);
    let no_time = (Severity::Warn, "not compared");
    let dialling = (Severity::Wait, "keeps dialling");
    finds(
        &Facts {
            bootstrap: probes(&[Err(ProbeFailure::Silent)]),
            ..alone()
        },
        &[(Severity::Fail, firewall), no_time, dialling],
    );
    finds(
        &Facts {
            bootstrap: probes(&[Err(ProbeFailure::Silent)]),
            ..facts(|_| {})
        },
        &[(Severity::Warn, firewall), no_time],
    );
    finds(
        &Facts {
            bootstrap: probes(&[Err(ProbeFailure::Silent), Ok(Some(0))]),
            ..alone()
        },
        &[(Severity::Warn, firewall), dialling],
    );
}

#[test]
fn full_disk_fails_until_writes_resume() {
    for (seen, state) in [("read-only", Severity::Fail), ("low", Severity::Warn)] {
        let mut facts = facts(|status| status.disk.state = seen.into());
        facts.disk.free_bytes = 300 << 20;
        finds(
            &facts,
            &[(
                state,
                "only 300 MiB are free in /data, and a node needs 384 MiB; free up disk space",
            )],
        );
    }
}

#[test]
fn reports_problems_of_running_node() {
    finds(
        &facts(|status| status.clock.0 += 600_003),
        &[(Severity::Wait, "the last block, 9, is 10 min old")],
    );
    finds(
        &facts(|status| status.halted = Some("roots differ".into())),
        &[(Severity::Fail, "roots differ")],
    );
    finds(
        &facts(|status| status.protocol.version = 999),
        &[(Severity::Fail, "`mesh30k node update`")],
    );
    finds(
        &facts(|status| status.version = "0.0.0".into()),
        &[(Severity::Warn, "restart the node")],
    );
    finds(
        &facts(|status| status.reachability = Reachability::Outbound),
        &[(Severity::Warn, "forward its port")],
    );
    let refused = facts(|status| {
        (status.node, status.registration_failure) = (None, Some("too many".into()))
    });
    finds(
        &refused,
        &[(Severity::Wait, "too many; leave the node running")],
    );
}

#[test]
fn escapes_control_characters_from_peers() {
    assert!(
        !checklist::lines(&Severity::Wait.of(Kind::Registration, "\u{1b}[2Jno"))
            .concat()
            .contains('\u{1b}')
    );
}
