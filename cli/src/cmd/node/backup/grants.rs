//! The tokens and approvals of a backup. It cannot know which of them were revoked later, so a
//! restore revokes all that the owner does not keep.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_api::tokens::{OWNER_TOKEN_FILE, TokenRequest};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans::StoredPlans;
use mesh30k_runtime::private_file;
use mesh30k_store::Store;
use mesh30k_tasks::attached::{detach_stored_agents, unsaved_agents};
use mesh30k_tokens::Tokens;
use mesh30k_types::agent_name::AgentName;
use serde::Serialize;

use crate::confirm::is_confirmed;
use crate::exit::UsageError;
use crate::output::note;

const ATTACHED_DIR: &str = "attached";
const TOKENS_FILE: &str = "tokens.json";
/// The values of `--keep` that are not the name of a grant.
const ALL: &str = "all";
const NONE: &str = "none";

#[derive(Clone, Copy)]
enum Subject {
    Token(AgentName),
    Agent(AgentName),
    Plan(Hash),
}

/// A token or approval that was valid at the time of the backup.
#[derive(Serialize)]
pub(super) struct Grant {
    #[serde(skip)]
    subject: Subject,
    /// Its name for `--keep`, such as `token:editor`.
    name: String,
    description: String,
    is_kept: bool,
}

impl Grant {
    fn new(subject: Subject, description: String) -> Self {
        let name = match subject {
            Subject::Token(name) => format!("token:{name}"),
            Subject::Agent(name) => format!("agent:{name}"),
            Subject::Plan(hash) => format!("plan:{}", hash.short()),
        };
        Self {
            subject,
            name,
            description,
            is_kept: false,
        }
    }

    fn label(&self) -> String {
        format!("{} ({})", self.name, self.description)
    }

    /// Says whether it was kept, or else how to get it back.
    pub(super) fn outcome(&self) -> String {
        let label = self.label();
        if self.is_kept {
            return format!("Kept {label}.");
        }
        let remedy = match self.subject {
            Subject::Token(name) => format!("For a new token, run `mesh30k node token add {name}`"),
            Subject::Agent(_) => "It keeps its state if you attach it again".to_owned(),
            Subject::Plan(_) => {
                "To approve or schedule it again, repeat its `mesh30k plan run` command".to_owned()
            }
        };
        format!("Revoked {label}. {remedy}.")
    }
}

/// Revokes the grants in the data directory `dir` that the owner does not keep, and returns all of
/// them. `keep` has the values of `--keep`. If it is empty, the owner must answer on a terminal.
pub(super) fn review(dir: &Path, keep: &[String], now: TimeMs) -> Result<Vec<Grant>> {
    let mut grants = match list(dir, now) {
        Ok(grants) => grants,
        // One damaged file must not make the whole backup useless.
        Err(error) if keep == [ALL] => {
            note(format_args!(
                "Warning: cannot list the restored tokens and approvals: {error:#}"
            ));
            return Ok(Vec::new());
        }
        Err(error) => {
            return Err(error
                .context("cannot list the tokens and approvals; to keep them, pass --keep all"));
        }
    };
    // A pipe on stdin may carry the backup itself.
    if keep.is_empty() && io::stdin().is_terminal() {
        for grant in &mut grants {
            grant.is_kept = is_confirmed(&format!(
                "Keep {}? Say no if you have revoked it.",
                grant.label()
            ))?;
        }
    } else {
        select(&mut grants, keep)?;
    }
    revoke_others(dir, &grants)?;
    Ok(grants)
}

/// Marks the grants that `keep` names. Fails if it names an unknown one, or leaves the choice open.
fn select(grants: &mut [Grant], keep: &[String]) -> Result<()> {
    let labels: Vec<String> = grants.iter().map(Grant::label).collect();
    let listed = if labels.is_empty() {
        NONE.to_owned()
    } else {
        labels.join(", ")
    };
    let refusal = |problem: &str| {
        UsageError(format!(
            "{problem}; pass --keep all, --keep none, or --keep NAME,NAME. The backup has: {listed}"
        ))
    };
    ensure!(
        grants.is_empty() || !keep.is_empty(),
        refusal("you may have revoked tokens or approvals since the backup")
    );
    if keep == [NONE] {
        return Ok(());
    }
    let keeps_all = keep == [ALL];
    if !keeps_all
        && let Some(unknown) = keep
            .iter()
            .find(|name| grants.iter().all(|grant| grant.name != **name))
    {
        bail!(refusal(&format!(
            "no token or approval is called {unknown:?}"
        )));
    }
    for grant in grants {
        grant.is_kept = keeps_all || keep.contains(&grant.name);
    }
    Ok(())
}

/// Returns the tokens, the agents with a token, and the unexpired approvals.
fn list(dir: &Path, now: TimeMs) -> Result<Vec<Grant>> {
    let folder = dir.join(ATTACHED_DIR);
    let mut grants = Vec::new();
    let tokens: BTreeMap<Hash, TokenRequest> = private_file::load(&folder.join(TOKENS_FILE))?;
    for (id, TokenRequest { name, jobs, .. }) in tokens {
        // An agent's spending limit has no secret.
        if id != Tokens::of_agent(name) {
            let rights = if jobs.is_some() {
                "can run jobs"
            } else {
                "can make calls"
            };
            grants.push(Grant::new(Subject::Token(name), rights.to_owned()));
        }
    }
    for name in unsaved_agents(&folder)? {
        grants.push(Grant::new(
            Subject::Agent(name),
            "its program can reconnect".to_owned(),
        ));
    }
    for plan in StoredPlans::open(dir)?.rows() {
        if let Some(approval) = plan
            .approval
            .as_ref()
            .filter(|approval| approval.expires > now)
        {
            let description = format!("plan {} is approved until {}", plan.name, approval.expires);
            grants.push(Grant::new(Subject::Plan(plan.hash), description));
        }
    }
    grants.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(grants)
}

/// Revokes the grants that are not kept. Each write also replaces the file's spare copy.
fn revoke_others(dir: &Path, grants: &[Grant]) -> Result<()> {
    if grants.iter().all(|grant| grant.is_kept) {
        return Ok(());
    }
    let folder = dir.join(ATTACHED_DIR);
    let tokens = Tokens::open(
        &folder,
        Store::open(dir)?,
        SocketAddr::from(([127, 0, 0, 1], 0)),
    )?;
    // The node creates the owner token for its real address.
    mesh30k_files::remove(&folder.join(OWNER_TOKEN_FILE))?;
    let plans = StoredPlans::open(dir)?;
    let mut agents = Vec::new();
    for grant in grants.iter().filter(|grant| !grant.is_kept) {
        match grant.subject {
            Subject::Token(name) => tokens.revoke(name)?,
            Subject::Agent(name) => agents.push(name),
            Subject::Plan(hash) => plans.revoke(hash)?,
        }
    }
    Ok(detach_stored_agents(&folder, &agents)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_grants_are_kept() {
        let kept = |keep: &[&str]| {
            let name: AgentName = "editor".parse().unwrap();
            let mut grants = [Subject::Token(name), Subject::Agent(name)]
                .map(|it| Grant::new(it, String::new()));
            let keep: Vec<String> = keep.iter().copied().map(str::to_owned).collect();
            select(&mut grants, &keep)
                .ok()
                .map(|()| grants.map(|grant| grant.is_kept))
        };
        assert_eq!(kept(&["all"]), Some([true, true]));
        assert_eq!(kept(&["none"]), Some([false, false]));
        assert_eq!(kept(&["agent:editor"]), Some([false, true]));
        assert_eq!(
            [kept(&[]), kept(&["editor"]), kept(&["all", "none"])],
            [None; 3]
        );
        assert!(select(&mut [], &[]).is_ok());
    }
}
