//! `mesh30k node config`: shows, documents and changes a node's settings.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_home::config::{
    Config, Layers, NativeSettings, Origin, datadir, explain, with_setting,
};
use mesh30k_home::named_members::{Accounts, NamedMembers};
use mesh30k_ledger::types::{AccountId, NetworkKind};
use mesh30k_platform::files::{Access, AtomicFile};
use serde_json::json;

use super::{layers, with_environment};
use crate::exit::UsageError;
use crate::joined::{JoinedNode, NodePlace};
use crate::output::note;
use crate::render::Output;

/// The key that says who may run native jobs.
pub(crate) const NATIVE_ALLOW: &str = "native.allow";

const SET_HELP: &str = "Examples:
  mesh30k node config set resources.cores 2
  mesh30k node config set native.allow ana,ben

The rest of node.toml stays as it is. A running node must be restarted.";

/// Show the effective configuration, document all keys, or change one.
#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Example: mesh30k node config --explain"
)]
pub(crate) struct Configure {
    #[command(subcommand)]
    change: Option<Change>,
    /// List every key with its meaning, range, unit and default.
    #[arg(long, conflicts_with_all = ["dir", "config"])]
    explain: bool,
    #[command(flatten)]
    place: NodePlace,
}

#[derive(Subcommand)]
enum Change {
    /// Set a key in the node's configuration file.
    #[command(after_help = SET_HELP)]
    Set {
        /// Name of the key, with its section.
        key: String,
        /// New value. Separate the entries of a list with commas.
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[command(flatten)]
        place: NodePlace,
    },
}

impl Configure {
    pub(super) fn run(self) -> Result<Output> {
        if let Some(Change::Set { key, value, place }) = &self.change {
            return set(&place.config_file()?, key, value);
        }
        if self.explain {
            return Ok(Output::text_document(explain().trim_end()));
        }
        let has_node = self.place.is_given() || JoinedNode::find().is_some();
        let file = if has_node {
            Some(self.place.config_file()?)
        } else {
            None
        };
        let config = layers(file.as_deref(), &[])?.finish()?;
        let mut out = Output::new(&config);
        out.lines(toml::to_string(&config)?.trim_end().lines());
        Ok(out)
    }
}

fn set(file: &Path, key: &str, value: &str) -> Result<Output> {
    let text = mesh30k_text::read(file, Layers::FILE_BYTES_MAX)?;
    let text = with_setting(file, &text, key, value);
    let text = text.map_err(|error| UsageError(error.to_string()))?;

    let saved = Layers::new().text(file, &text)?;
    let origin = with_environment(saved.clone())?.origin(key);
    let config = saved.finish()?;
    if key == NATIVE_ALLOW {
        check_consent(&config.native, config.genesis()?.kind())?;
    }

    overwrite(file, &text).with_context(|| format!("writing {}", file.display()))?;
    if key == NATIVE_ALLOW {
        let names = config.native.member_names();
        NamedMembers::set(&config.node.data_dir, &names, &current_members(&config))?;
    }

    if let Origin::Variable(variable) = origin {
        note(format_args!(
            "The variable {variable} overrides this setting."
        ));
    }
    let needs_restart = datadir::holder(&config.node.data_dir).is_some();
    if needs_restart {
        note(
            "Restart needed: the running node keeps its old setting. To interrupt no job, run \
             `mesh30k node drain --wait`, restart the node, and run `mesh30k node resume`.",
        );
    }

    let row = json!({ "key": key, "value": value, "file": file.to_string_lossy(), "needs_restart": needs_restart });
    let effect = if needs_restart {
        "; it takes effect after a restart"
    } else {
        ""
    };
    Ok(Output::new(&row).with_line(format!(
        "set {key} to {value} in {}{effect}",
        file.display()
    )))
}

/// Returns the permanent members, or none unless the node runs and answers. It then looks the names
/// up when it starts.
fn current_members(config: &Config) -> Accounts {
    if config.native.member_names().is_empty() || datadir::holder(&config.node.data_dir).is_none() {
        return Accounts::new();
    }
    let client = ApiClient::new(&format!("http://{}", config.api.listen));
    let mut members = client
        .call(routes::MEMBERS)
        .map(|list| list.members)
        .unwrap_or_default();
    members.retain(|member| !member.is_temporary && !member.is_leaving);
    members
        .into_iter()
        .map(|it| (it.name, it.account))
        .collect()
}

/// Replaces a file's content atomically. The file keeps its permissions, and a link keeps its
/// target.
fn overwrite(file: &Path, text: &str) -> std::io::Result<()> {
    let target = file.canonicalize()?;
    let next = AtomicFile::begin(&target, Access::Owner)?;
    next.file()
        .set_permissions(fs::metadata(&target)?.permissions())?;
    next.file().write_all(text.as_bytes())?;
    next.replace()?;
    mesh30k_platform::files::spare::refresh(file)
}

/// Fails unless a public network's node names the accounts that may run native jobs on it.
pub(crate) fn check_consent(native: &NativeSettings, kind: NetworkKind) -> Result<(), UsageError> {
    match native
        .allow
        .iter()
        .find(|entry| entry.parse::<AccountId>().is_err())
    {
        Some(entry) if !kind.is_membership_closed() => Err(UsageError(format!(
            "native jobs cannot be allowed for `{entry}` on a public network, which anyone can \
             join; name the accounts that you trust"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_network_accepts_only_accounts() {
        let accepted = |list: &str| {
            let native = Layers::new()
                .flag("test", NATIVE_ALLOW, list)
                .unwrap()
                .finish()
                .unwrap()
                .native;
            [NetworkKind::Private, NetworkKind::Public]
                .map(|kind| check_consent(&native, kind).is_ok())
        };
        assert_eq!(["all", "ana"].map(accepted), [[true, false]; 2]);
        assert_eq!(
            ["none", &AccountId([1; 20]).to_string()].map(accepted),
            [[true, true]; 2]
        );
    }
}
