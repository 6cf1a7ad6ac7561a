//! A stub node that returns fixed responses and records requests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use serde_json::{Value, json};

/// Maximum number of recorded requests.
const RECORDED_MAX: usize = 100;

pub(crate) struct FakeNode {
    pub(crate) api: String,
    /// Path and body of each request.
    pub(crate) asked: Receiver<(String, String)>,
    /// The connections of the requests whose answer is `null`. The test may answer them with
    /// [`write`].
    pub(crate) unanswered: Receiver<TcpStream>,
}

impl FakeNode {
    /// Starts a server that matches request paths by prefix. Unmatched requests get an error
    /// response.
    pub(crate) fn start(mut answers: Vec<(&'static str, Value)>) -> Self {
        answers.push((
            "/v1/members",
            json!({"members": [], "invitations": [], "unconfirmed": []}),
        ));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let api = format!("http://{}", listener.local_addr().unwrap());
        let (remember, asked) = sync_channel(RECORDED_MAX);
        let (hold, unanswered) = sync_channel(RECORDED_MAX);
        // The thread exits with the test process.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (path, body) = read(&stream);
                let answer = answers
                    .iter()
                    .find(|(begins, _)| path.starts_with(begins))
                    .map(|(_, answer)| answer);
                let refusal = json!({"type": "no", "title": "No", "status": 422, "detail": format!("no {path} here")});
                // Record before responding, because the test may check as soon as the response
                // arrives.
                if remember.try_send((path, body)).is_err() {
                    return;
                }
                if answer == Some(&Value::Null) {
                    drop(hold.try_send(stream));
                    continue;
                }
                write(
                    stream,
                    if answer.is_some() { "200 OK" } else { "422 No" },
                    answer.unwrap_or(&refusal),
                );
            }
        });
        Self {
            api,
            asked,
            unanswered,
        }
    }

    /// Returns a status response whose clock reads `clock_ms`.
    pub(crate) fn status(clock_ms: u64) -> Value {
        json!({
            "version": "", "chain": "test", "genesis": "00".repeat(32), "node": 1, "peer_id": "", "role": "validator", "peers": 0,
            "final_height": 1, "final_time": 0, "clock": clock_ms, "ordered_height": 1, "leader": 1, "halted": null,
            "disk": {"state": "writable", "free_bytes": 0, "total_bytes": 0}, "mempool": 0, "hosted_agents": 0, "duties": [],
            "replay": "", "not_ready": [], "peak_rss_kib": 0,
        })
    }
}

fn read(stream: &TcpStream) -> (String, String) {
    let mut reader = BufReader::new(stream);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) <= 2 {
            break;
        }
        lines.push(line.to_lowercase());
    }
    let length = lines
        .iter()
        .find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok())
        .unwrap_or(0);
    let mut body = vec![0; length];
    let _ = reader.read_exact(&mut body);
    let path = lines
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .unwrap_or_default();
    (path.to_owned(), String::from_utf8(body).unwrap())
}

pub(crate) fn write(mut stream: TcpStream, status: &str, answer: &Value) {
    let body = answer.to_string();
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close",
        body.len()
    );
    let _ = write!(stream, "{head}\r\n\r\n{body}");
}
