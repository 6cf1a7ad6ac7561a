//! Watches the node through its API, as `doctor` does, and says how it gets on.

use std::thread;
use std::time::Duration;

use mesh30k_api::client::ApiClient;
use mesh30k_api::status::Status;
use mesh30k_config::{Config, NetworkFile};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::types::AccountId;
use mesh30k_runtime::clock::monotonic;

use super::progress::{Progress, Turn};
use super::screen::Screen;
use crate::diagnosis::facts::{self, Facts};
use crate::diagnosis::{Finding, State, checks};
use crate::node_folder::NodeFolder;
use crate::output::sentence;
use crate::session::NODE_KEY;

/// Between two looks until the node has joined, and afterwards.
const JOINING_PACE: Duration = Duration::from_millis(200);
const JOINED_PACE: Duration = Duration::from_secs(2);

pub(super) struct Narrator {
    pub(super) screen: Screen,
    pub(super) config: Config,
    pub(super) network: NetworkFile,
    pub(super) folder: NodeFolder,
    pub(super) account: AccountId,
    /// Whether other commands ask this node without being told to.
    pub(super) is_found: bool,
}

impl Narrator {
    pub(super) fn run(&self) {
        let (client, began) = (facts::client(&self.config), monotonic());
        let (mut progress, mut has_joined) = (Progress::begin(began), false);
        loop {
            thread::sleep(if has_joined { JOINED_PACE } else { JOINING_PACE });
            let status = client.status().ok();
            let steps: Vec<Finding> = status.iter().flat_map(|status| checks::steps(status, 0)).collect();
            let news = match progress.observe(monotonic(), &steps) {
                Turn::Tell(done) => done.to_vec(),
                Turn::Diagnose => progress.obstacles(self.diagnose()),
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

    /// Where the node stands now that it has joined.
    fn conclude(&self, client: &ApiClient, status: &Status) {
        let later = (self.config.agents.count as usize).saturating_sub(status.hosted_agents);
        if later > 0 {
            let reason = format!("{later} more follow by themselves once this node has served for {PROVEN_DAYS} days");
            self.screen.finding(&State::Warn.of("agents", reason));
        }
        self.screen.finding(&checks::reachability(status.reachability));
        self.screen.finding(&match client.account(&self.account) {
            Ok(row) if row.grant_uftns.is_zero() => State::Ok.of("balance", row.balance_uftns.to_string()),
            Ok(row) => State::Ok.of("balance", format!("{}, and {} for fees", row.balance_uftns, row.grant_uftns)),
            Err(error) => State::Warn.of("balance", error.to_string()),
        });
        self.screen.finding(&State::Ok.of("page", format!("{}/", client.base())));
    }

    fn invite(&self, client: &ApiClient, took_ms: u64) {
        let (api, key, dir) = if self.is_found {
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
