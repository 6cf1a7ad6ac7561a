//! The queue's GPUs: the driver's readings go in, and each holder's cards come out.

use mesh30k_types::native::GpuMemory;

use super::card::Card;
use super::{GpuNeed, GpuState, Queue, Ticket};

/// The interval between readings while the next start may depend on lingering memory.
const URGENT_READING_MS: u64 = 250;
/// The interval between readings while anything holds or wants a GPU.
const BUSY_READING_MS: u64 = 2_000;
const IDLE_READING_MS: u64 = 10_000;

impl Queue {
    /// Returns the state of each card.
    pub fn gpus(&self) -> Vec<GpuState> {
        self.cards.iter().map(Card::state).collect()
    }

    /// Returns the indices of the cards that an entry holds.
    pub fn gpus_of(&self, ticket: Ticket) -> Vec<usize> {
        let held = self
            .cards
            .iter()
            .enumerate()
            .filter(|(_, card)| card.is_held_by(ticket));
        held.map(|(index, _)| index).collect()
    }

    /// Applies the driver's reading of each card. A card without one can only be taken whole.
    pub fn set_gpu_memory(&mut self, readings: &[Option<GpuMemory>], now_ms: u64) {
        self.advance(now_ms);
        for (card, reading) in self.cards.iter_mut().zip(readings) {
            card.on_reading(*reading, now_ms);
        }
    }

    /// Returns how often the queue now wants [`Self::set_gpu_memory`].
    pub fn gpu_memory_interval_ms(&self) -> u64 {
        let is_lingering = self
            .cards
            .iter()
            .any(|card| card.state().lingering_bytes > 0);
        if is_lingering && !self.line.is_empty() {
            URGENT_READING_MS
        } else if is_lingering
            || self
                .entries
                .values()
                .any(|entry| entry.claim.gpus() != GpuNeed::None)
        {
            BUSY_READING_MS
        } else {
            IDLE_READING_MS
        }
    }
}
