//! Introduction files: a founder's public keys and addresses, shared to create a network. They
//! contain no secrets.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use mesh30k_home::config::{BootstrapNode, datadir};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::keys::keystore::KeyName;
use mesh30k_ledger::features::topology::{MAX_ADDRESSES, NodeRegistration};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Hash, Region};
use mesh30k_node::data_format;
use mesh30k_runtime::roster::peer_of;
use serde::{Deserialize, Serialize};

use crate::exit::UsageError;
use crate::files::{create, read_json};
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};

/// Maximum size of an introduction file.
const BYTES_MAX: u64 = 16 << 10;

/// The contents of an introduction file: one person's name, role and public keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Introduction {
    /// The person's name, which must be the same in all their introductions.
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) role: Role,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    Operator {
        key: PublicKey,
    },
    Validator {
        account_key: PublicKey,
        validator_key: PublicKey,
        node: NodeRegistration,
    },
    Bootstrap {
        transport_key: PublicKey,
        addresses: Vec<String>,
    },
}

const HELP: &str = "Examples:
  mesh30k network introduce operator ana --key ana
  mesh30k network introduce validator dan --dir node --address /ip4/192.0.2.4/tcp/7430 --region KE
  mesh30k network introduce bootstrap hal --dir node --address /dns4/example.org/tcp/7430";

#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Introduce {
    /// What to introduce.
    role: RoleName,
    /// Your name; use the same one in all your introductions.
    name: KeyName,
    /// Output file [default: NAME.json]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The operator's key, created with `wallet key add`.
    #[arg(long, default_value = OPERATOR_KEY, conflicts_with_all = ["dir", "addresses", "region"])]
    key: String,
    /// Data directory of the validator or bootstrap node; it is created with new keys if missing.
    #[arg(long, value_name = "DIR", requires = "addresses")]
    dir: Option<PathBuf>,
    /// Public address at which other nodes dial the node; can be repeated.
    #[arg(long = "address", value_name = "MULTIADDR", requires = "dir", value_parser = address)]
    addresses: Vec<String>,
    /// Country code of the validator's location (ISO 3166 alpha-2).
    #[arg(long)]
    region: Option<Region>,
}

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// Yourself, as a person who signs the network file and can freeze or thaw the mesh
    Operator,
    /// A validator node; run this on the node's machine
    Validator,
    /// A bootstrap node; run this on the node's machine
    Bootstrap,
}

struct Machine {
    dir: PathBuf,
    addresses: Vec<String>,
}

impl Introduce {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let machine = self.dir.map(|dir| Machine {
            dir,
            addresses: self.addresses,
        });

        let usage = |text: &str| Err(UsageError(text.to_owned()).into());
        let role = match (self.role, machine, self.region) {
            (RoleName::Operator, None, None) => Role::Operator {
                key: session.public(&self.key)?,
            },
            (RoleName::Validator, Some(machine), Some(region)) => machine.validator(region)?,
            (RoleName::Bootstrap, Some(machine), None) => machine.bootstrap()?,
            (RoleName::Operator, ..) => {
                return usage("an operator has no --dir, --address or --region; remove them");
            }
            (RoleName::Validator, ..) => {
                return usage("a validator needs --dir, --address and --region");
            }
            (RoleName::Bootstrap, ..) => {
                return usage("a bootstrap node needs --dir and --address, and no --region");
            }
        };

        let introduction = Introduction {
            name: self.name.to_string(),
            role,
        };
        introduction.bootstrap_node()?;

        let path = self
            .out
            .unwrap_or_else(|| format!("{}.json", self.name).into());
        create(
            &path,
            &format!("{:#}\n", serde_json::to_value(&introduction)?),
        )?;

        let mut out = Output::new(&introduction);
        out.line(format!(
            "Send {} to the founder who assembles the network file. It contains no secrets.",
            path.display()
        ));
        Ok(out)
    }
}

impl Machine {
    fn validator(self, region: Region) -> Result<Role> {
        let data = data_format::open(&self.dir)?;
        let identity = NodeIdentity::open(&data.keys(), data.has_run())?;
        let node = NodeRegistration {
            transport_key: identity.transport_key().public().0.to_vec(),
            host_key: identity.host_keys().newest().host().public(),
            store_id: Hash(data.store_id()),
            addresses: self.addresses,
            region,
            is_volunteer: false,
        };

        let account_key = identity.account().public();
        let validator_key = identity.validator().public();
        Ok(Role::Validator {
            account_key,
            validator_key,
            node,
        })
    }

    fn bootstrap(self) -> Result<Role> {
        let keys = datadir::keys_of(&self.dir);
        // Do not lock an existing directory, because its node may be running.
        if keys.is_dir() {
            data_format::check(&self.dir)?;
        } else {
            data_format::open(&self.dir)?;
        }
        let has_run = self
            .dir
            .join(mesh30k_platform::files::spare::DIR)
            .try_exists()?;
        let transport_key = NodeIdentity::open(&keys, has_run)?.transport_key().public();
        Ok(Role::Bootstrap {
            transport_key,
            addresses: self.addresses,
        })
    }
}

impl Introduction {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let read: Self = read_json(
            path,
            BYTES_MAX,
            "an introduction created by `mesh30k network introduce`",
        )?;
        read.name
            .parse::<KeyName>()
            .with_context(|| format!("{} has an invalid name", path.display()))?;
        Ok(read)
    }

    /// Returns the bootstrap entry for the person's node, if any. Validates the addresses, because
    /// one invalid address in the network file would stop every node from starting.
    pub(super) fn bootstrap_node(&self) -> Result<Option<BootstrapNode>> {
        let (key, addresses) = match &self.role {
            Role::Operator { .. } => return Ok(None),
            Role::Validator { node, .. } => (node.transport_key.as_slice(), &node.addresses),
            Role::Bootstrap {
                transport_key,
                addresses,
            } => (transport_key.0.as_slice(), addresses),
        };

        let count = addresses.len();
        ensure!(
            (1..=MAX_ADDRESSES).contains(&count),
            "a node must have 1 to {MAX_ADDRESSES} addresses, but this one has {count}"
        );

        let peer = peer_of(key).context("the transport key is not a valid Ed25519 key")?;
        let addresses = addresses
            .iter()
            .map(|text| Ok(format!("{}/p2p/{peer}", address(text)?)));
        Ok(Some(BootstrapNode {
            name: self.name.clone(),
            addresses: addresses.collect::<Result<_>>()?,
        }))
    }
}

fn address(text: &str) -> Result<String> {
    let parts: Vec<&str> = text.split('/').collect();
    let is_address = matches!(parts[..], ["", kind, host, "tcp", port] if is_dialable(kind, host) && port.parse::<NonZeroU16>().is_ok());
    ensure!(
        is_address,
        "other nodes can't dial {text}; use an address such as /ip4/192.0.2.1/tcp/7430 (or \
         /ip6/..., /dns4/...)"
    );
    Ok(text.to_owned())
}

/// Returns whether other nodes could dial `host`. `kind` is its multiaddress protocol.
fn is_dialable(kind: &str, host: &str) -> bool {
    match kind {
        "ip4" => host
            .parse::<Ipv4Addr>()
            .is_ok_and(|ip| !ip.is_unspecified()),
        "ip6" => host
            .parse::<Ipv6Addr>()
            .is_ok_and(|ip| !ip.is_unspecified()),
        "dns" | "dns4" | "dns6" => {
            !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic())
        }
        _ => false,
    }
}
