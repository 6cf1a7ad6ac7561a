//! Lets a node without a model of its own use those of a test network's operators.
//!
//! The ledger says who the operators are, and which account owns a host. The fallback is
//! implemented in the CLI, which can tell the user who will read the question. The CLI names the
//! operators' accounts in the request. The gateway itself never sends a prompt to an account that
//! the client has not named.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use mesh30k_api::models::{ModelRow, agent_name_of};
use mesh30k_api::routes;
use mesh30k_client::ClientError;
use mesh30k_client::operators::operator_accounts;
use mesh30k_ledger::types::{ChainId, Skill};
use mesh30k_types::agent_name::AgentName;

use super::Pool;
use crate::exit::UsageError;
use crate::output::note;

/// Maximum number of servers that an error suggests.
const SUGGESTED_MAX: usize = 3;

impl Pool {
    /// Returns the operators' servers that may answer for the model `name`, or for any model.
    pub(crate) fn operators_servers(
        &self,
        name: Option<AgentName>,
    ) -> Result<Vec<&ModelRow>, ClientError> {
        let is_test_network = !self.status.kind.is_membership_closed()
            && ChainId::new(&self.status.chain).is_ok_and(|chain| chain.is_test_network());
        let mut servers = self.servers_named(name);
        let is_served_here = servers.iter().any(|row| Some(row.host) == self.status.node);
        if !is_test_network || is_served_here {
            return Ok(Vec::new());
        }

        let operators = operator_accounts(&self.client)?;
        servers.retain(|row| operators.contains(&row.owner));
        if servers.is_empty() {
            return Ok(servers);
        }

        // A question for the user's own model must not leave the machine while that model is down.
        let own = self.own_models()?;
        if own.iter().any(|own| name.is_none_or(|name| name == *own)) {
            servers.clear();
        }
        Ok(servers)
    }

    /// Returns the names of this node's agents that may be models, even if they do not work now.
    pub(crate) fn own_models(&self) -> Result<Vec<AgentName>, ClientError> {
        let attached = self.client.call(routes::AGENTS)?;
        let models = attached.iter().filter(|row| row.skill == Skill::Infer);
        let mut names: Vec<AgentName> = models.map(|row| row.name).collect();

        // The skill of a saved agent is unknown until it has started.
        for saved in self.client.call(routes::SAVED_AGENTS)? {
            if attached.iter().all(|row| row.name != saved.name) {
                names.push(saved.name);
            }
        }
        Ok(names)
    }

    /// Advises how to ask other accounts' servers of the model `name`, or of any model. Returns
    /// `None` if there are none.
    pub(crate) fn advice_on_others(&self, name: Option<AgentName>) -> Option<String> {
        // Unlike a model's own name, that of its agent is safe to paste into a shell.
        let options: Vec<String> = self
            .servers_named(name)
            .iter()
            .take(SUGGESTED_MAX)
            .map(|row| format!("--model {}@{}", row.name, row.owner))
            .collect();
        (!options.is_empty()).then(|| {
            format!(
                "to let another account read and answer your question, use {}",
                options.join(" or ")
            )
        })
    }

    /// Adds the operators' accounts to a virtual model that names none, if their models may answer.
    pub(super) fn with_operators(&self, model: &str) -> Result<String> {
        if model.contains('@') {
            return Ok(model.to_owned());
        }
        let servers = self.operators_servers(None)?;
        if servers.is_empty() {
            return Ok(model.to_owned());
        }

        self.note_readers(&servers);
        let accounts: BTreeSet<String> = servers.iter().map(|row| row.owner.to_string()).collect();
        Ok(format!("{model}@{}", Vec::from_iter(accounts).join(",")))
    }

    /// Returns the address of an operator's server of a model that this node does not serve.
    pub(super) fn of_operator(&self, model: &str) -> Result<String> {
        let name = agent_name_of(model)
            .map_err(|_| UsageError(format!("`{model}` is not the name of a model")))?;
        if let Some(row) = self.operators_servers(Some(name))?.into_iter().next() {
            self.note_readers(&[row]);
            return Ok(format!("{}@{}", row.model.id, row.owner));
        }

        let advice = self.advice_on_others(Some(name));
        bail!(UsageError(format!(
            "this node does not serve {model}; {}",
            advice.as_deref().unwrap_or("see `mesh30k model list`")
        )))
    }

    fn servers_named(&self, name: Option<AgentName>) -> Vec<&ModelRow> {
        self.servers
            .iter()
            .filter(|row| name.is_none_or(|name| name == row.name))
            .collect()
    }

    fn note_readers(&self, servers: &[&ModelRow]) {
        let readers: BTreeSet<String> = servers
            .iter()
            .map(|row| format!("node {} ({})", row.host, row.owner))
            .collect();
        note(format_args!(
            "Your question goes to the operators of {}, who can read it: {}.",
            self.status.chain,
            Vec::from_iter(readers).join(", ")
        ));
    }
}
