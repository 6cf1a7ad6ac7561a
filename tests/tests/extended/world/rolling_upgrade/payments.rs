//! Transfers that run during each update, and the check that none is lost or executed twice.
//!
//! They pause for a freeze, because that rejects the payments that a node has already accepted.

use std::collections::BTreeMap;

use mesh30k_client::wallet::Wallet;
use mesh30k_home::keys::identity::read_account_key;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use mesh30k_tests::chain::Chain;
use mesh30k_tests::history::History;
use mesh30k_tests::load::{Client, Load};

use super::{COMMAND_TIMEOUT, Site, account_of};

/// Number of payments that must become final at each site, both before and after an update.
const PAYMENTS_MIN: u64 = 32;

/// The payments of all updates.
pub(super) struct Payments<'a> {
    hosts: &'a [Site],
    running: Vec<(&'a Site, Load)>,
    /// Each finished load, with its accounts' balances at its end.
    finished: Vec<(History, BTreeMap<AccountId, u64>)>,
}

/// Returns a key for a host's owner. A private mesh accepts only the accounts of its members' nodes.
/// Elsewhere, a node's account would not do, because it also earns.
fn key_of(host: &Site) -> SecretKey {
    let in_private_mesh = host.shell.home().join("data/mesh30k/lab/keys/account.key");
    if in_private_mesh.exists() {
        read_account_key(&in_private_mesh).unwrap()
    } else {
        SecretKey::from_seed(Hash::of(host.name.as_bytes()).0)
    }
}

fn base_fee(site: &Site) -> Uftns {
    let parameters = site.api().parameters().unwrap();
    let name = Parameter::BaseFee.name();
    Uftns(parameters.iter().find(|it| it.name == name).unwrap().value)
}

impl<'a> Payments<'a> {
    /// Gives money to the hosts' owners.
    pub(super) fn fund(founder: &Site, hosts: &'a [Site]) -> Self {
        for host in hosts {
            let wallet = Wallet::open(founder.api(), key_of(host)).unwrap();
            if wallet.account() != account_of(founder) {
                founder.run(&format!("wallet send 1 {}", wallet.account()));
            }
        }
        Self {
            hosts,
            running: Vec::new(),
            finished: Vec::new(),
        }
    }

    /// Starts to pay through the node that is updated next, and through another one.
    pub(super) fn start(&mut self, next: &'a Site, witness: &'a Site) {
        // A restarting node may use its own account's nonce, so that account only receives.
        let mut owners: Vec<_> = self.hosts.iter().collect();
        owners.sort_by_key(|host| host.name == next.name);
        let to = account_of(owners[2]);

        for (site, payer) in [next, witness].into_iter().zip(owners) {
            let client = Client {
                wallet: Wallet::open(site.api(), key_of(payer)).unwrap(),
                to,
                nodes: vec![site.api()],
                base_fee: base_fee(site),
            };
            // The client's thread inherits the site's network namespace.
            self.running.push((site, Load::start(vec![client])));
        }
        self.wait_for_more();
    }

    /// Notes that a node has stopped, and has lost its mempool.
    pub(super) fn on_stopped(&self) {
        for (_, load) in &self.running {
            load.nodes_died();
        }
    }

    /// Waits for further payments, and then stops paying.
    pub(super) fn finish(&mut self) {
        self.wait_for_more();
        for (site, load) in self.running.drain(..) {
            let history = load.finish();
            let api = site.api();
            let accounts = history.before.keys();
            let balances = accounts.map(|id| (*id, api.account(id).unwrap().balance_uftns.0));
            let balances = balances.collect();
            self.finished.push((history, balances));
        }
    }

    pub(super) fn check(&self, chain: &Chain) {
        assert_eq!(chain.gap(), None);
        for (history, balances) in &self.finished {
            assert_eq!(history.violations(chain, balances), Vec::<String>::new());
        }
    }

    pub(super) fn count(&self) -> usize {
        let histories = self.finished.iter().map(|(history, _)| history);
        histories.map(|history| history.payments.len()).sum()
    }

    fn wait_for_more(&self) {
        for (_, load) in &self.running {
            load.wait_for_more(PAYMENTS_MIN, COMMAND_TIMEOUT);
        }
    }
}
