//! `mesh30k model`: model files that the nodes of a mesh share and serve.
//!
//! A model is a blob, or a directory of blobs, with a listing on the market. The listing's title is the model's name, and its description
//! records the source and the licence. The ledger has no other record of models.

mod add;
mod borrower;
mod client_settings;
mod confinement;
mod download;
mod env;
mod file_set;
mod footprint;
mod gguf;
mod hub;
mod inspect;
mod keeper;
mod lender;
mod list;
mod llama_server;
mod loan;
mod local_files;
mod placement;
mod progress;
mod room;
mod serve;
mod service;
mod settings;
mod stored;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use crate::render::Output;
use crate::session::Session;

const ADD_HELP: &str = "Examples:
  mesh30k model add qwen3-8b-q4.gguf
  mesh30k model add gemma3-00001-of-00002.gguf --projector mmproj-f16.gguf
  mesh30k model add hf:Qwen/Qwen3-8B-GGUF:Q4_K_M --name qwen3-8b

Repeat the command to resume an interrupted download.
Every node of the mesh can download the model.
HF_TOKEN gives access to gated repositories, and HF_ENDPOINT selects a mirror.";

const SERVE_HELP: &str = "Examples:
  mesh30k model serve
  mesh30k model serve qwen3-8b --idle 1h -- --ctx-size 65536

The node saves these settings, which replace any earlier ones. It fetches and
loads a model when a request needs it. On Linux, llama-server runs confined. On
a public network, a name stands only for a model of this node's account.";

const ENV_HELP: &str = r#"Examples:
  mesh30k model env opencode
  mesh30k model env claude qwen3-8b

To apply the settings to your shell, run the command inside eval "$(...)".
They contain a new token named env-CLIENT, which replaces the previous one."#;

/// Share, find and serve language models.
#[derive(Subcommand)]
pub(crate) enum Model {
    /// Download a model from Hugging Face or add a GGUF file, share it, and print its name.
    #[command(after_help = ADD_HELP)]
    Add(add::AddArgs),
    /// Print the shell settings that connect a coding agent or an SDK to the mesh's models.
    #[command(after_help = ENV_HELP)]
    Env(env::EnvArgs),
    /// List the mesh's models, with their servers, context size and speed.
    #[command(visible_alias = "search")]
    #[command(after_help = "Examples:\n  mesh30k model list\n  mesh30k model list qwen apache")]
    List {
        /// Words that the name, the source or the licence must contain.
        words: Vec<String>,
    },
    /// Serve models with llama.cpp on demand, now and after every restart.
    #[command(after_help = SERVE_HELP)]
    Serve(serve::ServeArgs),
    /// Stop serving models, and delete the saved settings.
    #[command(after_help = "Example: mesh30k model stop")]
    Stop,
    /// Run the saved model service until stdin is closed (used by the node).
    #[command(hide = true, after_help = "Example: mesh30k model run agents/model-serve.toml")]
    Run {
        /// The settings that `model serve` has saved.
        file: PathBuf,
    },
}

impl Model {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Add(args) => args.run(session),
            Self::Env(args) => args.run(session),
            Self::List { words } => list::run(session, &words),
            Self::Serve(args) => args.run(session),
            Self::Stop => serve::stop(&session.home_node()?),
            Self::Run { file } => service::run(session, &file),
        }
    }
}
