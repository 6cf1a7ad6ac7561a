//! Machine fingerprints, which tell apart the machines that share a home directory.
//!
//! No single identifier is enough: machines are renamed, images are cloned with their machine id,
//! and diskless machines get a new one at each boot. Within one boot, the boot id and the network
//! namespace identify the machine. Across boots, two of three identifiers must agree: name, machine
//! id and MAC addresses.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use mesh30k_ledger::types::MemberName;
use mesh30k_platform::identity;
use serde::{Deserialize, Serialize};

/// The identifiers of a machine or container. Those that the system lacks or hides are `None`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) name: MemberName,
    id: Option<String>,
    mac_addresses: Option<BTreeSet<String>>,
    boot_id: Option<String>,
    network_namespace: Option<String>,
    init_started_ticks: Option<u64>,
}

impl Machine {
    /// Returns the machine on which this process runs.
    pub(crate) fn this() -> &'static Self {
        static THIS: LazyLock<Machine> = LazyLock::new(|| Machine {
            name: MemberName::from_hostname(&rustix::system::uname().nodename().to_string_lossy()),
            id: identity::machine_id().ok(),
            mac_addresses: identity::mac_addresses()
                .ok()
                .filter(|addresses| !addresses.is_empty()),
            boot_id: identity::boot_id().ok(),
            network_namespace: identity::network_namespace().ok(),
            init_started_ticks: identity::init_started_ticks().ok(),
        });
        &THIS
    }

    /// Returns whether this fingerprint was taken on the machine on which this process runs.
    pub(crate) fn is_this(&self) -> bool {
        self.matches(Self::this())
    }

    /// Returns whether both are part of one running system, so that neither can be a restart of the
    /// other.
    pub(crate) fn coexists_with(&self, other: &Self) -> bool {
        self.shares_boot(other) && self.init_started_ticks == other.init_started_ticks
    }

    fn shares_boot(&self, other: &Self) -> bool {
        self.boot_id.is_some() && self.boot_id == other.boot_id
    }

    const fn has_only_a_name(&self) -> bool {
        self.id.is_none() && self.mac_addresses.is_none() && self.boot_id.is_none()
    }

    fn matches(&self, other: &Self) -> bool {
        // macOS provides only the name, which changes with DHCP even while a node runs. So treat
        // all such fingerprints as equal.
        if self.has_only_a_name() && other.has_only_a_name() {
            return true;
        }

        let has_same_name = self.name == other.name;
        let has_same_id = self.id == other.id;
        if self.shares_boot(other) {
            // A node's API listens on loopback, so each network namespace is a machine.
            return self.network_namespace == other.network_namespace
                && (has_same_name || has_same_id);
        }

        match self
            .mac_addresses
            .as_ref()
            .zip(other.mac_addresses.as_ref())
        {
            Some((own, theirs)) if own == theirs => has_same_name || has_same_id,
            Some((own, theirs)) if own.is_disjoint(theirs) => false,
            _ => has_same_name && has_same_id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `name id cards boot namespace`. Each letter of `cards` is an address, and `-` is a
    /// missing identifier.
    fn machine(text: &str) -> Machine {
        let field = |index| {
            text.split(' ')
                .nth(index)
                .filter(|word| *word != "-")
                .map(str::to_owned)
        };
        Machine {
            name: field(0).unwrap().parse().unwrap(),
            id: field(1),
            mac_addresses: field(2).map(|cards| cards.chars().map(String::from).collect()),
            boot_id: field(3),
            network_namespace: field(4),
            init_started_ticks: None,
        }
    }

    #[test]
    fn recognises_a_machine_and_not_its_clones() {
        for (case, first, second, is_same) in [
            ("renamed", "ana i - 1 n", "ben i - 1 n", true),
            ("renamed and rebooted", "ana i x 1 n", "ben i x 2 n", true),
            ("new id at each boot", "ana i x 1 n", "ana j x 2 n", true),
            ("card added", "ana i x 1 n", "ana i xy 2 n", true),
            ("only a name", "ana - - - -", "ana - - - -", true),
            ("only a name, from DHCP", "ana - - - -", "ben - - - -", true),
            (
                "container in the host's network",
                "ana i x 1 n",
                "ana - x 1 n",
                true,
            ),
            (
                "container with a reused namespace",
                "ana i - 1 n",
                "ben j - 1 n",
                false,
            ),
            (
                "clone with the same name",
                "ana i x 1 n",
                "ana i y 2 n",
                false,
            ),
            ("clone without an id", "ana - - 1 n", "ben - - 2 n", false),
            (
                "clone with one equal card",
                "ana i xz 1 n",
                "ben i yz 2 n",
                false,
            ),
            ("network namespace", "ana i x 1 n", "ana i x 1 m", false),
        ] {
            assert_eq!(machine(first).matches(&machine(second)), is_same, "{case}");
            assert_eq!(machine(second).matches(&machine(first)), is_same, "{case}");
        }
    }
}
