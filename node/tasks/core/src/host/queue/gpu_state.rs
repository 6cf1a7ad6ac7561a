//! GPU allocation by memory: what a claim needs, and whether a card has room for it.

/// Shares leave at least this much of a card to the driver and a desktop.
const MARGIN_BYTES: u64 = 1 << 30;
/// A card can be taken whole while other programs use at most `1 / TOLERATED_PARTS` of its memory,
/// or [`MARGIN_BYTES`] if that is more.
const TOLERATED_PARTS: u64 = 8;

/// The GPUs that a job or a model needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GpuNeed {
    None,
    /// Memory on one card, which others may use too.
    Share {
        bytes: u64,
    },
    /// Cards that nobody else gets.
    Whole {
        count: u32,
    },
}

/// Who uses the memory of one card.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GpuState {
    /// It is 0 if the driver does not report it.
    pub total_bytes: u64,
    /// The estimated use of programs outside the queue.
    pub other_bytes: u64,
    /// The use of former holders, until the driver reports it as free.
    pub(super) lingering_bytes: u64,
    /// The sum of the shares, or `u64::MAX` if the card is taken whole.
    pub(super) reserved_bytes: u64,
}

impl GpuNeed {
    /// Returns the number of cards.
    pub const fn cards(self) -> u32 {
        match self {
            Self::None => 0,
            Self::Share { .. } => 1,
            Self::Whole { count } => count,
        }
    }

    /// Returns the bytes that this need reserves on each of its cards. A share reserves at least 1,
    /// so that the card cannot be taken whole.
    pub(super) fn bytes_per_card(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Share { bytes } => bytes.max(1),
            Self::Whole { .. } => u64::MAX,
        }
    }
}

impl GpuState {
    /// Returns the largest share that this card can ever grant. It is 0 if its memory is unknown.
    pub const fn share_bytes_max(&self) -> u64 {
        self.total_bytes.saturating_sub(MARGIN_BYTES)
    }

    /// Returns the most that other programs may use of a card that is taken whole.
    pub fn tolerated_bytes(&self) -> u64 {
        MARGIN_BYTES.max(self.total_bytes / TOLERATED_PARTS)
    }

    /// Returns whether other programs keep the card from being taken whole.
    pub fn is_used_by_others(&self) -> bool {
        self.other_bytes > self.tolerated_bytes()
    }

    /// Returns whether a job or a model holds the card, or a share of it.
    pub const fn is_held(&self) -> bool {
        self.reserved_bytes > 0
    }

    /// Returns whether the card can be taken whole now.
    pub fn is_free(&self) -> bool {
        !self.is_held() && self.unreserved_use_bytes() <= self.tolerated_bytes()
    }

    /// Returns the largest share that this card can grant now.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.total_bytes
            .saturating_sub(self.bytes_with(GpuNeed::None, self.unreserved_use_bytes()))
    }

    pub(super) fn fits(&self, need: GpuNeed) -> bool {
        match need {
            GpuNeed::None => true,
            GpuNeed::Share { .. } => {
                self.bytes_with(need, self.unreserved_use_bytes()) <= self.total_bytes
            }
            GpuNeed::Whole { .. } => self.is_free(),
        }
    }

    /// Ranks the card, lowest first: by the bytes that holders must give up, and then by best fit
    /// for a share, or by size for whole cards. Lingering memory does not count, so a waiter stays
    /// with the card that is being emptied.
    pub(super) fn rank(&self, need: GpuNeed) -> (u64, u64) {
        if let GpuNeed::Share { .. } = need {
            let bytes = self.bytes_with(need, self.other_bytes);
            (
                bytes.saturating_sub(self.total_bytes),
                self.total_bytes.saturating_sub(bytes),
            )
        } else {
            (
                self.reserved_bytes,
                u64::MAX.saturating_sub(self.total_bytes),
            )
        }
    }

    const fn unreserved_use_bytes(&self) -> u64 {
        self.other_bytes.saturating_add(self.lingering_bytes)
    }

    fn bytes_with(&self, share: GpuNeed, unreserved_bytes: u64) -> u64 {
        self.reserved_bytes
            .saturating_add(share.bytes_per_card())
            .saturating_add(unreserved_bytes.max(MARGIN_BYTES))
    }
}
