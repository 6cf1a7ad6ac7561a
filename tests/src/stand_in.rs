//! Runs `stand_in.py`, a model server whose behaviour a test controls. The script's docstring lists
//! its options.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use mesh30k_api::models::ModelRow;
use mesh30k_client::ApiClient;
use serde::Deserialize;

use crate::cli::{Background, Shell};
use crate::wait::{OUTCOME_TIMEOUT, wait_until};

/// A running stand-in. Dropping it kills the process.
pub struct StandIn {
    pub url: String,
    _process: Background,
}

/// What a stand-in has seen.
#[derive(Debug, Deserialize)]
pub struct Stats {
    pub requests: u64,
    /// Generated tokens.
    pub tokens: u64,
    /// Requests whose client closed the connection before the end.
    pub disconnects: u64,
    /// Requests in progress.
    pub active: u64,
}

impl StandIn {
    /// Starts a stand-in with `options`, such as `--model tiny --rate 50`.
    pub fn start(shell: &Shell, options: &str) -> Self {
        let name = unique("stand-in");
        fs::write(
            shell.home().join(format!("{name}.py")),
            include_str!("stand_in.py"),
        )
        .unwrap();
        let process = shell.paste(&name, &format!("exec python3 {name}.py {options}"));
        process.wait_for("listens");
        Self {
            url: process.said().split(' ').next().unwrap().to_owned(),
            _process: process,
        }
    }

    /// Starts `agent attach` for this server on the shell's node, with `options` such as
    /// `--model tiny --price 1`. Does not wait: use [`wait_for_servers`].
    pub fn attach(&self, shell: &Shell, options: &str) -> Background {
        shell.paste(
            &unique("attach"),
            &format!("exec mesh30k agent attach --server {} {options}", self.url),
        )
    }

    pub fn stats(&self) -> Stats {
        ApiClient::new(&self.url)
            .without_token()
            .get("/stats")
            .unwrap()
    }
}

/// Waits until `node` knows exactly `count` servers of the model `id`, and returns them.
#[track_caller]
pub fn wait_for_servers(node: &ApiClient, id: &str, count: usize) -> Vec<ModelRow> {
    wait_until(
        &format!("{count} agents serve {id}"),
        OUTCOME_TIMEOUT,
        || {
            let all: Vec<ModelRow> = node
                .get("/v1/model-servers")
                .map_err(|error| error.to_string())?;
            let rows: Vec<_> = all
                .iter()
                .filter(|row| row.model.id == id)
                .cloned()
                .collect();
            if rows.len() == count {
                Ok(rows)
            } else {
                Err(format!("{all:?}"))
            }
        },
    )
}

/// Returns a new name, because a background command's output files are named after it.
fn unique(prefix: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("{prefix}-{}", COUNT.fetch_add(1, Ordering::Relaxed))
}
