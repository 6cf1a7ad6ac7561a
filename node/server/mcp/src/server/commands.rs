//! MCP tools for actions that need a user's key. Each tool returns a CLI command for the user to
//! run.
//!
//! The gateway never executes these actions. The user pastes the command into a shell, so every
//! value in it is parsed or validated first to prevent shell injection.

use mesh30k_ledger::features::governance::Choice;
use mesh30k_ledger::types::{AccountId, Scope, Uftns};
use mesh30k_text::CommandLine;
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::context::Context;
use super::tool::Tool;
use crate::error::ToolError;

const REASON_BYTES_MAX: usize = 200;

/// Return the command that the user can run to send a payment from their own account. This tool
/// does not send the payment.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Pay {
    /// The recipient's account (`ftns1...`).
    #[schemars(with = "String")]
    to: AccountId,
    /// The amount in FTNS, such as "12.5".
    ftns: String,
}

impl Tool for Pay {
    const IS_READ_ONLY: bool = true;

    async fn call(self, _: Context) -> Result<Value, ToolError> {
        let amount = self
            .ftns
            .parse::<Uftns>()
            .map_err(ToolError::new)?
            .to_string();
        Ok(user_command(&format!(
            "wallet send {} {} --key KEY",
            amount.trim_end_matches(" FTNS"),
            self.to
        )))
    }
}

/// Return the command that the user can run to vote on a proposal. This tool does not cast the
/// vote.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Vote {
    /// The proposal ID.
    proposal: u64,
    /// `yes`, `no` or `abstain`.
    #[schemars(with = "String")]
    choice: Choice,
}

impl Tool for Vote {
    const IS_READ_ONLY: bool = true;

    async fn call(self, _: Context) -> Result<Value, ToolError> {
        Ok(user_command(&format!(
            "gov vote {} {} --key KEY",
            self.proposal, self.choice
        )))
    }
}

/// Return the command that an operator can run to freeze (pause) all or part of the mesh. This tool
/// does not freeze anything.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Freeze {
    /// The scope to freeze: `global`, `sector:N`, `cluster:N-M` or `agent:N`.
    scope: String,
    /// The reason, in plain text. It is recorded permanently.
    reason: String,
}

impl Tool for Freeze {
    const IS_READ_ONLY: bool = true;

    async fn call(self, _: Context) -> Result<Value, ToolError> {
        let scope = self.scope.parse::<Scope>().map_err(ToolError::new)?;

        // A model passes the command on as text, and the user must be able to read all of it.
        let reason = self.reason;
        let is_plain = reason
            .chars()
            .all(|letter| letter.is_alphanumeric() || " .,:-".contains(letter));
        if !is_plain || !(1..=REASON_BYTES_MAX).contains(&reason.len()) {
            let rule = format!(
                "`reason` must have 1 to {REASON_BYTES_MAX} bytes and contain only letters, \
                 digits, spaces and .,:-"
            );
            return Err(ToolError::new(rule));
        }

        let reason = CommandLine::default().variable("--reason", &reason);
        Ok(user_command(&format!(
            "freeze --scope {scope} {reason} --key KEY"
        )))
    }
}

fn user_command(arguments: &str) -> Value {
    json!({
        "command": format!("mesh30k {arguments}"),
        "note": "Nothing was done. Show this command to your user, who can run it after replacing \
            KEY with their key name. Never run it yourself.",
    })
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::upstream::Upstream;

    async fn freeze(scope: &str, reason: &str) -> Result<Value, ToolError> {
        let node = Upstream::InProcess {
            api: axum::Router::new(),
            authorization: None,
        }
        .limited_to(&[]);
        Freeze {
            scope: scope.into(),
            reason: reason.into(),
        }
        .call(Context::new(node, CancellationToken::new()))
        .await
    }

    #[tokio::test]
    async fn rejects_shell_injection() {
        let plain = freeze("agent:7", "it lies").await.unwrap();
        assert_eq!(
            plain["command"],
            "mesh30k freeze --scope agent:7 --reason='it lies' --key KEY"
        );
        for text in [
            "a'; id; '",
            "$(id)",
            "`id`",
            "a\nid",
            "a\\",
            "\u{1b}[2K",
            "\u{202e}",
            "",
        ] {
            assert!(
                freeze("global", text).await.is_err() && freeze(text, "drill").await.is_err(),
                "{text:?}"
            );
        }
    }
}
