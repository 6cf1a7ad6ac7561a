//! `mesh30k model`: model files that the nodes of a mesh share and serve.
//!
//! These commands are clients. [`mesh30k_models::files`] says what a model is, and the node's
//! [`mesh30k_models::serving`] runs the servers.

mod add;
mod check;
mod client_settings;
mod download;
mod env;
mod hub;
mod inspect;
mod list;
mod llama_cpp;
mod provenance;
mod publication;
mod remove;
mod replace;
mod rollback;
mod serve;
mod set;
mod settings;
mod starter;
mod stored;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::models::agent_name_of;
use mesh30k_api::routes;

pub(super) use self::starter::StarterModel;
pub(super) use self::stored::named;
use crate::cmd::agent::print_log;
use crate::render::Output;
use crate::session::Session;

const ADD_HELP: &str = "Examples:
  mesh30k model add qwen3-8b-q4.gguf
  mesh30k model add gemma3-00001-of-00002.gguf --projector mmproj-f16.gguf
  mesh30k model add hf:Qwen/Qwen3-8B-GGUF:Q4_K_M --name qwen3-8b
  mesh30k model add tuned.gguf --derived-from qwen3-8b
  mesh30k model add tuned.gguf --derived-from qwen3-8b:20% --royalty 5%
  mesh30k model add tuned-v2.gguf --name tuned --replace
  mesh30k model add tuned-v3.gguf --name tuned --replace --check lab

With --check, the old file keeps answering until the new one has passed. If it
does not pass, the exit code is 1. To undo a replacement, use `model rollback`.
Repeat the command to resume an interrupted download.
Every node of the mesh can download the model.
For a gated repository, accept its terms, and set HF_TOKEN or run
`hf auth login`. HF_ENDPOINT selects a mirror.";

const SERVE_HELP: &str = "Examples:
  mesh30k model serve
  mesh30k model serve hf:Qwen/Qwen3-8B-GGUF --download-llama
  mesh30k model serve qwen3-8b --idle 1h -- --threads 8

The node saves these settings, which replace any earlier ones. It fetches and
loads a model when a request needs it. On Linux, llama-server runs confined. On
a public network, a name stands only for a model of this node's account.";

const SET_HELP: &str = "Examples:
  mesh30k model set qwen3-8b --context 32768
  mesh30k model set qwen3-8b -- --lora style.gguf
  mesh30k model set qwen3-8b --reset

The options apply only to this node. Without any, the command prints them.
A loaded model finishes its running requests, and then loads again.";

const CHECK_HELP: &str = "Examples:
  mesh30k model check lab.jsonl --replies replies.jsonl
  mesh30k model check lab.jsonl --grader-command ./grade.py
  mesh30k model check lab --model qwen3-8b --model council
  mesh30k model check lab --share --every 1d

This node keeps the questions, the replies and the score of each server. `auto`
and `council` choose models by the scores, and calls avoid a server that is
significantly worse than another one of its model. A score that is significantly
worse than before gives exit code 1 and an alert in the node's status.

Answers are greedy (temperature 0), and have at most 4,096 tokens unless
--max-tokens is given. Repeat the command to resume an interrupted check.";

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
    /// Score each server of the models on questions with known answers.
    #[command(after_help = CHECK_HELP)]
    Check(check::CheckArgs),
    /// Print the shell settings that connect a coding agent or an SDK to the mesh's models.
    #[command(after_help = ENV_HELP)]
    Env(env::EnvArgs),
    /// List the mesh's models, the best first, with their servers, context size, speed and scores.
    #[command(visible_alias = "search")]
    #[command(after_help = "Examples:\n  mesh30k model list\n  mesh30k model list qwen apache")]
    List {
        /// Words that the name, the source or the licence must contain.
        words: Vec<String>,
    },
    /// Serve models with llama.cpp on demand, now and after every restart.
    #[command(after_help = SERVE_HELP)]
    Serve(serve::ServeArgs),
    /// Set the context size and other options of one model on this node.
    #[command(after_help = SET_HELP)]
    Set(set::SetArgs),
    /// Print when this node loaded a model, why it stopped, and what its server wrote.
    #[command(after_help = "Example: mesh30k model logs qwen3-8b --follow")]
    Logs {
        /// The model's name.
        name: String,
        /// Keep printing new lines until Ctrl-C.
        #[arg(long, short)]
        follow: bool,
    },
    /// Free a model's memory on this node, until its next request.
    #[command(after_help = "Example: mesh30k model unload qwen3-8b")]
    Unload {
        /// The model's name.
        name: String,
    },
    /// Give a model's name back to the file that it had before its last replacement.
    #[command(after_help = "Example: mesh30k model rollback tuned")]
    Rollback {
        /// The model's name.
        name: String,
    },
    /// Remove a model from the mesh, and its files from the members' disks.
    #[command(after_help = "Example: mesh30k model remove tuned")]
    Remove {
        /// The model's name, or the id of its listing.
        name: String,
    },
    /// Stop serving models on this node.
    #[command(after_help = "Example: mesh30k model stop")]
    Stop,
}

impl Model {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Add(args) => args.run(session),
            Self::Check(args) => args.run(session),
            Self::Env(args) => args.run(session),
            Self::List { words } => list::run(session, &words),
            Self::Serve(args) => args.run(session),
            Self::Set(args) => args.run(session),
            Self::Logs { name, follow } => print_log(
                &session.home_node()?,
                routes::MODEL_LOG.at(&agent_name_of(&name)?),
                follow,
            ),
            Self::Unload { name } => unload(session, &name),
            Self::Rollback { name } => rollback::run(session, &name),
            Self::Remove { name } => remove::run(session, &name),
            Self::Stop => serve::stop(session),
        }
    }
}

fn unload(session: &Session, name: &str) -> Result<Output> {
    let answer = session
        .home_node()?
        .call_without_timeout(routes::UNLOAD_MODEL.at(&agent_name_of(name)?))?;
    let state = if answer.is_unloaded {
        "is unloaded"
    } else {
        "unloads when its running requests have finished"
    };
    Ok(Output::new(&answer).with_line(format!("{name} {state}. The next request loads it again.")))
}
