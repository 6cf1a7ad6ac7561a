//! Suspensions and per-member rate limits, as a sans-IO state machine. `now` is the time since the
//! group started.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_backoff::Backoff;

use crate::group::MemberId;

/// Length of a member's first suspension. It doubles with each further offence, up to 128 times
/// this length.
pub const SUSPENSION: Duration = Duration::from_secs(600);
/// The length of a suspension, by the number of earlier offences.
pub(crate) const SUSPENSION_BACKOFF: Backoff =
    Backoff::new(SUSPENSION, SUSPENSION.saturating_mul(128));
/// Number of unproven claims that are refused without an offence. An honest leader omits its proof
/// once on each lane if the follower was restored from a backup.
const UNPROVEN_CLAIMS_MAX: u32 = 4;
/// Number of terms that a member may begin in quick succession.
const TERM_BURST: u32 = 3;
/// After the burst, a member may begin one term per this many election timeouts.
const TIMEOUTS_PER_TERM: u32 = 4;
/// After this many election timeouts without a leader, a suspended member may lead for one term. It
/// may be the only member that can win, for example because it has the longest log.
const LEADERLESS_TIMEOUTS: u32 = 5;
/// A member counts as leaderless for this many election timeouts after its pre-vote request.
const PRE_VOTE_TIMEOUTS: u32 = 2;
/// Minimum interval between two unproven terms that are accepted from one member, while the voters
/// stay the same.
const TRUST_EVERY: Duration = Duration::from_secs(3_600);
/// Time within which all members learn of a change of voters or keys. Until then, they can make
/// outdated proofs.
const LEDGER_LAG: Duration = Duration::from_secs(30);

/// The reason for a suspension. The group detects the first three, and the application reports the
/// others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum OffenceKind {
    UnprovenTerm,
    InvalidMembership,
    InvalidFrame,
    Stalled,
    Censored,
    InvalidEntry,
    Jailed,
}

impl OffenceKind {
    /// Returns the stable name used in metrics and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::UnprovenTerm => "unproven-term",
            Self::InvalidMembership => "invalid-membership",
            Self::InvalidFrame => "invalid-frame",
            Self::Stalled => "stalled",
            Self::Censored => "censored",
            Self::InvalidEntry => "invalid-entry",
            Self::Jailed => "jailed",
        }
    }
}

impl fmt::Display for OffenceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnprovenTerm => "claimed a term or leadership without a majority of signed votes",
            Self::InvalidMembership => "sent a membership that the ledger has not named",
            Self::InvalidFrame => "sent a Raft message that the protocol does not allow",
            Self::Stalled => "was too slow as leader",
            Self::Censored => "left valid transactions waiting as leader",
            Self::InvalidEntry => "proposed an invalid entry",
            Self::Jailed => "is jailed",
        })
    }
}

/// A member's latest offence, as recorded on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offence {
    pub member: MemberId,
    pub kind: OffenceKind,
    /// The term that the member led or claimed.
    pub term: u64,
    /// Number of times that the member has been suspended.
    pub count: u32,
    /// What this node saw. Raft frames are not signed, so this text proves nothing to other nodes.
    pub evidence: String,
    /// Time until the member may lead again. Zero once the suspension has ended.
    pub remaining: Duration,
}

#[derive(Default)]
struct MemberConduct {
    offence: Option<Offence>,
    suspended_until: Duration,
    /// The term in which the member may lead although it is suspended.
    excepted_term: Option<u64>,
    unproven_claims: u32,
    /// The last term that was counted against the member's rate limit.
    counted_term: u64,
    /// When the member's rate limit will allow a full burst of terms again.
    burst_at: Duration,
    /// When an unproven term was last accepted from the member.
    trusted_at: Option<Duration>,
    /// The time of the member's last pre-vote request.
    asked_at: Option<Duration>,
}

/// What one member knows about the conduct of each voter, across terms.
pub(crate) struct Conduct {
    election_timeout: Duration,
    /// The last time at which the group had a leader.
    led_at: Duration,
    /// The time by which all members know of the last change of voters or keys.
    settles_at: Duration,
    members: BTreeMap<MemberId, MemberConduct>,
}

impl Conduct {
    pub(crate) const fn new(election_timeout: Duration) -> Self {
        Self {
            election_timeout,
            led_at: Duration::ZERO,
            settles_at: Duration::ZERO,
            members: BTreeMap::new(),
        }
    }

    /// Forgets the members that are no longer voters.
    pub(crate) fn retain(&mut self, is_voter: impl Fn(&MemberId) -> bool) {
        self.members.retain(|member, _| is_voter(member));
    }

    /// Records that this member has followed a leader, or has been followed.
    pub(crate) const fn on_led(&mut self, now: Duration) {
        self.led_at = now;
    }

    pub(crate) fn on_pre_vote(&mut self, now: Duration, member: MemberId) {
        self.members.entry(member).or_default().asked_at = Some(now);
    }

    /// Returns the members that have recently asked for a pre-vote.
    pub(crate) fn leaderless(&self, now: Duration) -> Vec<MemberId> {
        let is_recent = |at: Duration| now < at + self.election_timeout * PRE_VOTE_TIMEOUTS;
        let asking = self
            .members
            .iter()
            .filter(|(_, record)| record.asked_at.is_some_and(is_recent));
        asking.map(|(member, _)| *member).collect()
    }

    /// Suspends a member and returns the new offence. During a running suspension, returns `None`
    /// unless the member has been granted an exception to lead a term. Even then, a repeat of the
    /// last offence counts only if it happened in that term.
    pub(crate) fn suspend(
        &mut self,
        now: Duration,
        member: MemberId,
        kind: OffenceKind,
        term: u64,
        evidence: String,
    ) -> Option<Offence> {
        let record = self.members.entry(member).or_default();
        let is_repeated = record
            .offence
            .as_ref()
            .is_some_and(|last| (last.kind, last.term) == (kind, term));
        if now < record.suspended_until
            && record
                .excepted_term
                .is_none_or(|allowed| is_repeated && allowed != term)
        {
            return None;
        }

        // Each further offence lengthens the suspension.
        let earlier_offences = record.offence.as_ref().map_or(0, |last| last.count);
        let remaining = SUSPENSION_BACKOFF.delay(earlier_offences);
        let offence = Offence {
            member,
            kind,
            term,
            count: earlier_offences.saturating_add(1),
            evidence,
            remaining,
        };
        self.resume(now, offence.clone());
        Some(offence)
    }

    /// Continues a suspension that began before `now`, unless a longer one is running.
    pub(crate) fn resume(&mut self, now: Duration, offence: Offence) {
        let record = self.members.entry(offence.member).or_default();
        let until = now.saturating_add(offence.remaining);
        if until >= record.suspended_until {
            record.suspended_until = until;
            record.excepted_term = None;
            record.offence = Some(offence);
        }
    }

    pub(crate) fn offences(&self, now: Duration) -> Vec<Offence> {
        let at_now = |record: &MemberConduct| {
            Some(Offence {
                remaining: record.suspended_until.saturating_sub(now),
                ..record.offence.clone()?
            })
        };
        self.members.values().filter_map(at_now).collect()
    }

    pub(crate) fn is_suspended(&self, now: Duration, member: MemberId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|record| now < record.suspended_until)
    }

    /// Returns whether `member` may get votes and be followed in `term`. Only a minority of the
    /// `voters` is barred at once: those with the longest remaining suspensions. If a suspended
    /// member is allowed to lead, this records the exception for `term`.
    pub(crate) fn may_lead(
        &mut self,
        now: Duration,
        member: MemberId,
        term: u64,
        voters: usize,
    ) -> bool {
        let Some(until) = self
            .members
            .get(&member)
            .map(|record| record.suspended_until)
        else {
            return true;
        };

        let longer = self
            .members
            .iter()
            .filter(|(other, record)| (record.suspended_until, **other) > (until, member));
        let is_barred = longer.count() < voters.saturating_sub(1) / 2;
        if until <= now {
            return true;
        }

        // A group that has been without a leader for too long accepts even a suspended member.
        let record = self.members.entry(member).or_default();
        if !is_barred
            || now.saturating_sub(self.led_at) >= self.election_timeout * LEADERLESS_TIMEOUTS
        {
            record.excepted_term = Some(term);
        }
        record.excepted_term == Some(term)
    }

    /// Counts a claim without proof. Returns `true` if the member has made too many since its last
    /// proven election.
    pub(crate) fn on_unproven(&mut self, member: MemberId) -> bool {
        let claims = &mut self.members.entry(member).or_default().unproven_claims;
        *claims = claims.saturating_add(1);
        *claims > UNPROVEN_CLAIMS_MAX
    }

    pub(crate) fn on_elected(&mut self, member: MemberId) {
        self.members.entry(member).or_default().unproven_claims = 0;
    }

    /// Returns whether the rate limit lets `member` begin `term`.
    pub(crate) fn may_begin(&self, now: Duration, member: MemberId, term: u64) -> bool {
        let slack = self.election_timeout * TIMEOUTS_PER_TERM * (TERM_BURST - 1);
        self.members
            .get(&member)
            .is_none_or(|record| record.counted_term == term || record.burst_at <= now + slack)
    }

    /// Counts `term` against the rate limit of `member`, once. Returns `false` if the limit is
    /// reached.
    pub(crate) fn begin(&mut self, now: Duration, member: MemberId, term: u64) -> bool {
        let is_allowed = self.may_begin(now, member, term);
        let record = self.members.entry(member).or_default();
        if is_allowed && record.counted_term != term {
            record.counted_term = term;
            record.burst_at = record.burst_at.max(now) + self.election_timeout * TIMEOUTS_PER_TERM;
        }
        is_allowed
    }

    /// Records a change of voters or keys. Such a change can invalidate any member's proof, so each
    /// member may report one more unproven term after [`LEDGER_LAG`].
    pub(crate) fn on_voters_changed(&mut self, now: Duration) {
        self.settles_at = now + LEDGER_LAG;
    }

    /// Returns whether one unproven term may be accepted from `member` now, and counts it.
    pub(crate) fn trust_once(&mut self, now: Duration, member: MemberId) -> bool {
        let settles_at = self.settles_at;
        let is_renewed =
            |at: Duration| at + TRUST_EVERY <= now || (at < settles_at && settles_at <= now);
        let record = self.members.entry(member).or_default();
        let is_due = record.suspended_until <= now && record.trusted_at.is_none_or(is_renewed);
        if is_due {
            record.trusted_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn stall(
        conduct: &mut Conduct,
        now: Duration,
        member: MemberId,
        term: u64,
    ) -> Option<Duration> {
        conduct
            .suspend(now, member, OffenceKind::Stalled, term, String::new())
            .map(|offence| offence.remaining)
    }

    #[test]
    fn suspension_doubles_per_offence_up_to_limit() {
        let mut conduct = Conduct::new(TIMEOUT);
        let mut now = Duration::ZERO;
        for (term, minutes) in (1..).zip([10, 20, 40, 80, 160, 320, 640, 1_280, 1_280]) {
            assert_eq!(
                stall(&mut conduct, now, 1, term),
                Some(Duration::from_secs(minutes * 60))
            );
            now += Duration::from_secs(minutes * 60 - 1);
            conduct.on_led(now);
            assert_eq!(
                stall(&mut conduct, now, 1, term + 100),
                None,
                "it is already suspended"
            );
            assert!(!conduct.may_lead(now, 1, term + 1, 4));
            now += Duration::from_secs(1);
            assert!(conduct.may_lead(now, 1, term + 1, 4));
        }
        assert_eq!(
            conduct
                .offences(now)
                .pop()
                .map(|last| (last.count, last.remaining)),
            Some((9, Duration::ZERO))
        );
    }

    #[test]
    fn leaderless_group_allows_suspended_member_one_term() {
        let mut conduct = Conduct::new(TIMEOUT);
        let late = TIMEOUT * LEADERLESS_TIMEOUTS;
        stall(&mut conduct, Duration::ZERO, 1, 5);
        assert!(!conduct.may_lead(late - TIMEOUT, 1, 6, 3) && conduct.may_lead(late, 1, 6, 3));
        conduct.on_led(late);
        assert_eq!(
            stall(&mut conduct, late, 1, 5),
            None,
            "the old offence is reported again"
        );
        assert!(conduct.may_lead(late, 1, 6, 3) && !conduct.may_lead(late, 1, 7, 3));
        assert_eq!(stall(&mut conduct, late, 1, 6), Some(SUSPENSION * 2));
        assert!(!conduct.may_lead(late, 1, 6, 3));
    }

    #[test]
    fn exception_ends_if_member_stalls_again_in_same_term() {
        let mut conduct = Conduct::new(TIMEOUT);
        let late = TIMEOUT * LEADERLESS_TIMEOUTS;
        stall(&mut conduct, Duration::ZERO, 1, 5);
        assert!(conduct.may_lead(late, 1, 5, 4));
        conduct.on_led(late);
        assert_eq!(stall(&mut conduct, late, 1, 5), Some(SUSPENSION * 2));
        assert!(!conduct.may_lead(late, 1, 5, 4));
    }

    #[test]
    fn suspended_member_that_is_not_barred_can_offend_again() {
        let mut conduct = Conduct::new(TIMEOUT);
        stall(&mut conduct, Duration::ZERO, 1, 5);
        stall(&mut conduct, TIMEOUT, 2, 6);
        assert!(conduct.may_lead(TIMEOUT, 1, 7, 4));
        assert_eq!(stall(&mut conduct, TIMEOUT, 1, 7), Some(SUSPENSION * 2));
        assert!(!conduct.may_lead(TIMEOUT, 1, 7, 4));
    }

    #[test]
    fn member_is_leaderless_only_while_it_asks_for_pre_votes() {
        let mut conduct = Conduct::new(TIMEOUT);
        conduct.on_elected(1);
        conduct.on_pre_vote(TIMEOUT, 2);
        assert_eq!(conduct.leaderless(TIMEOUT * PRE_VOTE_TIMEOUTS), [2]);
        assert!(
            conduct
                .leaderless(TIMEOUT * (PRE_VOTE_TIMEOUTS + 1))
                .is_empty()
        );
    }

    proptest! {
        #[test]
        fn majority_may_always_lead(voters in 1..8_u64, offenders in prop::collection::vec(0..8_u64, 0..30)) {
            let mut conduct = Conduct::new(TIMEOUT);
            let mut now = Duration::ZERO;
            for (term, offender) in (1..).zip(offenders) {
                now += Duration::from_secs(offender * 40);
                conduct.on_led(now);
                stall(&mut conduct, now, offender % voters, term);
                let free = (0..voters).filter(|member| conduct.may_lead(now, *member, term, voters as usize)).count();
                prop_assert!(free as u64 > voters / 2);
            }
        }

        #[test]
        fn terms_begun_stay_within_rate_limit(gaps_ms in prop::collection::vec(0..9_000_u64, 1..100)) {
            let mut conduct = Conduct::new(TIMEOUT);
            let mut now = Duration::ZERO;
            let mut begun = 0;
            for (term, gap_ms) in (1..).zip(gaps_ms) {
                now += Duration::from_millis(gap_ms);
                begun += u64::from(conduct.begin(now, 1, term));
                prop_assert!((term.min(3)..=3 + now.as_secs() / 4).contains(&begun));
            }
        }
    }
}
