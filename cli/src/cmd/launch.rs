//! `mesh30k network launch`: creates a public test network of this machine and runs its node.
//!
//! This module is not under `network`, to avoid a dependency cycle: it uses `join`, and the node
//! that `join` runs uses `network`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_home::config::founding::{FoundingValidator, SOLE_FOUNDER_NAME};
use mesh30k_home::config::{Config, Layers, NetworkDescription, NetworkFile, Origin, bind};
use mesh30k_home::keys::identity::read_account_key;
use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{ChainId, TimeMs};
use mesh30k_membership::probe::socket_of;
use mesh30k_publisher::host::{Host, PUBLIC_PORT, set_pages};
use mesh30k_publisher::seat_token::SeatToken;
use mesh30k_publisher::service::{PUBLISH_KEY, dual_stack_wildcard};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_text::CommandLine;

use super::join::Launch;
use super::network::test_network::{chain_of, found};
use super::node::{NodeArgs, with_environment};
use crate::exit::UsageError;
use crate::files::replace;
use crate::node_dir::NodeDir;
use crate::render::Output;
use crate::session::Session;
use crate::when::DAY_MS;
use crate::{claim, damage, parameter_values};

/// Default peer limit. Every new node contacts this one first.
const PEERS_MAX: usize = 512;
/// Time for which a validator token is valid.
const TOKEN_MS: u64 = DAY_MS;

const HELP: &str = "Examples:
  mesh30k network launch harbour --address testnet.example.org
  mesh30k network launch harbour --address 192.0.2.4 --parameter voting_ms=3d
  mesh30k network launch harbour

Runs until Ctrl-C. Open TCP port 7430 for nodes, and 7480 for the network file
and the status page. If the network already exists here, its node starts again,
and new validator tokens are printed. That revokes the unused ones.
Pass --address again if the address of this machine has changed.
Behind a reverse proxy, pass --set network.public_url=URL.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct LaunchTestNetwork {
    /// Name of the network: up to 24 characters from a-z, 0-9 and -. The word `-testnet` is
    /// appended.
    name: ChainId,
    /// Public DNS name or IP address of this machine; required for a new network.
    #[arg(long, value_name = "HOST")]
    address: Option<Host>,
    /// Set a ledger parameter of a new network; can be repeated.
    #[arg(long = "parameter", value_name = "NAME=VALUE", value_parser = parameter_values::change)]
    parameters: Vec<ParameterChange>,
    /// Leave the node running in the background, and return once it is ready.
    #[arg(long)]
    background: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// The addresses at which other machines reach the founder's node.
#[derive(PartialEq, Eq)]
struct Endpoints {
    /// The node's multiaddress.
    p2p: String,
    /// The root of its public HTTP port.
    url: String,
}

impl Endpoints {
    /// Returns the endpoints of `host` with the ports that `config` sets.
    fn of(host: &Host, config: &Config) -> Result<Self> {
        let p2p_port = p2p_port(config);
        let public_port = config.network.publish().map(|socket| socket.port());
        if p2p_port == 0 || public_port == Some(0) {
            bail!(UsageError(format!(
                "others cannot find port 0; set a fixed port in --listen and {PUBLISH_KEY}"
            )));
        }
        Ok(Self {
            p2p: host.multiaddress(p2p_port),
            url: host.public_url(config),
        })
    }

    /// Makes these the founder's endpoints in a network file.
    fn write_into(&self, network: &mut NetworkDescription) {
        let founder = network
            .bootstrap
            .iter_mut()
            .filter(|node| node.name == SOLE_FOUNDER_NAME);
        for address in founder.flat_map(|node| &mut node.addresses) {
            if let Some((_, peer)) = address.rsplit_once("/p2p/") {
                *address = format!("{}/p2p/{peer}", self.p2p);
            }
        }
        set_pages(network, &self.url);
    }
}

impl LaunchTestNetwork {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let chain = chain_of(self.name)?;
        let folder = NodeDir::of(self.node.dir.as_deref(), chain)?;
        let folder = if self.node.dir.is_some() {
            folder
        } else {
            claim::own_or(folder)?
        };
        damage::repair(&folder)?;

        let saved_genesis = folder.genesis()?;
        if let Some(genesis) = &saved_genesis {
            let own = read_account_key(&folder.account_key())?.public();
            if genesis.chain != chain
                || genesis.kind().is_membership_closed()
                || genesis.operators.keys != [own]
            {
                bail!(folder.other_network(genesis));
            }
        }

        if let Some(network) = folder.network()? {
            return self.launch_again(session, folder, network);
        }

        let advice = "a new network needs --address, the DNS name or IP address at which others \
            reach this machine";
        let host = self
            .address
            .as_ref()
            .ok_or_else(|| UsageError(advice.into()))?;
        let (node, endpoints) = self.server_settings(host, Layers::new())?;

        // Test that the public port is free before the genesis is created.
        if let Some(socket) = node
            .over(with_environment(Layers::new())?)?
            .finish()?
            .network
            .publish()
        {
            drop(bind(PUBLISH_KEY, socket)?);
        }

        let launch = self.launch(session, &node)?;
        launch
            .screen
            .text(&format!("Creating the public test network {chain}"));
        let network = self.create(&launch, &folder, saved_genesis, &endpoints)?;
        run_node(launch, folder, &network, &endpoints)
    }

    fn launch<'a>(&self, session: &'a Session, node: &'a NodeArgs) -> Result<Launch<'a>> {
        let mut launch = Launch::new(session, node, None, false)?;
        launch.wants_background = self.background;
        Ok(launch)
    }

    /// Runs the node of an existing network, and moves it if its address or a port has changed.
    fn launch_again(
        &self,
        session: &Session,
        folder: NodeDir,
        mut network: NetworkFile,
    ) -> Result<Output> {
        let chain = network.genesis().chain;
        let dir = folder.path().display().to_string();
        let saved = folder.settings(&network)?;
        let before = with_environment(saved.clone())?.finish()?;
        let old = Host::announced(&before);

        let advice = "p2p.announce names no address of this machine; pass --address";
        let host = self
            .address
            .as_ref()
            .or(old.as_ref())
            .ok_or_else(|| UsageError(advice.into()))?;
        let (node, endpoints) = self.server_settings(host, saved)?;

        if Some(host) == old.as_ref()
            && Endpoints::of(host, &before).is_ok_and(|old| old == endpoints)
        {
            let launch = self.launch(session, &self.node)?;
            launch.screen.text(&format!(
                "{chain} already exists in {dir}, and keeps its address and parameters"
            ));
            return run_node(launch, folder, &network, &endpoints);
        }

        claim::check(&folder)?;
        if let Some(pid) = folder.holder() {
            bail!(UsageError(format!(
                "the node is running as pid {pid}, so its address cannot change; stop it, and run \
                 this command again"
            )));
        }

        let mut description = network.description().clone();
        endpoints.write_into(&mut description);
        // If the founder can no longer sign alone, the network file keeps its old edition. New
        // nodes then learn the new address from the file's other contacts.
        if let Some(next) = description.sign_alone(&read_account_key(&folder.account_key())?)? {
            replace(&folder.path().join(NETWORK_FILE), &next.to_json())?;
            network = next;
        }

        let node =
            node.with_settings([("network.bootstrap", network.bootstrap().join(","))].into_iter());
        let launch = self.launch(session, &node)?;
        launch.screen.text(&format!(
            "{chain} already exists in {dir}, and moves to {}",
            endpoints.url
        ));
        run_node(launch, folder, &network, &endpoints)
    }

    /// Returns the flags with the settings of a server at `host`. The ports are fixed, because the
    /// network file names them. `saved` holds the settings of an existing node.
    fn server_settings(&self, host: &Host, saved: Layers) -> Result<(NodeArgs, Endpoints)> {
        let layers = self.node.over(with_environment(saved)?)?;
        let config = layers.clone().finish()?;
        let endpoints = Endpoints::of(host, &config)?;

        let mut settings = vec![("p2p.announce", endpoints.p2p.clone())];
        if layers.origin("p2p.max_peers") == Origin::Default {
            settings.push(("p2p.max_peers", PEERS_MAX.to_string()));
        }

        // If the node listens on all interfaces, use the address family (IPv4 or IPv6) of `host`.
        // Leave a listener on a specific interface unchanged.
        let is_wildcard = |socket: SocketAddr| socket.ip().is_unspecified();
        if config
            .p2p
            .listen
            .iter()
            .all(|address| socket_of(address).is_some_and(is_wildcard))
        {
            let port = p2p_port(&config);
            let ipv6 = format!("/ip6/::/tcp/{port}");
            settings.push((
                "p2p.listen",
                if host.is_ipv6() {
                    ipv6
                } else {
                    format!("/ip4/0.0.0.0/tcp/{port},{ipv6}")
                },
            ));
        }

        if config.network.publish().is_none_or(is_wildcard) {
            let port = config
                .network
                .publish()
                .map_or(PUBLIC_PORT, |socket| socket.port());
            settings.push((
                PUBLISH_KEY,
                SocketAddr::new(wildcard(host), port).to_string(),
            ));
        }

        // Never override a setting that comes from a flag or from the environment.
        settings.retain(|(key, _)| matches!(layers.origin(key), Origin::Default | Origin::File(_)));
        Ok((self.node.with_settings(settings.into_iter()), endpoints))
    }

    /// Creates the keys and the signed network file. `saved_genesis` is the genesis that an
    /// interrupted attempt has saved.
    fn create(
        &self,
        launch: &Launch<'_>,
        folder: &NodeDir,
        saved_genesis: Option<Genesis>,
        endpoints: &Endpoints,
    ) -> Result<NetworkFile> {
        let newcomer = launch.newcomer(folder)?;
        let founder = FoundingValidator {
            account_key: newcomer.identity.account().public(),
            validator_key: newcomer.identity.validator().public(),
            node: NodeRegistration {
                addresses: vec![endpoints.p2p.clone()],
                ..newcomer.registration
            },
        };

        let mut description = found(
            chain_of(self.name)?,
            TimeMs(wall_ms()),
            &self.parameters,
            founder,
        )?;
        if let Some(genesis) = saved_genesis {
            description.genesis = genesis;
        }
        endpoints.write_into(&mut description);

        let mut network = NetworkFile::new(description)?;
        network.sign(&newcomer.identity.account())?;
        Ok(network)
    }
}

/// Runs the node, and says how others join once it is ready.
fn run_node(
    mut launch: Launch<'_>,
    folder: NodeDir,
    network: &NetworkFile,
    endpoints: &Endpoints,
) -> Result<Output> {
    let url = format!(
        "{}{NETWORK_FILE}#{}",
        endpoints.url,
        network.fingerprint_fragment()
    );
    let join = CommandLine::new("mesh30k join").url(&url);

    let founder = read_account_key(&folder.account_key())?;
    let expires = TimeMs(wall_ms()).plus_ms(TOKEN_MS);
    claim::check(&folder)?;
    let tokens = SeatToken::issue(folder.path(), &founder, &network.genesis().hash(), expires)
        .with_context(|| {
            format!(
                "cannot record the validator tokens in {}",
                folder.path().display()
            )
        })?;

    let mut lines = vec![
        "\nAnyone can join with:".to_owned(),
        format!("  {join}"),
        "To add validators, run one of these secret commands on each of at least two servers."
            .to_owned(),
        format!("Each works once, until {expires} or the next launch:"),
    ];
    lines.extend(
        tokens
            .iter()
            .map(|token| format!("  {join} --validator {token}")),
    );
    lines.push("To keep this node running after logout and reboot:".to_owned());
    lines.push(format!(
        "  {}",
        CommandLine::new("mesh30k node service install --dir").path(folder.path())
    ));
    lines.push(format!("The status page is at {}", endpoints.url));

    launch.instructions = Some(lines.join("\n"));
    launch.run(folder, network)
}

/// Returns the port on which the node listens for peers, or 0 if it has no fixed one.
fn p2p_port(config: &Config) -> u16 {
    config
        .p2p
        .listen
        .first()
        .and_then(|address| socket_of(address))
        .map_or(0, |socket| socket.port())
}

/// Returns the wildcard address for the address family of `host`. A DNS name may resolve to both
/// IPv4 and IPv6, so it gets a dual-stack address.
fn wildcard(host: &Host) -> IpAddr {
    match host {
        Host::Ip(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        Host::Ip(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Host::Name(_) => dual_stack_wildcard(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn assert_server_with_a_name_accepts(client: IpAddr) {
        let listener = TcpListener::bind((wildcard(&Host::Name("example.org".into())), 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((client, port)).unwrap();
    }

    #[test]
    fn server_with_a_name_accepts_ipv4() {
        assert_server_with_a_name_accepts(Ipv4Addr::LOCALHOST.into());
    }

    mod extended {
        use super::*;

        #[test]
        #[ignore = "needs IPv6: make test-all"]
        fn server_with_a_name_accepts_ipv6() {
            TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).expect("this test needs IPv6");
            assert_server_with_a_name_accepts(Ipv6Addr::LOCALHOST.into());
        }
    }
}
