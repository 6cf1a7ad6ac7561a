//! `mesh30k gov info`: selects one table of the governance state.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};

use super::{carbon, lists, seats, voting};
use crate::exit::UsageError;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k gov info validators\n  \
    mesh30k gov info parameters voting_ms\n  \
    mesh30k gov info delegations carol")]
pub(crate) struct Info {
    /// What to show.
    topic: Topic,
    /// One parameter to explain, or the account whose delegations to list [default account: node]
    name: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Topic {
    /// The parameters and their meaning, or one in detail
    Parameters,
    /// The limits that no vote can change, and how much the ordinary track may still pay
    Constitution,
    /// The role holders and when their terms end
    Roles,
    /// The validators, their bonded stake and their terms, and the candidates
    Validators,
    /// The operator keys, and how many of them must sign
    Operators,
    /// An account's delegates and delegators
    Delegations,
    /// The modules, agents and skills that hosts must refuse
    Policy,
    /// The active climate emergencies and the signals for them
    Emergencies,
    /// The declarations that wait for the reviewers
    Declarations,
}

impl Info {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        match (self.topic, self.name.as_deref()) {
            (Topic::Parameters, name) => lists::parameters(
                session,
                name.map(|name| UsageError::parse("parameter", name))
                    .transpose()?,
            ),
            (Topic::Delegations, account) => {
                voting::delegations(session, account.unwrap_or(NODE_KEY))
            }
            (_, Some(extra)) => bail!(UsageError(format!(
                "this topic takes no name; remove `{extra}`"
            ))),
            (Topic::Constitution, None) => lists::constitution(session),
            (Topic::Roles, None) => lists::roles(session),
            (Topic::Validators, None) => seats::validators(session),
            (Topic::Operators, None) => seats::operators(session),
            (Topic::Policy, None) => lists::policy(session),
            (Topic::Emergencies, None) => carbon::emergencies(session),
            (Topic::Declarations, None) => carbon::declarations(session),
        }
    }
}
