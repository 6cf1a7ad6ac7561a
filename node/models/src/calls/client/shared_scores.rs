//! Fetches the scores that the operators of a private mesh share.
//!
//! Each member keeps one long poll open to each operator. So a member that was off catches up, and
//! no other node can send it scores.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks::{Services, blocking};
use mesh30k_types::failure::Failure;

use super::link::Link;
use crate::calls::wire::GetScores;
use crate::scores::Scores;

/// Interval at which the operators are looked up, and a poll that has ended is started again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

struct Follower {
    services: Arc<Services>,
    link: Arc<Link>,
    scores: Scores,
}

/// Follows the operators' scores until the node shuts down.
pub(super) fn follow(services: Arc<Services>, link: Arc<Link>, scores: Scores) {
    let follower = Follower {
        services,
        link,
        scores,
    };
    spawn_restarted("shared-scores", follower, |follower| {
        Box::pin(async move {
            let shutdown = &follower.services.shutdown;
            shutdown.run_until_cancelled(follower.run()).await;
        })
    });
}

impl Follower {
    async fn run(&self) {
        let mut ticks = shared_tick::interval(POLL_INTERVAL);
        let mut polls = FuturesUnordered::new();
        let mut polled = BTreeSet::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let operators = self.refresh_operators().await.inspect_err(warn);
                    for operator in operators.unwrap_or_default() {
                        if polled.insert(operator) {
                            polls.push(self.poll(operator));
                        }
                    }
                }
                Some(operator) = polls.next() => {
                    polled.remove(&operator);
                }
            }
        }
    }

    /// Returns the other operators, and forgets the scores of former ones.
    async fn refresh_operators(&self) -> Result<Vec<NodeId>, Failure> {
        let mut operators = self.services.ledger.reader().operator_nodes()?;
        operators.retain(|operator| *operator != self.services.me());

        for sender in self.scores.senders() {
            if !operators.contains(&sender) {
                let scores = self.scores.clone();
                blocking(move || scores.forget(sender)).await?;
            }
        }

        Ok(operators)
    }

    /// Returns `operator` when its poll has ended.
    async fn poll(&self, operator: NodeId) -> NodeId {
        if let Err(error) = self.fetch(operator).await {
            warn(&error);
        }
        operator
    }

    /// Long-polls `operator` for new scores. While the operator is disconnected, its last scores
    /// stay in effect.
    async fn fetch(&self, operator: NodeId) -> Result<(), Failure> {
        let peer = self.services.ledger.reader().roster().peer_of(operator);
        if !peer.is_some_and(|peer| self.services.control.is_connected(&peer)) {
            return Ok(());
        }

        let known = self.scores.received_hash(operator);
        match Box::pin(self.link.send(operator, GetScores { known })).await {
            Ok(Some(json)) => {
                let scores = self.scores.clone();
                let received = blocking(move || scores.receive(operator, &json)).await;
                received.map_err(|failure| failure.context(format!("node {operator}")))
            }
            Ok(None) => Ok(()),
            Err(error) => {
                tracing::debug!(node = %operator, ?error, "an operator did not send its scores");
                Ok(())
            }
        }
    }
}

fn warn(error: &Failure) {
    tracing::warn!(rate_limited = true, %error, "cannot update the shared scores");
}
