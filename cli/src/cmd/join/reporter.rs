//! Progress reporter for `join`. It polls the node's API and runs the same checks as `doctor`.

use std::thread;
use std::time::Duration;

use mesh30k_api::status::Status;
use mesh30k_client::ApiClient;
use mesh30k_config::{Config, NetworkFile};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::types::AccountId;
use mesh30k_runtime::clock::monotonic;

use super::progress::{Progress, ProgressAction};
use super::screen::Screen;
use crate::diagnosis::facts::{self, Facts};
use crate::diagnosis::{Finding, State, checks};
use crate::node_dir::NodeDir;
use crate::output::sentence;
use crate::session::NODE_KEY;

/// Polling interval while the node is joining.
const JOINING_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval after the node has joined.
const JOINED_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct ProgressReporter {
    pub(super) screen: Screen,
    pub(super) config: Config,
    pub(super) network: NetworkFile,
    pub(super) folder: NodeDir,
    pub(super) account: AccountId,
    /// Whether other commands use this node by default, without `--api`.
    pub(super) is_default_node: bool,
}

impl ProgressReporter {
    pub(super) fn run(&self) {
        let (client, began) = (facts::client(&self.config), monotonic());
        let (mut progress, mut has_joined) = (Progress::begin(began), false);
        loop {
            thread::sleep(if has_joined { JOINED_POLL_INTERVAL } else { JOINING_POLL_INTERVAL });
            let status = client.status().ok();
            let steps: Vec<Finding> = status.iter().flat_map(|status| checks::steps(status, 0)).collect();
            let news = match progress.observe(monotonic(), &steps) {
                ProgressAction::Report(done) => done.to_vec(),
                ProgressAction::Diagnose => progress.obstacles(self.diagnose()),
            };
            news.iter().for_each(|finding| self.screen.finding(finding));
            if let Some(status) = status.filter(|_| !has_joined && steps.iter().all(|step| step.state == State::Ok)) {
                has_joined = true;
                self.conclude(&client, &status);
                self.invite(&client, monotonic().since_ms(began));
            }
        }
    }

    fn diagnose(&self) -> Vec<Finding> {
        match Facts::gather(&self.config, &self.network) {
            Ok(facts) => checks::diagnose(&facts),
            Err(error) => vec![State::Fail.of("doctor", sentence(&error))],
        }
    }

    /// Prints the node's status after it has joined.
    fn conclude(&self, client: &ApiClient, status: &Status) {
        let later = (self.config.agents.count as usize).saturating_sub(status.hosted_agents);
        if later > 0 {
            let reason =
                format!("{later} more will start automatically once this node has been active for {PROVEN_DAYS} days");
            self.screen.finding(&State::Warn.of("agents", reason));
        }
        self.screen.finding(&checks::reachability(status.reachability));
        self.screen.finding(&match client.account(&self.account) {
            Ok(row) if row.grant_uftns.is_zero() => State::Ok.of("balance", row.balance_uftns.to_string()),
            Ok(row) => State::Ok.of("balance", format!("{}, and {} for fees", row.balance_uftns, row.grant_uftns)),
            Err(error) => State::Warn.of("balance", error.to_string()),
        });
        self.screen.finding(&State::Ok.of("dashboard", format!("{}/", client.base())));
    }

    fn invite(&self, client: &ApiClient, took_ms: u64) {
        let (api, key, dir) = if self.is_default_node {
            (String::new(), NODE_KEY.to_owned(), String::new())
        } else {
            let (key, dir) = (self.folder.account_key(), self.folder.path().display());
            (format!(" --api {}", client.base()), key.display().to_string(), format!(" --dir {dir}"))
        };
        let (seconds, tenths) = (took_ms / 1_000, took_ms % 1_000 / 100);
        self.screen.text(&format!("\nJoined in {seconds}.{tenths} s. In another terminal, try:"));
        for command in
            [format!("status{api}"), format!("top{api}"), format!("ledger balance {key}{api}"), format!("doctor{dir}")]
        {
            self.screen.text(&format!("  mesh30k {command}"));
        }
        self.screen.text("Ctrl-C stops the node.");
    }
}
