//! Runs the scheduler against simulated holders.

use proptest::prelude::*;

use super::*;
use crate::wire::READ_BYTES_MAX;

const ORIGIN: NodeId = NodeId(1);
const STALL_MS: u64 = 10_000;
const REQUEST_BYTES: u64 = 4 * BLOCK_BYTES;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Honest,
    /// Is downloading the blob itself, as fast as an honest holder serves.
    Downloading,
    /// Loses every third request.
    Flaky,
    Silent,
    Lying,
    /// Claims forever that it is about to have the range.
    Promising,
    /// Delivers just before a request would be hedged.
    Trickling,
}

fn kinds() -> impl Strategy<Value = Kind> {
    use Kind::*;
    prop::sample::select(vec![
        Honest,
        Downloading,
        Flaky,
        Silent,
        Lying,
        Promising,
        Trickling,
    ])
}

/// Returns a holder's response time and response.
fn respond(kind: Kind, now_ms: u64, range: &Range<u64>, count: u64) -> (u64, Outcome) {
    let whole = Outcome::Written {
        available: u64::MAX,
    };
    let available = now_ms * REQUEST_BYTES / 10;
    match kind {
        Kind::Downloading if range.end > available => (10, Outcome::Pending { available }),
        Kind::Downloading => (10, Outcome::Written { available }),
        Kind::Flaky if count.is_multiple_of(3) => (10, Outcome::Failed("lost".to_owned())),
        Kind::Honest | Kind::Flaky => (10, whole),
        Kind::Silent => (STALL_MS, Outcome::Silent("timeout".to_owned())),
        Kind::Lying => (10, Outcome::Rejected("wrong data")),
        Kind::Promising => (
            10,
            Outcome::Pending {
                available: u64::MAX,
            },
        ),
        Kind::Trickling => (STALL_MS / 5 - 10, whole),
    }
}

struct Run {
    is_complete: bool,
    elapsed_ms: u64,
    origin_bytes: u64,
}

/// Downloads with one request at a time per holder. The first holder is the origin.
fn download(size: u64, present_bytes: u64, holders: &[Kind]) -> Run {
    let mut written = ByteRanges::from(0..present_bytes);
    let mut plan = Plan::new(0, size, &written, ORIGIN, STALL_MS);
    plan.add_holders((1..=holders.len() as u64).map(NodeId));
    let mut open: BTreeMap<NodeId, (u64, Range<u64>, Outcome)> = BTreeMap::new();
    let mut now_ms = 0;
    let mut origin_bytes = 0;
    let mut counts = vec![0; holders.len()];
    while !plan.is_complete() && !plan.has_failed() {
        for node in plan.ready(now_ms) {
            if !open.contains_key(&node)
                && let Some(range) = plan.request(now_ms, node, REQUEST_BYTES)
            {
                assert!(
                    range.start % BLOCK_BYTES == 0
                        && (range.end % BLOCK_BYTES == 0 || range.end == size)
                );
                assert!(
                    !range.is_empty()
                        && range.end <= size
                        && written.is_disjoint(&ByteRanges::from(range.clone()))
                );
                let index = node.0 as usize - 1;
                counts[index] += 1;
                let (after_ms, outcome) = respond(holders[index], now_ms, &range, counts[index]);
                open.insert(node, (now_ms + after_ms, range, outcome));
            }
        }
        now_ms += 10;
        for (node, (_, range, outcome)) in open.extract_if(.., |_, (due_ms, ..)| *due_ms <= now_ms)
        {
            if matches!(outcome, Outcome::Written { .. }) {
                written |= ByteRanges::from(range.clone());
                origin_bytes += if node == ORIGIN {
                    range.end - range.start
                } else {
                    0
                };
            }
            plan.on_outcome(now_ms, node, &range, outcome);
        }
        assert!(now_ms < 1_000_000, "the download never ends");
    }
    assert_eq!(plan.is_complete(), written == ByteRanges::from(0..size));
    Run {
        is_complete: plan.is_complete(),
        elapsed_ms: now_ms,
        origin_bytes,
    }
}

proptest! {
    #[test]
    fn completes_exactly_if_one_holder_delivers(
        size in 1..4 * SMALL_BYTES,
        present_blocks in 0..64_u64,
        holders in prop::collection::vec(kinds(), 1..6),
    ) {
        let run = download(size, present_blocks.min((size - 1) / BLOCK_BYTES) * BLOCK_BYTES, &holders);
        let delivers = |kind: &Kind| !matches!(kind, Kind::Silent | Kind::Lying | Kind::Promising);
        prop_assert_eq!(run.is_complete, holders.iter().any(delivers));
        prop_assert!(run.is_complete || run.elapsed_ms <= (holders.len() as u64 + 1) * STALL_MS);
    }

    #[test]
    fn bad_holders_cannot_slow_an_honest_origin_much(others in prop::collection::vec(kinds(), 0..6)) {
        let run = download(8 * SMALL_BYTES, 0, &[&[Kind::Honest], others.as_slice()].concat());
        // The origin is measured with one block in 10 ms. Half of that speed needs 10,240 ms.
        prop_assert!(run.is_complete && run.elapsed_ms <= 10_240 + STALL_MS / 2, "{} ms", run.elapsed_ms);
    }
}

#[test]
fn origin_sends_one_block_while_another_holder_keeps_up() {
    for other in [Kind::Honest, Kind::Downloading, Kind::Flaky] {
        assert_eq!(
            download(64 * SMALL_BYTES, 0, &[Kind::Honest, other]).origin_bytes,
            BLOCK_BYTES
        );
    }
}

#[test]
fn holders_serve_in_parallel() {
    let elapsed_ms =
        |holders| download(16 * SMALL_BYTES, 0, &vec![Kind::Honest; holders]).elapsed_ms;
    assert!(elapsed_ms(5) <= elapsed_ms(2) / 3);
}

/// Downloads from `holders` nodes through one link, whose round trip varies by up to 40 ms. Returns
/// the share of the link's capacity that delivered new data, in percent, after the first 10 s.
fn goodput_percent(holders: u64, bytes_per_ms: u64, rtt_ms: u64) -> u64 {
    const WARM_UP_MS: u64 = 10_000;
    const MEASURED_MS: u64 = 10_000;
    let mut plan = Plan::new(0, 1 << 40, &ByteRanges::empty(), ORIGIN, STALL_MS);
    plan.add_holders((2..2 + holders).map(NodeId));
    let mut jitter = mesh30k_backoff::SplitMix::new(1);
    let mut responses = VecDeque::new();
    let mut link_free_ms = 0;
    let mut now_ms = 0;
    let mut new_bytes = 0;

    while now_ms < WARM_UP_MS + MEASURED_MS {
        while let Some(node) = plan.ready(now_ms).pop() {
            let range = plan.request(now_ms, node, READ_BYTES_MAX).unwrap();
            let earliest_ms = now_ms + rtt_ms + jitter.below(40);
            link_free_ms = earliest_ms.max(link_free_ms) + (range.end - range.start) / bytes_per_ms;
            responses.push_back((link_free_ms, node, range));
        }

        let (arrival_ms, node, range) = responses.pop_front().unwrap();
        now_ms = arrival_ms;
        if now_ms > WARM_UP_MS && plan.missing.contains(&range.start) {
            new_bytes += range.end - range.start;
        }
        plan.on_outcome(
            now_ms,
            node,
            &range,
            Outcome::Written {
                available: u64::MAX,
            },
        );
    }
    new_bytes * 100 / (bytes_per_ms * (now_ms - WARM_UP_MS))
}

#[test]
fn download_fills_slow_distant_and_jittery_links() {
    for (holders, bytes_per_ms, rtt_ms) in [
        (1, 6_250, 4),
        (1, 6_250, 60),
        (1, 6_250, 600),
        (1, 60, 600),
        (3, 625, 80),
    ] {
        let percent = goodput_percent(holders, bytes_per_ms, rtt_ms);
        assert!(
            percent >= 90,
            "{percent} % of {bytes_per_ms} kB/s at {rtt_ms} ms"
        );
    }
}

#[test]
fn lost_connection_does_not_drop_a_holder_whose_queue_was_long() {
    let mut plan = Plan::new(0, SMALL_BYTES, &ByteRanges::empty(), ORIGIN, STALL_MS);
    plan.add_holders([ORIGIN]);
    let range = plan.request(0, ORIGIN, REQUEST_BYTES).unwrap();
    plan.on_outcome(
        2 * STALL_MS,
        ORIGIN,
        &range,
        Outcome::Failed("lost".to_owned()),
    );
    assert!(!plan.has_failed());
}
