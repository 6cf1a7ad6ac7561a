//! Fetches the scores that the operators of a private mesh share.
//!
//! Each member polls each operator. So a member that was off catches up, and no other node can send
//! it scores.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_tasks::{Services, blocking};
use mesh30k_types::failure::Failure;

use super::link::Link;
use crate::calls::wire::GetScores;
use crate::scores::Scores;

/// A shorter interval would add to the idle traffic of every member.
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
        loop {
            shared_tick::sleep(POLL_INTERVAL).await;
            if let Err(error) = self.poll().await {
                tracing::warn!(rate_limited = true, %error, "cannot update the shared scores");
            }
        }
    }

    async fn poll(&self) -> Result<(), Failure> {
        let mut operators = self.services.ledger.reader().operator_nodes()?;
        operators.retain(|operator| *operator != self.services.me());

        for sender in self.scores.senders() {
            if !operators.contains(&sender) {
                let scores = self.scores.clone();
                blocking(move || scores.forget(sender)).await?;
            }
        }

        let mut fetches = Vec::new();
        for operator in operators {
            fetches.push(self.fetch(operator));
        }
        join_all(fetches).await.into_iter().collect()
    }

    /// An operator that is away keeps its last scores in effect.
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
