//! Messages between the browser and the dashboard server. By design, no message can make the server transfer funds or
//! sign arbitrary bytes.

use mesh30k_api::councils::CouncilRequest;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{Scope, SectorId};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CommandRequest {
    /// Name of the signing key.
    pub(super) key: String,
    pub(super) order: DashboardCommand,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum DashboardCommand {
    Vote { proposal: u64, choice: String },
    Freeze { scope: Scope, reason: String, minutes: u16 },
    Thaw { scope: Scope, reason: String },
    Countersign { file: String },
    Cascade { sector: Option<SectorId>, in_ms: Option<u32>, priority: u8 },
    Council(CouncilRequest),
}

/// The preview or result of a command.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    pub(super) said: String,
    /// A partially signed command to pass to the next operator.
    pub(super) file: Option<String>,
    /// Id of the council, if the command started one. Its answers arrive later.
    pub(super) council: Option<EventId>,
}

impl From<String> for Outcome {
    fn from(said: String) -> Self {
        Self { said, ..Self::default() }
    }
}
