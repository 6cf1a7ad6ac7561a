//! The owner's policy: which actions are denied, and which plans run without an approval.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::action::{Action, Hazard};
use mesh30k_plans_core::api::PlanRow;
use mesh30k_plans_core::catalog::denies;
use mesh30k_text::{nearest, with_nearest};
use mesh30k_types::agent_name::AgentName;
use serde::Deserialize;
use toml::Spanned;

use crate::catalog::actions;
use crate::error::PlanError;
use crate::services::Services;

/// The policy's file, in the data directory.
pub(super) const POLICY_FILE: &str = "plans/policy.toml";
const POLICY_BYTES_MAX: u64 = 1 << 20;

/// The content of [`POLICY_FILE`]. The default denies nothing and approves nothing.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Policy {
    /// See [`denies`].
    deny: Vec<Spanned<String>>,
    auto_approve: Option<AutoApprove>,
}

/// The inclusive limits of the plans that need no approval.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AutoApprove {
    hazard: Hazard,
    /// In FTNS per run.
    budget: f64,
}

/// Why a policy's text is invalid.
#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("{}", with_nearest(&.0.to_string()))]
    Syntax(toml::de::Error),
    #[error("line {line}: {entry:?} in `deny` matches no action or capability; {advice}")]
    Entry {
        line: usize,
        entry: String,
        advice: Advice,
    },
}

/// What to write instead of an entry of `deny` that matches nothing.
#[derive(Debug, thiserror::Error)]
enum Advice {
    #[error("did you mean {0:?}?")]
    Nearest(String),
    #[error(
        "use a name from `mesh30k plan actions`, or \"tool:NAME\" for an MCP server that is not \
         attached"
    )]
    List,
}

impl Policy {
    /// Reads the policy. Blocks. It fails closed: an unreadable file is an error, because it may
    /// deny something.
    pub(super) fn load(services: &Services) -> Result<Self, PlanError> {
        let path = services.data_dir.join(POLICY_FILE);
        let policy = match mesh30k_text::read(&path, POLICY_BYTES_MAX) {
            Ok(text) => mesh30k_agents::saved_agents(&services.data_dir)
                .map_err(|error| format!("cannot list the saved agents: {error}"))
                .and_then(|saved| {
                    Self::parse(&text, &actions(services), &saved)
                        .map_err(|error| error.to_string())
                }),
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
                Ok(Self::default())
            }
            Err(error) => Err(error.to_string()),
        };
        policy.map_err(|error| {
            let path = path.display();
            let error = error.trim_end();
            PlanError::Conflict(format!(
                "no plan can start until you correct or delete the policy {path}: {error}"
            ))
        })
    }

    /// Fails for an entry of `deny` that matches none of `actions`, and no tool that may come back.
    fn parse(text: &str, actions: &[Action], saved: &[AgentName]) -> Result<Self, Invalid> {
        let policy: Self = toml::from_str(text).map_err(Invalid::Syntax)?;
        for entry in &policy.deny {
            if let Err(advice) = check_entry(entry.get_ref(), actions, saved) {
                let line = text[..entry.span().start].matches('\n').count() + 1;
                return Err(Invalid::Entry {
                    line,
                    entry: entry.get_ref().clone(),
                    advice,
                });
            }
        }
        Ok(policy)
    }

    /// Returns the entries of `deny`.
    pub(super) fn denied(&self) -> Vec<String> {
        self.deny.iter().map(|it| it.get_ref().clone()).collect()
    }

    /// Fails if the policy denies one of `actions`.
    pub(super) fn check(&self, actions: &[Action]) -> Result<(), PlanError> {
        let Some((action, entry)) = actions.iter().find_map(|action| {
            let mut entries = self.deny.iter().map(Spanned::get_ref);
            Some((&action.name, entries.find(|entry| denies(entry, action))?))
        }) else {
            return Ok(());
        };
        Err(PlanError::Forbidden(format!(
            "the policy denies {action}; change the plan, or remove {entry:?} from `deny` in \
             {POLICY_FILE} in the node's data directory"
        )))
    }

    /// Returns whether a plan needs no approval. A token's proposal always needs one. So does a
    /// schedule, because only an approval expires.
    pub(super) fn covers(&self, plan: &PlanRow) -> bool {
        let is_within = |limit: &AutoApprove| {
            plan.hazard <= limit.hazard
                && plan.budget_uftns.0 as f64 <= (limit.budget * Uftns::PER_FTNS as f64).round()
        };
        plan.proposed_by.is_none()
            && plan.schedule.is_none()
            && self.auto_approve.as_ref().is_some_and(is_within)
    }
}

/// Checks an entry of `deny`.
///
/// An MCP server has actions only while it is attached. So that a policy stays valid meanwhile, an
/// entry may name a tool of a saved server. It may also name any whole server, unless that looks
/// like a misspelt name.
fn check_entry(entry: &str, actions: &[Action], saved: &[AgentName]) -> Result<(), Advice> {
    if actions.iter().any(|action| denies(entry, action)) || entry == "tool:*" {
        return Ok(());
    }

    let mut names = BTreeSet::new();
    for action in actions {
        let group = action.name.split('.').next().unwrap_or_default();
        names.extend([action.name.clone(), format!("{group}.*")]);
        names.extend(action.capabilities.iter().cloned());
    }

    let (group, tool) = entry.split_once('.').unwrap_or((entry, ""));
    let whole_group = format!("{group}.*");
    let server = entry.strip_prefix("tool:");
    let is_saved = saved
        .iter()
        .map(AgentName::as_str)
        .any(|agent| server == Some(agent) || !tool.is_empty() && Action::group_of(agent) == group);
    if is_saved && !names.contains(&whole_group) {
        return Ok(());
    }

    let similar = match (server, tool) {
        (Some(server), _) => nearest_between("tool:", server, "", &names),
        (None, "*") => nearest_between("", group, ".*", &names),
        (None, "") => nearest(entry, names.iter().map(String::as_str))
            .filter(|_| !names.contains(&whole_group))
            .map(str::to_owned)
            .or_else(|| nearest_between("", group, ".*", &names)),
        (None, _) => nearest(entry, names.iter().map(String::as_str)).map(str::to_owned),
    };
    let is_whole_server = match server {
        Some(server) => server.parse::<AgentName>().is_ok(),
        None => tool == "*" && Action::group_of(group) == group,
    };
    match similar {
        Some(name) => Err(Advice::Nearest(name)),
        None if is_whole_server => Ok(()),
        None => Err(Advice::List),
    }
}

/// Returns the name with this prefix and suffix whose middle is nearest to `wrong`.
fn nearest_between(
    prefix: &str,
    wrong: &str,
    suffix: &str,
    names: &BTreeSet<String>,
) -> Option<String> {
    let middles = names
        .iter()
        .filter_map(|name| name.strip_prefix(prefix)?.strip_suffix(suffix));
    nearest(wrong, middles).map(|middle| format!("{prefix}{middle}{suffix}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Parses a policy on a node where `shop` is attached, and `web-mail` is only saved.
    fn parse(text: &str) -> Result<Policy, String> {
        let tool = serde_json::from_value(json!({ "name": "buy", "input_schema": {} })).unwrap();
        let mut actions = Action::built_in().to_vec();
        actions.push(Action::of_tool("shop", &tool));
        let saved = ["shop", "web-mail"].map(|name| name.parse::<AgentName>().unwrap());
        Policy::parse(text, &actions, &saved).map_err(|error| error.to_string())
    }

    #[test]
    fn entry_that_denies_nothing_is_an_error() {
        for (entry, advice) in [
            ("File.Write", r#"mean "file.write""#),
            ("file.wirte", r#"mean "file.write""#),
            ("file", r#"mean "file.*""#),
            ("files.*", r#"mean "file.*""#),
            ("fs.wrte", r#"mean "fs.write""#),
            ("shop.by", r#"mean "shop.buy""#),
            ("tool:shpo", r#"mean "tool:shop""#),
            ("*.delete", "use a name"),
            ("shell.exec", "use a name"),
            ("web-mail.*", "use a name"),
            ("", "use a name"),
        ] {
            let error = parse(&format!("deny = [\n'native',\n'{entry}']")).unwrap_err();
            assert!(
                error.starts_with("line 3") && error.contains(advice),
                "{error}"
            );
        }
    }

    #[test]
    fn entry_may_name_a_server_that_is_not_attached() {
        parse("deny = ['*', 'fs.*', 'shop.buy', 'tool:*']").unwrap();
        parse("deny = ['browser.*', 'tool:browser', 'web_mail.send']").unwrap();
    }

    #[test]
    fn misspelt_setting_is_an_error() {
        assert!(parse("denny = []").unwrap_err().contains("mean `deny`"));
    }
}
