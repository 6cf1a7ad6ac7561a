//! Keeps the served front page current.
//!
//! Gathering a whole page is slow, most of all during an outage. So a thread of its own follows the
//! node's verdict. It also writes a heartbeat, which an open browser tab polls.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::diagnosis::Severity;
use mesh30k_api::verdict::Verdict;
use mesh30k_client::ApiClient;
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::monotonic;
use mesh30k_server::PublicFiles;
use parking_lot::Mutex;

use super::snapshot::Snapshot;
use super::{INDEX, assets, gather};
use crate::mirrors::Mirror;

/// The file with two times on the node's clock, in ms: that of its last answer, and that of the
/// page.
const HEARTBEAT: &str = "heartbeat.txt";
/// Interval between requests for the node's status.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which the page says that the node does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between two rounds of pings to all nodes.
const PING_INTERVAL_MIN_MS: u64 = 5_000;
/// That interval grows by this much for each node.
const PING_INTERVAL_PER_NODE_MS: u64 = 200;

/// The front page on the public port. Clones share it.
#[derive(Clone)]
pub(crate) struct LivePage {
    client: ApiClient,
    files: PublicFiles,
    page: Arc<Mutex<Option<Page>>>,
}

struct Page {
    snapshot: Snapshot,
    /// The node's time in the served page. `None` if the page must be rendered again.
    rendered_at: Option<TimeMs>,
    /// The monotonic time at which the nodes were last pinged.
    pinged_at: TimeMs,
}

impl LivePage {
    /// Starts the thread. The page appears with the first [`Self::regenerate`].
    pub(crate) fn start(client: &ApiClient, files: PublicFiles) -> Result<Self> {
        for (name, text) in assets() {
            files.insert(name, text);
        }
        let live = Self {
            client: client.with_new_timeout(STATUS_TIMEOUT),
            files,
            page: Arc::default(),
        };

        let follower = live.clone();
        thread::Builder::new()
            .name("status-page".into())
            .spawn(move || {
                loop {
                    thread::sleep(POLL_INTERVAL);
                    follower.follow_status();
                }
            })
            .context("starting a thread")?;
        Ok(live)
    }

    /// Gathers the whole page again.
    pub(crate) fn regenerate(
        &self,
        client: &ApiClient,
        network: NetworkFile,
        mirrors: &[Mirror],
    ) -> Result<()> {
        let mut snapshot = gather(client, client.status()?, Some(network), mirrors)?;
        snapshot.is_live = true;
        *self.page.lock() = Some(Page {
            snapshot,
            rendered_at: None,
            pinged_at: monotonic(),
        });
        self.follow_status();
        Ok(())
    }

    /// Pings the nodes again if the node's status contradicts the page about who is offline.
    pub(crate) fn correct_nodes(&self, client: &ApiClient) -> Result<()> {
        let is_due = self.page.lock().as_ref().is_some_and(Page::needs_pings);
        if !is_due {
            return Ok(());
        }

        let nodes = client.nodes();
        if let Some(page) = self.page.lock().as_mut() {
            page.pinged_at = monotonic();
            page.snapshot.nodes = nodes?;
            page.rendered_at = None;
        }
        Ok(())
    }

    fn follow_status(&self) {
        let answer = self.client.status();
        let mut guard = self.page.lock();
        let Some(page) = guard.as_mut() else {
            return;
        };

        let verdict = match answer {
            Ok(status) => {
                page.snapshot.status = status;
                Verdict::of_network(&page.snapshot.status)
            }
            Err(_) => Verdict {
                level: Severity::Fail,
                summary: "This node does not respond".to_owned(),
            },
        };

        let now = page.snapshot.status.clock;
        let rendered_at = match page.rendered_at {
            Some(at) if verdict == page.snapshot.verdict => at,
            _ => {
                page.snapshot.verdict = verdict;
                self.files.insert(INDEX, page.snapshot.render());
                now
            }
        };
        page.rendered_at = Some(rendered_at);
        self.files
            .insert(HEARTBEAT, format!("{} {}", now.0, rendered_at.0));
    }
}

impl Page {
    fn needs_pings(&self) -> bool {
        let Snapshot { nodes, status, .. } = &self.snapshot;
        let interval_ms = PING_INTERVAL_MIN_MS + nodes.len() as u64 * PING_INTERVAL_PER_NODE_MS;
        monotonic().since_ms(self.pinged_at) >= interval_ms
            && nodes
                .iter()
                .any(|row| row.version.is_none() != status.offline.contains(&row.node))
    }
}
