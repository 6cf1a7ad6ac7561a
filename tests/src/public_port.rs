//! A plain HTTP client for a node's public port, which shows what `ApiClient` hides: statuses,
//! headers and the reuse of one connection.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use crate::wait::OUTCOME_TIMEOUT;

/// One kept-alive connection. It never reconnects.
pub struct Visitor {
    connection: BufReader<TcpStream>,
    /// Further header lines of every request.
    headers: String,
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The headers, by their names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Visitor {
    /// Connects to the port at `url`, and sends `headers` with every request.
    ///
    /// # Panics
    /// Panics if the port is closed.
    pub fn connect(url: &str, headers: &[(&str, &str)]) -> Self {
        let stream = TcpStream::connect(url.replace("http://", "")).expect("an open port");
        stream.set_read_timeout(Some(OUTCOME_TIMEOUT)).unwrap();
        let lines = headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"));
        Self {
            connection: BufReader::new(stream),
            headers: Vec::from_iter(lines).concat(),
        }
    }

    /// Connects as a reverse proxy that forwards a client in the address prefix `number`.
    pub fn from_prefix(url: &str, number: u8) -> Self {
        Self::connect(url, &[("X-Forwarded-For", &format!("10.0.{number}.1"))])
    }

    /// Sends a `GET` request.
    pub fn get(&mut self, target: &str) -> Answer {
        self.send("GET", target, "")
    }

    /// Sends a request with a JSON body, which may be empty.
    ///
    /// # Panics
    /// Panics if the server has closed the connection.
    pub fn send(&mut self, method: &str, target: &str, body: &str) -> Answer {
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: gateway.example\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n{}\r\n{body}",
            body.len(),
            self.headers
        );
        let stream = self.connection.get_mut();
        stream.write_all(request.as_bytes()).expect(target);

        let mut lines = self.connection.by_ref().lines().map(Result::unwrap);
        let first = lines.next().expect("the connection is still open");
        let status = first.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = BTreeMap::new();
        for line in lines.take_while(|line| !line.is_empty()) {
            let (name, value) = line.split_once(": ").unwrap();
            headers.insert(name.to_ascii_lowercase(), value.to_owned());
        }

        let mut body = vec![0; headers["content-length"].parse().unwrap()];
        self.connection.read_exact(&mut body).expect(target);
        Answer {
            status,
            headers,
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }
}
