//! Reviews the grants in a backup: members, tokens, approvals, and what the node shares with
//! others. Any of them may have been revoked after the backup was made, so a restore revokes all
//! that the owner does not explicitly keep.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use mesh30k_agents::{detach_stored_agents, restrict_stored_agents, saved_agents, unsaved_agents};
use mesh30k_agents_core::AllowList;
use mesh30k_api::agents::{SAVED_AGENTS_DIR, definition_file};
use mesh30k_api::tokens::{OWNER_TOKEN_FILE, TokenRequest};
use mesh30k_blobs::{shared_stored_pins, unshare_stored_pin};
use mesh30k_chain::KeptMembers;
use mesh30k_chain::database::LedgerImage;
use mesh30k_home::config::datadir::CONFIG_FILE;
use mesh30k_home::config::{Config, Layers, NativeSettings};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::store::Store;
use mesh30k_home::tokens::Tokens;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, MemberName, NodeId, TimeMs};
use mesh30k_models::serving::Settings as ModelSettings;
use mesh30k_plans::StoredPlans;
use mesh30k_runtime::private_file;
use mesh30k_tasks::{remove_stored_data_set, stored_data_sets};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::host_dir::DirName;
use serde::Serialize;

use crate::cmd::agent::{restrict_to_owner, saved_allow_list};
use crate::cmd::node::keys_of;
use crate::confirm::is_confirmed;
use crate::exit::UsageError;
use crate::output::note;

const ATTACHED_DIR: &str = "attached";
const BLOBS_DIR: &str = "blobs";
const TASKS_DIR: &str = "tasks";
/// The values of `--keep` that are not the name of a grant.
const ALL: &str = "all";
const NONE: &str = "none";

/// The holder or the object of a grant.
enum Subject {
    Member(MemberName, PublicKey),
    /// An operator that is not kept also loses its membership, because only a vote can take away
    /// just the role.
    Operator(MemberName, PublicKey),
    /// The members that joined after the backup, whose names the node learns from other nodes.
    LaterMembers,
    /// An entry of `native.allow`.
    NativeJobs(String),
    /// A setting that gives native jobs more than its default does.
    Setting(&'static str),
    DataSet(DirName),
    /// A pinned blob that others may read.
    Blob(Hash),
    Token(AgentName),
    /// The token with which a member uses `--via`.
    Via(MemberName, AgentName),
    /// An agent whose program holds a token.
    Agent(AgentName),
    /// A saved agent that others may call.
    SavedAgent(AgentName),
    /// The models of `model serve`, which share one allow list.
    Models,
    Plan(Hash),
}

impl Subject {
    /// A member's token is named after its node id, which the owner does not know.
    fn of_token(token: AgentName, names: &BTreeMap<NodeId, MemberName>) -> Self {
        match token.member().and_then(|node| names.get(&node)) {
            Some(member) => Self::Via(member.clone(), token),
            None => Self::Token(token),
        }
    }
}

/// A right that was valid at the time of the backup.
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
        let name = match &subject {
            Subject::Member(name, _) => format!("member:{name}"),
            Subject::Operator(name, _) => format!("operator:{name}"),
            Subject::LaterMembers => "later-members".to_owned(),
            Subject::NativeJobs(entry) => format!("native:{entry}"),
            Subject::Setting(key) => format!("setting:{key}"),
            Subject::DataSet(name) => format!("data:{name}"),
            Subject::Blob(hash) => format!("blob:{}", hash.short()),
            Subject::Token(name) => format!("token:{name}"),
            Subject::Via(member, _) => format!("via:{member}"),
            Subject::Agent(name) | Subject::SavedAgent(name) => format!("agent:{name}"),
            Subject::Models => "models".to_owned(),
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

    fn question(&self) -> String {
        let condition = match self.subject {
            Subject::Member(..) => "it was removed from the mesh",
            Subject::Operator(..) => "it was removed, or is no longer an operator",
            Subject::LaterMembers => "any of them was removed. You can then readmit the others",
            _ => "you have revoked or restricted it",
        };
        format!("Keep {}? Say no only if {condition}.", self.label())
    }

    /// Returns a sentence that says whether the grant was kept, and how to restore a revoked one.
    pub(super) fn outcome(&self) -> String {
        let label = self.label();
        if self.is_kept {
            return format!("Kept {label}.");
        }

        let remedy = match &self.subject {
            Subject::Member(name, _) | Subject::Operator(name, _) => format!(
                "The node refuses it, and removes it from the mesh when it recovers the ledger. To \
                 undo this before then, run `mesh30k node recover --readmit {name}`"
            ),
            Subject::LaterMembers => {
                "The node refuses them, and `mesh30k status` names any that it finds".to_owned()
            }
            Subject::NativeJobs(_) => {
                "To allow native jobs again, run `mesh30k node config set native.allow NAMES`"
                    .to_owned()
            }
            Subject::Setting(key) => {
                format!("To set it again, run `mesh30k node config set {key} VALUE`")
            }
            Subject::DataSet(name) => {
                format!("To offer it again, run `mesh30k node data add {name} DIR`")
            }
            Subject::Blob(hash) => format!(
                "It stays pinned. To share it again, run `mesh30k node blob pin {}` with --public \
                 or --allow",
                hash.short()
            ),
            Subject::Token(name) => format!("For a new token, run `mesh30k node token add {name}`"),
            Subject::Via(member, _) => {
                format!("To allow it again, run `mesh30k node token add {member} --member`")
            }
            Subject::Agent(_) => "It keeps its state if you attach it again".to_owned(),
            Subject::SavedAgent(name) => format!(
                "Only you can call it. To allow others, edit `allow` in \
                 {SAVED_AGENTS_DIR}/{name}.toml in the data directory"
            ),
            Subject::Models => {
                "Only you can call them. To allow others, repeat your `mesh30k model serve` command"
                    .to_owned()
            }
            Subject::Plan(_) => {
                "To approve or schedule it again, repeat its `mesh30k plan run` command".to_owned()
            }
        };
        format!("Revoked {label}. {remedy}.")
    }
}

/// Revokes the grants in the data directory `dir` that the owner does not keep, and returns all of
/// them. `keep` has the values of `--keep`. If it is empty, the owner must answer on a terminal.
/// `is_alone` says that the owner has confirmed that no member has joined since.
pub(super) fn review(
    dir: &Path,
    image: &LedgerImage,
    keep: &[String],
    is_alone: bool,
    now: TimeMs,
) -> Result<Vec<Grant>> {
    let (mut grants, members) = match list(dir, image, is_alone, now) {
        Ok(listed) => listed,
        // One damaged file must not make the whole backup useless.
        Err(error) if keep == [ALL] => {
            note(format_args!(
                "Warning: cannot list the restored members and grants: {error:#}"
            ));
            return Ok(Vec::new());
        }
        Err(error) => {
            return Err(
                error.context("cannot list the members and grants; to keep them, pass --keep all")
            );
        }
    };
    // A pipe on stdin may carry the backup itself.
    if keep.is_empty() && io::stdin().is_terminal() {
        for grant in &mut grants {
            grant.is_kept = is_confirmed(&grant.question())?;
        }
    } else {
        select(&mut grants, keep)?;
    }

    if let Some(members) = members {
        refuse_other_members(dir, members, &grants, now)?;
    }
    revoke_others(dir, &grants)?;
    Ok(grants)
}

/// Marks the grants that `keep` names as kept. Fails if `keep` names an unknown grant, or is empty
/// although there are grants.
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
        refusal("members may have been removed or grants revoked since the backup")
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
            "no member or grant is called {unknown:?}"
        )));
    }

    for grant in grants {
        grant.is_kept = keeps_all || keep.contains(&grant.name);
    }
    Ok(())
}

/// Returns all grants. For a private mesh, also returns a [`KeptMembers`] with every member.
fn list(
    dir: &Path,
    image: &LedgerImage,
    is_alone: bool,
    now: TimeMs,
) -> Result<(Vec<Grant>, Option<KeptMembers>)> {
    let config = Layers::new().file(&dir.join(CONFIG_FILE))?.finish()?;
    let mut grants = Vec::new();

    let mut members = None;
    let mut names = BTreeMap::new();
    if config.genesis()?.kind().is_membership_closed() {
        members = Some(list_members(image, dir, &config, &mut grants, &mut names)?);
        if !is_alone {
            let description = "any machines that joined after the backup".to_owned();
            grants.push(Grant::new(Subject::LaterMembers, description));
        }
    }

    grants.extend(list_native_settings(&config.native));
    for set in stored_data_sets(&dir.join(TASKS_DIR))? {
        let description = format!("jobs can read {}", set.dir.display());
        grants.push(Grant::new(Subject::DataSet(set.name), description));
    }

    for (hash, name) in shared_stored_pins(&dir.join(BLOBS_DIR))? {
        let description = format!("other nodes can read {name:?}");
        grants.push(Grant::new(Subject::Blob(hash), description));
    }

    grants.extend(list_allow_lists(dir)?);
    grants.extend(list_tokens_and_approvals(dir, &names, now)?);
    Ok((grants, members))
}

/// Returns who may run native jobs, and what those jobs get beyond the defaults.
fn list_native_settings(native: &NativeSettings) -> Vec<Grant> {
    let mut grants = Vec::new();
    for entry in &native.allow {
        let description = "may run native jobs here".to_owned();
        grants.push(Grant::new(Subject::NativeJobs(entry.clone()), description));
    }

    let mut add = |key: &'static str, description: String| {
        grants.push(Grant::new(Subject::Setting(key), description));
    };
    if native.network {
        add("native.network", "jobs can use the network".to_owned());
    }
    if native.unconfined {
        add("native.unconfined", "jobs may run unconfined".to_owned());
    }
    if !native.paths.is_empty() {
        add(
            "native.paths",
            format!("jobs can read {}", native.paths.join(", ")),
        );
    }
    grants
}

/// Returns the saved agents and the served models that others may call.
fn list_allow_lists(dir: &Path) -> Result<Vec<Grant>> {
    let mut names = saved_agents(dir)?;
    names.sort_unstable();

    let mut lists = Vec::new();
    for name in names {
        // An agent with an invalid definition does not start, so nobody can call it.
        if let Ok(allow) = saved_allow_list(&definition_file(dir, name)) {
            lists.push((Subject::SavedAgent(name), allow));
        }
    }
    if let Some(service) = ModelSettings::read(dir)?.service {
        lists.push((Subject::Models, service.allow));
    }

    Ok(lists
        .into_iter()
        .filter(|(_, allow)| allow.allows_others())
        .map(|(subject, allow)| Grant::new(subject, format!("callers: {allow}")))
        .collect())
}

/// Adds the other members on the backup's ledger to `grants` and `names`. Returns the list that
/// keeps them all.
fn list_members(
    image: &LedgerImage,
    dir: &Path,
    config: &Config,
    grants: &mut Vec<Grant>,
    names: &mut BTreeMap<NodeId, MemberName>,
) -> Result<KeptMembers> {
    let own_key = NodeIdentity::load(&keys_of(config)?)?.account().public();
    let operators = query::operators(image.state())?.keys;

    // A member that an earlier restore has left out stays out.
    let mut members = query::members(image.state())?;
    if let Some(earlier) = KeptMembers::load(dir)? {
        members.retain(|member| !earlier.refuses(member));
    }

    let mut keys = BTreeSet::from([own_key]);
    for member in members {
        let key = member.account_key;
        keys.insert(key);
        if key == own_key || member.is_leaving {
            continue;
        }

        names.insert(member.node, member.name.clone());
        let subject = if operators.contains(&key) {
            Subject::Operator(member.name, key)
        } else {
            Subject::Member(member.name, key)
        };
        grants.push(Grant::new(subject, format!("joined {}", member.joined)));
    }

    let backed_up_at = query::tip(image.state())?.time;
    Ok(KeptMembers {
        backed_up_at,
        admits_after: backed_up_at,
        applies_until: None,
        keys,
    })
}

/// Returns the tokens, the agents with a token, and the unexpired approvals.
fn list_tokens_and_approvals(
    dir: &Path,
    names: &BTreeMap<NodeId, MemberName>,
    now: TimeMs,
) -> Result<Vec<Grant>> {
    let folder = dir.join(ATTACHED_DIR);
    let mut grants = Vec::new();
    for (id, TokenRequest { name, jobs, .. }) in mesh30k_home::tokens::stored_grants(&folder)? {
        // Skip the entry that only holds an agent's spending limit. It has no secret that could be
        // used.
        if id != Tokens::of_agent(name) {
            let rights = if jobs.is_some() {
                "can run jobs"
            } else {
                "can make calls"
            };
            grants.push(Grant::new(
                Subject::of_token(name, names),
                rights.to_owned(),
            ));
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

/// Removes the members that are not kept from `all`, and saves the result if it has changed.
fn refuse_other_members(dir: &Path, all: KeptMembers, grants: &[Grant], now: TimeMs) -> Result<()> {
    let mut kept = all.clone();
    for grant in grants.iter().filter(|grant| !grant.is_kept) {
        match &grant.subject {
            Subject::Member(_, key) | Subject::Operator(_, key) => {
                kept.keys.remove(key);
            }
            Subject::LaterMembers => kept.admits_after = kept.admits_after.max(now),
            _ => {}
        }
    }

    if kept != all {
        kept.save(dir)?;
    }
    Ok(())
}

/// Removes an entry from `native.allow`.
fn disallow_native_jobs(dir: &Path, entry: &str) -> Result<()> {
    let file = dir.join(CONFIG_FILE);
    let mut allowed = Layers::new().file(&file)?.finish()?.native.allow;
    allowed.retain(|other| other != entry);
    if allowed.is_empty() {
        allowed.push(NativeSettings::NONE.to_owned());
    }

    let settings = Layers::new().file(&file)?;
    let settings = settings.flag("node restore", "native.allow", &allowed.join(","))?;
    Ok(private_file::replace(
        &file,
        settings.to_text()?.as_bytes(),
    )?)
}

/// Gives a setting its default value.
fn reset_setting(dir: &Path, key: &str) -> Result<()> {
    let file = dir.join(CONFIG_FILE);
    let text = Layers::new().file(&file)?.without(key).to_text()?;
    Ok(private_file::replace(&file, text.as_bytes())?)
}

/// Lets only the owner call the models of `model serve`.
fn restrict_models(dir: &Path) -> Result<()> {
    let mut settings = ModelSettings::read(dir)?;
    if let Some(service) = &mut settings.service {
        service.allow = AllowList::only_owner();
    }
    settings.write(dir)?;

    Ok(restrict_stored_agents(&dir.join(ATTACHED_DIR), |agent| {
        agent
            .model
            .as_ref()
            .is_some_and(|model| model.file.is_some())
    })?)
}

/// Revokes the other grants that are not kept. Each write also replaces the file's spare copy.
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
    mesh30k_platform::files::remove(&folder.join(OWNER_TOKEN_FILE))?;
    let plans = StoredPlans::open(dir)?;
    let mut agents = Vec::new();
    for grant in grants.iter().filter(|grant| !grant.is_kept) {
        match &grant.subject {
            Subject::Member(..) | Subject::Operator(..) | Subject::LaterMembers => {}
            Subject::NativeJobs(entry) => disallow_native_jobs(dir, entry)?,
            Subject::Setting(key) => reset_setting(dir, key)?,
            Subject::DataSet(name) => remove_stored_data_set(&dir.join(TASKS_DIR), name)?,
            Subject::Blob(hash) => unshare_stored_pin(&dir.join(BLOBS_DIR), *hash)?,
            Subject::Token(name) | Subject::Via(_, name) => tokens.revoke(*name)?,
            Subject::Agent(name) => agents.push(*name),
            Subject::SavedAgent(name) => {
                restrict_to_owner(&definition_file(dir, *name))?;
                restrict_stored_agents(&folder, |agent| agent.name == *name)?;
            }
            Subject::Models => restrict_models(dir)?,
            Subject::Plan(hash) => plans.revoke(*hash)?,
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

    #[test]
    fn token_of_a_member_has_the_members_name() {
        let names = BTreeMap::from([(NodeId(2), "ben".parse().unwrap())]);
        let listed = ["node:2", "node:3", "ben"].map(|token| {
            let subject = Subject::of_token(token.parse().unwrap(), &names);
            Grant::new(subject, String::new()).name
        });
        assert_eq!(listed, ["via:ben", "token:node:3", "token:ben"]);
    }

    #[test]
    fn agents_and_models_are_grants_while_others_may_call_them() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        for (name, text) in [
            ("poet", "command = ['a']"),
            ("diary", "command = ['a']\nallow = ['owner']"),
            ("tools", "command = ['a']\nmcp = true"),
            ("bell", "command = ['a']\non_event = true"),
            ("broken", "command = ["),
        ] {
            let file = definition_file(dir, name.parse().unwrap());
            private_file::replace(&file, text.as_bytes()).unwrap();
        }
        let llama = serde_json::json!({
            "program": "/a", "arguments": [], "directory": "/", "is_unconfined": false, "environment": {},
        });
        let service = serde_json::json!({
            "names": ["qwen"], "listings": {}, "allow": ["anyone"], "price_uftns": 0,
            "idle_ms": 1, "timeout_ms": 1, "slots": 1, "gpus": null, "llama": llama,
        });
        let settings = ModelSettings {
            service: Some(serde_json::from_value(service).unwrap()),
            ..ModelSettings::default()
        };
        settings.write(dir).unwrap();
        let listed = || {
            let grants = list_allow_lists(dir).unwrap();
            Vec::from_iter(grants.into_iter().map(|grant| grant.name))
        };
        assert_eq!(listed(), ["agent:bell", "agent:poet", "models"]);

        restrict_models(dir).unwrap();
        assert_eq!(listed(), ["agent:bell", "agent:poet"]);
        let service = ModelSettings::read(dir).unwrap().service.unwrap();
        assert_eq!(service.names, ["qwen"]);
    }

    #[test]
    fn later_members_are_refused_unless_they_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let all = KeptMembers {
            backed_up_at: TimeMs(10),
            admits_after: TimeMs(10),
            applies_until: None,
            keys: BTreeSet::new(),
        };

        for (is_kept, admits_after) in [(true, None), (false, Some(TimeMs(20)))] {
            let mut later = Grant::new(Subject::LaterMembers, String::new());
            later.is_kept = is_kept;
            refuse_other_members(dir.path(), all.clone(), &[later], TimeMs(20)).unwrap();

            let saved = KeptMembers::load(dir.path()).unwrap();
            assert_eq!(saved.map(|list| list.admits_after), admits_after);
        }
    }
}
