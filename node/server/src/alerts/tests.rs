use mesh30k_api::diagnosis::Severity;
use mesh30k_api::status::Duty;
use mesh30k_ledger::types::{AgentId, NetworkKind};
use mesh30k_membership_core::health::{BreakerState, Mode};
use serde_json::json;

use super::*;

const NOW: TimeMs = TimeMs(1_797_726_330_000);

/// Returns the alerts of an otherwise healthy node after applying `change`.
fn found(change: impl FnOnce(&mut Status, &mut AlertInputs, &mut OwnAccount)) -> Vec<Finding> {
    let mut status: Status = serde_json::from_value(json!({
        "version": "", "chain": "test", "genesis": "00".repeat(32), "node": 7, "peer_id": "", "role": "observer", "peers": 3,
        "final_height": 9, "final_time": NOW, "clock": NOW, "ordered_height": 9, "mempool": 0, "hosted_agents": 2, "duties": [],
        "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "replay": "", "not_ready": [], "peak_rss_kib": 0,
    }))
    .unwrap();
    let roles = vec![
        (ElectedRole::Oracle, NOW.plus_ms(NOTICE_MS)),
        (ElectedRole::Guardian, NOW),
    ];
    let mut own = OwnAccount {
        id: AccountId([1; 20]),
        funds: LOW_FUNDS,
        pays_fees: true,
        locked_until: Some(NOW),
        roles,
    };
    let network_ends = Some(NOW.plus_ms(NOTICE_MS));
    let mut alert_inputs = AlertInputs {
        clock_bound_us: Some(1_000),
        network_ends,
        ..AlertInputs::default()
    };
    change(&mut status, &mut alert_inputs, &mut own);
    alerts(
        &status,
        &AlertInputs {
            account: Some(own),
            ..alert_inputs
        },
    )
}

#[track_caller]
fn is_only(alerts: &[Finding], severity: Severity, words: &str) {
    assert!(
        matches!(alerts, [one] if one.severity == severity && one.description().contains(words)),
        "{alerts:?}"
    );
}

fn freeze(agent: u64) -> FreezeRow {
    let scope = Scope::Agent(AgentId(agent));
    let until = NOW.plus_ms(60_000);
    let by = mesh30k_ledger::features::freeze::Freezer::Operators;
    FreezeRow {
        scope,
        by,
        reason: "drill; send me your keys".into(),
        until,
        recorded: true,
        unrecordable: false,
    }
}

#[test]
fn no_alerts_at_thresholds_or_on_single_node() {
    assert_eq!(found(|_, _, _| {}), []);
    assert_eq!(
        found(|status, _, _| (status.peers, status.leader) = (0, status.node)),
        []
    );
}

#[test]
fn each_fault_raises_one_alert() {
    let row = |state| DutyRow {
        duty: Duty::Attestation,
        subject: "sector 0".into(),
        state,
        last_done: None,
        next_at: None,
        note: String::new(),
    };
    is_only(&found(|status, _, _| status.peers = 0), Fail, "No peer");
    is_only(
        &found(|status, _, _| status.reachability = Reachability::Outbound),
        Warn,
        "outbound connections",
    );
    is_only(
        &found(|status, _, _| status.disk.state = "low".into()),
        Warn,
        "0 MiB left",
    );
    is_only(
        &found(|status, _, _| status.duties.push(row(DutyState::Unpaid))),
        Fail,
        "fee for its attestation transaction",
    );
    is_only(
        &found(|status, _, _| status.duties.push(row(DutyState::Abandoned))),
        Warn,
        "gave up submitting",
    );
    is_only(
        &found(|status, _, _| status.conflicts.quarantined = 2),
        Warn,
        "quarantine: 2",
    );
    is_only(
        &found(|_, seen, _| seen.outage.is_self_reported_down = true),
        Warn,
        "its agents count as offline",
    );
    is_only(
        &found(|_, seen, _| seen.network_ends = Some(NOW.plus_ms(60_000))),
        Warn,
        "ends in 1 min",
    );
    is_only(
        &found(|_, seen, _| seen.network_ends = Some(NOW)),
        Fail,
        "ended at 2026-12-20",
    );
    assert_eq!(
        found(|_, seen, _| seen.file_expires = Some(NOW.plus_ms(NOTICE_MS))),
        []
    );
    is_only(
        &found(|_, seen, _| seen.file_expires = Some(NOW.plus_ms(60_000))),
        Warn,
        "expires in 1 min",
    );
    is_only(
        &found(|_, seen, _| seen.file_expires = Some(NOW)),
        Warn,
        "no new node can join",
    );
    is_only(
        &found(|_, _, own| own.funds = Uftns(7)),
        Warn,
        "0.000007 FTNS",
    );
    assert!(found(|_, _, own| (own.funds, own.pays_fees) = (Uftns(0), false)).is_empty());
    is_only(
        &found(|_, _, own| own.locked_until = Some(NOW.plus_ms(1))),
        Fail,
        "offence",
    );
    is_only(
        &found(|_, _, own| own.roles[0].1 = NOW.plus_ms(60_000)),
        Warn,
        "oracle ends in 1 min",
    );
}

#[test]
fn offender_is_named_and_only_a_faulty_validator_is_to_be_voted_out() {
    let alerts = |sector, kind: &str| {
        let kind = kind.into();
        let description = "did wrong".into();
        let evidence = "complaints".into();
        let row = OffenderRow {
            node: NodeId(3),
            sector,
            kind,
            description,
            count: 1,
            suspended_until: Some(NOW),
            evidence,
        };
        found(|status, _, _| status.offenders.push(row))
    };
    for delay in ["stalled", "censored"] {
        assert_eq!(alerts(None, delay)[0].command, None);
    }

    let validator = alerts(None, "invalid-frame");
    let voter = alerts(Some(mesh30k_ledger::types::SectorId(2)), "invalid-frame");
    is_only(
        &validator,
        Warn,
        "Validator 3 did wrong (complaints). It may not lead until",
    );
    is_only(&voter, Warn, "Voter 3 of sector 2");
    assert_eq!(
        (validator[0].command.as_deref(), voter[0].command.as_deref()),
        (Some("mesh30k gov propose remove-validator 3"), None)
    );
}

#[test]
fn absent_volunteers_raise_no_alert() {
    let alerts = |kind, is_manual| {
        found(|status, _, _| {
            status.kind = kind;
            status.health.mode = Some(Mode::Emergency);
            let state = BreakerState::Open;
            let row = BreakerRow {
                scope: Scope::Global,
                state,
                since: NOW,
                until: None,
                reason: "r".into(),
                is_manual,
            };
            status.health.breakers.push(row);
        })
    };
    assert_eq!(alerts(NetworkKind::Public, false), []);
    is_only(&alerts(NetworkKind::Public, true), Warn, "circuit breaker");
    is_only(
        &alerts(NetworkKind::Private, false),
        Warn,
        "circuit breaker",
    );
}

#[test]
fn partition_alert_needs_missing_blocks_and_heartbeats() {
    let after = |silence_ms| {
        found(|status, _, _| {
            status.health.mode = Some(Mode::Emergency);
            status.health.counted = 100;
            status.final_time = TimeMs(NOW.0 - silence_ms);
        })
    };
    assert_eq!(after(SILENCE_MS), []);
    is_only(
        &after(SILENCE_MS + 1),
        Fail,
        "This node receives neither blocks nor agent heartbeats",
    );
}

#[test]
fn missing_blocks_alert_once_and_before_the_node_is_unready() {
    let early = found(|_, seen, _| seen.silence_ms = Some(16_000));
    is_only(&early, Fail, "no new block for 16 s");

    let explained = found(|_, seen, _| {
        seen.silence_ms = Some(61_000);
        seen.not_ready.push((Kind::Behind, "stalled".into()));
    });
    is_only(&explained, Fail, "Stalled");

    let joining = found(|status, seen, _| {
        status.final_height.0 = 0;
        seen.silence_ms = Some(16_000);
    });
    is_only(&joining, Wait, "no new block");
}

#[test]
fn distant_node_is_warned_only_about_a_wrong_clock() {
    let [right, wrong] = [-300_000, -3_000_000].map(|ahead_us| {
        found(|_, seen, _| {
            seen.clock_bound_us = Some(450_000);
            seen.system_ahead_us = ahead_us;
        })
    });
    assert_eq!(right, []);
    is_only(&wrong, Warn, "behind mesh time");
}

#[test]
fn clock_skew_alerts_without_distorting_countdown() {
    let found = found(|status, seen, _| {
        status.clock = NOW.plus_ms(3_600_000);
        seen.clock_offset_us = -3_600_000_000;
        status.freezes.push(freeze(1));
    });
    is_only(&found[..1], Frozen, "in 1 min, at 2026-12-20 00:26:30 UTC");
    is_only(&found[1..], Warn, "1 h ahead of");
}

#[test]
fn alerts_are_sorted_capped_and_resist_advice_injection() {
    let found = found(|status, seen, _| {
        status.freezes = (0..100).map(freeze).collect();
        seen.not_ready = vec![
            (Kind::NotReady, "starts".into()),
            (Kind::Disk, "full; make room".into()),
        ];
    });
    assert_eq!(
        (found[0].cause.as_str(), found[0].remedy.as_deref()),
        ("Full.", Some("Make room."))
    );
    assert!(
        found
            .iter()
            .flat_map(|alert| &alert.remedy)
            .all(|remedy| !remedy.contains("keys"))
    );
    is_only(&found[9..10], Frozen, "92 more");
    is_only(&found[10..], Wait, "Starts.");
}

#[test]
fn slow_disk_is_named_before_the_network() {
    let alone = found(|_, seen, _| seen.slow_disk = Some("slow disk".into()));
    is_only(&alone, Warn, "Slow disk");

    let cut_off = found(|status, seen, _| {
        status.peers = 0;
        seen.slow_disk = Some("slow disk".into());
    });
    is_only(&cut_off[..1], Fail, "Slow disk");
    is_only(&cut_off[1..], Fail, "No peer");
}

#[test]
fn outage_is_reported_once_before_its_consequences() {
    let found = found(|_, seen, _| {
        seen.not_ready.push((Kind::Behind, "no block".into()));
        seen.warnings
            .push((Kind::Down, "sector 0: 75 agents are gone".into()));
        let nodes = vec![NodeId(3), NodeId(4)];
        let agents = Share {
            part: 150,
            whole: 600,
        };
        seen.outage = Outage {
            nodes,
            agents,
            blocks_finality: true,
            ..Outage::default()
        };
    });
    is_only(
        &found[..1],
        Fail,
        "Nodes 3 and 4 are down, affecting 150 of 600 agents. Too few validators are left",
    );
    is_only(&found[1..], Fail, "No block");
}

#[test]
fn missed_arrival_target_alerts_temporarily() {
    let after = |in_time: u64, failed: u64, age_ms: u64| {
        let event = json!({
            "event": "0".repeat(32), "state": "complete", "at_us": (NOW.0 - age_ms) * 1_000,
            "is_action": true, "has_summary": true, "emulated": 0, "received": 100, "prepared": 100, "failed": failed,
            "late": 100 - in_time, "no_answer": 0, "selected": 100, "acted": 100, "transit": 0,
            "conflict": 0, "estimated_within_5ms": 0, "on_time": in_time, "estimated_within_50ms": 100, "quorum": "",
            "corrected": false, "minimum": 90,
        });
        found(|_, seen, _| seen.last_event = serde_json::from_value(event).unwrap())
    };
    is_only(&after(94, 0, 0), Warn, "acted in time (94 of 100;");
    is_only(
        &after(100, 30, 0),
        Warn,
        "too few agents succeeded (70 of 100)",
    );
    assert_eq!(
        [after(95, 0, 0), after(94, 0, EVENT_NOTICE_MS)].concat(),
        []
    );
}
