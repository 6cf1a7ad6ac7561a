//! Attribution of a card's used memory to its holders and to other programs.
//!
//! The GPU driver reports only the total, and a holder may use less than it has reserved, or
//! nothing yet. So changes are attributed: a rise to the holders, up to their reservations, and a
//! fall to other programs. This can hide another program behind an unused reservation. Therefore
//! the memory of a holder that leaves *lingers*: it counts as free only once the driver reports it
//! as free.

use std::collections::BTreeMap;

use mesh30k_types::native::GpuMemory;

use super::{GpuNeed, GpuState, Ticket};

/// After this long, a holder is assumed to use its whole reservation. That corrects the estimate if
/// another program ended while the holder was allocating, so that no reading showed a fall.
const ALLOCATION_MS: u64 = 600_000;
/// Memory that is still in use this long after its holder has left belongs to another program.
const LINGER_MS: u64 = 5_000;
/// A card's memory becomes unknown after this long without a reading.
const READING_VALID_MS: u64 = 60_000;

/// One GPU and its holders. `own_bytes`, `lingering_bytes` and `other_bytes` add up to the latest
/// reading.
#[derive(Debug, Default)]
pub(super) struct Card {
    holders: BTreeMap<Ticket, Holder>,
    total_bytes: u64,
    own_bytes: u64,
    lingering_bytes: u64,
    other_bytes: u64,
    read_ms: u64,
    released_ms: u64,
}

#[derive(Debug)]
struct Holder {
    bytes: u64,
    since_ms: u64,
}

impl Card {
    /// Returns the state as if only the selected holders remained, and the memory of the others
    /// were free.
    pub(super) fn beside(&self, is_selected: impl Fn(Ticket) -> bool) -> GpuState {
        let reserved_bytes = self.reserved_bytes(|ticket, _| is_selected(ticket));
        GpuState {
            total_bytes: self.total_bytes,
            other_bytes: self.other_bytes,
            lingering_bytes: 0,
            reserved_bytes,
        }
    }

    pub(super) fn state(&self) -> GpuState {
        GpuState {
            lingering_bytes: self.lingering_bytes,
            ..self.beside(|_| true)
        }
    }

    pub(super) fn is_held_by(&self, ticket: Ticket) -> bool {
        self.holders.contains_key(&ticket)
    }

    pub(super) fn take(&mut self, ticket: Ticket, need: GpuNeed, now_ms: u64) {
        self.holders.insert(
            ticket,
            Holder {
                bytes: need.bytes_per_card(),
                since_ms: now_ms,
            },
        );
    }

    pub(super) fn release(&mut self, ticket: Ticket, now_ms: u64) {
        let Some(holder) = self.holders.remove(&ticket) else {
            return;
        };
        let used_bytes = self.own_bytes.min(holder.bytes);
        self.own_bytes = self.own_bytes.saturating_sub(used_bytes);
        self.lingering_bytes = self.lingering_bytes.saturating_add(used_bytes);
        self.released_ms = now_ms;
    }

    /// Applies a reading, which is `None` if the driver gave no answer.
    pub(super) fn on_reading(&mut self, reading: Option<GpuMemory>, now_ms: u64) {
        if reading.is_some() {
            self.read_ms = now_ms;
        } else if now_ms.saturating_sub(self.read_ms) < READING_VALID_MS {
            return;
        }

        let GpuMemory {
            total_bytes,
            used_bytes,
        } = reading.unwrap_or_default();
        self.total_bytes = total_bytes;
        if now_ms.saturating_sub(self.released_ms) >= LINGER_MS {
            self.lingering_bytes = 0;
        }

        // The driver reports only a total. Attribute a rise to the holders, up to what they have
        // reserved.
        let reserved_bytes = self.reserved_bytes(|_, _| true);
        let allocated_bytes = self
            .reserved_bytes(|_, holder| now_ms.saturating_sub(holder.since_ms) >= ALLOCATION_MS);
        let risen_bytes = used_bytes
            .saturating_sub(self.other_bytes)
            .saturating_sub(self.lingering_bytes);
        self.own_bytes = self
            .own_bytes
            .max(risen_bytes)
            .max(allocated_bytes)
            .min(reserved_bytes)
            .min(used_bytes);

        // Attribute a fall to lingering memory first, and only then to other programs.
        let rest_bytes = used_bytes.saturating_sub(self.own_bytes);
        self.lingering_bytes = self
            .lingering_bytes
            .min(rest_bytes.saturating_sub(self.other_bytes));
        self.other_bytes = rest_bytes.saturating_sub(self.lingering_bytes);
    }

    fn reserved_bytes(&self, is_selected: impl Fn(Ticket, &Holder) -> bool) -> u64 {
        let selected = self
            .holders
            .iter()
            .filter(|(ticket, holder)| is_selected(**ticket, holder));
        selected
            .map(|(_, holder)| holder.bytes)
            .fold(0, u64::saturating_add)
    }
}
