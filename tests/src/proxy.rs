//! An HTTP proxy in front of a gateway. A test makes it slow or dishonest, and reads what it cost a
//! client.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

/// Answers a request in place of the gateway. `None` leaves the client waiting.
type Rule = dyn Fn(&Call) -> Option<Answer> + Send + Sync;

/// A running proxy. Its threads end with the test process.
pub struct Proxy {
    /// Without a trailing slash.
    pub url: String,
    shared: Arc<Shared>,
}

struct Shared {
    upstream: String,
    round_trip: Duration,
    rule: Mutex<Arc<Rule>>,
    cost: Mutex<Cost>,
}

/// What the clients have used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// One for each connection, and one for each request.
    pub round_trips: usize,
    /// HTTP headers and bodies, in both directions.
    pub bytes: usize,
}

/// A client's request.
pub struct Call {
    pub method: String,
    /// The path and the query.
    pub target: String,
    pub body: Vec<u8>,
    upstream: String,
}

/// A response with a JSON body.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    pub json: Value,
}

impl Proxy {
    /// Starts an honest proxy for the gateway at `url`. Connecting and each request take
    /// `round_trip`.
    pub fn start(url: &str, round_trip: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::new(Shared {
            upstream: url.trim_start_matches("http://").to_owned(),
            round_trip,
            rule: Mutex::new(Arc::new(|call: &Call| Some(call.forward()))),
            cost: Mutex::default(),
        });
        let proxy = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            shared: Arc::clone(&shared),
        };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                thread::spawn(move || shared.serve(&stream));
            }
        });
        proxy
    }

    /// Answers all later requests with `rule`.
    pub fn answer_with(&self, rule: impl Fn(&Call) -> Option<Answer> + Send + Sync + 'static) {
        *self.shared.rule.lock() = Arc::new(rule);
    }

    /// Passes on all later requests.
    pub fn be_honest(&self) {
        self.answer_with(|call| Some(call.forward()));
    }

    /// Returns the cost since the last call.
    pub fn take_cost(&self) -> Cost {
        std::mem::take(&mut self.shared.cost.lock())
    }
}

impl Shared {
    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        self.pass_round_trip(0);
        let mut reader = BufReader::new(stream);
        loop {
            let (head, body) = read_message(&mut reader)?;
            self.pass_round_trip(head.len() + body.len());

            let mut words = head.split(' ').map(str::to_owned);
            let call = Call {
                method: words.next().unwrap(),
                target: words.next().unwrap(),
                body,
                upstream: self.upstream.clone(),
            };
            let rule = Arc::clone(&self.rule.lock());
            if let Some(Answer { status, json }) = rule(&call) {
                let body = json.to_string();
                let length = body.len();
                let text = format!("HTTP/1.1 {status} -\r\nContent-Length: {length}\r\n\r\n{body}");
                self.cost.lock().bytes += text.len();
                stream.write_all(text.as_bytes())?;
            }
        }
    }

    fn pass_round_trip(&self, bytes: usize) {
        let mut cost = self.cost.lock();
        cost.round_trips += 1;
        cost.bytes += bytes;
        drop(cost);
        thread::sleep(self.round_trip);
    }
}

impl Call {
    /// Returns the gateway's answer, without the validators' addresses. The client then knows no
    /// way around the proxy.
    pub fn forward(&self) -> Answer {
        let mut answer = self
            .exchange()
            .unwrap_or_else(|error| Answer::refusal(503, &error.to_string()));
        if let Some(contacts) = answer.json.get_mut("contacts") {
            *contacts = json!([]);
        }
        if self.target == "/v1/validators" && answer.status == 200 {
            for row in answer.json["validators"].as_array_mut().unwrap() {
                row["addresses"] = json!([]);
            }
        }
        answer
    }

    /// Returns the same request for another target.
    #[must_use]
    pub fn at(&self, target: &str) -> Self {
        Self {
            method: self.method.clone(),
            target: target.to_owned(),
            body: self.body.clone(),
            upstream: self.upstream.clone(),
        }
    }

    fn exchange(&self) -> io::Result<Answer> {
        let Self {
            method,
            target,
            body,
            upstream,
        } = self;
        let mut stream = TcpStream::connect(upstream)?;
        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: {upstream}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat())?;

        let (head, body) = read_message(&mut BufReader::new(&stream))?;
        Ok(Answer {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            json: serde_json::from_slice(&body)?,
        })
    }
}

impl Answer {
    /// Returns a success.
    pub const fn ok(json: Value) -> Self {
        Self { status: 200, json }
    }

    /// Returns an error, as problem details.
    pub fn refusal(status: u16, detail: &str) -> Self {
        let json =
            json!({"type": "/problems/refused", "title": "-", "status": status, "detail": detail});
        Self { status, json }
    }
}

/// Reads the head and the body of a request or a response.
fn read_message(reader: &mut BufReader<&TcpStream>) -> io::Result<(String, Vec<u8>)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let lower = head.to_ascii_lowercase();
    let length = lower
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}
