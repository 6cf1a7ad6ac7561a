//! The sources of an answer from the model `council`: the field `mesh30k.council` of the gateway's
//! reply.

use mesh30k_ledger::types::{MemberName, Uftns};
pub use mesh30k_models_core::council::{Duty, Outcome, TrackRecord};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::models::ModelBill;

/// With the option `mesh30k.progress`, the name of an event whose data is a [`Source`] that has
/// started or ended.
pub const PROGRESS_EVENT: &str = "progress";
/// With that option, the name of an event whose data is a [`TextPiece`].
pub const TEXT_EVENT: &str = "text";
/// With that option, the name of the last event. Its data is the whole reply.
pub const REPLY_EVENT: &str = "reply";

/// The `code` of the error for a reply without text, which says something about the model and not
/// about the mesh.
pub const EMPTY_ANSWER: &str = "empty_answer";

/// How a council came to its answer. The reply's bill is the sum of the bills of `calls`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CouncilSources")]
pub struct Sources {
    pub outcome: Outcome,
    /// The model whose reply is the answer. Absent for a tie.
    pub model: Option<String>,
    /// The call of that reply, as an index into `calls`.
    pub winner: Option<usize>,
    /// The short answers, the one with the most votes first. Empty if the replies are texts that
    /// all differ.
    pub votes: Vec<Vote>,
    /// Every call, in the order of their start.
    pub calls: Vec<Source>,
    /// How often this outcome was right in a check of these models. Absent without such a check.
    pub in_check: Option<CheckedOutcome>,
    /// The models that were left out or could not be found, each with the reason.
    pub warnings: Vec<String>,
    pub wall_ms: u64,
}

/// The next piece of an answer that can no longer be overruled.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TextPiece {
    pub text: String,
}

/// What a check says about an outcome. It holds for questions like those of its set.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CouncilCheckedOutcome")]
pub struct CheckedOutcome {
    pub set: AgentName,
    #[serde(flatten)]
    pub record: TrackRecord,
}

/// An answer, and the calls that gave it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CouncilVote")]
pub struct Vote {
    pub answer: String,
    /// Indexes into [`Sources::calls`].
    pub calls: Vec<usize>,
}

/// One call of a council.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CouncilCall")]
pub struct Source {
    pub model: String,
    pub duty: Duty,
    #[serde(flatten)]
    pub state: SourceState,
    /// The host's name in a private mesh.
    pub member: Option<MemberName>,
    /// Absent if the call has not reached a server.
    pub bill: Option<ModelBill>,
    /// The time from the call's start to its end. It is 0 while the call runs.
    pub wall_ms: u64,
}

/// What has become of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum SourceState {
    Running,
    Answered {
        /// The reply without the model's thoughts, up to its first 32,768 characters.
        text: String,
        /// The short answer in the reply, such as a number. Absent if it has none.
        final_answer: Option<String>,
        /// Whether the token limit ended the reply. Such a reply has no vote.
        is_cut_off: bool,
    },
    Failed {
        /// Not named `error`, because clients take an event with that field for the failure of the
        /// stream.
        reason: String,
    },
    /// The council had its answer before this call ended.
    Cancelled,
}

impl Sources {
    /// Returns the sum of the calls' prices.
    pub fn cost(&self) -> Uftns {
        self.calls
            .iter()
            .filter_map(|call| call.bill)
            .fold(Uftns::ZERO, |sum, bill| sum.saturating_add(bill.cost_uftns))
    }
}
