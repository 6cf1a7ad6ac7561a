//! A minimal client of the OpenAI gateway, which can disconnect in mid-answer.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::net::TcpStream;

use mesh30k_api::models::ModelBill;
use mesh30k_api::tokens::{TokenAnswer, TokenRow};
use mesh30k_client::ApiClient;
use mesh30k_tests::wait::OUTCOME_TIMEOUT;
use serde_json::{Value, json};

/// A spending token on a node.
pub(super) struct Buyer {
    node: ApiClient,
    name: &'static str,
    token: String,
}

/// A request in progress. Dropping it closes the connection.
pub(super) struct Call {
    lines: Lines<BufReader<TcpStream>>,
    pub(super) seen: Seen,
}

/// What a client has received.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) status: u16,
    pub(super) content: String,
    pub(super) reasoning: String,
    pub(super) finish_reason: Option<String>,
    /// The `error` object of the body or of an event.
    pub(super) error: Option<Value>,
    pub(super) bill: Option<ModelBill>,
}

impl Buyer {
    pub(super) fn new(node: ApiClient, name: &'static str, limit_uftns: u64) -> Self {
        let made: TokenAnswer = node
            .post(
                "/v1/tokens",
                &json!({ "name": name, "limit_uftns": limit_uftns }),
            )
            .unwrap();
        Self {
            node,
            name,
            token: made.token,
        }
    }

    pub(super) fn spent_uftns(&self) -> u64 {
        let rows: Vec<TokenRow> = self.node.get("/v1/tokens").unwrap();
        rows.iter()
            .find(|row| row.name.as_str() == self.name)
            .unwrap()
            .spent_uftns
            .0
    }

    /// Returns a client that uses this token.
    pub(super) fn api(&self) -> ApiClient {
        // A large request to a model takes longer than the node's own answers.
        ApiClient::with_timeout(self.node.base(), OUTCOME_TIMEOUT).with_token(&self.token)
    }

    /// Sends a chat request with one message. HTTP/1.0 keeps the response free of chunk headers.
    pub(super) fn begin(&self, model: &str, text: &str, mut options: Value) -> Call {
        options["model"] = json!(model);
        options["messages"] = json!([{ "role": "user", "content": text }]);
        let body = options.to_string();
        let address = self.node.base().trim_start_matches("http://");
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(OUTCOME_TIMEOUT)).unwrap();
        let request = format!(
            "POST /openai/v1/chat/completions HTTP/1.0\r\n\
             Host: {address}\r\n\
             Authorization: Bearer {}\r\n\
             Content-Type: application/json\r\n\
             Content-Length: {}\r\n\
             \r\n\
             {body}",
            self.token,
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        Call {
            lines: BufReader::new(stream).lines(),
            seen: Seen::default(),
        }
    }

    pub(super) fn ask(&self, model: &str, text: &str, is_stream: bool) -> Seen {
        self.begin(model, text, json!({ "stream": is_stream }))
            .finish()
    }
}

impl Call {
    /// Reads until `is_enough` is true, or the response ends.
    pub(super) fn read_until(&mut self, is_enough: impl Fn(&Seen) -> bool) {
        while !is_enough(&self.seen)
            && let Some(line) = self.lines.next()
        {
            self.seen.add(&line.unwrap());
        }
    }

    pub(super) fn finish(mut self) -> Seen {
        self.read_until(|_| false);
        self.seen
    }
}

impl Seen {
    /// Returns the number of generated tokens. Each token of the stand-in is one word.
    pub(super) fn tokens(&self) -> u64 {
        self.content
            .split_whitespace()
            .chain(self.reasoning.split_whitespace())
            .count() as u64
    }

    #[track_caller]
    pub(super) fn assert_error(&self, words: &str) {
        assert!(
            self.error
                .as_ref()
                .is_some_and(|error| error.to_string().contains(words)),
            "{words}: {self:?}"
        );
    }

    fn add(&mut self, line: &str) {
        if line.starts_with("HTTP/") {
            self.status = line.split(' ').nth(1).unwrap().parse().unwrap();
        } else if let Some(bill) = line.strip_prefix(": mesh30k ") {
            self.bill = serde_json::from_str(bill).ok();
        } else if let Ok(json) = serde_json::from_str::<Value>(line.trim_start_matches("data: ")) {
            let choice = &json["choices"][0];
            let message = choice.get("delta").unwrap_or(&choice["message"]);
            self.content += message["content"].as_str().unwrap_or_default();
            self.reasoning += message["reasoning"].as_str().unwrap_or_default();
            self.finish_reason = choice["finish_reason"]
                .as_str()
                .map(str::to_owned)
                .or(self.finish_reason.take());
            self.error = json.get("error").cloned().or(self.error.take());
            self.bill = serde_json::from_value(json["mesh30k"].clone())
                .ok()
                .or(self.bill);
        }
    }
}
