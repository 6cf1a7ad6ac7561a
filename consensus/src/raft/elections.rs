//! Election security: signs this member's votes, and accepts a term or a leader only with a
//! [`Proof`].
//!
//! The invariant is that an honest member can prove its own term. It stores the proof before
//! openraft sees the term, and shows it whenever it asks another member to adopt that term. Term 1
//! needs no proof.
//!
//! Two members that ask for pre-votes at about the same time would both become candidates and split
//! the vote. That costs an election timeout, and every term counts against a candidate's rate
//! limit. One rule for each order of events breaks the tie:
//!
//! - A member that has just granted a pre-vote postpones its own request.
//! - A member ignores the pre-vote of a member with a lower id if it has granted that member a
//!   pre-vote while its own request was in flight. A Byzantine member gains nothing from this,
//!   because it could withhold its pre-vote anyway.
//! - A member that has just won a majority of pre-votes grants none for that term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::keys::{PublicKey, Signature, verify};
use parking_lot::Mutex;

use crate::group::{GroupId, MemberId};
use crate::raft::conduct::{Conduct, Offence, OffenceKind};
use crate::raft::format::Vote;
use crate::raft::meta::MetaTable;
use crate::raft::proof::{Electorate, Proof, Stage};
use crate::raft::rpc_error::{RpcError, TermClaim};
use crate::raft::{GroupConfig, LogError};
use crate::storage::{KvStore, WriteBatch};

/// Maximum distance between the highest proven term and a term that is accepted without proof. It
/// grows by one term per second, so a member that is further behind does not stay there.
const UNPROVEN_TERMS_MAX: u64 = 1_024;

const HIGHEST: &[u8] = b"t";
const HIGHEST_NAME: &str = "term proof";

/// Returns the time since the group started.
pub(crate) type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// The election state of one member, shared by its RPC server and its clients.
pub(crate) struct Elections {
    pub(crate) electorate: Electorate,
    pub(crate) me: MemberId,
    pub(crate) group: GroupId,
    kv: Arc<dyn KvStore>,
    clock: Clock,
    /// The election timeout.
    pub(crate) timeout: Duration,
    /// The term in which this member started. The member does not wait for that term's election to
    /// finish: the election was either held before a restart, or it is for term 1, in which every
    /// founder votes for itself.
    pub(crate) first_term: u64,
    state: Mutex<State>,
}

struct State {
    conduct: Conduct,
    /// The proof of the highest known term.
    highest: Option<Proof>,
    /// The time at which this member learned of that term.
    opened_at: Duration,
    /// The highest term that was accepted without proof.
    trusted_term: u64,
    /// The voters and their keys when a member last reported a term without proof, or when the
    /// group started.
    voters: BTreeMap<MemberId, PublicKey>,
    /// For each stage, this member's latest candidacy: its term and the signatures of other
    /// members.
    received: BTreeMap<Stage, (u64, BTreeMap<MemberId, Signature>)>,
    /// The term and the candidate of this member's latest signed vote.
    voted: Option<(u64, MemberId)>,
    /// The time of this member's latest pre-vote for each other member.
    pre_voted_at: BTreeMap<MemberId, Duration>,
    /// The latest term for which this member has won a majority of pre-votes, and the time at which
    /// it first did.
    pre_elected: Option<(u64, Duration)>,
}

impl State {
    fn proven_term(&self) -> u64 {
        self.highest.as_ref().map_or(1, Proof::opens)
    }

    /// Returns the leader whose resignation has opened `term`.
    fn resigned_before(&self, term: u64) -> Option<MemberId> {
        let proof = self
            .highest
            .as_ref()
            .filter(|proof| proof.resignation.is_some() && proof.opens() == term);
        proof.map(|proof| proof.candidate)
    }

    /// Returns whether a candidacy is rate-limited. One that follows the resignation of another
    /// member is not.
    fn is_limited(&self, candidate: MemberId, term: u64) -> bool {
        self.resigned_before(term)
            .is_none_or(|leader| leader == candidate)
    }
}

impl Elections {
    pub(crate) fn open(
        config: &GroupConfig,
        electorate: Electorate,
        kv: Arc<dyn KvStore>,
        clock: Clock,
    ) -> Result<Self, LogError> {
        let highest = MetaTable::new(Arc::clone(&kv), config.id).read(HIGHEST, HIGHEST_NAME)?;
        let timeout = config.timing.election_timeout();
        let state = State {
            conduct: Conduct::new(timeout),
            highest,
            opened_at: Duration::ZERO,
            trusted_term: 0,
            voters: electorate.voters(),
            received: BTreeMap::new(),
            voted: None,
            pre_voted_at: BTreeMap::new(),
            pre_elected: None,
        };

        Ok(Self {
            electorate,
            me: config.me,
            group: config.id,
            kv,
            clock,
            timeout,
            first_term: state.proven_term(),
            state: Mutex::new(state),
        })
    }

    /// Returns the time since the group started.
    pub(crate) fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Calls `action` with the members' conduct and the current time.
    pub(crate) fn conduct<T>(&self, action: impl FnOnce(&mut Conduct, Duration) -> T) -> T {
        action(&mut self.state.lock().conduct, self.now())
    }

    /// Suspends a voter. `evidence` describes the offence to the operator.
    pub(crate) fn suspend(&self, member: MemberId, kind: OffenceKind, term: u64, evidence: String) {
        let voters = self.electorate.voters();
        let offence = self.conduct(|conduct, now| {
            let offence = conduct.suspend(now, member, kind, term, evidence.clone());
            conduct.retain(|member| voters.contains_key(member));
            if voters.contains_key(&member) {
                offence
            } else {
                None
            }
        });
        if let Some(Offence { remaining, .. }) = offence {
            let minutes = remaining.as_secs() / 60;
            tracing::warn!(group = %self.group, term, "node {member} {kind} and may not lead for {minutes} min: {evidence}");
        }
    }

    /// Suspends a voter with `error` as the evidence, and returns the error.
    pub(crate) fn suspend_for(
        &self,
        member: MemberId,
        kind: OffenceKind,
        term: u64,
        error: RpcError,
    ) -> RpcError {
        self.suspend(member, kind, term, error.to_string());
        error
    }

    /// Returns the proof of the highest known term.
    pub(crate) fn highest(&self) -> Option<Proof> {
        self.state.lock().highest.clone()
    }

    /// Stores a peer's proof if it is valid, and either opens a higher term or is a stronger proof
    /// of the same term.
    pub(crate) fn learn(&self, proof: &Proof) {
        // For the same term, a proof by pre-votes is the weakest. A resignation is stronger,
        // because it also lifts the lease. Votes are the strongest, because they also name the
        // leader.
        let rank = |proof: &Proof| Some((proof.opens(), proof.stage, proof.resignation.is_none()));
        let is_higher = |state: &State| rank(proof) > state.highest.as_ref().and_then(rank);

        // The lock is not held while signatures are verified.
        let is_new = is_higher(&self.state.lock());
        if !is_new || !self.is_valid(proof) {
            return;
        }

        let voters = self.electorate.voters();
        let mut state = self.state.lock();

        // Check again, because another task may have learned a higher proof meanwhile.
        if is_higher(&state) {
            // This write needs no fsync. The store's next durable write is the vote for this term,
            // which makes this one durable too.
            let mut batch = WriteBatch::new();
            let put = MetaTable::new(Arc::clone(&self.kv), self.group).put(
                &mut batch,
                HIGHEST,
                HIGHEST_NAME,
                proof,
            );
            if let Err(error) = put.and_then(|()| Ok(self.kv.write(&batch)?)) {
                tracing::warn!(group = %self.group, %error, "cannot store the proof of term {}", proof.opens());
            }

            if proof.opens() > state.proven_term() {
                state.opened_at = self.now();
            }
            state.highest = Some(proof.clone());
            state.conduct.retain(|member| voters.contains_key(member));
            state
                .pre_voted_at
                .retain(|member, _| voters.contains_key(member));
        }
    }

    pub(crate) fn is_valid(&self, proof: &Proof) -> bool {
        proof.is_valid(
            &self.electorate.context,
            self.group,
            &self.electorate.voters(),
        )
    }

    /// Returns the signatures for this member's candidacy in `term`, including its own.
    pub(crate) fn own_proof(&self, stage: Stage, term: u64) -> Proof {
        let received = self
            .state
            .lock()
            .received
            .get(&stage)
            .filter(|(latest, _)| *latest == term)
            .cloned();
        let (_, mut grants) = received.unwrap_or_default();
        grants.insert(self.me, self.sign(stage, term, self.me));
        Proof {
            stage,
            term,
            candidate: self.me,
            grants,
            resignation: None,
        }
    }

    /// Signs the end of this member's leadership in `term`.
    pub(crate) fn resign(&self, term: u64) -> Proof {
        let resignation = Some(self.sign(Stage::Resignation, term, self.me));
        let proof = Proof {
            resignation,
            ..self.own_proof(Stage::Vote, term)
        };
        self.learn(&proof);
        proof
    }

    /// Returns the vote of the leader of the term before `term`, if that leader has resigned.
    pub(crate) fn resigned_before(&self, term: u64) -> Option<Vote> {
        let leader = self.state.lock().resigned_before(term)?;
        Some(Vote::new_committed(term.checked_sub(1)?, leader))
    }

    /// Verifies and keeps a member's vote or pre-vote for this member, which requested it at
    /// `sent_at`.
    pub(crate) fn on_grant(
        &self,
        stage: Stage,
        term: u64,
        from: MemberId,
        grant: Option<Signature>,
        sent_at: Duration,
    ) -> Result<(), RpcError> {
        let voters = self.electorate.voters();
        let Some(grant) = grant.filter(|grant| self.is_signed(stage, term, from, grant)) else {
            return Err(RpcError::UnsignedVote { from });
        };

        {
            let state = &mut *self.state.lock();

            // If two members ask each other for pre-votes at the same time, the lower id wins.
            let has_crossed = state
                .pre_voted_at
                .get(&from)
                .is_some_and(|at| *at >= sent_at);
            if stage == Stage::PreVote && has_crossed && from < self.me {
                return Err(RpcError::LostTieBreak { from });
            }

            let (latest, grants) = state.received.entry(stage).or_default();
            if *latest < term {
                *latest = term;
                *grants = BTreeMap::new();
            }
            if *latest == term {
                grants.insert(from, grant);
                // This member's own pre-vote is not in `grants`.
                let has_won = stage == Stage::PreVote && grants.len() >= voters.len() / 2;
                if has_won
                    && state
                        .pre_elected
                        .is_none_or(|(won_term, _)| won_term < term)
                {
                    state.pre_elected = Some((term, self.now()));
                }
            }
        }

        self.learn(&self.own_proof(stage, term));
        Ok(())
    }

    /// Checks that a member is not barred from leading `term`.
    pub(crate) fn check_may_lead(&self, member: MemberId, term: u64) -> Result<(), RpcError> {
        let voters = self.electorate.voters().len();
        if self.conduct(|conduct, now| conduct.may_lead(now, member, term, voters)) {
            return Ok(());
        }
        Err(RpcError::Suspended {
            member,
            me: self.me,
        })
    }

    /// Checks a request for a vote or a pre-vote. A pre-vote may be for the term after the highest
    /// known one.
    pub(crate) fn check_candidate(
        &self,
        stage: Stage,
        (term, candidate): (u64, MemberId),
        own_term: u64,
        proof: Option<&Proof>,
    ) -> Result<(), RpcError> {
        self.check_may_lead(candidate, term)?;

        let known = self.known_term(own_term, proof);
        if stage == Stage::PreVote && term > known.saturating_add(1) {
            return Err(RpcError::PreVoteAhead { term, known });
        }
        if stage == Stage::Vote && term > known {
            return Err(self.unproven(candidate, term, proof, TermClaim::VoteRequest));
        }

        let state = self.state.lock();
        if state.is_limited(candidate, term)
            && !state.conduct.may_begin(self.now(), candidate, term)
        {
            return Err(RpcError::TooManyTerms { candidate });
        }
        Ok(())
    }

    /// Checks that the election before `term` has had time to succeed. Otherwise a member could
    /// collect pre-votes for the term after that of the winner, and use them later to depose it.
    ///
    /// `vote_age` is the time since this member voted in `own_term`, or `None` if that term has had
    /// a leader.
    pub(crate) fn check_election_over(
        &self,
        term: u64,
        own_term: u64,
        vote_age: Option<Duration>,
    ) -> Result<(), RpcError> {
        let is_running = if term > own_term.saturating_add(1) {
            // This member has only seen a proof, so the election may not even have started.
            term > self.first_term.saturating_add(1)
                && self.now() < self.state.lock().opened_at + 2 * self.timeout
        } else {
            term > own_term
                && own_term > self.first_term
                && vote_age.is_some_and(|age| age < self.timeout)
        };
        if is_running {
            Err(RpcError::ElectionRunning { term })
        } else {
            Ok(())
        }
    }

    /// Signs a vote or a pre-vote that Raft has granted.
    pub(crate) fn grant(
        &self,
        stage: Stage,
        term: u64,
        candidate: MemberId,
    ) -> Result<Signature, RpcError> {
        let mut state = self.state.lock();
        let now = self.now();
        // Raft may have granted the pre-vote just before it learned of this member's own majority.
        if stage == Stage::PreVote
            && state
                .pre_elected
                .is_some_and(|(won_term, at)| won_term == term && now < at + self.timeout)
        {
            return Err(RpcError::AlreadyCandidate { me: self.me, term });
        }

        if state.is_limited(candidate, term) && !state.conduct.begin(now, candidate, term) {
            return Err(RpcError::TooManyTerms { candidate });
        }

        if stage == Stage::Vote {
            state.voted = state.voted.max(Some((term, candidate)));
        } else {
            state.pre_voted_at.insert(candidate, now);
        }
        Ok(self.sign(stage, term, candidate))
    }

    /// Returns the time since this member last granted a pre-vote.
    pub(crate) fn pre_vote_age(&self) -> Option<Duration> {
        let granted_at = *self.state.lock().pre_voted_at.values().max()?;
        Some(self.now().saturating_sub(granted_at))
    }

    pub(crate) fn has_voted(&self, term: u64, candidate: MemberId) -> bool {
        self.state.lock().voted == Some((term, candidate))
    }

    /// Checks that a majority has elected `leader` in `term`.
    pub(crate) fn check_elected(
        &self,
        term: u64,
        leader: MemberId,
        proof: Option<&Proof>,
    ) -> Result<(), RpcError> {
        let proof = proof.filter(|proof| {
            (proof.stage, proof.term, proof.candidate) == (Stage::Vote, term, leader)
        });
        let Some(proof) = proof.filter(|proof| self.is_valid(proof)) else {
            return Err(self.unproven(leader, term, proof, TermClaim::Leadership));
        };
        self.learn(proof);
        self.state.lock().conduct.on_elected(leader);
        Ok(())
    }

    /// Signs that this member has reached `term`, for a `requester` that may be unable to verify
    /// its proof. The signature is a pre-vote for a term that has already begun, so it opens no new
    /// one.
    pub(crate) fn attest(&self, term: u64, requester: MemberId) -> Option<Signature> {
        if self.electorate.is_fixed {
            return None;
        }
        Some(self.sign(Stage::PreVote, term, requester))
    }

    /// Checks a term that a member reports in a response. `attestation` is from that member's
    /// [`Self::attest`].
    ///
    /// A change of voters or keys can invalidate the proof of an honest member's term, and members
    /// in different terms cannot elect a leader. Where voters can change, an unproven term is
    /// therefore accepted at a very low rate.
    ///
    /// With three voters, the attestation and this member's signature form a new proof. The third
    /// voter therefore need not trust this member in turn, and a lying member can use up only its
    /// own rate limit.
    pub(crate) fn check_reported(
        &self,
        term: u64,
        from: MemberId,
        own_term: u64,
        proof: Option<&Proof>,
        attestation: Option<Signature>,
    ) -> Result<(), RpcError> {
        if term <= self.known_term(own_term, proof) {
            return Ok(());
        }
        if self.electorate.is_fixed {
            return Err(self.unproven(from, term, proof, TermClaim::Response));
        }

        let attestation =
            attestation.filter(|signature| self.is_signed(Stage::PreVote, term, from, signature));
        let attestation = match attestation {
            Some(attestation) if self.trust(term, from) => attestation,
            _ => return Err(RpcError::UntrustedTerm { from, term }),
        };

        let grants = [
            (from, attestation),
            (self.me, self.sign(Stage::PreVote, term, self.me)),
        ]
        .into();
        self.learn(&Proof {
            stage: Stage::PreVote,
            term,
            candidate: self.me,
            grants,
            resignation: None,
        });
        Ok(())
    }

    /// Accepts a term without proof, if it is near and the rate limit of `from` allows it.
    fn trust(&self, term: u64, from: MemberId) -> bool {
        let voters = self.electorate.voters();
        let now = self.now();
        let mut state = self.state.lock();
        if state.voters != voters {
            state.voters = voters;
            state.conduct.on_voters_changed(now);
        }

        let distance_max =
            UNPROVEN_TERMS_MAX.saturating_add(now.saturating_sub(state.opened_at).as_secs());
        let is_near = term <= state.proven_term().saturating_add(distance_max);
        let is_trusted = is_near && state.conduct.trust_once(now, from);
        if is_trusted {
            state.trusted_term = state.trusted_term.max(term);
        }
        is_trusted
    }

    /// Returns whether voter `from` has signed for this member's candidacy in `term`.
    fn is_signed(&self, stage: Stage, term: u64, from: MemberId, signature: &Signature) -> bool {
        let hash = stage.signing_hash(&self.electorate.context, self.group, term, self.me);
        self.electorate
            .voters()
            .get(&from)
            .is_some_and(|key| verify(key, &hash.0, signature))
    }

    fn known_term(&self, own_term: u64, proof: Option<&Proof>) -> u64 {
        if let Some(proof) = proof {
            self.learn(proof);
        }
        let state = self.state.lock();
        state.proven_term().max(state.trusted_term).max(own_term)
    }

    /// Counts a claim without a valid proof, unless a lagging ledger could explain it.
    fn unproven(
        &self,
        member: MemberId,
        term: u64,
        proof: Option<&Proof>,
        claim: TermClaim,
    ) -> RpcError {
        let needed = self.electorate.voters().len() / 2 + 1;
        let error = RpcError::UnprovenTerm {
            member,
            claim,
            term,
            needed,
        };
        let may_be_honest =
            !self.electorate.is_fixed && proof.is_some_and(|proof| proof.grants.len() >= needed);
        if !may_be_honest && self.conduct(|conduct, _| conduct.on_unproven(member)) {
            return self.suspend_for(member, OffenceKind::UnprovenTerm, term, error);
        }
        error
    }

    fn sign(&self, stage: Stage, term: u64, candidate: MemberId) -> Signature {
        self.electorate.sign(&stage.signing_hash(
            &self.electorate.context,
            self.group,
            term,
            candidate,
        ))
    }
}

#[cfg(test)]
mod tests;
