//! `mesh30k agent pool`: an operator lists the members whose agents share a short name.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use clap::Args;
use mesh30k_agents_core::names::{OperatorPool, POOL_MEMBERS_MAX};
use mesh30k_ledger::operation::{Operation, Publish, Unlist};
use mesh30k_models_core::calls::agent_name_of;

use crate::exit::{RefusedError, UsageError};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Arguments of `mesh30k agent pool`.
#[derive(Args)]
pub(crate) struct Pool {
    /// The name, and the members that answer to it. The list replaces your earlier one.
    #[arg(value_name = "NAME@MEMBER,MEMBER")]
    pool: String,
    /// Remove your list for NAME.
    #[arg(long)]
    remove: bool,
}

impl Pool {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        if self.remove {
            let item = OperatorPool::item(agent_name_of(&self.pool)?);
            let listing = item.listing_id(&session.sender(NODE_KEY)?.0);
            return session.execute(NODE_KEY, Operation::Unlist(Unlist { listing }));
        }

        let Some((id, members)) = self.pool.rsplit_once('@') else {
            bail!(UsageError(format!(
                "list the members after the name, as in {}@ben,cyd",
                self.pool
            )));
        };
        let name = agent_name_of(id)?;
        let nodes = members.split(',').map(|member| session.node(member));
        let nodes: BTreeSet<_> = nodes.collect::<Result<_>>()?;
        ensure!(
            nodes.len() <= POOL_MEMBERS_MAX,
            UsageError(format!(
                "the pool has {} members, but the limit is {POOL_MEMBERS_MAX}",
                nodes.len()
            ))
        );

        let is_operator = session
            .members()
            .iter()
            .any(|it| it.is_self && it.is_operator);
        ensure!(
            is_operator,
            RefusedError(format!(
                "only an operator of a private mesh can pool a name for everybody; write {} in \
                 your own calls instead",
                self.pool
            ))
        );

        let publish = Publish {
            item: OperatorPool::item(name),
            terms: OperatorPool(nodes).terms(name),
            parents: Vec::new(),
        };
        let Some(row) = session.submit(NODE_KEY, Operation::Publish(publish))? else {
            return Ok(Output::empty());
        };
        Ok(Output::new(&row).with_line(format!("{id} now stands for {}", self.pool)))
    }
}
