//! What passes between the page and its dashboard. No order moves money, and none is bytes to be signed unread.

use mesh30k_api::councils::CouncilRequest;
use mesh30k_core::event::EventId;
use mesh30k_ledger::types::{Scope, SectorId};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OrderRequest {
    /// Name of the key that signs.
    pub(super) key: String,
    pub(super) order: Order,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Order {
    Vote { proposal: u64, choice: String },
    Freeze { scope: Scope, reason: String, minutes: u16 },
    Thaw { scope: Scope, reason: String },
    Countersign { file: String },
    Cascade { sector: Option<SectorId>, in_ms: Option<u32>, priority: u8 },
    Council(CouncilRequest),
}

/// What an order would do, or has done.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    pub(super) said: String,
    /// An order that lacks signatures, for the next operator.
    pub(super) file: Option<String>,
    /// A council whose answers are to come.
    pub(super) council: Option<EventId>,
}

impl From<String> for Outcome {
    fn from(said: String) -> Self {
        Self { said, ..Self::default() }
    }
}
