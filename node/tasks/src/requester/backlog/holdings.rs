//! Tells this host's queue what people hold on the other members, so that fair shares count the
//! whole pool.
//!
//! The queue asks only while it must choose between long jobs. A member that does not answer counts
//! as idle.

use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::shared_tick;
use mesh30k_tasks_core::host::queue::{HOLDINGS_MAX, Holding};
use mesh30k_tasks_wire::HoldingsRequest;

use crate::requester::context::Context;

const CHECK_EVERY: Duration = Duration::from_secs(5);

impl Context {
    /// Keeps the queue's view of the other members up to date, until the node stops.
    pub(crate) async fn follow_holdings(&self) {
        let services = &self.services;
        let pool = services.sandbox.pool();
        let mut asked = None;
        let mut timer = shared_tick::interval(CHECK_EVERY);
        while services
            .shutdown
            .run_until_cancelled(timer.tick())
            .await
            .is_some()
        {
            let Some(interval_ms) = pool.holdings_interval_ms() else {
                if asked.take().is_some() {
                    pool.set_elsewhere(&[]);
                }
                continue;
            };
            if asked.is_some_and(|asked| monotonic().since_ms(asked) < interval_ms) {
                continue;
            }

            asked = Some(monotonic());
            match services.ledger.reader().read(query::members) {
                Ok(members) => {
                    let others = members
                        .iter()
                        .map(|member| member.node)
                        .filter(|node| *node != services.me());
                    let requests: Vec<_> = others.map(|node| self.holdings_of(node)).collect();
                    let holdings: Vec<_> = join_all(requests)
                        .await
                        .into_iter()
                        .flatten()
                        .flatten()
                        .collect();
                    pool.set_elsewhere(&holdings);
                }
                Err(error) => {
                    tracing::warn!(rate_limited = true, %error, "cannot list the members for fair shares")
                }
            }
        }
    }

    async fn holdings_of(&self, node: NodeId) -> Option<Vec<Holding>> {
        let services = &self.services;
        services
            .ledger
            .reader()
            .roster()
            .peer_of(node)
            .filter(|peer| services.control.is_connected(peer))?;
        match self.call(node, HoldingsRequest).await {
            Ok(holdings) if holdings.len() <= HOLDINGS_MAX => Some(holdings),
            other => {
                tracing::debug!(%node, error = ?other.err(), "a member did not report its holdings");
                None
            }
        }
    }
}
