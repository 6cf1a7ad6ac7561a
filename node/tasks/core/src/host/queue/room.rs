//! Free resources: those that are free now, or that would be if some holders left.

use mesh30k_types::native::Capacity;

use super::{Entry, GpuNeed, GpuState};

/// Resources for all jobs, and the part of them that foreign jobs may use.
#[derive(Clone, Debug)]
pub(super) struct Room {
    pub(super) machine: Capacity,
    pub(super) offered: Capacity,
    pub(super) gpus: Vec<GpuState>,
}

impl Room {
    pub(super) fn fits(&self, entry: &Entry) -> bool {
        let missing = entry.missing();
        let need = entry.missing_gpus();
        self.machine.contains(missing)
            && (!entry.claim.is_foreign || self.offered.contains(missing))
            && self.gpus.iter().filter(|gpu| gpu.fits(need)).count() >= need.cards() as usize
    }

    /// Returns how many jobs like `entry` fit together.
    pub(super) fn slots_for(mut self, entry: &Entry) -> u32 {
        // Each job has a core, which bounds the loop.
        let slots_max = self.machine.cpus;
        let mut slots = 0;
        while slots < slots_max && self.fits(entry) {
            self = self.without(entry, &self);
            slots = slots.saturating_add(1);
        }
        slots
    }

    pub(super) fn shortfall(&self, entry: &Entry) -> Capacity {
        let on_machine = entry.missing().saturating_sub(self.machine);
        let is_short_of_offer = entry.claim.is_foreign && on_machine == Capacity::default();
        if is_short_of_offer {
            entry.missing().saturating_sub(self.offered)
        } else {
            on_machine
        }
    }

    /// Returns the indices of the best cards, among those that will have room once the host is in
    /// the state `later`.
    pub(super) fn choose_gpus(&self, need: GpuNeed, later: &Self) -> Vec<usize> {
        let cards = self.gpus.iter().zip(&later.gpus).enumerate();
        let suitable = cards.filter(|(_, (_, later))| later.fits(need));
        let mut ranked: Vec<_> = suitable
            .map(|(index, (gpu, _))| (gpu.rank(need), index))
            .collect();
        ranked.sort_unstable();
        ranked
            .into_iter()
            .take(need.cards() as usize)
            .map(|(_, index)| index)
            .collect()
    }

    /// Returns this room minus the resources that `entry` needs. Its GPUs are chosen among those
    /// that have room in the state `later`.
    pub(super) fn without(&self, entry: &Entry, later: &Self) -> Self {
        let mut room = self.clone();
        room.subtract(entry.missing(), entry.claim.is_foreign);
        let need = entry.missing_gpus();
        for index in self.choose_gpus(need, later) {
            if let Some(gpu) = room.gpus.get_mut(index) {
                gpu.reserved_bytes = gpu.reserved_bytes.saturating_add(need.bytes_per_card());
            }
        }
        room
    }

    pub(super) const fn subtract(&mut self, amount: Capacity, is_foreign: bool) {
        self.machine = self.machine.saturating_sub(amount);
        if is_foreign {
            self.offered = self.offered.saturating_sub(amount);
        }
    }
}
