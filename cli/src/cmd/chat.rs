//! `mesh30k chat`: named conversations with models or stateful agents.

mod show;
mod talk;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::calls::AgentAddress;
use mesh30k_api::conversations::{ConversationRow, FactRequest, Partner, PartnersRequest};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_types::agent_name::AgentName;

use crate::exit::UsageError;
use crate::member_names::owners_of;
use crate::render::Output;
use crate::session::Session;

/// Without a subcommand, this reads messages from the terminal, or one message from a pipe.
#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k chat trip --model qwen3\n  \
    mesh30k chat trip --text \"What did we decide?\"\n  \
    mesh30k chat panel --model qwen3 --model gemma3\n  \
    mesh30k chat sums --agent tally")]
pub(crate) struct Chat {
    #[command(subcommand)]
    command: Option<Manage>,
    /// Name of the conversation. It is created if --model or --agent is given.
    #[arg(default_value = "default")]
    name: AgentName,
    #[command(flatten)]
    partners: Partners,
    /// Send this message and exit [default: all of stdin, or each line from a terminal]
    #[arg(long)]
    text: Option<String>,
    /// Limit on each answer [default: a quarter of the context]
    #[arg(long, value_name = "N")]
    max_tokens: Option<u32>,
}

#[derive(Subcommand)]
enum Manage {
    /// List conversations.
    #[command(after_help = "Example: mesh30k chat list")]
    List,
    /// Show a conversation's members, token budgets and pinned facts.
    #[command(after_help = "Example: mesh30k chat show trip")]
    Show { name: AgentName },
    /// Print a conversation's full transcript.
    #[command(after_help = "Example: mesh30k chat transcript trip")]
    Transcript { name: AgentName },
    /// Pin a fact, so that it is in every prompt.
    #[command(after_help = "Example: mesh30k chat pin trip \"The budget is 900 euros.\"")]
    Pin { name: AgentName, fact: String },
    /// Unpin a fact, given by its text or its number in `chat show`.
    #[command(after_help = "Example: mesh30k chat unpin trip 1")]
    Unpin { name: AgentName, fact: String },
    /// Hand a conversation over to other models or agents, or create it.
    #[command(after_help = "Examples:\n  \
        mesh30k chat move trip --model gemma3\n  \
        mesh30k chat move sums --agent tally --host laptop")]
    Move {
        name: AgentName,
        #[command(flatten)]
        partners: Partners,
    },
    /// Delete a conversation and its transcript.
    #[command(after_help = "Example: mesh30k chat remove trip")]
    Remove { name: AgentName },
}

#[derive(Args)]
struct Partners {
    /// Model that answers; repeat it to get an answer from each of several.
    #[arg(long)]
    model: Vec<String>,
    /// Attached agent that answers and keeps its own state, as NAME or NAME@OWNER.
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// Node of the agent, given by ID or member name [default: the node that answers first]
    #[arg(long, value_name = "NODE", requires = "agent")]
    host: Option<String>,
}

impl Chat {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?.as_owner()?;
        match self.command {
            Some(_)
                if self.text.is_some() || self.max_tokens.is_some() || self.partners.is_given() =>
            {
                Err(
                    UsageError("the options of `chat` cannot be combined with a subcommand".into())
                        .into(),
                )
            }
            Some(command) => command.run(session, &client),
            None => {
                let row = self.partners.apply(session, &client, self.name)?;
                talk::Talk {
                    session,
                    client: &client,
                    name: self.name,
                    max_tokens: self.max_tokens,
                }
                .run(&row, self.text)
            }
        }
    }
}

impl Manage {
    fn run(self, session: &Session, client: &ApiClient) -> Result<Output> {
        let row = match self {
            Self::List => return show::list(session, &client.call(routes::CONVERSATIONS)?),
            Self::Transcript { name } => {
                return Ok(show::transcript(session, &client.transcript(&name)?));
            }
            Self::Show { name } => client.call(routes::CONVERSATION.at(&name))?,
            Self::Pin { name, fact } => {
                client.call(routes::PIN_FACT.at(&name).with(&FactRequest { fact }))?
            }
            Self::Unpin { name, fact } => {
                let ConversationRow { facts, .. } = client.call(routes::CONVERSATION.at(&name))?;

                // The user may give a fact's number, as `chat show` prints it, instead of its text.
                let numbered = fact
                    .parse::<usize>()
                    .ok()
                    .and_then(|number| facts.get(number.checked_sub(1)?));
                let fact = numbered.cloned().unwrap_or(fact);
                client.call(routes::UNPIN_FACT.at(&name).with(&FactRequest { fact }))?
            }
            Self::Move { partners, .. } if !partners.is_given() => {
                return Err(
                    UsageError("name the new partners with --model or --agent".into()).into(),
                );
            }
            Self::Move { name, partners } => partners.apply(session, client, name)?,
            Self::Remove { name } => {
                let answer = client.call(routes::DELETE_CONVERSATION.at(&name))?;
                return Ok(Output::new(&answer).with_line(format!("{name} is deleted")));
            }
        };

        Ok(show::conversation(session, &row))
    }
}

impl Partners {
    const fn is_given(&self) -> bool {
        !self.model.is_empty() || self.agent.is_some()
    }

    /// Sets the partners if any are given, and returns the conversation.
    fn apply(
        self,
        session: &Session,
        client: &ApiClient,
        name: AgentName,
    ) -> Result<ConversationRow> {
        if !self.is_given() {
            return Ok(client.call(routes::CONVERSATION.at(&name))?);
        }

        let mut partners: Vec<_> = self
            .model
            .into_iter()
            .map(|name| Partner::Model { name })
            .collect();
        if let Some(text) = &self.agent {
            // The conversation keeps accounts, because a later member can take a name.
            let name = match text.split_once('@') {
                Some((name, owners)) => AgentAddress {
                    name: name.parse()?,
                    owners: Some(owners_of(session, owners)?),
                },
                None => text.parse()?,
            };
            partners.push(Partner::Agent {
                name,
                host: self.host.map(|text| session.node(&text)).transpose()?,
            });
        }

        Ok(client.call(
            routes::SET_PARTNERS
                .at(&name)
                .with(&PartnersRequest { partners }),
        )?)
    }
}
