//! Selects the few classes that the backlog works on.

use std::collections::BTreeMap;

use super::{Class, Demand};
use crate::host::reservations::RESERVATIONS_MAX;
use crate::users::person::Person;

/// Maximum number of one person's demands in the window. It is lower if hosts would refuse that
/// many reservations.
pub(super) const DEMANDS_MAX: usize = 16;
/// Maximum number of one demand's classes in the window.
const CLASSES_MAX: usize = 4;

/// The head of a class's queue: the sequence number of its oldest task, and the class.
pub(super) type Head = (u64, Class);

/// The classes that are neither held nor parked, indexed by their oldest task.
#[derive(Debug, Default)]
pub(super) struct ReadyClasses {
    classes: BTreeMap<Demand, BTreeMap<u64, Class>>,
    /// A person's calls and jobs are listed apart, because they do not compete for the same
    /// resources.
    demands: BTreeMap<(Person, bool), BTreeMap<u64, Demand>>,
}

impl ReadyClasses {
    pub(super) fn insert(&mut self, (oldest, class): Head) {
        self.update(class.demand, |classes| _ = classes.insert(oldest, class));
    }

    pub(super) fn remove(&mut self, (oldest, class): Head) {
        self.update(class.demand, |classes| _ = classes.remove(&oldest));
    }

    /// Returns the oldest classes of each person's oldest demands.
    pub(super) fn window(&self) -> impl Iterator<Item = Head> {
        let share = RESERVATIONS_MAX
            .checked_div(self.demands.len())
            .map_or(0, |share| share.clamp(1, DEMANDS_MAX));
        let demands = self
            .demands
            .values()
            .flat_map(move |demands| demands.values().take(share));
        let classes = demands.filter_map(|demand| self.classes.get(demand));
        classes
            .flat_map(|classes| classes.iter().take(CLASSES_MAX))
            .map(|(oldest, class)| (*oldest, *class))
    }

    fn update(&mut self, demand: Demand, change: impl FnOnce(&mut BTreeMap<u64, Class>)) {
        let list = (demand.person, demand.is_call);
        let demands = self.demands.entry(list).or_default();
        let classes = self.classes.entry(demand).or_default();
        if let Some(oldest) = classes.keys().next() {
            demands.remove(oldest);
        }
        change(classes);
        match classes.keys().next() {
            Some(oldest) => _ = demands.insert(*oldest, demand),
            None => _ = self.classes.remove(&demand),
        }
        if demands.is_empty() {
            self.demands.remove(&list);
        }
    }
}
