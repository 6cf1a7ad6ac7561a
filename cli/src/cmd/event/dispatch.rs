//! `mesh30k event dispatch`: runs a task on the node of the best matching agent.

use anyhow::Result;
use clap::Args;
use mesh30k_client::operations;

use crate::cmd::mesh::agents::AgentFilter;
use crate::cmd::task::request::Request;
use crate::cmd::task::run::{like_program, run};
use crate::output::{note, percent};
use crate::session::Session;

/// Arguments of `mesh30k event dispatch`.
#[derive(Args)]
pub(crate) struct Dispatch {
    #[command(flatten)]
    wanted: AgentFilter,
    #[command(flatten)]
    task: Box<Request>,
}

impl Dispatch {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let mut task = self.task.prepare(session)?;
        let best = operations::delegate(&task.client, &self.wanted.order(), &mut task.spec)?;
        note(format_args!(
            "best agent: {} of class {} on node {}, score {}, impedance {} ms, reliability {}",
            best.agent,
            best.class,
            best.host,
            best.score,
            best.z_us / 1_000,
            percent(best.reliability_ppm)
        ));
        let extra = [("best".to_owned(), serde_json::to_value(best)?)].into_iter().collect();
        like_program(|| run(session, task, extra))
    }
}
