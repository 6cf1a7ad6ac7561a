//! `mesh30k node mcp`: a Model Context Protocol (MCP) server on stdio that exposes the mesh to AI
//! assistants.

use std::io::{self, IsTerminal as _};
use std::path::{self, PathBuf};

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_api::permissions::Permission;
use mesh30k_api::tokens::MCP_TOKEN_VARIABLE;
use mesh30k_client::ApiClient;
use mesh30k_mcp::{Directories, Machine};

use crate::output::note;
use crate::render::Output;
use crate::session::Session;

const TOKEN_FILE_BYTES_MAX: u64 = 4_096;

#[derive(Args)]
#[command(
    after_help = "Example: mesh30k node mcp --token-file ~/assistant.token --allow-dir ~/project"
)]
pub(crate) struct Mcp {
    /// Token from `node token add`, required to run tasks. Prefer the environment variable or
    /// --token-file, because other users can see command-line arguments.
    #[arg(long, env = MCP_TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<String>,
    /// Read the token from this file instead. You can create or replace the file while the server
    /// runs.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Let the assistant send files from this directory to the mesh, and create files in it. Can be
    /// repeated.
    #[arg(long, value_name = "DIR")]
    allow_dir: Vec<PathBuf>,
}

/// Looks up the node, the token and the directories again for every request.
struct Lookup {
    options: Mcp,
    session: Session,
}

impl Mcp {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if io::stdin().is_terminal() {
            note(
                "This is an MCP server on stdio, meant to be started by an AI assistant. Press \
                 Ctrl-D to exit.",
            );
        }
        let token_file = self.token_file.map(absolute).transpose()?;
        let allow_dir = self
            .allow_dir
            .into_iter()
            .map(absolute)
            .collect::<Result<_>>()?;
        let lookup = Lookup {
            options: Self {
                token: self.token,
                token_file,
                allow_dir,
            },
            session: session.clone(),
        };
        mesh30k_mcp::serve_stdio(lookup).context("serving MCP on stdio")?;
        Ok(Output::empty())
    }
}

impl Lookup {
    fn client(&self, permission: Permission) -> Result<ApiClient> {
        let client = self.session.reopened().home_client()?;
        let token = match &self.options.token_file {
            Some(file) if file.exists() => Some(mesh30k_text::read(file, TOKEN_FILE_BYTES_MAX)?),
            Some(_) => None,
            None => self.options.token.clone(),
        };
        Ok(
            match token
                .as_deref()
                .map(str::trim)
                .filter(|token| !token.is_empty())
            {
                Some(token) => client.with_token(token),
                // Every token reads the mesh alike, so the user's own gives the assistant no more.
                None if permission.is_read() => client,
                // An assistant must never get the owner's rights, which the client would look up.
                None => client.without_token(),
            },
        )
    }
}

impl Machine for Lookup {
    fn node(&self, permission: Permission) -> Result<ApiClient, String> {
        self.client(permission)
            .map_err(|error| format!("{error:#}"))
    }

    fn directories(&self) -> Directories {
        let secret = self
            .session
            .reopened()
            .secret_paths()
            .into_iter()
            .chain(self.options.token_file.clone());
        let secret = secret
            .map(|secret| path::absolute(&secret).unwrap_or(secret))
            .collect();
        Directories {
            allowed: self.options.allow_dir.clone(),
            secret,
        }
    }
}

/// Makes a path absolute. Also expands `~`, because an assistant starts the server without a shell.
fn absolute(given: PathBuf) -> Result<PathBuf> {
    let expanded = given
        .strip_prefix("~")
        .ok()
        .and_then(|rest| Some(std::env::home_dir()?.join(rest)));
    path::absolute(expanded.as_ref().unwrap_or(&given))
        .with_context(|| format!("invalid path {}", given.display()))
}
