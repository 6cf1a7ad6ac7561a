//! The token with which this user runs jobs on another user's node. The Python SDK reads the same
//! file.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::tokens::{API_TOKEN_VARIABLE, HOW_TO_GET_ACCESS};
use mesh30k_client::ApiClient;
use mesh30k_home::config::running::data_home;
use mesh30k_home::tokens::contains_token;
use mesh30k_platform::files::Access;
use serde::{Deserialize, Serialize};

use super::{Session, authority, read_hidden};
use crate::exit::{NoNodeError, UsageError};
use crate::failover;
use crate::files::read_json;
use crate::joined::JoinedNode;

const FILE: &str = "saved.token";
const BYTES_MAX: u64 = 4_096;

/// A token, and the only address to which it is sent.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedToken {
    api: String,
    token: String,
    /// The user who served that address at the login, if it is on this machine.
    uid: Option<u32>,
}

impl SavedToken {
    /// Reads a token from the terminal or from stdin, so that it appears in no command line.
    pub(crate) fn ask(api: &str) -> Result<Self> {
        let text = if io::stdin().is_terminal() {
            read_hidden("Token: ")?
        } else {
            mesh30k_text::read_from(io::stdin(), "stdin", BYTES_MAX)?
        };
        let token = text.trim();
        let is_token = contains_token(token) && !token.contains(char::is_whitespace);
        ensure!(
            is_token,
            UsageError(format!(
                "the input is not an API token; {HOW_TO_GET_ACCESS}"
            ))
        );
        let client = ApiClient::new(api);
        Ok(Self {
            api: client.base().to_owned(),
            token: token.to_owned(),
            uid: client.server_uid()?,
        })
    }

    /// Replaces the saved token, and returns the path of its file.
    pub(crate) fn save(&self) -> Result<PathBuf> {
        let dir = data_home()?;
        let path = dir.join(FILE);
        let json = serde_json::to_vec(self)?;
        let written = std::fs::create_dir_all(&dir)
            .and_then(|()| mesh30k_platform::files::replace(&path, &json, Access::Owner));
        written.with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    pub(crate) fn client(&self) -> Result<ApiClient> {
        let client = failover::responsive(&self.api)?;
        if let Some(uid) = self.uid {
            client.require_server_uid(uid)?;
        }
        Ok(client.with_token(&self.token))
    }

    /// Loads the saved token, if there is one. A user without a home directory has none.
    pub(super) fn load() -> Result<Option<Self>> {
        let Ok(dir) = data_home() else {
            return Ok(None);
        };
        let path = dir.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let saved = read_json(&path, BYTES_MAX, "a saved token").map(Some);
        saved.context("cannot read your token; save it again with `mesh30k node token use URL`")
    }
}

impl Session {
    /// Returns a client for the node that `--api` names.
    pub(super) fn named_client(&self, api: &str) -> Result<ApiClient> {
        // The variable is meant for the node that the user named, so no other node receives it.
        if let Some(token) = std::env::var(API_TOKEN_VARIABLE)
            .ok()
            .filter(|token| !token.is_empty())
        {
            return Ok(failover::responsive(api)?.with_token(token.trim()));
        }
        match SavedToken::load()? {
            Some(saved)
                if authority(&saved.api) == authority(api) && self.local_node().is_none() =>
            {
                saved.client()
            }
            _ => Ok(failover::responsive(api)?),
        }
    }
}

/// Returns a client for this user's own node, or else for the node of the saved token.
pub(super) fn default_client() -> Result<ApiClient> {
    if let Some(joined) = JoinedNode::try_find()? {
        return Ok(failover::responsive(&joined.reachable_api()?)?);
    }
    if let Some(saved) = SavedToken::load()? {
        return saved.client();
    }
    if let Some(moved) = JoinedNode::moved() {
        return Err(moved.into());
    }
    let advice = format!(
        "no node is running for this user; start one with `mesh30k init`, `mesh30k join` or \
         `mesh30k testnet up`, use a public network with `mesh30k network add`, or pass \
         --api; {HOW_TO_GET_ACCESS}"
    );
    Err(NoNodeError(advice).into())
}
