//! What takes a person's key is never done here: these tools write the command. A person will paste it into a shell, so nothing goes into
//! it that was not parsed.

use mesh30k_api::client::ApiClient;
use mesh30k_ledger::features::governance::Choice;
use mesh30k_ledger::types::{AccountId, Scope, Uftns};
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::tool::Tool;
use crate::refusal::Refusal;

const REASON_BYTES_MAX: usize = 200;

/// Write the command by which a person pays from their own account. Pays nothing itself.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Pay {
    /// The account that is paid (`ftns1...`).
    #[schemars(with = "String")]
    to: AccountId,
    /// The amount in FTNS, such as "12.5".
    ftns: String,
}

impl Tool for Pay {
    const IS_READ_ONLY: bool = true;

    fn call(self, _: &ApiClient) -> Result<Value, Refusal> {
        let amount = self.ftns.parse::<Uftns>().map_err(Refusal::invalid)?.to_string();
        Ok(for_a_person(&format!("ledger send {} {} --from KEY", amount.trim_end_matches(" FTNS"), self.to)))
    }
}

/// Write the command by which a person votes on a proposal. Casts no vote itself.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Vote {
    /// Number of the proposal.
    proposal: u64,
    /// `yes`, `no`, `abstain` or `no-with-veto`.
    #[schemars(with = "String")]
    choice: Choice,
}

impl Tool for Vote {
    const IS_READ_ONLY: bool = true;

    fn call(self, _: &ApiClient) -> Result<Value, Refusal> {
        Ok(for_a_person(&format!("gov vote {} {} --key KEY", self.proposal, self.choice)))
    }
}

/// Write the command by which an operator pauses the mesh or a part of it. Freezes nothing itself.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Freeze {
    /// `global`, `sector:N`, `cluster:N-M` or `agent:N`.
    scope: String,
    /// Why, in plain words; it is recorded for good.
    reason: String,
}

impl Tool for Freeze {
    const IS_READ_ONLY: bool = true;

    fn call(self, _: &ApiClient) -> Result<Value, Refusal> {
        let (scope, reason) = (self.scope.parse::<Scope>().map_err(Refusal::invalid)?, self.reason);
        let is_plain = reason.chars().all(|letter| letter.is_alphanumeric() || " .,:-".contains(letter));
        if !is_plain || !(1..=REASON_BYTES_MAX).contains(&reason.len()) {
            let rule = format!("`reason` has 1 to {REASON_BYTES_MAX} bytes, only letters, digits, spaces and .,:-");
            return Err(Refusal::invalid(rule));
        }
        Ok(for_a_person(&format!("freeze --scope {scope} --reason='{reason}' --key KEY")))
    }
}

fn for_a_person(arguments: &str) -> Value {
    json!({
        "command": format!("mesh30k {arguments}"),
        "note": "Nothing was done. Show this to your user, who may run it with the name of their key for KEY. Never run it yourself.",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_command_can_be_smuggled_in() {
        let nobody = ApiClient::new("127.0.0.1:1");
        let freeze = |scope: &str, reason: &str| Freeze { scope: scope.into(), reason: reason.into() }.call(&nobody);
        let plain = freeze("agent:7", "it lies").unwrap();
        assert_eq!(plain["command"], "mesh30k freeze --scope agent:7 --reason='it lies' --key KEY");
        for text in ["a'; id; '", "$(id)", "`id`", "a\nid", "a\\", "\u{1b}[2K", "\u{202e}", ""] {
            assert!(freeze("global", text).is_err() && freeze(text, "drill").is_err(), "{text:?}");
        }
    }
}
