//! Documents in the feeds' formats, and a web server for them. The process tests include this file
//! too.
#![allow(dead_code, reason = "each of the two test suites uses a part")]

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use mesh30k_ledger::types::TimeMs;
use parking_lot::Mutex;
use serde_json::{Value, json};

pub(crate) const HOUR_MS: u64 = 3_600_000;

/// Returns the rows of a compressed CSV file with 11 columns. Only the last column may contain
/// commas.
fn rows(gzip: &[u8]) -> Vec<Vec<String>> {
    let text = io::read_to_string(flate2::read::GzDecoder::new(gzip)).unwrap();
    let fields = |line: &str| {
        line.splitn(11, ',')
            .map(|field| field.trim_matches('"').to_owned())
            .collect()
    };
    text.lines().skip(1).map(fields).collect()
}

/// Maps each US grid to its hourly intensities from 1 January 2022, in g/kWh.
pub(crate) fn recorded_grids() -> BTreeMap<String, Vec<Option<f64>>> {
    let mut grids: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for row in rows(include_bytes!(
        "../../../../../testnet/data/carbon_hourly_us.csv.gz"
    )) {
        grids
            .entry(row[1].clone())
            .or_default()
            .push(row[10].parse().ok());
    }
    grids
}

/// Returns an Electricity Maps `history` response whose last entry is the hour of `now`. That entry
/// is an estimate.
pub(crate) fn history(zone: &str, hours: &[Option<f64>], now: TimeMs) -> String {
    let entry = |(grams, age): (&Option<f64>, u64)| {
        let hour = TimeMs((now.0 / HOUR_MS - age) * HOUR_MS);
        let at = format!("{hour:#}").replace(" UTC", "Z").replace(' ', "T");
        json!({
            "zone": zone, "carbonIntensity": grams, "datetime": at, "updatedAt": at, "createdAt": at,
            "emissionFactorType": "lifecycle", "isEstimated": age == 0,
            "estimationMethod": (age == 0).then_some("TIME_SLICER_AVERAGE"),
        })
    };
    let entries: Vec<Value> = hours
        .iter()
        .zip((0..hours.len() as u64).rev())
        .map(entry)
        .collect();
    json!({ "zone": zone, "history": entries }).to_string()
}

/// Returns a GDACS event that was last observed at `time`, rounded down to a second.
///
/// It is written by hand, not recorded. Its field names and types are those of responses that other
/// projects recorded in October 2026, such as the fixtures of `guim31/gladys-gdacs` on GitHub. Most
/// unused fields are left out.
pub(crate) fn event(kind: &str, level: &str, countries: &[&str], time: TimeMs) -> Value {
    let date = format!("{:#}", TimeMs(time.0 - time.0 % 1_000))
        .replace(" UTC", "")
        .replace(' ', "T");
    let countries: Vec<Value> = countries
        .iter()
        .map(|code| json!({ "iso2": code, "countryname": "" }))
        .collect();
    json!({
        "type": "Feature",
        "geometry": { "type": "Point", "coordinates": [85.0, 27.0] },
        "properties": {
            "eventtype": kind, "eventid": 1, "episodeid": 1, "name": "An event", "iscurrent": "true",
            "alertlevel": level, "alertscore": 1, "episodealertlevel": level, "episodealertscore": 1.0,
            "fromdate": date, "todate": date, "datemodified": date, "affectedcountries": countries,
            "severitydata": { "severity": 0.0, "severitytext": "", "severityunit": "" },
        },
    })
}

/// Returns hand-written events that are not emergencies: a green one, a drought, and one that ended
/// 72 hours ago.
pub(crate) fn harmless_events(now: TimeMs) -> Vec<Value> {
    let ended = TimeMs(now.0 - 72 * HOUR_MS);
    vec![
        event("WF", "Green", &["BR"], now),
        event("DR", "Orange", &["ES"], now),
        event("EQ", "Red", &["PE"], ended),
    ]
}

/// Returns a GDACS event list.
pub(crate) fn event_list(events: &[Value]) -> String {
    json!({ "type": "FeatureCollection", "features": events }).to_string()
}

/// Returns an HTTP response. `status` may be followed by header lines.
pub(crate) fn response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

/// A web server on loopback. It runs until the process ends.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) url: String,
    responses: Arc<Mutex<BTreeMap<String, String>>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    pub(crate) fn start() -> Self {
        Self::start_with("http", |stream| stream)
    }

    /// Starts a server that wraps each connection, for example in TLS.
    pub(crate) fn start_with<S: Read + Write + Send + 'static>(
        scheme: &str,
        wrap: impl Fn(TcpStream) -> S + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let server = Self {
            url,
            responses: Arc::default(),
            requests: Arc::default(),
        };
        let shared = server.clone();
        #[allow(clippy::disallowed_methods, reason = "threads of a test")]
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().map(wrap) {
                let server = shared.clone();
                std::thread::spawn(move || server.answer(stream));
            }
        });
        server
    }

    /// Sets the raw response for a path and query.
    pub(crate) fn set(&self, path: &str, response: String) {
        self.responses.lock().insert(path.to_owned(), response);
    }

    /// Returns the heads of the requests whose path starts with `prefix`.
    pub(crate) fn requests(&self, prefix: &str) -> Vec<String> {
        let start = format!("GET {prefix}");
        self.requests
            .lock()
            .iter()
            .filter(|head| head.starts_with(&start))
            .cloned()
            .collect()
    }

    /// Keeps the connection open until the client closes it, so an incomplete response stalls.
    fn answer(&self, mut stream: impl Read + Write) -> io::Result<u64> {
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let head = lines
            .take_while(|line| !line.is_empty())
            .collect::<Vec<_>>()
            .join("\n");
        let found = self
            .responses
            .lock()
            .get(head.split(' ').nth(1).unwrap_or_default())
            .cloned();
        self.requests.lock().push(head);
        stream.write_all(
            found
                .unwrap_or_else(|| response("404 Not Found", ""))
                .as_bytes(),
        )?;
        stream.flush()?;
        io::copy(&mut stream, &mut io::sink())
    }
}
