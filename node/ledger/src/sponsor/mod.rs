//! What a validator does for newcomers, who own nothing: it pays for their registration, after what is cheap to look at and the
//! newcomer's own work. One at a time, and the work is checked on a thread apart from those that answer Raft.

mod desk;
#[cfg(test)]
mod desk_tests;
mod puzzle;

pub use desk::HARDER_MAX;
pub use puzzle::{Puzzle, Solution};

use bytes::Bytes;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::execute::check;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::{AddressPrefix, Multiaddr, Pass, PeerId, PeerInfo, Reply, dial_back};
use mesh30k_runtime::{clock, roster, supervise};
use tokio::sync::mpsc;

use super::handle::{LedgerHandle, SubmitError};
use super::wire::{SponsorAnswer, SponsorRequest};
use desk::{Declined, SponsorDesk, Terms};

/// Requests that wait, at most: so many are answered before their senders lose patience.
const WAITING_MAX: usize = 16;
/// A puzzle names a block that is at most so old, ms.
const PUZZLE_MAX_AGE_MS: u64 = 300_000;

/// Where requests go in.
pub(crate) struct Sponsoring(mpsc::Sender<Asked>);

/// A newcomer's request.
pub(crate) struct Asked {
    peer: PeerId,
    request: SponsorRequest,
    reply: Reply,
    /// Its place among the requests that are worked on, until it is answered.
    pass: Pass,
}

impl Sponsoring {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Asked>) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Self(sender), receiver)
    }

    /// Has a request answered, at once if too many wait.
    pub(crate) fn ask(&self, peer: PeerId, request: SponsorRequest, reply: Reply, pass: Pass) {
        if let Err(refused) = self.0.try_send(Asked { peer, request, reply, pass }) {
            let busy =
                SponsorAnswer::Refused("not now: too many wait to be sponsored; ask another validator".to_owned());
            refused.into_inner().reply.send(Bytes::from(encode(&busy)));
        }
    }
}

/// Answers requests one after the other.
pub(crate) struct SponsorService {
    asked: mpsc::Receiver<Asked>,
    desk: SponsorDesk,
    ledger: LedgerHandle,
    /// Of the validator's account, which pays.
    key: SecretKey,
}

impl SponsorService {
    pub(crate) fn new(asked: mpsc::Receiver<Asked>, ledger: LedgerHandle, key: SecretKey) -> Self {
        Self { asked, desk: SponsorDesk::default(), ledger, key }
    }

    /// Runs until nobody can ask any more.
    pub(crate) async fn run(&mut self) {
        while let Some(Asked { peer, request, reply, pass }) = self.asked.recv().await {
            let (ledger, examined) = (self.ledger.clone(), self.examine(peer, request).await);
            // A port that says nothing holds up nobody else. Each of these has used a place at the desk, or ends at once.
            supervise::spawn("sponsoring", async move {
                let answer = match examined {
                    Ok(Examined::Earned(asker, signed)) => pay(&ledger, &asker, *signed).await,
                    Ok(Examined::Harder { tries }) => Ok(SponsorAnswer::Harder { tries }),
                    Err(reason) => Err(reason),
                };
                let answer = answer.unwrap_or_else(SponsorAnswer::Refused);
                ledger.metrics().conduct.count_sponsoring(match answer {
                    SponsorAnswer::Sponsored(_) => "sponsored",
                    SponsorAnswer::Harder { .. } => "harder",
                    SponsorAnswer::Refused(_) => "refused",
                });
                drop(pass);
                reply.send(Bytes::from(encode(&answer)));
            });
        }
    }

    /// Whether the request has earned a sponsor, or in words why not. What costs least comes first.
    async fn examine(&mut self, peer: PeerId, request: SponsorRequest) -> Result<Examined, String> {
        let SponsorRequest { mut signed, solution } = request;
        if self.ledger.validator().is_none() {
            return Err("this node is no validator".to_owned());
        }
        if !signed.tx.op.is_sponsorable() {
            return Err(format!("only registrations are sponsored, this is a {}", signed.tx.op.name()));
        }
        if signed.tx.sponsor != Some(KeyPolicy::single(self.key.public()).account()) {
            return Err("it names another sponsor".to_owned());
        }
        let terms = self.ledger.read(terms).map_err(|error| error.to_string())?;
        // A relay hides the address that requests are counted by.
        let info = self.ledger.control().peer(&peer).filter(|info| !info.is_relayed()).ok_or("ask without a relay")?;
        let prefix = AddressPrefix::of(&info.address);
        match self.desk.take(clock::monotonic(), prefix, solution.map_or(0, |solution| solution.tries), terms) {
            Ok(()) => {}
            Err(Declined::Harder { tries }) => return Ok(Examined::Harder { tries }),
            Err(declined) => return Err(declined.to_string()),
        }
        signed.add_sponsor_signature(&self.key);
        let (now, oracle) = (TimeMs(clock::wall_ms()), self.ledger.signatures().as_ref());
        let verdict =
            self.ledger.read(|state| check(state, now, &signed, oracle)).map_err(|error| error.to_string())?;
        verdict.map_err(|rejection| rejection.to_string())?;
        if terms.tries > 0 {
            check_work(&self.ledger, &signed.tx, solution, now).await?;
        }
        self.desk.on_sponsored(clock::monotonic());
        Ok(Examined::Earned(info, signed))
    }
}

enum Examined {
    /// Who asked, and its transaction with the sponsor's signature.
    Earned(PeerInfo, Box<SignedTransaction>),
    Harder {
        tries: u64,
    },
}

async fn pay(ledger: &LedgerHandle, asker: &PeerInfo, signed: SignedTransaction) -> Result<SponsorAnswer, String> {
    check_addresses(ledger, asker, &signed.tx).await?;
    match ledger.submit(signed) {
        Ok(id) => Ok(SponsorAnswer::Sponsored(id)),
        Err(error @ SubmitError::Rejected(_)) => Err(error.to_string()),
        Err(error) => Err(format!("not now: {error}")),
    }
}

fn terms(state: &dyn StateRead) -> Result<Terms, StateError> {
    let parameters = query::parameters(state)?;
    let per_prefix = parameters.get(Parameter::RegistrationsPerPrefix);
    Ok(Terms::new(parameters.get(Parameter::RegistrationTries), per_prefix, query::validator_set(state)?.len()))
}

/// Whether the newcomer solved the puzzle of this very transaction, and lately.
async fn check_work(
    ledger: &LedgerHandle,
    tx: &Transaction,
    solution: Option<Solution>,
    now: TimeMs,
) -> Result<(), String> {
    let solution = solution.ok_or("no puzzle was solved for it")?;
    let height = solution.height;
    let known = ledger.store().block(height).map_err(|error| error.to_string())?;
    let block = known.ok_or_else(|| format!("its puzzle names block {height}, which is not final here"))?.block;
    let age_ms = now.since_ms(block.header.time);
    if age_ms > PUZZLE_MAX_AGE_MS {
        let (age_s, limit_s) = (age_ms / 1_000, PUZZLE_MAX_AGE_MS / 1_000);
        return Err(format!("its puzzle names block {height}, which is {age_s} s old; at most {limit_s} s are taken"));
    }
    let puzzle = Puzzle::new(&ledger.context(), &tx.account, tx.nonce, &block.id());
    let checked = supervise::spawn_blocking("puzzle", move || puzzle.is_solved_by(&solution)).await;
    let is_solved = checked.map_err(|error| error.to_string())?;
    if is_solved { Ok(()) } else { Err("its puzzle is not solved".to_owned()) }
}

/// Whether the node takes connections where it says: the ledger takes a validator's sponsorship as its word on that.
async fn check_addresses(ledger: &LedgerHandle, asker: &PeerInfo, tx: &Transaction) -> Result<(), String> {
    let (peer, named) = match &tx.op {
        Operation::RegisterHost(RegisterHost { node: Some(node), .. }) => {
            (roster::peer_of(&node.registration.transport_key), &node.registration.addresses)
        }
        Operation::ChangeAddresses(change) => {
            let node = ledger.read(|state| query::node_of_account(state, &tx.account)).ok().flatten();
            (node.and_then(|node| ledger.roster().peer_of(node)), &change.addresses)
        }
        _ => return Ok(()),
    };
    let addresses: Vec<Multiaddr> = named.iter().filter_map(|text| text.parse().ok()).collect();
    if named.is_empty() || (peer == Some(asker.peer) && dial_back(asker, &addresses).await) {
        return Ok(());
    }
    Err("the node answers at none of its addresses; open its port, or name none".to_owned())
}
