use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::status::DutyState;
use mesh30k_chain::retry_policy::TRIES_MAX;
use mesh30k_ledger::features::topology::{SectorAttestationRecord, SectorDigests};
use mesh30k_ledger::operation::AttestSector;
use mesh30k_ledger::types::{Hash, NodeId, SectorId, TimeMs, period_of};
use mesh30k_membership_core::lead::{PeriodDigest, end_of_period};

use super::{AttestationScheduler, AttestationView, JITTER_MS, LATE_JITTER_MS, SETTLE_MS};

const DAY: u64 = 20_000;
const CONFLICTS: Hash = Hash([3; 32]);
const SECTOR: SectorId = SectorId(3);
const STEP_MS: u64 = 10_000;

type Sealed = BTreeMap<SectorId, Option<PeriodDigest>>;

/// A fake ledger that records attestations like the real operation. Submissions can be dropped.
#[derive(Default)]
struct Ledger {
    records: BTreeMap<(u64, SectorId), SectorAttestationRecord>,
    is_poor: bool,
    asked: Cell<u64>,
}

impl Ledger {
    fn say(&mut self, node: NodeId, anchor: AttestSector, voters: usize) {
        let record = self
            .records
            .entry((anchor.period, anchor.sector))
            .or_default();
        assert!(
            record.reports.insert(node, anchor.heads).is_none(),
            "duplicate attestation"
        );
        let alike = record
            .reports
            .values()
            .filter(|heads| **heads == anchor.heads)
            .count();
        if alike * 2 > voters {
            record.anchored.get_or_insert(anchor.heads);
        }
    }
}

impl AttestationView for Ledger {
    fn attestations(&self, period: u64, sector: SectorId) -> Option<SectorAttestationRecord> {
        self.records.get(&(period, sector)).cloned()
    }
    fn away(&self, _: SectorId) -> BTreeSet<NodeId> {
        [NodeId(9)].into()
    }
    fn can_pay(&self, _: &AttestSector) -> bool {
        self.asked.set(self.asked.get() + 1);
        !self.is_poor
    }
}

fn sealed(period: u64, root: &[u8]) -> Sealed {
    BTreeMap::from([(
        SECTOR,
        Some(PeriodDigest {
            period,
            root: Hash::of(root),
            conflicts_head: CONFLICTS,
        }),
    )])
}

/// Returns a node's digest for the last period. Each day has a different root.
fn holds(now: TimeMs) -> Sealed {
    let period = period_of(now) - 1;
    sealed(period, &period.to_le_bytes())
}

fn state(book: &AttestationScheduler) -> DutyState {
    book.rows()[0].state
}

#[test]
fn voters_attest_once_daily_with_jitter() {
    let voters: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let mut schedulers: Vec<AttestationScheduler> = voters
        .iter()
        .map(|node| AttestationScheduler::new(*node))
        .collect();
    let mut ledger = Ledger::default();
    let mut said = Vec::new();
    let start = end_of_period(DAY - 1);
    for step in 0..2 * 86_400_000 / STEP_MS {
        let now = start.plus_ms(step * STEP_MS);
        for (book, node) in schedulers.iter_mut().zip(&voters) {
            for anchor in book.due(now, &holds(now), &ledger) {
                assert_eq!(
                    anchor.period,
                    period_of(now) - 1,
                    "the ledger accepts only the last period"
                );
                said.push((anchor.period, *node, now));
                assert_eq!(
                    anchor.away,
                    [NodeId(9)].into(),
                    "absent nodes are read at submission time"
                );
                ledger.say(*node, anchor, voters.len());
            }
        }
    }
    assert_eq!(said.len(), 2 * voters.len());
    for period in [DAY - 1, DAY] {
        let ended = end_of_period(period);
        let of_day: Vec<_> = said.iter().filter(|(of, ..)| *of == period).collect();
        let after: Vec<u64> = of_day.iter().map(|(.., at)| at.since_ms(ended)).collect();
        assert!(
            after
                .iter()
                .all(|ms| (SETTLE_MS..=SETTLE_MS + JITTER_MS + STEP_MS).contains(ms)),
            "{after:?}"
        );
        assert!(
            after[4] - after[0] >= JITTER_MS / 8,
            "not all at once: {after:?}"
        );
        let root = Hash::of(&period.to_le_bytes());
        let anchored = ledger.records[&(period, SECTOR)].anchored.unwrap();
        assert_eq!(
            (anchored.registry_root, anchored.conflicts_head),
            (root, CONFLICTS)
        );
    }
    assert!(
        schedulers
            .iter()
            .all(|book| state(book) == DutyState::Done && book.disagreements() == 0)
    );
    assert!(
        schedulers
            .iter()
            .all(|book| book.rows()[0].last_done.is_some())
    );
}

#[test]
fn voter_attests_again_after_ledger_drops_its_attestation() {
    let mut scheduler = AttestationScheduler::new(NodeId(1));
    let mut ledger = Ledger::default();
    let mut attestations = 0;
    for step in 0..86_400_000 / STEP_MS {
        let now = end_of_period(DAY - 1).plus_ms(step * STEP_MS);
        for attestation in scheduler.due(now, &holds(now), &ledger) {
            ledger.say(NodeId(1), attestation, 3);
            attestations += 1;
        }
        if step * STEP_MS == 2 * JITTER_MS {
            ledger.records.clear();
        }
    }
    assert_eq!((attestations, state(&scheduler)), (2, DutyState::Done));
}

#[test]
fn attestation_retries_are_capped_per_day() {
    let mut book = AttestationScheduler::new(NodeId(1));
    let ledger = Ledger::default();
    let mut tries = 0;
    let start = end_of_period(DAY - 1);
    for step in 0..86_400_000 / STEP_MS {
        let now = start.plus_ms(step * STEP_MS);
        tries += book.due(now, &holds(now), &ledger).len();
    }
    assert_eq!(
        (tries, state(&book)),
        (TRIES_MAX as usize, DutyState::Abandoned)
    );
    let now = end_of_period(DAY);
    book.due(now, &holds(now), &ledger);
    assert_eq!(
        state(&book),
        DutyState::Pending,
        "a new day resets the retry limit"
    );
}

#[test]
fn voter_without_funds_rechecks_periodically() {
    let mut book = AttestationScheduler::new(NodeId(1));
    let mut ledger = Ledger {
        is_poor: true,
        ..Ledger::default()
    };
    let start = end_of_period(DAY - 1);
    for step in 0..40_000_000 / STEP_MS {
        let now = start.plus_ms(step * STEP_MS);
        assert!(book.due(now, &holds(now), &ledger).is_empty());
    }
    assert_eq!(state(&book), DutyState::Unpaid);
    assert!(
        (50..70).contains(&ledger.asked.get()),
        "every ten minutes: {}",
        ledger.asked.get()
    );
    ledger.is_poor = false;
    let now = start.plus_ms(41_000_000);
    assert_eq!(book.due(now, &holds(now), &ledger).len(), 1);
}

#[test]
fn attestation_is_not_repeated_after_restart() {
    let now = end_of_period(DAY).plus_ms(SETTLE_MS + JITTER_MS + 1);
    let mut ledger = Ledger::default();
    let mut late = AttestationScheduler::new(NodeId(1));
    assert!(
        late.due(now, &holds(now), &ledger).len() <= 1,
        "late voters must also be jittered"
    );
    let heads = SectorDigests {
        registry_root: Hash::of(&DAY.to_le_bytes()),
        conflicts_head: CONFLICTS,
    };
    ledger.say(
        NodeId(1),
        AttestSector {
            sector: SECTOR,
            period: DAY,
            heads,
            away: BTreeSet::new(),
        },
        3,
    );
    let mut again = AttestationScheduler::new(NodeId(1));
    for step in 0..=LATE_JITTER_MS / STEP_MS {
        let now = now.plus_ms(step * STEP_MS);
        assert!(again.due(now, &holds(now), &ledger).is_empty());
    }
    assert_eq!(
        (state(&again), again.rows()[0].last_done),
        (DutyState::Done, None),
        "the time is unknown after a restart"
    );
}

#[test]
fn skips_missing_digest_and_reports_mismatch() {
    let now = end_of_period(DAY).plus_ms(SETTLE_MS + JITTER_MS);
    let mut book = AttestationScheduler::new(NodeId(1));
    let mut ledger = Ledger::default();
    let nothing = BTreeMap::from([(SECTOR, None)]);
    let late = now.plus_ms(LATE_JITTER_MS);
    assert!(
        book.due(now, &nothing, &ledger).is_empty() && book.due(late, &nothing, &ledger).is_empty()
    );
    assert_eq!(state(&book), DutyState::Idle);
    // A digest for another day is skipped too.
    assert!(book.due(late, &sealed(DAY - 1, b"old"), &ledger).is_empty());
    let heads = SectorDigests {
        registry_root: Hash::of(b"other"),
        conflicts_head: Hash::ZERO,
    };
    for node in [2, 3].map(NodeId) {
        ledger.say(
            node,
            AttestSector {
                sector: SECTOR,
                period: DAY,
                heads,
                away: BTreeSet::new(),
            },
            3,
        );
    }
    book.due(late, &holds(late), &ledger);
    assert_eq!(book.disagreements(), 1);
    assert!(
        book.rows()[0].note.contains("the other voters attested"),
        "{:?}",
        book.rows()
    );
    // A sector in which the node no longer votes is dropped.
    book.due(late, &Sealed::new(), &ledger);
    assert!(book.rows().is_empty());
}
