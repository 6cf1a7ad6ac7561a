//! Fetches the descriptions of agents from their hosts. They are too large for heartbeats and the
//! ledger.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::search::DescribedRow;
use mesh30k_ledger::types::NodeId;
use mesh30k_types::failure::Failure;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::directory::LISTED_MAX;
use super::link::{Link, LinkError};
use crate::calls::wire::{DESCRIBED_MAX, DescribeAgents};

/// Maximum number of concurrent searches. Each uses one of the request slots that model calls leave
/// free on a host's lane.
const SEARCHES_MAX: usize = 4;
/// A search sends no more requests after this time, which includes waiting for a permit.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Descriptions {
    link: Arc<Link>,
    searches: Semaphore,
}

impl Descriptions {
    pub(super) fn new(link: Arc<Link>) -> Self {
        Self {
            link,
            searches: Semaphore::new(SEARCHES_MAX),
        }
    }

    /// Fills in the descriptions of `rows`, and returns how many rows got no answer. Only the first
    /// [`LISTED_MAX`] hosts are asked.
    pub(super) async fn fill(&self, rows: &mut [DescribedRow]) -> usize {
        let total = rows.len();
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let Ok(Ok(_permit)) = timeout_at(deadline, self.searches.acquire()).await else {
            return total;
        };

        let mut by_host: BTreeMap<NodeId, Vec<&mut DescribedRow>> = BTreeMap::new();
        for row in rows {
            let host = row.listed.host;
            if by_host.len() < LISTED_MAX || by_host.contains_key(&host) {
                by_host.entry(host).or_default().push(row);
            }
        }

        let mut requests = Vec::new();
        for (host, hosted) in by_host {
            requests.push(self.ask_host(host, hosted, deadline));
        }
        let answered: usize = join_all(requests).await.into_iter().sum();
        total.saturating_sub(answered)
    }

    /// Returns the number of rows for which `host` has answered.
    async fn ask_host(
        &self,
        host: NodeId,
        mut rows: Vec<&mut DescribedRow>,
        deadline: Instant,
    ) -> usize {
        let mut answered = 0;
        for page in rows.chunks_mut(DESCRIBED_MAX) {
            if Instant::now() >= deadline {
                break;
            }
            if let Err(failure) = self.ask_page(host, page).await {
                tracing::debug!(
                    %host,
                    %failure,
                    "cannot fetch the descriptions of a host's agents"
                );
                break;
            }
            answered += page.len();
        }
        answered
    }

    async fn ask_page(&self, host: NodeId, page: &mut [&mut DescribedRow]) -> Result<(), Failure> {
        let agents = page.iter().map(|row| row.listed.agent).collect();
        let answers = self.link.send(host, DescribeAgents { agents }).await?;

        for (row, answer) in page.iter_mut().zip(answers) {
            let Some(answer) = answer.filter(|answer| Some(answer.name) == row.listed.name) else {
                continue;
            };

            let description = answer.description.as_deref().map(str::parse).transpose();
            let input_schema = answer.input_schema.as_deref().map(str::parse).transpose();
            row.description = description.map_err(|_| LinkError::malformed())?;
            row.input_schema = input_schema.map_err(|_| LinkError::malformed())?;
        }
        Ok(())
    }
}
