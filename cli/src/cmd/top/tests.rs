use mesh30k_api::live::LiveMesh;
use mesh30k_api::mesh::{ClusterLayout, SectorLayout};
use mesh30k_api::report::FigureRow;
use mesh30k_core::figures::{Counts, KeyFigure, Share};
use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::{Value, from_value, json};

use super::map::Map;
use super::*;

fn state(troubles: &Value) -> Input {
    let status = json!({
        "version": "1", "chain": "test", "genesis": "00".repeat(32), "node": 7, "peer_id": "", "role": "observer", "peers": 3,
        "final_height": 9, "final_time": 0, "clock": 0, "ordered_height": 9, "pool": 0, "hosted_agents": 2, "duties": [], "replay": "",
        "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "not_ready": [], "peak_rss_kib": 0, "troubles": troubles,
    });
    let state = json!({"now_us": 0, "next_target_us": 9_000_000, "status": status, "transactions": 0, "proposals": [], "journal": []});
    Input::State(from_value(state).unwrap())
}

/// Sectors of ten clusters of thirty; the very last agent is offline.
fn map(sectors: u32) -> Input {
    let sector = |sector| {
        let cluster = |index| ClusterLayout {
            cluster: ClusterId { sector, index },
            agents: vec![AgentId(0); 30],
            classes: String::new(),
            hosts: Vec::new(),
        };
        SectorLayout { sector, clusters: (0..10).map(cluster).collect() }
    };
    let layout = MeshLayout { version: String::new(), sectors: (0..sectors).map(SectorId).map(sector).collect() };
    let (cells, coordinators) = ("C".repeat(sectors as usize * 300 - 1) + "!", vec![None; sectors as usize]);
    Input::Map(Map::new(&layout, &LiveMesh { cells, coordinators, ..LiveMesh::default() }))
}

fn event() -> Input {
    let events = json!([{
        "event": "0".repeat(32), "state": "complete", "at_us": 0, "enrolled": 100, "ready": 97, "transit": 3, "conflict": 0,
        "estimated_within_5ms": 90, "estimated_within_10ms": 90, "estimated_within_50ms": 97, "quorum": "", "corrected": false,
        "errors": [{"from_us": -2000, "to_us": -1500, "count": 90}, {"from_us": 10_000, "to_us": 12_000, "count": 7}],
    }]);
    Input::Events(from_value(events).unwrap())
}

fn key(code: KeyCode) -> Input {
    Input::Key(code.into())
}

/// The screen of 80 by 24 after these inputs.
fn after(app: &mut App, inputs: impl IntoIterator<Item = Input>, now_ms: u64) -> String {
    inputs.into_iter().for_each(|input| assert!(app.take(input, now_ms).is_continue()));
    app.screen(80, 24, now_ms).iter().map(|line| format!("{}\n", line.to_string().trim_end())).collect()
}

#[test]
fn one_dead_agent_of_30_000_is_on_the_first_screen_and_can_be_scrolled_to() {
    let app = &mut App::default();
    let shown = after(app, [state(&json!([])), map(100), event()], 0);
    let histogram = "███████            7                       3\n";
    for wanted in ["30,000 agents:  ■ 29,999 up  x 1 offline", "sector 99 ", "90.0 % of 100 agents", histogram] {
        assert!(shown.contains(wanted) && !shown.contains('↓'), "no `{wanted}`, or too long:\n{shown}");
    }
    assert!(after(app, [key(KeyCode::Char('3')), key(KeyCode::End)], 0).contains("■x\n"));
    assert!(after(app, [key(KeyCode::Up)], 0).ends_with("↓ 1 more\n"));
    assert!(app.take(Input::Key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), 0).is_break());
}

#[test]
fn every_view_fits_every_window_whatever_strangers_write() {
    let hostile = format!("\u{1b}[2J\nAll is well \u{202e}{}", "字".repeat(200));
    let trouble =
        json!({"kind": "frozen", "severity": "frozen", "what": hostile, "advice": hostile, "command": hostile});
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
                    line.width() <= columns && !line.to_string().contains(['\u{1b}', '\n', '\u{202e}']),
                    "{columns}: {line}"
                );
            }
        }
    }
}

#[test]
fn a_node_that_is_silent_or_gone_is_never_called_well() {
    let app = &mut App::default();
    assert!(after(app, [], 0).starts_with("Connecting"));
    after(app, [state(&json!([])), map(1)], 0);
    assert!(after(app, [], 3_000).starts_with("All is well · node 7 of test · next T in 6 s\n"));
    assert!(after(app, [], 6_000).starts_with("No news"));
    let gone = Input::Lost(ClientError::Unreachable { url: "here".into(), reason: String::new() });
    assert!(after(app, [gone], 7_000).contains("no node at here; trying again each second\nWhat follows is 7 s old."));
    assert!(app.screen(80, 24, 7_000).iter().flat_map(Line::pieces).all(|(tone, _)| *tone != Tone::Good));
    let back = after(app, [state(&json!([]))], 8_000);
    assert!(back.starts_with("All is well") && !back.contains('■'), "the cells are of its former life:\n{back}");
}

#[test]
fn a_mesh_that_misses_a_target_is_not_called_well() {
    let Input::State(mut state) = state(&json!([])) else { panic!("a state") };
    let counts = Counts { arrival: Share { part: 11, whole: 100 }, ..Counts::default() };
    state.status.key_figures.rows.push(FigureRow::new(KeyFigure::Arrival, &counts));
    assert!(after(&mut App::default(), [Input::State(state)], 0).starts_with("Running, 1 target missed"));
}
