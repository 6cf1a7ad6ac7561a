//! `mesh30k node token`: spending tokens. A token lets a program pay from the node's account
//! without the account key. With job rights, it lets another person run jobs through the node.

use anyhow::{Result, ensure};
use clap::Subcommand;
use mesh30k_api::blobs::BlobRefs;
use mesh30k_api::routes;
use mesh30k_api::tasks::Prefer;
use mesh30k_api::tokens::{CallSettings, JobRights, TokenAnswer, TokenRequest};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Purpose, Uftns};
use mesh30k_terminal::{count, or_dash};
use mesh30k_text::CommandLine;
use mesh30k_types::agent_name::AgentName;

use crate::cmd::task::quantity::parse_bytes;
use crate::cmd::task::request::payer::note_unattested;
use crate::cmd::task::request::prefer_parser;
use crate::joined::JoinedNode;
use crate::render::Output;
use crate::session::{SavedToken, Session};
use crate::units;

/// Manage API tokens: spending tokens and the owner token.
#[derive(Subcommand)]
pub(crate) enum Token {
    /// Create a token (API key) for an app or another user, and print it once.
    ///
    /// In an editor or another OpenAI client, the base URL is the node's API address followed by
    /// /openai/v1, by default `http://127.0.0.1:7400/openai/v1`.
    #[command(after_help = "Examples:\n  \
        mesh30k node token add editor\n  \
        mesh30k node token add bob --jobs\n  \
        mesh30k node token add laptop --member\n  \
        mesh30k node token add editor --spend 5")]
    Add {
        /// Name of the token.
        name: AgentName,
        /// Let the holder use `mesh30k run` and the Python SDK, including confined native jobs.
        #[arg(long, group = "job_rights")]
        jobs: bool,
        /// Let the member NAME submit tasks through this node with `mesh30k run --via`; it needs no
        /// secret.
        #[arg(long, group = "job_rights", conflicts_with_all = ["purpose", "prefer"])]
        member: bool,
        /// Space for the holder's inputs and unread outputs
        /// [default: a quarter of the blob store; no limit for a member]
        #[arg(long, value_name = "SIZE", requires = "job_rights", value_parser = parse_bytes)]
        storage: Option<u64>,
        /// Purpose of its model calls, which sets their priority; a request may declare only a
        /// lower one.
        ///
        /// On a public network, a purpose ranks above the default only after reviewers have
        /// attested it for the account. `mesh30k market carbon declare --help` lists the values.
        #[arg(long)]
        purpose: Option<Purpose>,
        /// Choose the servers of its model calls by this goal; `green` means the lowest carbon
        /// intensity [default: fast]
        #[arg(long, value_parser = prefer_parser())]
        prefer: Option<Prefer>,
        /// Total spending limit; 0 is enough for the free agents of a private mesh.
        #[arg(
            long,
            value_name = "FTNS",
            default_value = "0",
            help_heading = "Payment"
        )]
        spend: Uftns,
    },
    /// Log in to another user's node: read a token from the terminal or stdin, and save it.
    #[command(after_help = "Example: mesh30k node token use http://127.0.0.1:7400")]
    Use {
        /// API address of the node.
        url: String,
    },
    /// List tokens and their usage.
    #[command(after_help = "Example: mesh30k node token list")]
    List,
    /// Rotate a lost token: print a new secret for it, and keep its tasks and its limits.
    #[command(after_help = "Example: mesh30k node token rotate bob")]
    Rotate {
        /// Name of the token.
        name: AgentName,
    },
    /// Renew a token's limit, so that it has its whole amount again.
    #[command(after_help = "Example: mesh30k node token renew editor")]
    Renew {
        /// Name of the token.
        name: AgentName,
    },
    /// Revoke a token, and cancel its unfinished tasks at once.
    #[command(after_help = "Example: mesh30k node token revoke editor")]
    Revoke { name: AgentName },
    /// Print the owner token, which gives full access to the node's API.
    #[command(after_help = "Example: mesh30k node token owner")]
    Owner,
}

impl Token {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let owner = || anyhow::Ok(session.client()?.as_owner()?);
        match self {
            Self::Add {
                name,
                jobs,
                member,
                storage,
                purpose,
                prefer,
                spend,
            } => {
                let name = if member {
                    name_of_member(session, name)?
                } else {
                    name
                };
                ensure!(
                    member || name.member().is_none(),
                    "the name {name} is reserved for a member; add --member"
                );

                let jobs = (jobs || member).then_some(JobRights {
                    storage_bytes: storage,
                });
                let model_calls = CallSettings { purpose, prefer };
                add(
                    session,
                    &owner()?,
                    TokenRequest {
                        name,
                        limit_uftns: spend,
                        jobs,
                        model_calls,
                    },
                )
            }
            Self::Use { url } => save(session, &url),
            Self::List => list(session, &owner()?),
            Self::Rotate { name } => rotate(&owner()?, name),
            Self::Renew { name } => renew(session, &owner()?, name),
            Self::Revoke { name } => revoke(session, &owner()?, name),
            Self::Owner => {
                let answer = TokenAnswer {
                    token: owner()?.token()?,
                };
                Ok(Output::new(&answer).with_line(answer.token))
            }
        }
    }
}

/// Returns the name of the token of another member.
fn name_of_member(session: &Session, member: AgentName) -> Result<AgentName> {
    let node = session.node(member.as_str())?;
    ensure!(
        session
            .members()
            .iter()
            .any(|row| row.node == node && !row.is_self),
        "{member} is not another member of a private mesh; see `mesh30k mesh member list`"
    );
    Ok(AgentName::of_member(node))
}

fn add(session: &Session, owner: &ApiClient, request: TokenRequest) -> Result<Output> {
    let TokenRequest {
        name,
        limit_uftns,
        jobs,
        model_calls,
    } = request;
    if let Some(purpose) = model_calls.purpose {
        note_unattested(owner, None, purpose)?;
    }

    let answer = owner.call(routes::CREATE_TOKEN.with(&request))?;
    let mut out = Output::new(&answer);
    if let Some(member) = name.member() {
        let member = session.node_label(member);
        out.line(format!(
            "{member} may now submit tasks through this node, with `mesh30k run --via`"
        ));
        out.hint(format_args!(
            "This node will store their inputs, secrets and results. To end that, run \
             `mesh30k node token revoke {name}`."
        ));
        return Ok(out);
    }

    let spending = if limit_uftns.is_zero() && !session.members().is_empty() {
        "use the mesh's free agents".to_owned()
    } else {
        format!("spend up to {limit_uftns} from this node's account")
    };
    let job_rights = if jobs.is_some() {
        "run jobs, including native ones, and "
    } else {
        ""
    };
    out.hint(format_args!(
        "This token can {job_rights}{spending}. It is shown only once."
    ));
    out.line(answer.token);

    if jobs.is_some() {
        out.hint(format_args!(
            "Send it to {name}, who runs this once on this machine and pastes the token:"
        ));
        let command = CommandLine::new("mesh30k node token use").arg(owner.base());
        out.hint(format_args!("  {command}"));
    }
    Ok(out)
}

fn save(session: &Session, url: &str) -> Result<Output> {
    let token = SavedToken::ask(url)?;
    let client = token.client()?;
    // Validate the token with an empty upload, which changes nothing and needs the same rights as a
    // task.
    client.call(routes::PREPARE_UPLOAD.with(&BlobRefs { blobs: Vec::new() }))?;

    let path = token.save()?;
    let api = client.base();
    let mut out = Output::new(&serde_json::json!({ "api": api, "file": path.to_string_lossy() }));
    out.line(format!("saved the token for {api} in {}", path.display()));

    if session.has_testnet() || JoinedNode::find().is_some() {
        out.note(format_args!(
            "Your own node remains the default. To use the other one, set {}",
            CommandLine::default().variable("MESH30K_API", api)
        ));
    } else {
        out.hint("Try `mesh30k run -- hostname`. To log out, delete the file.");
    }
    Ok(out)
}

fn list(session: &Session, owner: &ApiClient) -> Result<Output> {
    let rows = owner.call(routes::TOKENS)?;
    let mut out = Output::new(&rows);

    let cells = rows.iter().map(|row| {
        let jobs = match row.jobs {
            None => "no".to_owned(),
            Some(JobRights {
                storage_bytes: None,
            }) => "yes".to_owned(),
            Some(JobRights {
                storage_bytes: Some(bytes),
            }) => format!("yes, {}", units::size(bytes)),
        };

        let CallSettings { purpose, prefer } = row.model_calls;
        let [spent, limit] = [row.spent_uftns, row.limit_uftns].map(|amount| amount.to_string());
        vec![
            session.token_label(row.name),
            spent,
            limit,
            jobs,
            or_dash(purpose),
            or_dash(prefer),
        ]
    });

    out.table(
        &["token", "spent", "limit", "jobs", "purpose", "prefer"],
        &[1, 2],
        cells.collect(),
    );
    Ok(out)
}

fn rotate(owner: &ApiClient, name: AgentName) -> Result<Output> {
    let answer = owner.call(routes::ROTATE_TOKEN.at(&name))?;
    let mut out = Output::new(&answer);
    out.hint(format_args!(
        "The old secret of {name} no longer works, and its tasks continue. The new one is shown \
         only once."
    ));
    out.line(answer.token);
    Ok(out)
}

/// Returns the name of the token that `name` means: that token, or else the one of that member.
fn existing_name(session: &Session, owner: &ApiClient, name: AgentName) -> Result<AgentName> {
    let is_token = owner
        .call(routes::TOKENS)?
        .iter()
        .any(|row| row.name == name);
    // If the name is neither a token nor a member, pass it on unchanged, so that the node reports
    // the error.
    Ok(if is_token {
        name
    } else {
        name_of_member(session, name).unwrap_or(name)
    })
}

fn renew(session: &Session, owner: &ApiClient, name: AgentName) -> Result<Output> {
    let name = existing_name(session, owner, name)?;
    let row = owner.call(routes::RENEW_TOKEN.at(&name))?;
    let left = Uftns(row.limit_uftns.0.saturating_sub(row.spent_uftns.0));
    let label = session.token_label(name);
    Ok(Output::new(&row).with_line(format!("{label} can now spend {left}")))
}

fn revoke(session: &Session, owner: &ApiClient, name: AgentName) -> Result<Output> {
    let name = existing_name(session, owner, name)?;
    let answer = owner.call(routes::REVOKE_TOKEN.at(&name))?;
    let mut out =
        Output::new(&answer).with_line(format!("{} is revoked", session.token_label(name)));
    match answer.cancelled_tasks {
        Some(0) => {}
        Some(tasks) => {
            out.line(format!("cancelled {}", count(tasks, "unfinished task")));
            out.hint(format_args!(
                "Only you can read the finished parts; see `mesh30k task list --person {name}`."
            ));
        }
        None => out.note("The node is starting. It will cancel the token's unfinished tasks."),
    }
    Ok(out)
}
