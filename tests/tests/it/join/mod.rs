//! `join` and `doctor` from a new user's point of view. docs/guides/joining.md lists the failure
//! modes.

mod refusals;
mod running;

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::thread;

use mesh30k_testnet::layout::Layout;
use mesh30k_testnet::size::Size;
use mesh30k_tests::cli::{CommandOutput, unwrapped};

const PORTAL: &str = "<!doctype html><title>Welcome, guest</title>";

#[track_caller]
fn says(answer: &CommandOutput, code: i32, parts: &[&str]) {
    let said = format!("{}\n{}", answer.stdout, answer.stderr);
    assert_eq!(answer.code, Some(code), "{said}");
    for part in parts {
        assert!(
            unwrapped(&said).contains(part),
            "`{part}` is not in:\n{said}"
        );
    }
}

/// Creates a network without starting any node. Its file is `NAME/network.json`.
fn laid_out(home: &Path, name: &str) -> Layout {
    Layout::create(&home.join(name), Size::new(1, 1, 1).unwrap()).unwrap()
}

/// Starts an HTTP server that always sends this response, and returns its port. It runs until the
/// test ends.
fn serve(status: &str, body: &str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let answer = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let answer = answer.clone();
            thread::spawn(move || {
                stream.read_exact(&mut [0])?;
                stream.write_all(answer.as_bytes())?;
                // Closing with unread data would reset the connection and lose the response.
                stream.read_to_end(&mut Vec::new())
            });
        }
    });
    port
}
