use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_home::config::{CarbonSettings, Layers};
use mesh30k_ledger::types::{TimeMs, Zone};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::NamedTempFile;

use super::NOW;
use super::fixtures::{HOUR_MS, Server, history, recorded_grids, response};
use crate::grid::error::{FeedError, MAX_DOCUMENT_BYTES};
use crate::grid::feed::Feed;
use crate::grid::format::{read_forecast, read_intensities};
use crate::grid::source::Source;

const ZONE: &str = "US-CAL-CISO";
const KEY: &str = "secret-key";

fn zone() -> Zone {
    ZONE.parse().unwrap()
}

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn settings(source: &str, key: &NamedTempFile) -> CarbonSettings {
    let source = source.to_owned();
    let key_file = key.path().display().to_string();
    CarbonSettings {
        source,
        key_file,
        ..Layers::new().finish().unwrap().carbon
    }
}

/// Polls a source as a new node would. Returns the live value in mg/kWh, or the message that
/// explains the fallback.
fn poll(source: &Source) -> Result<u64, String> {
    let mut feed = Feed::new(2 * HOUR_MS);
    let polled = source
        .fetch()
        .and_then(|text| read_intensities(text.as_bytes(), zone(), NOW));
    feed.record(NOW, polled.map(|it| (it.latest.at, it.latest.mg_per_kwh)));
    feed.fresh(NOW)
        .copied()
        .ok_or_else(|| feed.error(NOW).unwrap().to_string())
}

fn document(grams: f64, now: TimeMs) -> String {
    history(ZONE, &[Some(250.0), Some(grams)], now)
}

#[test]
fn recorded_days_parse_and_wrong_units_do_not() {
    let mut gaps = 0;
    for day in recorded_grids().values().flat_map(|hours| hours.chunks(24)) {
        let read = |factor: f64| {
            let scaled: Vec<_> = day
                .iter()
                .map(|grams| grams.map(|grams| grams * factor))
                .collect();
            read_intensities(history(ZONE, &scaled, NOW).as_bytes(), zone(), NOW)
        };
        let known = day.iter().zip(0..).filter_map(|(grams, hour): (_, u64)| {
            Some((
                NOW.0 - (23 - hour) * HOUR_MS,
                ((*grams)? * 100.0).round() as u64 * 10,
            ))
        });
        let expected = known.collect::<Vec<_>>();
        let parsed = read(1.0).unwrap();
        assert_eq!(
            parsed
                .history
                .iter()
                .map(|it| (it.hour.0, it.mg_per_kwh))
                .collect::<Vec<_>>(),
            expected
        );
        assert_eq!(
            Some(&(parsed.latest.at.0, parsed.latest.mg_per_kwh)),
            expected.last()
        );
        assert_eq!(parsed.latest.is_estimated, day[23].is_some());
        for factor in [1_000.0, 0.001] {
            assert!(
                matches!(read(factor), Err(FeedError::Implausible(_))),
                "{factor} x {day:?}"
            );
        }
        gaps += 24 - expected.len();
    }
    assert_eq!(gaps, 25);
}

#[test]
fn earlier_implausible_hour_leaves_gap() {
    let document = history(ZONE, &[Some(300.0), Some(0.0), Some(310.0)], NOW);
    assert_eq!(
        read_intensities(document.as_bytes(), zone(), NOW)
            .unwrap()
            .history
            .len(),
        2
    );
}

#[test]
fn daily_documents_add_up_to_two_weeks() {
    let mut known = BTreeMap::new();
    let hours_after = |day: u64| {
        let now = NOW.plus_ms(day * 24 * HOUR_MS);
        let mut read = read_intensities(
            history(ZONE, &[Some(300.0); 24], now).as_bytes(),
            zone(),
            now,
        )
        .unwrap();
        read.accumulate(&mut known);
        read.history.len()
    };
    let hours: Vec<usize> = (0..20).map(hours_after).collect();
    assert_eq!(
        [hours[0], hours[1], hours[19], known.len()],
        [24, 48, 337, 337]
    );
}

#[test]
fn forecast_keeps_the_plausible_coming_hours() {
    // Written by hand, in the format of the `carbon-intensity/forecast` endpoint.
    let forecast = file(
        r#"{"zone": "US-CAL-CISO", "updatedAt": "2026-11-28T19:25:00.000Z", "forecast": [
            {"carbonIntensity": 326, "datetime": "2026-11-28T19:00:00.000Z"},
            {"carbonIntensity": 297, "datetime": "2026-11-28T20:00:00.000Z"},
            {"carbonIntensity": 0, "datetime": "2026-11-28T21:00:00.000Z"},
            {"carbonIntensity": 194, "datetime": "2026-11-28T22:00:00.000Z"}]}"#,
    );
    let forecast_source = forecast.path().display().to_string();
    let text = Source::forecast(
        &CarbonSettings {
            forecast_source,
            ..settings("", &file(KEY))
        },
        zone(),
    )
    .fetch()
    .unwrap();
    let now = crate::grid::parse_instant("2026-11-28T20:10Z").unwrap();
    let hours = read_forecast(text.as_bytes(), zone(), now).unwrap();
    assert_eq!(
        hours.iter().map(|it| it.mg_per_kwh).collect::<Vec<_>>(),
        [297_000, 194_000]
    );
    assert_eq!(
        read_forecast(text.as_bytes(), zone(), now.plus_ms(3 * HOUR_MS)),
        Err(FeedError::NoValue)
    );
    assert!(matches!(
        read_forecast(text.as_bytes(), "FR".parse().unwrap(), now),
        Err(FeedError::WrongZone { .. })
    ));
    assert!(matches!(
        read_forecast(document(300.0, now).as_bytes(), zone(), now),
        Err(FeedError::Format(_))
    ));
}

#[test]
fn every_fault_gives_clear_error_and_no_value() {
    let server = Server::start();
    let key = file(KEY);
    let source = Source::intensity(&settings(&format!("{}/{{zone}}", server.url), &key), zone());
    let ok = |body: &str| response("200 OK", body);
    for (answer, words) in [
        (
            response("401 Unauthorized", KEY),
            "status 401; check that the API key",
        ),
        (
            response("429 Too Many Requests", ""),
            "status 429; the rate limit",
        ),
        (response("503 Unavailable", ""), "status 503"),
        (
            response("302 Found\r\nLocation: /elsewhere", ""),
            "redirects are not followed",
        ),
        (
            ok(&" ".repeat(MAX_DOCUMENT_BYTES as usize + 1)),
            "larger than the limit of 4 MiB",
        ),
        (ok("<html>"), "malformed"),
        (ok("{}"), "`zone` is missing"),
        (
            ok(&document(300.0, NOW).replace(":00:00.000Z", "h")),
            "`datetime` is missing or invalid",
        ),
        (
            ok(&document(300.0, NOW).replace("300.0", "\"300\"")),
            "malformed",
        ),
        (
            ok(&history("FR", &[Some(50.0)], NOW)),
            "for zone \"FR\", not US-CAL-CISO",
        ),
        (ok(&history(ZONE, &[None], NOW)), "no intensity value"),
        (
            ok(&document(300.0, TimeMs(NOW.0 - 3 * HOUR_MS))),
            "stale: it is 3 h old",
        ),
        (
            ok(&document(300.0, NOW.plus_ms(HOUR_MS))),
            "1 h in the future",
        ),
        (
            ok(&document(300_000.0, NOW)),
            "300000.0 is outside the plausible range of 2 to 2000 g/kWh",
        ),
        (ok(&document(0.3, NOW)), "0.3 is outside"),
        (ok(&document(-1.0, NOW)), "-1.0 is outside"),
        (ok(&document(1e300, NOW)), "1e300 is outside"),
    ] {
        server.set("/US-CAL-CISO", answer);
        let error = poll(&source).unwrap_err();
        assert!(
            error.contains(words) && !error.contains(KEY),
            "{words}: {error}"
        );
    }
    assert!(server.requests("/elsewhere").is_empty());
    let mut impatient = source;
    impatient.timeout_ms = 100;
    for stalled in ["", "HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n{"] {
        server.set("/US-CAL-CISO", stalled.to_owned());
        assert_eq!(
            poll(&impatient).unwrap_err(),
            "the server did not answer within 100 ms"
        );
    }
    for (location, words) in [
        ("http://127.0.0.1:1/", "the request failed"),
        ("/no/such.json", "cannot read /no/such"),
    ] {
        assert!(
            poll(&Source::intensity(&settings(location, &key), zone()))
                .unwrap_err()
                .contains(words)
        );
    }
}

#[test]
fn reads_latest_response_from_file() {
    let latest = file(
        "\u{feff}{\"zone\":\"US-CAL-CISO\",\"carbonIntensity\":302,\"datetime\":\"2026-11-28T20:00Z\"}",
    );
    assert_eq!(
        poll(&Source::intensity(
            &settings(latest.path().to_str().unwrap(), &file(KEY)),
            zone()
        )),
        Ok(302_000)
    );
}

#[test]
fn key_is_sent_only_to_trusted_tls_server() {
    let certificate = concat!(env!("CARGO_MANIFEST_DIR"), "/data/loopback.crt");
    let private = PrivatePkcs8KeyDer::from(include_bytes!("../../../data/loopback.der").to_vec());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let config = Arc::new(config.with_single_cert(chain, private.into()).unwrap());
    let wrap =
        move |stream| StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), stream);
    let server = Server::start_with("https", wrap);
    let key = file("\u{feff}secret-key\r\n");
    server.set(
        "/history?zone=US-CAL-CISO",
        response("200 OK", &document(302.0, NOW)),
    );

    let mut settings = settings(&format!("{}/history?zone={{zone}}", server.url), &key);
    let error = poll(&Source::intensity(&settings, zone())).unwrap_err();
    assert!(
        error.contains("invalid peer certificate") && server.requests("/").is_empty(),
        "{error}"
    );
    settings.ca_file = certificate.to_owned();
    assert_eq!(poll(&Source::intensity(&settings, zone())), Ok(302_000));
    assert!(
        server.requests("/history")[0]
            .lines()
            .any(|line| line == "auth-token: secret-key")
    );

    settings.disaster_source = format!("{}/disasters", server.url);
    assert_eq!(
        Source::disasters(&settings).fetch(),
        Err(FeedError::Status(404))
    );
    assert!(!server.requests("/disasters")[0].contains(KEY));
}

#[test]
fn unsafe_requests_are_never_made() {
    let shown =
        |location: &str| Source::intensity(&settings(location, &file(KEY)), zone()).redacted();
    let error = |location: &str, text: &str| {
        let key = file(text);
        Source::intensity(&settings(location, &key), zone())
            .fetch()
            .unwrap_err()
    };
    for url in [
        "http://192.0.2.1/",
        "http://localhost.invalid/",
        "http://127.0.0.1:80@mesh.invalid/",
    ] {
        assert_eq!(error(url, KEY), FeedError::PlainHttp, "{url}");
    }
    assert_eq!(
        [error("", ""), error("http://127.0.0.1:1/", "two\nlines")],
        [FeedError::Key, FeedError::Key]
    );
    assert_eq!(shown(""), "https://api.electricitymaps.com");
    assert_eq!(
        shown("https://me:secret@host/path?auth-token=secret"),
        "https://host"
    );
    assert_eq!(shown("https://host:8443#secret"), "https://host:8443");
    assert_eq!(shown("https://me:sec/ret@host/"), "an invalid URL");
}
