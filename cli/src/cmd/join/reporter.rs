//! Progress reporter for `init` and `join`. It polls the node's API and runs the same checks as
//! `doctor`.

use std::thread;
use std::time::Duration;

use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_api::live::LiveState;
use mesh30k_api::routes;
use mesh30k_api::status::{AddressRow, AddressScope, Reachability, Status};
use mesh30k_client::ApiClient;
use mesh30k_client::operators::operators_names;
use mesh30k_home::config::Config;
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::types::AccountId;
use mesh30k_membership::probe::place_of;
use mesh30k_publisher::seat_token::SeatToken;
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::sentence;
use mesh30k_text::CommandLine;

use super::progress::{Progress, ProgressAction};
use super::screen::Screen;
use super::{offers, test_network};
use crate::diagnosis::checks;
use crate::diagnosis::facts::{self, Facts};
use crate::node_dir::NodeDir;
use crate::screen::hub_sentence;
use crate::session::NODE_KEY;

/// Polling interval while the node is joining.
const JOINING_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval after the node has joined.
const JOINED_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Where a node runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunMode {
    /// In this process, until Ctrl-C.
    Foreground,
    /// In another process. This one ends once the node is ready.
    Background,
}

pub(super) struct ProgressReporter {
    pub(super) screen: Screen,
    pub(super) config: Config,
    pub(super) folder: NodeDir,
    pub(super) account: AccountId,
    pub(super) mode: RunMode,
    /// Whether other commands use this node by default, without `--api`.
    pub(super) is_default_node: bool,
    pub(super) is_temporary: bool,
    /// Whether the network is a public test network.
    pub(super) is_test_network: bool,
    pub(super) seat_token: Option<SeatToken>,
    /// Text that replaces the suggested commands.
    pub(super) instructions: Option<String>,
}

impl ProgressReporter {
    /// Reports for as long as the node `is_running`. For a background node, it also returns once the
    /// node is ready.
    pub(super) fn run(&self, mut is_running: impl FnMut() -> bool) {
        let client = facts::client(&self.config);
        let began = monotonic();
        let mut progress = Progress::begin(began);
        let mut has_joined = false;
        let mut awaits_reachability = false;

        while is_running() {
            thread::sleep(if has_joined {
                JOINED_POLL_INTERVAL
            } else {
                JOINING_POLL_INTERVAL
            });

            let status = client.status().ok();
            let steps: Vec<Finding> = status
                .iter()
                .flat_map(|status| checks::steps(status, 0))
                .collect();
            let new_findings = match progress.observe(monotonic(), &steps) {
                ProgressAction::Report(done) => done.to_vec(),
                ProgressAction::Diagnose => progress.obstacles(self.diagnose()),
            };
            for finding in &new_findings {
                self.screen.finding(finding);
            }

            let Some(status) = status else { continue };
            let is_measured = status.reachability != Reachability::Unknown;
            if awaits_reachability && is_measured {
                awaits_reachability = false;
                self.screen
                    .finding(&checks::reachability(status.reachability));
            }

            if !has_joined && steps.iter().all(|step| step.severity == Severity::Ok) {
                has_joined = true;
                awaits_reachability =
                    status.kind.is_membership_closed() && status.peers > 0 && !is_measured;
                self.conclude(&client, &status);
                self.suggest(&client, &status, monotonic().since_ms(began));
                if self.mode == RunMode::Background {
                    return;
                }
            }
        }
    }

    fn diagnose(&self) -> Vec<Finding> {
        match Facts::gather(&self.config) {
            Ok(facts) => checks::diagnose(&facts),
            Err(error) => vec![Severity::Fail.of_error(Kind::Node, sentence(&error))],
        }
    }

    /// Prints the node's status after it has joined.
    fn conclude(&self, client: &ApiClient, status: &Status) {
        let pause_alerts = status
            .alerts
            .iter()
            .filter(|alert| matches!(alert.kind, Kind::Draining | Kind::Frozen));
        for alert in pause_alerts {
            self.screen.finding(alert);
        }

        let deferred = (self.config.agents.count as usize).saturating_sub(status.hosted_agents);
        if deferred > 0 {
            let reason = format!(
                "{deferred} more will start automatically once this node has been active for \
                 {PROVEN_DAYS} days"
            );
            self.screen
                .finding(&Severity::Warn.of(Kind::Agents, reason));
        }

        if status.kind.is_membership_closed() {
            // Only peers can measure reachability. If they have not done so yet, `run` prints it
            // later.
            if status.peers == 0 {
                self.screen.finding(&reach(&status.addresses));
            } else if status.reachability != Reachability::Unknown {
                self.screen
                    .finding(&checks::reachability(status.reachability));
            }
            return;
        }

        self.screen
            .finding(&checks::reachability(status.reachability));
        if let Some(finding) = self.hub_finding(client) {
            self.screen.finding(&finding);
        }

        if let Some(label) = status.one_party_label() {
            let remedy = "it may be reset, and its FTNS has no value";
            let cause = format!("this test network is {label}");
            self.screen
                .finding(&Severity::Warn.of(Kind::Network, cause).with_remedy(remedy));
        }
        if self.is_test_network
            && let Some(unpaid) = test_network::fund(&self.config, self.account)
        {
            self.screen.finding(&unpaid);
        }
        if let Some(token) = &self.seat_token {
            self.screen
                .finding(&test_network::apply_for_seat(&self.config, token));
        }

        // The founder of a network gets instructions instead of the network's offers.
        if self.instructions.is_none() {
            for finding in offers::findings(client, status.node) {
                self.screen.finding(&finding);
            }
        }

        self.screen.finding(&match client.account(&self.account) {
            Ok(row) if row.grant_uftns.is_zero() => {
                Severity::Ok.of(Kind::Balance, row.balance_uftns.to_string())
            }
            Ok(row) => Severity::Ok.of(
                Kind::Balance,
                format!("{}, and {} for fees", row.balance_uftns, row.grant_uftns),
            ),
            Err(error) => Severity::Warn.of(Kind::Balance, error.to_string()),
        });
        self.screen
            .finding(&Severity::Ok.of(Kind::Dashboard, format!("{}/", client.base())));
    }

    /// Returns `None` unless the node is a hub or a volunteer, or `p2p.hub` has just changed.
    fn hub_finding(&self, client: &ApiClient) -> Option<Finding> {
        let LiveState { hub, status, .. } = client.call(routes::LIVE_STATE).ok()?;
        let is_volunteer = self.config.p2p.hub;
        if hub.as_ref().is_some_and(|hub| hub.is_volunteer) != is_volunteer {
            let change = if is_volunteer {
                "volunteering"
            } else {
                "withdrawing"
            };
            let cause = format!("{change}, but the ledger has not recorded it yet");
            let remedy = "see `mesh30k status`";
            return Some(Severity::Warn.of(Kind::Hub, cause).with_remedy(remedy));
        }

        let hub = hub?;
        let severity = if hub.seats > 0 || hub.unmet.is_empty() {
            Severity::Ok
        } else {
            Severity::Warn
        };
        Some(severity.of(Kind::Hub, hub_sentence(&hub, &status)))
    }

    fn suggest(&self, client: &ApiClient, status: &Status, took_ms: u64) {
        let (api, dir) = if self.is_default_node {
            (String::new(), String::new())
        } else {
            (
                format!(" {}", CommandLine::new("--api").arg(client.base())),
                format!(" {}", CommandLine::new("--dir").path(self.folder.path())),
            )
        };

        let (invitation, how_to_stop) = match self.mode {
            RunMode::Foreground => (
                "In another terminal, try",
                "Ctrl-C stops the node.".to_owned(),
            ),
            RunMode::Background => (
                "Try",
                format!("The node runs until a reboot, or until `mesh30k node stop{dir}`."),
            ),
        };

        if let Some(instructions) = &self.instructions {
            self.screen.text(&format!("{instructions}\n{how_to_stop}"));
            return;
        }

        let seconds = took_ms / 1_000;
        let tenths = took_ms % 1_000 / 100;
        let (outcome, commands) = match &status.name {
            Some(name) => {
                let first = if status.peers == 0 {
                    "invite"
                } else {
                    "mesh member list"
                };
                let last = if self.is_temporary {
                    format!("node jobs{api}")
                } else {
                    format!("node service install{dir}")
                };
                let commands = vec![format!("{first}{api}"), format!("dashboard{api}"), last];
                (format!("{name} is ready after"), commands)
            }
            None => {
                let first = if self.is_test_network {
                    format!("run builtin:toolbox --remote --text hello{api} -- upper")
                } else {
                    format!("wallet faucet{api}")
                };
                let mut commands = vec![first];
                // A failure to list the models or the programs has been printed above.
                if self.is_test_network && matches!(offers::has_operators_model(client), Ok(true)) {
                    commands.insert(0, format!("ask{api} \"Why is the sky blue?\""));
                }
                if let Ok([name, ..]) = operators_names(client).as_deref() {
                    commands.push(format!("run {name}{api} -- --help"));
                }
                commands.extend([
                    format!("wallet balance {NODE_KEY}{api}"),
                    format!("doctor{dir}"),
                ]);
                ("Joined in".to_owned(), commands)
            }
        };

        self.screen.text(&format!(
            "\n{outcome} {seconds}.{tenths} s. {invitation}:\n  mesh30k status{api}"
        ));
        for command in commands {
            self.screen.text(&format!("  mesh30k {command}"));
        }
        self.screen.text(&how_to_stop);
    }
}

/// Says from where new members can reach this node, given its addresses with the widest scope
/// first.
fn reach(addresses: &[AddressRow]) -> Finding {
    let scopes = [
        (AddressScope::Internet, "the internet"),
        (AddressScope::Vpn, "the VPN"),
        (AddressScope::Lan, "the LAN"),
    ];
    let found = scopes.iter().filter_map(|(scope, name)| {
        let place = place_of(&addresses.iter().find(|row| row.scope == *scope)?.address)?;
        Some(format!("{name} ({place})"))
    });
    let places = found.collect::<Vec<_>>().join(" and ");
    if places.is_empty() {
        return Severity::Warn
            .of(Kind::Reachability, "only from this machine")
            .with_remedy("connect it to a network, or change --listen");
    }

    let mut public = addresses
        .iter()
        .filter(|row| row.scope == AddressScope::Internet);
    let caveat = if public.clone().next().is_some() {
        ", unless a firewall blocks the port"
    } else {
        ""
    };
    let finding = Severity::Ok.of(Kind::Reachability, format!("from {places}{caveat}"));

    // Many machines behind a router have a global IPv6 address, and most routers block it.
    if public.any(|row| !row.address.starts_with("/ip6/")) {
        finding
    } else {
        finding.with_remedy("for the internet, use a VPN, or forward the port and set p2p.announce")
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_membership::reachability::address_rows;

    use super::*;

    #[test]
    fn global_ipv6_address_does_not_hide_the_advice_for_routers() {
        let advice = |public: &str| {
            reach(&address_rows(
                &[public, "/ip4/192.168.1.5/tcp/7430"].map(String::from),
                &[],
            ))
            .remedy
        };
        assert!(advice("/ip6/2001:db8::5/tcp/7430").is_some());
        assert!(advice("/ip4/203.0.113.9/tcp/7430").is_none());
    }
}
