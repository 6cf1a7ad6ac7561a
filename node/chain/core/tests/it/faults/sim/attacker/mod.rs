//! An attacker that holds the keys of one validator and sends hand-made Raft frames.
//!
//! It shares no logic with a real validator, so no check on the sending side restrains it. It never
//! follows a leader and never votes for a block. The fault simulation and the process tests in
//! `tests/tests/extended/byzantine` both use it.

mod wire;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::raft::format::{Entry, Membership, Payload};
use mesh30k_consensus::raft::{Opaque, Proof, RaftConfig, Stage};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use openraft::type_config::{AsyncRuntime, TypeConfigExt};

use wire::{Ballot, log_id};
pub use wire::{Credentials, Wire};

/// Interval between heartbeats, and between attempts to become the leader.
const TICK: Duration = Duration::from_millis(100);
/// How far [`Abuse::FutureBlock`] postdates its block: ten years, in ms.
const YEARS_MS: u64 = 10 * 365 * 86_400_000;
/// How far the other abuses postdate a block, in ms. It is just within the limit that followers
/// enforce.
const TOLERATED_MS: u64 = 9_000;

/// How the attacker tries to become the leader. It tries again whenever it loses its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// Twice a second, acts as the leader of a new term without an election.
    Claim,
    /// Like `Claim`, but presents its own vote once per voter, under the other voters' names.
    ForgedVotes,
    /// Requests votes with the leadership-transfer flag, which overrides the leader's lease.
    ForcedElection,
    /// Wins regular elections, by being the first candidate after the leader's lease has expired.
    Election,
    /// Wins one regular election. It then resigns and transfers leadership to itself, which needs
    /// no pre-votes.
    Resignation,
}

impl Takeover {
    /// Returns whether the attacker must wait for the current leader to fail.
    pub const fn needs_vacancy(self) -> bool {
        matches!(self, Self::Election | Self::Resignation)
    }
}

/// What the attacker does as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abuse {
    /// Sends only heartbeats.
    Stall,
    /// Stalls for three seconds and then starts a new term, before complaints can depose it.
    Churn,
    /// Sends nothing, so there is no leader to complain about.
    Vanish,
    /// Commits valid blocks without transactions.
    Censor,
    /// Censors with postdated blocks. Their votes are delayed, so the block pipeline always looks
    /// full.
    Postdate,
    /// Sends blocks to a Raft majority only. Without the attacker's vote they cannot become final,
    /// so the pipeline fills.
    Starve,
    /// Sends only heartbeats, and only to one follower. That follower cannot suspend it alone, and
    /// the others cannot elect a leader without that follower.
    Divide,
    /// Dates each block a tolerated step after the previous one, to move block time far ahead.
    Ratchet,
    /// Sends a block dated years ahead, and claims that it is committed.
    FutureBlock,
    /// Sends a membership in which it is the only voter, and claims that it is committed.
    SoleVoter,
    /// Commits two blocks at one log index, one on its first follower and one on the others, and
    /// falls silent. The headers name different terms.
    SplitOrder,
    /// Like `SplitOrder`, but its first follower gets a blank entry. No two signatures conflict.
    SplitOmit,
    /// Like `SplitOrder`, but each follower gets a block of its own.
    SplitThreeWays,
    /// Like `SplitOrder`, but its first follower gets the same header with an invalid signature.
    SplitForgery,
    /// Commits a block on its first follower and a blank entry on the others, and keeps sending
    /// heartbeats.
    HideBlock,
    /// Sends its first follower a snapshot with a log index that is far too high, and falls silent.
    /// The snapshot names an old term, so that this follower cannot win the next election and pass
    /// the index on.
    FalseSnapshot,
}

/// The state that a test shares with a running attacker.
#[derive(Debug, Default)]
pub struct Remote {
    terms: AtomicU64,
    has_split: AtomicBool,
    is_over: AtomicBool,
}

impl Remote {
    /// Returns the number of terms that the attacker has claimed or won.
    pub fn terms(&self) -> u64 {
        self.terms.load(Ordering::Relaxed)
    }

    /// Returns whether the attacker has given its followers different logs.
    pub fn has_split(&self) -> bool {
        self.has_split.load(Ordering::Relaxed)
    }

    /// Returns whether the attack was stopped or is complete.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    pub fn stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// Returns the header of an empty block that extends the chain, dated now. The attacker sets the
/// term and the proposer.
pub type NextHeader = Box<dyn Fn() -> Option<Header> + Send + Sync>;

pub struct Attacker<RT> {
    pub wire: Wire<RT>,
    /// The other validators.
    pub peers: Vec<NodeId>,
    pub next_header: NextHeader,
    pub remote: Arc<Remote>,
}

/// The highest term and log position that any peer has reported.
#[derive(Default)]
struct Known {
    term: u64,
    log: Option<LogPosition>,
    /// The proof of the last election, if the attacker won it.
    held: Option<Proof>,
}

impl Known {
    fn learn(&mut self, ballots: &[Ballot]) {
        for ballot in ballots {
            self.term = self.term.max(ballot.term);
            self.log = self.log.max(ballot.log);
        }
    }
}

/// A term that the attacker acts as the leader of.
struct Tenure {
    proof: Proof,
    followers: Vec<Follower>,
    next_index: u64,
    /// Height and time of the last block that the attacker signed in this term.
    signed: (Height, TimeMs),
}

struct Follower {
    node: NodeId,
    matched: Option<LogPosition>,
    unsent: Vec<Entry>,
}

impl Tenure {
    /// Appends an entry to the log of each follower. `payload` gets the follower's position in the
    /// list.
    fn push(&mut self, payload: impl Fn(usize) -> Payload) {
        for (nth, follower) in self.followers.iter_mut().enumerate() {
            follower.unsent.push(Entry {
                log_id: log_id(self.proof.term, self.next_index),
                payload: payload(nth),
            });
        }
        self.next_index += 1;
    }

    fn up_to_date(&self) -> usize {
        self.followers
            .iter()
            .filter(|follower| follower.unsent.is_empty())
            .count()
    }
}

impl<RT: AsyncRuntime> Attacker<RT> {
    /// Attacks until the test stops it or the order is split.
    pub async fn run(self, takeover: Takeover, abuse: Abuse) {
        let mut known = Known::default();
        while !self.remote.is_over() {
            if let Some(proof) = self.take_over(takeover, &mut known).await {
                self.remote.terms.fetch_add(1, Ordering::Relaxed);
                let ticks = match (takeover, abuse) {
                    (_, Abuse::Vanish) => 0,
                    (Takeover::Claim | Takeover::ForgedVotes, _) => 4,
                    (_, Abuse::Churn) => 30,
                    _ => u64::MAX,
                };
                self.lead(proof, abuse, ticks, &mut known).await;
            }
            RaftConfig::<RT>::sleep(TICK).await;
        }
    }

    /// Returns the number of other validators that form a majority with the attacker.
    fn needed(&self) -> usize {
        self.peers.len().div_ceil(2)
    }

    /// Sends pre-vote requests. They change nothing, and the responses reveal each peer's term and
    /// log.
    async fn probe(&self, known: &mut Known) -> Vec<Ballot> {
        let asked = self
            .peers
            .iter()
            .map(|peer| self.wire.pre_vote(*peer, known.term + 1, known.log));
        let ballots: Vec<Ballot> = join_all(asked).await.into_iter().flatten().collect();
        known.learn(&ballots);
        ballots
    }

    /// Tries to start the next term. Returns the proof of election to present in it.
    async fn take_over(&self, takeover: Takeover, known: &mut Known) -> Option<Proof> {
        if let Some(mut proof) = known
            .held
            .take()
            .filter(|_| takeover == Takeover::Resignation)
        {
            proof.resignation = Some(self.wire.sign(Stage::Resignation, proof.term));
            return self.campaign(proof.term + 1, &proof, true, known).await;
        }
        let term = known.term + 1;
        let pre_votes = self
            .wire
            .proof(Stage::PreVote, term, &self.probe(known).await);
        match takeover {
            Takeover::Claim | Takeover::ForgedVotes => {
                known.term += 1;
                let mut proof = self.wire.proof(Stage::Vote, known.term, &[]);
                if takeover == Takeover::ForgedVotes {
                    let own = self.wire.sign(Stage::Vote, known.term);
                    proof
                        .grants
                        .extend(self.peers.iter().map(|peer| (peer.0, own)));
                }
                Some(proof)
            }
            Takeover::ForcedElection => {
                self.campaign(known.term + 1, &pre_votes, true, known).await
            }
            Takeover::Election | Takeover::Resignation
                if pre_votes.grants.len() > self.needed() =>
            {
                self.campaign(term, &pre_votes, false, known).await
            }
            Takeover::Election | Takeover::Resignation => None,
        }
    }

    /// Requests votes for `term`. A forced request also claims a log that is longer than any other.
    async fn campaign(
        &self,
        term: u64,
        reason: &Proof,
        is_forced: bool,
        known: &mut Known,
    ) -> Option<Proof> {
        let log = known
            .log
            .map(|id| log_id(id.term, id.index + if is_forced { 1_000 } else { 0 }));
        let asked = self
            .peers
            .iter()
            .map(|peer| self.wire.vote(*peer, term, log, is_forced, reason));
        let ballots: Vec<Ballot> = join_all(asked).await.into_iter().flatten().collect();
        known.learn(&ballots);
        known.held = Some(self.wire.proof(Stage::Vote, term, &ballots))
            .filter(|won| won.grants.len() > self.needed());
        known.held.clone()
    }

    /// Acts as the leader for at most `ticks` heartbeats, while a majority follows.
    async fn lead(&self, proof: Proof, abuse: Abuse, ticks: u64, known: &mut Known) {
        let mut tenure = Tenure {
            proof,
            followers: Vec::new(),
            next_index: 0,
            signed: (Height(0), TimeMs(0)),
        };
        let reached = if abuse == Abuse::Divide {
            1
        } else {
            self.peers.len()
        };
        for tick in 0..ticks {
            let beats = self
                .peers
                .iter()
                .take(reached)
                .map(|peer| self.wire.append(*peer, &tenure.proof, None, &[]));
            let following = join_all(beats)
                .await
                .into_iter()
                .filter(|is_accepted| *is_accepted)
                .count();
            if tick == 0 {
                // The heartbeat has ended the previous term, so the logs no longer grow. Continue
                // from the shortest.
                let matched = self
                    .probe(known)
                    .await
                    .iter()
                    .map(|ballot| ballot.log)
                    .min()
                    .unwrap_or(known.log);
                tenure.next_index = matched.map_or(0, |id| id.index + 1);
                tenure.followers = self
                    .peers
                    .iter()
                    .map(|node| Follower {
                        node: *node,
                        matched,
                        unsent: Vec::new(),
                    })
                    .collect();
            }
            let is_split = if tenure.up_to_date() < self.needed() {
                false
            } else if abuse == Abuse::FalseSnapshot && tick > 0 {
                self.wire.false_snapshot(&self.peers, &tenure.proof).await
            } else {
                self.abuse(abuse, tick, &mut tenure)
            };
            self.replicate(&mut tenure, abuse).await;
            self.remote.has_split.fetch_or(is_split, Ordering::Relaxed);
            if is_split && abuse != Abuse::HideBlock {
                self.remote.stop();
            }
            if following < self.needed().min(reached) || self.remote.is_over() {
                return;
            }
            RaftConfig::<RT>::sleep(TICK).await;
        }
    }

    /// Appends the next entry, if one is due. Returns whether the followers' logs now differ.
    fn abuse(&self, abuse: Abuse, tick: u64, tenure: &mut Tenure) -> bool {
        let term = tenure.proof.term;
        let last_time = tenure.signed.1;
        let payload = match abuse {
            Abuse::Stall | Abuse::Churn | Abuse::Vanish | Abuse::Divide => None,
            Abuse::SoleVoter => {
                let alone = BTreeSet::from([self.wire.credentials.node.0]);
                Some(Payload::Membership(Membership::of_voters(alone)))
            }
            Abuse::FutureBlock => self
                .header(tenure, |now| now.plus_ms(YEARS_MS))
                .map(|header| self.sign(header)),
            // Commit the previous leader's last entries first, so that the next block extends the
            // chain.
            _ if tick == 0 => Some(Payload::Blank),
            Abuse::Censor if !tick.is_multiple_of(5) => None,
            Abuse::Censor | Abuse::Starve => self
                .header(tenure, |now| now)
                .map(|header| self.sign(header)),
            Abuse::Postdate if !tick.is_multiple_of(5) => None,
            Abuse::Postdate => self
                .header(tenure, |now| now.plus_ms(TOLERATED_MS))
                .map(|header| self.sign(header)),
            Abuse::Ratchet => self
                .header(tenure, |now| now.max(last_time).plus_ms(TOLERATED_MS))
                .map(|header| self.sign(header)),
            Abuse::FalseSnapshot => None,
            _ if tick < 5 || tenure.up_to_date() < self.peers.len() || self.remote.has_split() => {
                None
            }
            Abuse::SplitOrder
            | Abuse::SplitOmit
            | Abuse::SplitThreeWays
            | Abuse::SplitForgery
            | Abuse::HideBlock => {
                let Some(header) = self.header(tenure, |now| now) else {
                    return false;
                };
                tenure.push(|nth| match (nth, abuse) {
                    (0, Abuse::SplitOmit) | (1.., Abuse::HideBlock) => Payload::Blank,
                    (0, Abuse::SplitForgery) => {
                        self.sign_with(header, &SecretKey::from_seed([0; 32]))
                    }
                    (_, Abuse::SplitThreeWays) => self.sign(Header {
                        term: term + nth as u64,
                        ..header
                    }),
                    (0, Abuse::SplitOrder) => self.sign(Header {
                        term: term - 1,
                        ..header
                    }),
                    _ => self.sign(header),
                });
                return true;
            }
        };
        if let Some(payload) = payload {
            tenure.push(|_| payload.clone());
        }
        false
    }

    /// Returns the next header, dated by `date`. It never repeats a height in one term, which would
    /// be equivocation.
    fn header(&self, tenure: &mut Tenure, date: impl Fn(TimeMs) -> TimeMs) -> Option<Header> {
        let next = (self.next_header)().filter(|next| next.height > tenure.signed.0)?;
        let header = Header {
            term: tenure.proof.term,
            proposer: self.wire.credentials.node,
            time: date(next.time),
            ..next
        };
        tenure.signed = (header.height, header.time);
        Some(header)
    }

    fn sign(&self, header: Header) -> Payload {
        self.sign_with(header, &self.wire.credentials.key)
    }

    fn sign_with(&self, header: Header, key: &SecretKey) -> Payload {
        let context = &self.wire.credentials.context;
        Payload::Normal(Opaque(
            encode(&Block::sign(header, Vec::new(), context, key)).into(),
        ))
    }

    /// Sends each follower the entries that it lacks.
    async fn replicate(&self, tenure: &mut Tenure, abuse: Abuse) {
        let proof = &tenure.proof;
        let starved = usize::from(matches!(abuse, Abuse::Starve | Abuse::FalseSnapshot));
        let behind = tenure
            .followers
            .iter_mut()
            .skip(starved)
            .filter(|follower| !follower.unsent.is_empty());
        join_all(behind.map(|follower| async move {
            if self
                .wire
                .append(follower.node, proof, follower.matched, &follower.unsent)
                .await
            {
                follower.matched = std::mem::take(&mut follower.unsent)
                    .last()
                    .map(|entry| entry.log_id);
            }
        }))
        .await;
    }
}
