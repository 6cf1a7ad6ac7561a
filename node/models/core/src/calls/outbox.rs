//! Credit-based flow control for one answer.

use std::collections::VecDeque;
use std::time::Duration;

use mesh30k_agents_core::Usage;
use mesh30k_ledger::types::TimeMs;

use super::{Tab, next_piece_bytes};

/// Maximum number of generated tokens of one answer that a host delivers before they are paid.
pub const CREDIT_TOKENS: u32 = 512;
/// A chunk is split into pieces of at most this many tokens and bytes.
pub const PIECE_TOKENS_MAX: u32 = 64;
const PIECE_BYTES_MAX: usize = 128 << 10;
/// A batch is sized to take this fraction of the time of an upload's piece, because it shares its
/// connection with the streams of other answers.
const BATCH_TIME_DIVISOR: u64 = 4;

/// The part of an answer that the requester has not read yet.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Each piece with the answer's usage up to its end.
    pieces: VecDeque<(Vec<u8>, Usage)>,
    bytes: usize,
    produced: Usage,
    delivered: Usage,
    /// For each unpaid delivery: the tab's total after it, and the answer's generated tokens up to
    /// its end.
    unpaid: VecDeque<(u64, u32)>,
    paid_tokens: u32,
    /// The size and the time of the last batch.
    last_batch: Option<(usize, TimeMs)>,
}

impl Outbox {
    /// Appends a chunk. `usage` is the answer's total. The chunk's tokens are spread evenly over
    /// its bytes.
    pub fn push(&mut self, chunk: &[u8], usage: Usage) {
        let before = self.produced;
        let tokens = usage
            .completion_tokens
            .saturating_sub(before.completion_tokens);
        let count = (tokens.div_ceil(PIECE_TOKENS_MAX) as usize)
            .max(chunk.len().div_ceil(PIECE_BYTES_MAX))
            .max(1);
        let share = |total: usize, done: usize| {
            total
                .saturating_mul(done)
                .checked_div(count)
                .unwrap_or(total)
        };

        for done in 1..=count {
            let piece =
                chunk.get(share(chunk.len(), done.saturating_sub(1))..share(chunk.len(), done));
            let completion_tokens = before
                .completion_tokens
                .saturating_add(share(tokens as usize, done) as u32);
            self.produced = Usage {
                completion_tokens,
                ..if done == count {
                    usage.at_least(before)
                } else {
                    before
                }
            };
            self.pieces
                .push_back((piece.unwrap_or_default().to_vec(), self.produced));
        }
        self.bytes = self.bytes.saturating_add(chunk.len());
    }

    /// Removes the next batch of bytes, and charges their tokens to `tab`. Returns `None` if there
    /// are none, if they go beyond `tokens_max` generated tokens, or if `is_priced` is set and a
    /// payment is due.
    pub fn take(
        &mut self,
        tab: &mut Tab,
        is_priced: bool,
        tokens_max: u32,
        now: TimeMs,
    ) -> Option<Vec<u8>> {
        while let Some((_, tokens)) = self.unpaid.pop_front_if(|(total, _)| *total <= tab.paid()) {
            self.paid_tokens = tokens;
        }

        // A priced answer may run ahead of its payments by a fixed number of tokens.
        let limit = if is_priced {
            self.paid_tokens.saturating_add(CREDIT_TOKENS)
        } else {
            u32::MAX
        }
        .min(tokens_max);

        let full_bytes = self.full_batch_bytes(now);
        let mut taken = None::<Vec<u8>>;
        let before = self.delivered;
        while taken.as_ref().is_none_or(|bytes| bytes.len() < full_bytes)
            && let Some((piece, usage)) = self
                .pieces
                .pop_front_if(|(_, usage)| usage.completion_tokens <= limit)
        {
            self.bytes = self.bytes.saturating_sub(piece.len());
            self.delivered = usage;
            taken.get_or_insert_default().extend(piece);
        }

        let total = tab.charge(self.delivered.tokens().saturating_sub(before.tokens()), now);
        if is_priced && self.delivered.completion_tokens > before.completion_tokens {
            self.unpaid
                .push_back((total, self.delivered.completion_tokens));
        }
        if let Some(bytes) = &taken {
            self.last_batch = Some((bytes.len(), now));
        }
        taken
    }

    /// Returns the size from which a batch takes no further piece. Each batch costs a round trip,
    /// so it grows for as long as the requester comes back quickly, up to 1 MiB.
    fn full_batch_bytes(&self, now: TimeMs) -> usize {
        let Some((bytes, taken_at)) = self.last_batch else {
            return PIECE_BYTES_MAX;
        };
        let took_ms = now.since_ms(taken_at).saturating_mul(BATCH_TIME_DIVISOR);
        next_piece_bytes(bytes, Duration::from_millis(took_ms)).max(PIECE_BYTES_MAX)
    }

    /// Ends the answer early: discards what is unread, and charges for the prompt if any token was
    /// delivered.
    pub fn close(&mut self, prompt_estimate: u32, tab: &mut Tab, now: TimeMs) {
        (self.pieces, self.bytes) = Default::default();
        let before = self.delivered;
        self.delivered = before.cut_short(prompt_estimate);
        tab.charge(self.delivered.tokens().saturating_sub(before.tokens()), now);
    }

    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Returns the number of generated tokens that are unread, up to the credit of one answer.
    pub fn waiting_tokens(&self) -> u32 {
        let delivered = self.delivered.completion_tokens;
        let waiting = self.produced.completion_tokens.saturating_sub(delivered);
        waiting.min(CREDIT_TOKENS)
    }

    /// Returns the number of unread bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the usage that has been charged.
    pub const fn delivered(&self) -> Usage {
        self.delivered
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns how many reads an answer of 8 MiB takes, and the longest time of one.
    fn reads(round_trip_ms: u64, bytes_per_ms: u64) -> (u32, u64) {
        let mut outbox = Outbox::default();
        outbox.push(&vec![0; 8 << 20], Usage::default());
        let mut now = TimeMs(0);
        let mut count = 0_u32;
        let mut longest_ms = 0;
        while let Some(bytes) = outbox.take(&mut Tab::default(), false, u32::MAX, now) {
            let transfer_ms = (bytes.len() as u64).div_ceil(bytes_per_ms);
            let took_ms = round_trip_ms.saturating_add(transfer_ms);
            now = now.plus_ms(took_ms);
            count = count.saturating_add(1);
            longest_ms = longest_ms.max(took_ms);
        }
        (count, longest_ms)
    }

    #[test]
    fn batches_grow_on_a_fast_link_and_stay_small_on_a_slow_one() {
        let (count, longest_ms) = reads(80, 12_500);
        assert!(count <= 10 && longest_ms <= 300, "{count} {longest_ms}");
        assert_eq!(reads(80, 128), (64, 1_104));
    }

    proptest! {
        /// One byte stands for one token, so the bytes that the requester holds show what it has
        /// received.
        #[test]
        fn requester_never_holds_more_than_its_credit(chunks in prop::collection::vec(0_u32..3_000, 1..8)) {
            let mut outbox = Outbox::default();
            let mut tab = Tab::default();
            let mut usage = Usage::default();
            let mut sent = vec![];
            for (index, tokens) in chunks.into_iter().enumerate() {
                usage.completion_tokens += tokens;
                let chunk = vec![index as u8; tokens as usize];
                outbox.push(&chunk, usage);
                sent.extend(chunk);
            }
            outbox.push(b"", Usage { prompt_tokens: 7, ..usage });
            let mut received = Vec::new();
            while !outbox.is_empty() {
                match outbox.take(&mut tab, true, u32::MAX, TimeMs(0)) {
                    Some(bytes) => received.extend(bytes),
                    None => {
                        prop_assert!(tab.owed() > 0, "the answer is stuck");
                        tab.pay(tab.owed().min(100));
                    }
                }
                prop_assert!(received.len() as u64 <= tab.paid() + u64::from(CREDIT_TOKENS));
            }
            prop_assert_eq!(tab.paid() + tab.owed(), sent.len() as u64 + 7);
            prop_assert_eq!(received, sent);
        }
    }

    #[test]
    fn closing_charges_only_for_what_was_delivered() {
        for (is_read, owed) in [(false, 0), (true, 23)] {
            let mut outbox = Outbox::default();
            let mut tab = Tab::default();
            outbox.push(
                b"abc",
                Usage {
                    prompt_tokens: 0,
                    completion_tokens: 3,
                },
            );
            if is_read {
                outbox.take(&mut tab, true, u32::MAX, TimeMs(0));
            }
            outbox.push(
                b"def",
                Usage {
                    prompt_tokens: 0,
                    completion_tokens: 6,
                },
            );
            outbox.close(20, &mut tab, TimeMs(0));
            assert_eq!(tab.owed(), owed);
        }
    }
}
