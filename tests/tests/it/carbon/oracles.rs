//! Oracle nodes read recorded grid data and hand-written disaster alerts from a local web server,
//! and report them without any command.

#[path = "../../../../node/resources/src/grid/tests/fixtures.rs"]
mod fixtures;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::time::Duration;

use mesh30k_api::diagnosis::FindingKind;
use mesh30k_api::feeds::{EmergencyRow, IntensityAnswer};
use mesh30k_api::routes;
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::types::{Disaster, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

use self::fixtures::{
    HOUR_MS, Server, event, event_list, harmless_events, history, recorded_grids, response,
};

const REPORTED_MAX: Duration = Duration::from_secs(90);
const KEY: &str = "secret-api-key";
const CALIFORNIA: &str = "US-CAL-CISO";
/// Every oracle's feed for this zone is wrong by a factor of 1,000.
const TEXAS: &str = "US-TEX-ERCO";

fn now() -> TimeMs {
    TimeMs(wall_ms())
}

#[test]
fn oracles_report_intensities_and_disasters() {
    let server = Server::start();
    let grids = recorded_grids();
    let serve = |path: &str, body: String| server.set(path, response("200 OK", &body));
    // Choose a day whose last value is within a factor of two of the annual average, so the ledger
    // does not limit it.
    let day = grids["CISO"]
        .windows(24)
        .find(|day| day[23].is_some_and(|grams| grams > 250.0))
        .unwrap();
    let wrong: Vec<_> = grids["ERCO"][..24]
        .iter()
        .map(|grams| grams.map(|grams| grams / 1_000.0))
        .collect();
    let lie = event("EQ", "Red", &["JP"], now());
    for (feed, hours, disasters) in [
        ("honest", day, harmless_events(now())),
        ("liar", &[Some(3.0)], vec![lie]),
    ] {
        serve(
            &format!("/{feed}/{CALIFORNIA}"),
            history(CALIFORNIA, hours, now()),
        );
        serve(&format!("/{feed}/{TEXAS}"), history(TEXAS, &wrong, now()));
        serve(&format!("/{feed}/disasters"), event_list(&disasters));
    }
    let mesh = TestMesh::start_with(3, 3, 3, |layout| {
        for (node, feed) in layout.nodes.iter().zip(["honest", "honest", "liar"]) {
            fs::write(node.config.with_file_name("grid.key"), KEY).unwrap();
            let url = &server.url;
            let mut config = OpenOptions::new().append(true).open(&node.config).unwrap();
            writeln!(
                config,
                "\n[carbon]\n\
                 zone = '{CALIFORNIA}'\n\
                 report_zones = ['{TEXAS}']\n\
                 key_file = 'grid.key'\n\
                 refresh_s = 1\n\
                 source = '{url}/{feed}/{{zone}}'\n\
                 watch_disasters = true\n\
                 disaster_source = '{url}/{feed}/disasters'"
            )
            .unwrap();
        }
    });
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    median_ignores_liar(&mesh, (day[23].unwrap() * 1_000.0).round() as u64);
    faulty_feed_falls_back(&mesh, &shell);
    red_alert_declares_emergency_that_expires(&mesh, &server);
    assert!(
        server
            .requests("/honest/US")
            .iter()
            .all(|head| head.contains(&format!("auth-token: {KEY}")))
    );
    assert!(
        !mesh.log(1).contains(KEY) && !shell.run_ok("market carbon intensity --json").contains(KEY)
    );

    let shown = guide::run(&mesh, "docs/guides/carbon.md#Use live feeds");
    for words in [
        "intensity now 395.2 g/kWh",
        "BD: flood in force until",
        "no emergency in BD: 1 of the 2 signals",
    ] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
}

fn intensity(mesh: &TestMesh, zone: &str) -> IntensityAnswer {
    mesh.api(1)
        .get(&format!("/v1/carbon/intensity?zone={zone}"))
        .unwrap()
}

fn median_ignores_liar(mesh: &TestMesh, honest: u64) {
    let row = wait_until("the median of three reports applies", REPORTED_MAX, || {
        let row = intensity(mesh, CALIFORNIA).zones.remove(0);
        if row.source == IntensitySource::Oracles {
            Ok(row)
        } else {
            Err(format!("{row:?}"))
        }
    });
    assert_eq!(
        (row.mg_per_kwh, row.reports_mg_per_kwh),
        (honest, vec![3_000, honest, honest])
    );
}

fn faulty_feed_falls_back(mesh: &TestMesh, shell: &Shell) {
    let says_so = |text: &str| {
        text.contains("US-TEX-ERCO failed (falling back") && text.contains("plausible range")
    };
    wait_until("the log and the status warn", REPORTED_MAX, || {
        let alerts = mesh.status(1).unwrap().alerts;
        let log = mesh.log(1);
        let has_alert = alerts
            .iter()
            .any(|alert| alert.kind == FindingKind::Feed && says_so(&alert.description()));
        if has_alert && says_so(&log) {
            Ok(())
        } else {
            Err(format!("{alerts:?}"))
        }
    });
    let row = intensity(mesh, TEXAS).zones.remove(0);
    assert_eq!(
        (row.source, row.reports_mg_per_kwh),
        (IntensitySource::AnnualAverage, Vec::new())
    );
    let shown = shell.run_ok("market carbon intensity");
    assert!(
        shown.contains("FALLBACK to the ledger's value") && shown.contains("g/kWh, estimated, for"),
        "{shown}"
    );
    let metrics = mesh.api(1).text("/metrics").unwrap();
    assert!(
        metrics.contains("mesh30k_feed_fresh{feed=\"US-TEX-ERCO\"} 0"),
        "{metrics}"
    );
}

fn red_alert_declares_emergency_that_expires(mesh: &TestMesh, server: &Server) {
    let rows = || mesh.api(1).call(routes::EMERGENCIES).unwrap();
    let only_lie_is_signalled = || {
        let rows = rows();
        let is_lie = |row: &EmergencyRow| {
            (row.region.as_str(), row.signals.len(), row.until) == ("JP", 1, None)
        };
        if matches!(&rows[..], [row] if is_lie(row)) {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    };
    let signals_sent = |number: u32| {
        let metrics = mesh.api(number).text("/metrics").unwrap();
        let has_read = metrics.contains("mesh30k_feed_fresh{feed=\"disasters\"} 1");
        has_read
            .then(|| metrics.contains("duties_submitted_total{kind=\"emergency\"}"))
            .ok_or("not read yet".to_owned())
    };
    wait_until(
        "the liar has signalled",
        REPORTED_MAX,
        only_lie_is_signalled,
    );
    for number in [1, 2] {
        assert!(
            !wait_until("the feed is read", REPORTED_MAX, || signals_sent(number)),
            "node {number} signalled"
        );
    }
    // Date the flood so that its 72 hours end in seconds. If a busy machine misses that window, use
    // a longer one.
    let declared = [4_000, 15_000, 60_000].into_iter().find_map(|window_ms| {
        // GDACS dates are whole seconds.
        let until = TimeMs(now().plus_ms(window_ms).0.next_multiple_of(1_000));
        let mut features = harmless_events(now());
        features.push(event("FL", "Red", &["NP"], TimeMs(until.0 - 72 * HOUR_MS)));
        server.set(
            "/honest/disasters",
            response("200 OK", &event_list(&features)),
        );
        wait_until(
            "an emergency, or the end of the window",
            REPORTED_MAX,
            || {
                let found = rows().into_iter().find(|row| row.until == Some(until));
                if found.is_some() || now() > until {
                    Ok(found)
                } else {
                    Err("no emergency".to_owned())
                }
            },
        )
    });
    let row = declared.expect("an emergency");
    assert_eq!(
        (row.region.as_str(), row.kind, row.signals.len()),
        ("NP", Disaster::Flood, 2)
    );
    wait_until("the emergency has expired", REPORTED_MAX, || {
        // An idle chain advances its time only every five seconds.
        mesh.pay(1);
        only_lie_is_signalled()
    });
}
