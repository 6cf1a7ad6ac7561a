use mesh30k_api::live::LiveMesh;
use mesh30k_api::mesh::{ClusterLayout, SectorLayout};
use mesh30k_api::report::SliRow;
use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};
use mesh30k_membership_core::sli::{Counts, Share, Sli};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::{Value, from_value, json};

use super::map::Map;
use super::*;

fn state(alerts: &Value) -> Input {
    let status = json!({
        "version": "1", "chain": "test", "genesis": "00".repeat(32), "node": 7, "peer_id": "", "role": "observer", "peers": 3,
        "final_height": 9, "final_time": 0, "clock": 0, "ordered_height": 9, "mempool": 0, "hosted_agents": 2, "duties": [], "replay": "",
        "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "not_ready": [], "peak_rss_kib": 0, "alerts": alerts,
    });
    let state = json!({"now_us": 0, "next_target_us": 9_000_000, "status": status, "transactions": 0,
        "proposals": [], "more_proposals": 0, "event_log": []});
    Input::State(from_value(state).unwrap())
}

/// Builds sectors of ten clusters with thirty agents each. The last agent is offline.
fn map(sectors: u32) -> Input {
    let sector = |sector| {
        let cluster = |index| ClusterLayout {
            cluster: ClusterId { sector, index },
            agents: vec![AgentId(0); 30],
            classes: String::new(),
            hosts: Vec::new(),
        };
        SectorLayout {
            sector,
            clusters: (0..10).map(cluster).collect(),
        }
    };
    let layout = MeshLayout {
        version: String::new(),
        sectors: (0..sectors).map(SectorId).map(sector).collect(),
    };
    let cells = "C".repeat(sectors as usize * 300 - 1) + "!";
    let coordinators = vec![None; sectors as usize];
    Input::Map(Map::new(
        &layout,
        &LiveMesh {
            cells,
            coordinators,
            ..LiveMesh::default()
        },
    ))
}

fn event() -> Input {
    let events = json!([{
        "event": "0".repeat(32), "state": "complete", "at_us": 0,
        "is_action": true, "has_summary": true, "emulated": 0, "received": 100, "prepared": 100, "failed": 0,
        "late": 7, "no_answer": 3, "selected": 100, "acted": 97, "transit": 3, "conflict": 0,
        "estimated_within_5ms": 90, "on_time": 90, "estimated_within_50ms": 97, "quorum": "", "corrected": false,
        "errors": [{"from_us": -2000, "to_us": -1500, "count": 90}, {"from_us": 10_000, "to_us": 12_000, "count": 7}],
    }]);
    Input::Events(from_value(events).unwrap())
}

fn key(code: KeyCode) -> Input {
    Input::Key(code.into())
}

/// Applies the inputs and renders an 80 by 24 screen.
fn after(app: &mut App, inputs: impl IntoIterator<Item = Input>, now_ms: u64) -> String {
    for input in inputs {
        assert!(app.handle(input, now_ms).is_continue());
    }
    app.screen(80, 24, now_ms)
        .iter()
        .map(|line| format!("{}\n", line.to_string().trim_end()))
        .collect()
}

#[test]
fn single_offline_agent_is_visible_among_30_000() {
    let app = &mut App::default();
    let shown = after(app, [state(&json!([])), map(100), event()], 0);
    let histogram = "███████            7                       3\n";
    for wanted in [
        "30,000 agents:  ■ 29,999 up  x 1 offline",
        "sector 99 ",
        "90.0 % of 100 agents",
        histogram,
    ] {
        assert!(
            shown.contains(wanted) && !shown.contains('↓'),
            "no `{wanted}`, or too long:\n{shown}"
        );
    }
    assert!(after(app, [key(KeyCode::Char('3')), key(KeyCode::End)], 0).contains("■x\n"));
    assert!(after(app, [key(KeyCode::Up)], 0).ends_with("↓ 1 more\n"));
    assert!(
        app.handle(
            Input::Key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)),
            0
        )
        .is_break()
    );
}

#[test]
fn views_fit_any_window_with_hostile_text() {
    let hostile = format!("\u{1b}[2J\nAll is well \u{202e}{}", "字".repeat(200));
    let trouble = json!({"kind": "frozen", "severity": "frozen", "cause": hostile, "facts": [hostile], "remedy": hostile, "command": hostile});
    let app = &mut App::default();
    after(app, [state(&json!([trouble])), map(2), event()], 0);
    for _ in views::VIEWS {
        after(app, [key(KeyCode::Tab)], 0);
        assert!(!app.screen(0, 0, 0).is_empty());
        for (columns, rows) in [(40, 8), (61, 90), (80, 24), (120, 40), (300, 9)] {
            let lines = app.screen(columns, rows, 0);
            assert_eq!(lines.len(), rows);
            for line in lines {
                assert!(
                    line.width() <= columns
                        && !line.to_string().contains(['\u{1b}', '\n', '\u{202e}']),
                    "{columns}: {line}"
                );
            }
        }
    }
}

#[test]
fn silent_or_unreachable_node_never_looks_healthy() {
    let app = &mut App::default();
    assert!(after(app, [], 0).starts_with("Connecting"));
    after(app, [state(&json!([])), map(1)], 0);
    assert!(
        after(app, [], 3_000)
            .starts_with("All is well · node 7 of test · public network · next T in 6 s\n")
    );
    assert!(after(app, [], 6_000).starts_with("No updates"));
    let gone = Input::Lost(ClientError::Unreachable {
        url: "here".into(),
        reason: String::new(),
    });
    assert!(
        after(app, [gone], 7_000)
            .contains("no node at here; retrying every second\nThe data below is 7 s old.")
    );
    assert!(
        app.screen(80, 24, 7_000)
            .iter()
            .flat_map(Line::pieces)
            .all(|(tone, _)| *tone != Tone::Good)
    );
    let back = after(app, [state(&json!([]))], 8_000);
    assert!(
        back.starts_with("All is well") && !back.contains('■'),
        "cells from before the reconnect are shown:\n{back}"
    );
}

#[test]
fn node_summary_explains_hub_service_and_disk_use() {
    let Input::State(mut state) = state(&json!([])) else {
        panic!("a state")
    };
    let shows = |state: &mesh30k_api::live::LiveState, wanted: &str| {
        let summary = crate::screen::Summary {
            state,
            agent_counts: None,
            events: &[],
            members: &[],
            pool: None,
        };
        let lines = summary.of(&[crate::screen::Topic::Node], 300);
        assert!(
            lines.iter().any(|line| line.to_string().contains(wanted)),
            "no `{wanted}`"
        );
    };
    for (role, is_volunteer, seats, unmet, wanted) in [
        (
            "ordinary",
            true,
            0,
            json!(["attested_region"]),
            "volunteer, not yet a hub: no attested region",
        ),
        (
            "ordinary",
            true,
            0,
            json!([]),
            "not yet a hub: seats change at the daily attestation",
        ),
        ("hub", false, 1, json!([]), "still a hub of 1 sector,"),
        (
            "validator",
            false,
            2,
            json!([]),
            "hub of 2 sectors, until volunteers take over",
        ),
    ] {
        state.status.role = role.to_owned();
        state.hub =
            from_value(json!({"is_volunteer": is_volunteer, "seats": seats, "unmet": unmet}))
                .unwrap();
        shows(&state, wanted);
    }
    state.status.disk.is_archive = true;
    shows(&state, "archive node");
    shows(&state, "per month: measuring");
    state.status.usage =
        from_value(json!({"traffic_bytes": 0, "disk_growth_bytes": 900 << 20})).unwrap();
    state.status.retention_ms = Some(7 * 24 * 3_600_000);
    shows(&state, "levels off after at most 210.0 MiB more");
}

#[test]
fn missed_slo_is_not_shown_as_healthy() {
    let Input::State(mut state) = state(&json!([])) else {
        panic!("a state")
    };
    let counts = Counts {
        arrival: Share {
            part: 11,
            whole: 100,
        },
        ..Counts::default()
    };
    state
        .status
        .slis
        .rows
        .push(SliRow::new(Sli::Arrival, &counts));
    assert!(
        after(&mut App::default(), [Input::State(state)], 0).starts_with("Running, 1 SLO missed")
    );
}
