//! The work of a node that has `network.publish` set, or that is a validator of a public test
//! network.
//!
//! One thread serves the public port: the network file and the front page from memory, and the
//! gateway. Another one is a client of the node's API. It regenerates the page, adopts newer
//! editions from the other validators, renews the file if the node's key alone may sign it, and
//! votes for the holders of this node's validator tokens.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::proposals::{ProposalDetail, ProposalsQuery};
use mesh30k_api::routes;
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet, WalletError};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::datadir::{NETWORK_FILE, keys_of};
use mesh30k_home::config::{Config, NetworkFile, bind};
use mesh30k_home::keys::identity::{ACCOUNT_KEY_FILE, read_account_key};
use mesh30k_ledger::features::governance::{Choice, ProposalStatus};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::types::{PERIOD_MS, ProposalId, SpanMs};
use mesh30k_membership::probe::socket_of;
use mesh30k_platform::files::{Access, replace};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::open_files;
use mesh30k_runtime::priority::lower_thread_priority;
use mesh30k_runtime::telemetry::public_port;
use mesh30k_server::{Gateway, PublicFiles, serve_public};
use mesh30k_terminal::{UsageError, note, sentence};

use super::host::{Host, set_pages};
use super::mirrors::{self, Mirror};
use super::page::live::LivePage;
use super::proof::operators_proof;
use super::seat_token::SeatToken;

/// The configuration key of the public port.
pub const PUBLISH_KEY: &str = "network.publish";
/// Interval between checks for new proposals.
const TICK: Duration = Duration::from_secs(1);
/// Interval at which a node of a test network checks whether it has become a validator.
const SEAT_POLL: Duration = Duration::from_secs(5);
/// Interval between updates of the page. Each update asks all nodes for their state.
const REFRESH_MS: u64 = 60_000;
/// Interval at which the node adds new blocks to its carbon totals. Otherwise the next visitor of the
/// explorer would wait for all blocks since the last one.
const CARBON_MS: u64 = 5_000;
/// Maximum number of proposals to read in one tick. After a start, this many of the newest are read
/// again.
const PROPOSALS_PER_TICK: u64 = 100;
/// Number of threads for the gateway's expensive work: one for reads, and one for transactions.
const BLOCKING_THREADS: usize = 2;

struct Publisher {
    client: ApiClient,
    folder: PathBuf,
    files: PublicFiles,
    page: LivePage,
    /// The edition that is served.
    network: NetworkFile,
    /// The validators' addresses, which are served with it.
    contacts: Vec<String>,
    /// The URL of the public port, if the configuration determines it.
    url: Option<String>,
    /// The first proposal that has not been examined, once the node has answered.
    next_proposal: Option<u64>,
    /// The latest proposal whose token was redeemed, so that its vote can be retried.
    admitted: Option<u64>,
}

/// Starts publishing if the configuration asks for it, or once the node is a validator of a test
/// network. The threads end with the process.
///
/// The port's gateway answers 503 until the caller opens `gateway`.
pub fn start(config: &Config, gateway: Gateway) -> Result<()> {
    let folder = std::path::absolute(&config.node.data_dir)?;
    let client = ApiClient::new(&config.api.listen.to_string());
    let thread = thread::Builder::new().name("publisher".into());

    if let Some(address) = config.network.publish() {
        let publisher = Publisher {
            url: Host::announced(config).map(|host| host.public_url(config)),
            ..Publisher::open(client, folder, address, Vec::new(), gateway)?
        };
        thread
            .spawn(move || publisher.run())
            .context("starting a thread")?;
    } else if let Ok(Some(network)) = saved_network(&folder)
        && mirrors::is_mirrored(&network)
        && let Some(p2p) = config
            .p2p
            .listen
            .first()
            .and_then(|address| socket_of(address))
        && let Some(port) = mirrors::public_port(p2p.port()).filter(|_| p2p.port() != 0)
    {
        let work = move || match Publisher::open_once_seated(
            client,
            folder,
            SocketAddr::new(p2p.ip(), port),
            gateway,
        ) {
            Ok(publisher) => publisher.run(),
            Err(error) => note(format_args!(
                "Warning: new nodes cannot join through this one: {}",
                sentence(&error)
            )),
        };
        thread.spawn(work).context("starting a thread")?;
    }
    Ok(())
}

/// Returns the address at which a listener accepts IPv4 and, if possible, IPv6.
pub fn dual_stack_wildcard() -> IpAddr {
    // This fails on a kernel without IPv6, and on one whose IPv6 sockets accept no IPv4.
    let try_dual_stack = || {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        TcpStream::connect((Ipv4Addr::LOCALHOST, listener.local_addr()?.port()))
    };
    if try_dual_stack().is_ok() {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Serves the public port on threads of its own, so that a flood of requests cannot take the node's
/// threads.
fn serve(listener: TcpListener, files: PublicFiles, gateway: Gateway) -> Result<()> {
    // The port derives its connection limit from this limit, before the node would raise it.
    open_files::raise_limit();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .on_thread_start(lower_thread_priority)
        .build()?;
    let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
    let work = move || {
        lower_thread_priority();
        runtime.block_on(serve_public(listener, files, gateway));
    };
    thread::Builder::new()
        .name("public-port".into())
        .spawn(work)
        .context("starting a thread")?;
    Ok(())
}

impl Publisher {
    /// Starts to serve the node's network file at `address`.
    fn open(
        client: ApiClient,
        folder: PathBuf,
        address: SocketAddr,
        contacts: Vec<String>,
        gateway: Gateway,
    ) -> Result<Self> {
        let network =
            saved_network(&folder)?.filter(|file| !file.genesis().kind().is_membership_closed());
        let network = network.ok_or_else(|| {
            UsageError(format!(
                "{PUBLISH_KEY} is set, but this node has no network file of a public network; \
                 unset it"
            ))
        })?;

        let listener = bind(PUBLISH_KEY, address)?;
        let files = PublicFiles::default();
        let publisher = Self {
            page: LivePage::start(&client, files.clone())?,
            client,
            folder,
            files,
            network,
            contacts,
            url: None,
            next_proposal: None,
            admitted: None,
        };

        publisher.expose();
        serve(listener, publisher.files.clone(), gateway)?;
        Ok(publisher)
    }

    /// Waits until the node is a validator, and then starts to serve its network file.
    fn open_once_seated(
        client: ApiClient,
        folder: PathBuf,
        mut address: SocketAddr,
        gateway: Gateway,
    ) -> Result<Self> {
        let account = KeyPolicy::single(account_key(&folder)?.public()).account();
        let contacts = loop {
            // A file without contacts would send a new node only to the founder, who may be down.
            if client
                .validators()
                .is_ok_and(|set| set.validators.iter().any(|seat| seat.account == account))
                && let Ok(contacts) = mirrors::contacts(&client)
            {
                break contacts;
            }
            thread::sleep(SEAT_POLL);
        };

        if address.ip().is_unspecified() {
            address.set_ip(dual_stack_wildcard());
        }
        Self::open(client, folder, address, contacts, gateway)
    }

    fn run(mut self) {
        let began = monotonic();
        let mut refresh_at = began;
        let mut carbon_at = began;

        loop {
            thread::sleep(TICK);
            let mut outcomes = vec![
                self.approve_candidates()
                    .context("cannot vote for a new validator"),
            ];
            outcomes.push(
                self.update_contacts()
                    .context("cannot list the validators in the network file"),
            );

            outcomes.push(
                self.page
                    .correct_nodes(&self.client)
                    .context("cannot update the nodes on the status page"),
            );

            let now = monotonic();
            if now >= carbon_at {
                carbon_at = now.plus_ms(CARBON_MS);
                let summed = self.client.call(routes::CARBON_SUMMARY);
                outcomes.push(summed.map(drop).context("cannot update the carbon totals"));
            }
            if now < refresh_at {
                continue;
            }

            // `update_contacts` has reported it if the node does not list the validators.
            let mirrors = mirrors::find(&self.client, &self.network).unwrap_or_default();
            outcomes.push(
                self.renew(&mirrors)
                    .context("cannot renew the network file"),
            );
            outcomes.push(
                self.page
                    .regenerate(&self.client, self.network.clone(), &mirrors)
                    .context("cannot update the status page"),
            );

            // A node that is starting refuses requests, so retry quietly at first.
            if now.since_ms(began) >= REFRESH_MS || outcomes.iter().all(Result::is_ok) {
                refresh_at = now.plus_ms(REFRESH_MS);
                for error in outcomes.into_iter().filter_map(Result::err) {
                    note(format_args!("Warning: {}", sentence(&error)));
                }
            }
        }
    }

    fn key(&self) -> Result<SecretKey> {
        account_key(&self.folder)
    }

    fn update_contacts(&mut self) -> Result<()> {
        let contacts = mirrors::contacts(&self.client)?;
        if contacts != self.contacts {
            self.contacts = contacts;
            self.expose();
        }
        Ok(())
    }

    /// Adopts a newer edition from the data directory or from a mirror, and then signs the next one
    /// if it is due.
    fn renew(&mut self, mirrors: &[Mirror]) -> Result<()> {
        let path = self.folder.join(NETWORK_FILE);
        let saved = NetworkFile::read(&path)?;
        saved.check_successor_of(&self.network)?;
        self.publish(saved);

        let operators = self.client.call(routes::OPERATORS)?;
        for Mirror { file, .. } in mirrors {
            if should_adopt(file, &self.network, &operators) {
                save(&path, file)?;
                self.publish(file.clone());
            }
        }

        if let Some(moved) = self.moved_edition(&operators)? {
            save(&path, &moved)?;
            self.publish(moved);
        }

        let status = self.client.status()?;
        // Do not renew from a stale block. After an outage, this error causes retries until the
        // first new block is final.
        let age_ms = status.clock.0.abs_diff(status.final_time.0);
        ensure!(
            age_ms < PERIOD_MS,
            "the last block is {} from this node's clock",
            SpanMs(age_ms)
        );

        if !self
            .network
            .description()
            .is_due_for_renewal(status.final_time)
        {
            return Ok(());
        }
        let proof = operators_proof(&self.client, self.network.genesis())?;
        if let Some(next) =
            self.network
                .description()
                .next_edition(proof, status.protocol.version, &self.key()?)?
        {
            save(&path, &next)?;
            self.publish(next);
        }
        Ok(())
    }

    /// Returns an edition with this server's URL, if the founder has changed the URL and is still
    /// the operator.
    fn moved_edition(&self, operators: &Operators) -> Result<Option<NetworkFile>> {
        let Some(url) = &self.url else {
            return Ok(None);
        };
        if !mirrors::is_mirrored(&self.network)
            || operators.keys != self.network.genesis().operators.keys
        {
            return Ok(None);
        }

        let mut moved = self.network.description().clone();
        set_pages(&mut moved, url);
        if moved == *self.network.description() {
            return Ok(None);
        }
        Ok(moved.sign_alone(&self.key()?)?)
    }

    fn publish(&mut self, network: NetworkFile) {
        self.network = network;
        self.expose();
    }

    /// Puts the edition on the public port, and its expiry time into the metrics.
    fn expose(&self) {
        self.files.insert(
            NETWORK_FILE,
            self.network
                .clone()
                .with_contacts(self.contacts.clone())
                .to_json(),
        );
        let expiry_s = self
            .network
            .description()
            .expiry()
            .map_or(0, |expiry| expiry.0 / 1_000);
        public_port::FILE_EXPIRY_S.set(i64::try_from(expiry_s).unwrap_or(i64::MAX));
    }

    /// Examines the proposals that have opened since the last call. After an error, the next call
    /// continues there.
    fn approve_candidates(&mut self) -> Result<()> {
        let first = match self.next_proposal {
            Some(next) => next,
            None => {
                let newest = self.client.call(routes::PROPOSALS.query(&ProposalsQuery {
                    limit: Some(1),
                    ..ProposalsQuery::default()
                }))?;
                newest
                    .proposals
                    .first()
                    .map_or(0, |row| row.proposal.saturating_sub(PROPOSALS_PER_TICK))
                    + 1
            }
        };
        self.next_proposal = Some(first);

        for id in first..first + PROPOSALS_PER_TICK {
            match self.client.proposal(ProposalId(id)) {
                Err(ClientError::Refused(problem)) if problem.status == 404 => break,
                detail => self.approve(detail?)?,
            }
            self.next_proposal = Some(id + 1);
        }
        Ok(())
    }

    /// Votes yes if the proposal is an open application with one of this node's unused validator
    /// tokens.
    fn approve(&mut self, detail: ProposalDetail) -> Result<()> {
        let ProposalDetail {
            row,
            description,
            kind,
            not_before,
            opened_at,
            ..
        } = detail;

        if row.status != ProposalStatus::Active {
            return Ok(());
        }

        let key = self.key()?;
        let proposal = Propose {
            title: row.title,
            description,
            kind,
            not_before,
        };
        let genesis = self.network.genesis().hash();
        let Some((node, token)) = SeatToken::candidate(&key, &genesis, &proposal, opened_at) else {
            return Ok(());
        };

        // Only the node's own account may apply. Otherwise a token could replace the key of another
        // validator.
        if row.proposer != Some(self.client.node_account(node)?) {
            return Ok(());
        }

        let id = row.proposal;
        // Redeem the token first. A restart then cannot vote again, and overwrite a later vote of
        // the founder.
        if self.admitted != Some(id) && !token.redeem(&self.folder)? {
            note(format_args!(
                "Skipped proposal {id}, because its validator token was already used or revoked."
            ));
            return Ok(());
        }
        self.admitted = Some(id);

        let vote = Operation::Vote(Vote::new(ProposalId(id), Choice::Yes));
        match Wallet::open(self.client.clone(), key)?.execute(vote, FINAL_TIMEOUT) {
            Ok(_) => note(format_args!(
                "Voted for node {node} as a validator (proposal {id}), because it has a token."
            )),
            Err(WalletError::Client(error)) => return Err(error.into()),
            // The vote was sent, so another attempt would only cost another fee.
            Err(error) => note(format_args!(
                "Warning: the vote on proposal {id} failed ({error}); run \
                 `mesh30k gov vote {id} yes`."
            )),
        }
        Ok(())
    }
}

/// Returns whether a mirror's edition should replace `own`. Its signers must be the `operators` on
/// this node's ledger, because former validators could forge the proof in the file.
pub fn should_adopt(mirrored: &NetworkFile, own: &NetworkFile, operators: &Operators) -> bool {
    mirrored.operators() == operators
        && mirrored.description() != own.description()
        && mirrored.check_successor_of(own).is_ok()
}

/// Loads the network file in a data directory, if there is one.
fn saved_network(folder: &Path) -> Result<Option<NetworkFile>> {
    let path = folder.join(NETWORK_FILE);
    if !path.exists() {
        return Ok(None);
    }
    Ok(Some(NetworkFile::read(&path)?))
}

fn save(path: &Path, network: &NetworkFile) -> Result<()> {
    replace(path, network.to_json().as_bytes(), Access::Shared)
        .with_context(|| format!("writing {}", path.display()))
}

fn account_key(folder: &Path) -> Result<SecretKey> {
    Ok(read_account_key(&keys_of(folder).join(ACCOUNT_KEY_FILE))?)
}
