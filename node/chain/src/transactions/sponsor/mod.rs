//! Sponsored registration: a validator pays the registration fee of a joining node, which has no
//! funds yet.
//!
//! To resist Sybil attacks, each request must pass a rate limit and basic validation, and must
//! solve a proof-of-work puzzle. Requests are processed one at a time, and puzzles are verified on
//! a blocking thread so that Raft is not delayed.

mod error;
mod puzzle;
mod rate_limit;

pub use puzzle::{Puzzle, Solution};
pub use rate_limit::DIFFICULTY_FACTOR_MAX;

use std::sync::Arc;

use mesh30k_ledger::execute::check;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{TimeMs, TxId};
use mesh30k_p2p::dial_back;
use mesh30k_p2p::{AddressPrefix, Multiaddr, PeerId, PeerInfo, Permit, Reply};
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::{clock, roster, supervise};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::SubmitError;
use crate::handle::LedgerHandle;
use crate::wire::{SponsorAnswer, SponsorRequest};
use error::SponsorError;
use rate_limit::{Declined, SponsorLimits, SponsorRateLimiter};

/// Capacity of the request queue. It is small so that queued requests are answered before they time
/// out.
const WAITING_MAX: usize = 16;
/// Maximum age of a puzzle's reference block, in ms.
const PUZZLE_MAX_AGE_MS: u64 = 300_000;

/// The sending side of the sponsorship request queue.
pub(crate) struct SponsorQueue(mpsc::Sender<PendingRequest>);

/// A pending sponsorship request.
pub(crate) struct PendingRequest {
    peer: PeerId,
    request: SponsorRequest,
    reply: Reply,
    /// The rate-limit permit, held until the request is answered.
    pass: Permit,
}

impl SponsorQueue {
    pub(crate) fn new() -> (Self, mpsc::Receiver<PendingRequest>) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Self(sender), receiver)
    }

    /// Queues a request, or refuses it immediately if the queue is full.
    pub(crate) fn ask(&self, peer: PeerId, request: SponsorRequest, reply: Reply, pass: Permit) {
        if let Err(refused) = self.0.try_send(PendingRequest {
            peer,
            request,
            reply,
            pass,
        }) {
            let busy = SponsorAnswer::Refused(SponsorError::QueueFull.to_string());
            refused
                .into_inner()
                .reply
                .send(SponsorRequest::answer(&busy));
        }
    }
}

/// Processes sponsorship requests sequentially.
pub(crate) struct SponsorService {
    requests: mpsc::Receiver<PendingRequest>,
    limiter: Arc<Mutex<SponsorRateLimiter>>,
    ledger: LedgerHandle,
    /// The key of the validator's account, which pays the fees.
    key: SecretKey,
}

impl SponsorService {
    pub(crate) fn new(
        requests: mpsc::Receiver<PendingRequest>,
        ledger: LedgerHandle,
        key: SecretKey,
    ) -> Self {
        Self {
            requests,
            limiter: Arc::default(),
            ledger,
            key,
        }
    }

    /// Runs until the request queue closes.
    pub(crate) async fn run(&mut self) {
        while let Some(PendingRequest {
            peer,
            request,
            reply,
            pass,
        }) = self.requests.recv().await
        {
            let ledger = self.ledger.clone();
            let examined = self.examine(peer, request).await;
            let limiter = Arc::clone(&self.limiter);

            // Spawn a task so that a slow dial-back delays no other request. The rate limiter
            // bounds the number of concurrent dial-backs.
            supervise::spawn("sponsoring", async move {
                let answer = match examined {
                    Ok(Examined::Approved(requester, signed)) => {
                        pay(&ledger, &limiter, &requester, *signed).await
                    }
                    Ok(Examined::Pending(id)) => Ok(SponsorAnswer::Sponsored(id)),
                    Ok(Examined::MoreWorkRequired { tries }) => {
                        Ok(SponsorAnswer::MoreWorkRequired { tries })
                    }
                    Err(reason) => Err(reason),
                };
                let answer =
                    answer.unwrap_or_else(|error| SponsorAnswer::Refused(error.to_string()));

                ledger
                    .metrics()
                    .conduct
                    .count_sponsor_request(match answer {
                        SponsorAnswer::Sponsored(_) => "sponsored",
                        SponsorAnswer::MoreWorkRequired { .. } => "harder",
                        SponsorAnswer::Refused(_) => "refused",
                    });

                drop(pass);
                reply.send(SponsorRequest::answer(&answer));
            });
        }
    }

    /// Validates a request, running the cheapest checks first.
    async fn examine(
        &self,
        peer: PeerId,
        request: SponsorRequest,
    ) -> Result<Examined, SponsorError> {
        let SponsorRequest {
            mut signed,
            solution,
        } = request;
        if self.ledger.role().validator().is_none() {
            return Err(SponsorError::NotValidator);
        }
        if !signed.tx.op.is_sponsorable() {
            return Err(SponsorError::NotSponsorable {
                operation: signed.tx.op.name(),
            });
        }
        if signed.tx.sponsor != Some(KeyPolicy::single(self.key.public()).account()) {
            return Err(SponsorError::OtherSponsor);
        }

        // A repeated request must not use up the rate limit.
        if let Some(id) = pending_attempt(&self.ledger, &signed.tx) {
            return Ok(Examined::Pending(id));
        }
        let found = signed.tx.nonce;
        let expected = self
            .ledger
            .reader()
            .read(|state| query::next_nonce(state, &signed.tx.account))?;
        if found < expected {
            return Err(Rejection::Replayed { found, expected }.into());
        }

        let limits = self.ledger.reader().read(read_limits)?;
        let quota = quota(&self.ledger)?;
        locked(&self.limiter).check_quota(clock::monotonic(), quota)?;

        // The rate limit is per IP address prefix, and a relay would hide the requester's address.
        let info = self
            .ledger
            .control()
            .peer(&peer)
            .filter(|info| !info.is_relayed())
            .ok_or(SponsorError::Relayed)?;
        let prefix = AddressPrefix::of(&info.address);
        let tries = solution.map_or(0, |solution| solution.tries);
        let taken = locked(&self.limiter).take(clock::monotonic(), prefix, tries, limits);
        match taken {
            Ok(()) => {}
            Err(Declined::MoreWorkRequired { tries }) => {
                return Ok(Examined::MoreWorkRequired { tries });
            }
            Err(declined) => return Err(declined.into()),
        }

        signed.add_sponsor_signature(&self.key);
        let now = TimeMs(clock::wall_ms());
        let oracle = self.ledger.transactions().signatures().as_ref();
        let verdict = self
            .ledger
            .reader()
            .read(|state| check(state, now, &signed, oracle))?;
        verdict?;

        if limits.tries > 0 {
            check_work(&self.ledger, &signed.tx, solution, now).await?;
        }
        Ok(Examined::Approved(info, signed))
    }
}

enum Examined {
    /// The request is approved. Holds the requesting peer and the transaction, now signed by the
    /// sponsor.
    Approved(PeerInfo, Box<SignedTransaction>),
    /// An earlier attempt with this id is waiting for a block.
    Pending(TxId),
    MoreWorkRequired {
        tries: u64,
    },
}

/// Returns the id of a pending transaction with the same sender, nonce and operation as `tx`. A
/// node that has missed the answer signs its request again, with a new expiry time and usually
/// another sponsor.
fn pending_attempt(ledger: &LedgerHandle, tx: &Transaction) -> Option<TxId> {
    let pool = ledger.transactions().pool();
    let pending = pool.get(&tx.account, tx.nonce)?;
    (pending.tx.op == tx.op).then(|| pending.id())
}

fn locked(limiter: &Mutex<SponsorRateLimiter>) -> MutexGuard<'_, SponsorRateLimiter> {
    limiter.lock()
}

fn quota(ledger: &LedgerHandle) -> Result<u64, StateError> {
    ledger
        .reader()
        .read(|state| query::parameter(state, Parameter::SponsoredPerMinute))
}

/// Submits the transaction. The quota is charged only after the dial-back, so a slow or failed one
/// holds no slot.
async fn pay(
    ledger: &LedgerHandle,
    limiter: &Mutex<SponsorRateLimiter>,
    requester: &PeerInfo,
    signed: SignedTransaction,
) -> Result<SponsorAnswer, SponsorError> {
    check_addresses(ledger, requester, &signed.tx).await?;
    if let Some(id) = pending_attempt(ledger, &signed.tx) {
        return Ok(SponsorAnswer::Sponsored(id));
    }

    let quota = quota(ledger)?;
    let key = (signed.tx.account, signed.tx.nonce);
    let submitted = locked(limiter).submit_within_quota(clock::monotonic(), quota, key, || {
        ledger.transactions().submit(signed)
    });
    match submitted? {
        Ok(id) => Ok(SponsorAnswer::Sponsored(id)),
        Err(SubmitError::Rejected(rejection)) => Err(rejection.into()),
        Err(error) => Err(SponsorError::Unavailable(error)),
    }
}

fn read_limits(state: &dyn StateRead) -> Result<SponsorLimits, StateError> {
    let parameters = query::parameters(state)?;
    let per_prefix = parameters.get(Parameter::RegistrationsPerPrefix);
    Ok(SponsorLimits::new(
        parameters.get(Parameter::RegistrationTries),
        per_prefix,
        query::validator_set(state)?.len(),
    ))
}

/// Verifies that the solution belongs to this transaction and refers to a recent block.
async fn check_work(
    ledger: &LedgerHandle,
    tx: &Transaction,
    solution: Option<Solution>,
    now: TimeMs,
) -> Result<(), SponsorError> {
    let solution = solution.ok_or(SponsorError::NoSolution)?;
    let height = solution.height;
    let stored = ledger.reader().store().block(height)?;
    let block = stored.ok_or(SponsorError::UnknownBlock { height })?.block;

    let age_ms = now.since_ms(block.header.time);
    if age_ms > PUZZLE_MAX_AGE_MS {
        let age_s = age_ms / 1_000;
        let limit_s = PUZZLE_MAX_AGE_MS / 1_000;
        return Err(SponsorError::StalePuzzle {
            height,
            age_s,
            limit_s,
        });
    }

    let puzzle = Puzzle::new(
        &ledger.reader().context(),
        &tx.account,
        tx.nonce,
        &block.id(),
    );
    let checked = supervise::spawn_blocking("puzzle", move || puzzle.is_solved_by(&solution)).await;
    if checked? {
        Ok(())
    } else {
        Err(SponsorError::InvalidSolution)
    }
}

/// Dials the node back at its declared addresses. The ledger treats a validator's sponsorship as an
/// attestation that the node is reachable.
async fn check_addresses(
    ledger: &LedgerHandle,
    requester: &PeerInfo,
    tx: &Transaction,
) -> Result<(), SponsorError> {
    let (peer, declared) = match &tx.op {
        Operation::RegisterHost(RegisterHost {
            node: Some(node), ..
        }) => (
            roster::peer_of(&node.registration.transport_key),
            &node.registration.addresses,
        ),
        Operation::ChangeAddresses(change) => {
            let node = ledger
                .reader()
                .read(|state| query::node_of_account(state, &tx.account))?;
            (
                node.and_then(|node| ledger.reader().roster().peer_of(node)),
                &change.addresses,
            )
        }
        _ => return Ok(()),
    };

    let addresses: Vec<Multiaddr> = declared
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect();
    if declared.is_empty()
        || (peer == Some(requester.peer) && dial_back(requester, &addresses).await)
    {
        return Ok(());
    }
    Err(SponsorError::Unreachable)
}
