//! `/signer`: commands that the dashboard asks its server to sign. No command can transfer the
//! signer's funds or sign arbitrary bytes.
//!
//! `mesh30k dashboard --key` serves these routes, and so does a node of a private mesh, with its
//! member's key.

use mesh30k_ledger::features::governance::{Choice, Topic};
use mesh30k_ledger::types::{AccountId, Scope, SectorId};
use serde::{Deserialize, Serialize};

/// Response of `GET /signer`. The response is null if the server has no keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignerAnswer {
    /// Base URL of the node that receives the commands.
    pub node: String,
    pub keys: Vec<SignerKey>,
}

/// A key that the server can sign with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignerKey {
    pub name: String,
    pub account: AccountId,
    pub is_operator: bool,
}

/// Request body of `POST /signer/preview` and `POST /signer/execute`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandRequest {
    /// Name of the signing key.
    pub key: String,
    pub order: DashboardCommand,
    /// Signs even if an equal command is pending. Without it, that is refused with status 409.
    #[serde(default)]
    pub again: bool,
}

/// An action in the dashboard that needs a signature.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DashboardCommand {
    Propose {
        title: String,
        description: String,
        change: ProposedChange,
    },
    Vote {
        proposal: u64,
        choice: Choice,
        reason: String,
    },
    Delegate {
        to: String,
        topic: Option<Topic>,
    },
    Undelegate {
        topic: Option<Topic>,
    },
    Freeze {
        scope: Scope,
        reason: String,
        minutes: u16,
    },
    Thaw {
        scope: Scope,
        reason: String,
    },
    Countersign {
        file: String,
    },
    Cascade {
        sector: Option<SectorId>,
        in_ms: Option<u32>,
        priority: u8,
    },
}

/// The kinds of proposal that the dashboard can open. Values are the text that the user typed.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ProposedChange {
    Text,
    /// `NAME=VALUE` pairs. Values are written as in the CLI, such as `3d` or `33.4%`.
    Parameters(Vec<String>),
    /// A treasury payment of `amount` FTNS to the address `to`.
    Payment {
        to: String,
        amount: String,
    },
}

/// The preview or result of a command.
#[derive(Debug, Serialize)]
pub struct Outcome {
    pub said: String,
    /// A partially signed command to pass to the next operator.
    pub file: Option<String>,
}

impl From<String> for Outcome {
    fn from(said: String) -> Self {
        Self { said, file: None }
    }
}
