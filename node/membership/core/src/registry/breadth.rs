//! Search breadth: how many sectors and hosts a search covers, and when it widens.

/// Number of hosts that a sector returns, except in an exhaustive search.
const HOSTS_PER_SECTOR: u32 = 16;

/// How much of a large mesh a search covers. A search starts narrow, and widens only if the result
/// does not suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breadth {
    /// Three sectors.
    Narrow,
    /// Twelve sectors.
    Medium,
    /// 48 sectors.
    Wide,
    /// Every matching host of every sector that may have one.
    Exhaustive,
}

/// What a task still lacks after a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Every part has a host.
    None,
    /// The hosts are busy or give no usable offer.
    Capacity,
    /// The task will fail unless it finds other hosts.
    Hosts,
}

impl Breadth {
    /// Returns the breadth of a task's next search.
    ///
    /// A lack of capacity never starts an exhaustive search, which would add load to an overloaded
    /// mesh.
    #[must_use]
    pub const fn after(self, shortage: Shortage) -> Self {
        match (shortage, self.wider()) {
            (Shortage::None, _) => Self::Narrow,
            (Shortage::Capacity, Some(Self::Exhaustive)) | (_, None) => self,
            (_, Some(wider)) => wider,
        }
    }

    /// Returns the next step, or `None` if the search already covers everything.
    pub const fn wider(self) -> Option<Self> {
        match self {
            Self::Narrow => Some(Self::Medium),
            Self::Medium => Some(Self::Wide),
            Self::Wide => Some(Self::Exhaustive),
            Self::Exhaustive => None,
        }
    }

    /// Returns the maximum number of sectors to ask.
    pub const fn sectors_max(self) -> u32 {
        match self {
            Self::Narrow => 3,
            Self::Medium => 12,
            Self::Wide => 48,
            Self::Exhaustive => u32::MAX,
        }
    }

    /// Returns the maximum number of hosts that one sector returns.
    pub const fn hosts_max(self) -> u32 {
        if matches!(self, Self::Exhaustive) {
            u32::MAX
        } else {
            HOSTS_PER_SECTOR
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_is_exhaustive_only_while_a_task_needs_it() {
        let settled =
            |start, shortage| (0..5).fold(start, |breadth: Breadth, _| breadth.after(shortage));
        assert_eq!(settled(Breadth::Narrow, Shortage::Capacity), Breadth::Wide);
        assert_eq!(
            settled(Breadth::Narrow, Shortage::Hosts),
            Breadth::Exhaustive
        );
        assert_eq!(Breadth::Exhaustive.after(Shortage::None), Breadth::Narrow);
    }
}
