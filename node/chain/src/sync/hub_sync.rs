//! Block sync through hubs: an ordinary node long-polls one hub instead of receiving gossip. This
//! is the I/O around [`HubPoller`].

use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::{HubPoller, POLL_TIMEOUT_MS, PollOutcome};
use mesh30k_consensus::finality::ObserverAction;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_p2p::{Control, RequestError};
use mesh30k_runtime::hubs::{Hub, HubState, Hubs};
use mesh30k_runtime::request::{Request, call};
use mesh30k_runtime::{clock, lanes, shared_tick};
use tokio::sync::watch;
use tokio::time::Interval;

use super::requests::Requests;
use crate::observer::ObserverDriver;
use crate::role::ValidatorSide;
use crate::transactions::submission::OVERDUE_MS;
use crate::wire::{BLOCKS_PER_ANSWER, Blocks, GetBlocks, NextBlocks, Pruned, SyncRequest};

/// Interval between checks for a due retry or probe.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a failed change of the subscription is tried again.
const SUBSCRIBE_RETRY: Duration = Duration::from_secs(1);

/// A hub and its answer, or the way in which the request failed.
type HubAnswer = (Hub, Result<Blocks, PollOutcome>);

/// An input from [`HubSync`] to the observer's loop.
pub(crate) enum HubEvent {
    Polled(Box<HubAnswer>),
    Probed(Box<HubAnswer>),
    /// Time has passed, or the hubs have changed.
    Check,
}

/// An observer's requests to its hubs. It is idle unless the node is ordinary.
pub(crate) struct HubSync {
    hubs: Hubs,
    changes: watch::Receiver<HubState>,
    poller: HubPoller,
    /// Holds at most one request.
    poll: Requests<HubAnswer>,
    probes: Requests<HubAnswer>,
    timer: Interval,
}

impl HubSync {
    pub(crate) fn new(hubs: Hubs) -> Self {
        Self {
            changes: hubs.changes(),
            hubs,
            poller: HubPoller::default(),
            poll: Requests::new(),
            probes: Requests::new(),
            timer: shared_tick::interval(CHECK_INTERVAL),
        }
    }

    /// Waits for the next event. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> HubEvent {
        let is_ordinary = self.hubs.is_ordinary();
        tokio::select! {
            Some(answer) = self.poll.next() => HubEvent::Polled(Box::new(answer)),
            Some(answer) = self.probes.next() => HubEvent::Probed(Box::new(answer)),
            _ = self.timer.tick(), if is_ordinary => HubEvent::Check,
            // The channel cannot close, because `self.hubs` is a sender.
            _ = self.changes.changed() => HubEvent::Check,
        }
    }

    /// Returns the connected hub that `choose` selects.
    fn choose(
        &mut self,
        choose: impl FnOnce(&mut HubPoller, &[NodeId]) -> Option<NodeId>,
    ) -> Option<Hub> {
        let hubs = self.hubs.connected();
        let nodes: Vec<NodeId> = hubs.iter().map(|hub| hub.node).collect();
        let chosen = choose(&mut self.poller, &nodes)?;
        hubs.into_iter().find(|hub| hub.node == chosen)
    }

    fn deprioritise(&self, hub: Option<NodeId>) {
        if let Some(hub) = hub {
            tracing::debug!(%hub, "deprioritising a hub that did not deliver the next block");
            self.hubs.deprioritise(hub);
        }
    }
}

impl ObserverDriver {
    /// Polls the first hub, unless a poll is open there.
    pub(crate) fn poll_hub(&mut self) {
        if self.observer.halted().is_some() {
            return;
        }
        let after = self.observer.tip().height;
        let Some(hub) = self
            .hub_sync
            .choose(|poller, hubs| poller.poll(clock::monotonic(), hubs, after))
        else {
            return;
        };
        // Dropping the set cancels the previous poll.
        self.hub_sync.poll = Requests::new();
        self.hub_sync.poll.start(
            (hub, Err(PollOutcome::Failed)),
            ask(self.control.clone(), hub, NextBlocks { after }),
        );
    }

    pub(crate) fn on_hub_event(&mut self, event: HubEvent) -> Vec<ObserverAction> {
        match event {
            HubEvent::Polled(answer) => {
                let outcome = self.on_hub_answer(*answer);
                let failed = self.hub_sync.poller.on_polled(
                    clock::monotonic(),
                    outcome,
                    self.observer.tip().height,
                );
                self.hub_sync.deprioritise(failed);
            }
            HubEvent::Probed(answer) => self.on_probed(*answer),
            HubEvent::Check => self.probe_hub(),
        }
        Vec::new()
    }

    /// Asks another hub for blocks if the last block is old or a transaction is overdue.
    fn probe_hub(&mut self) {
        let wall = TimeMs(clock::wall_ms());
        let tip = self.observer.tip().height;
        let age_ms = self.ledger.reader().block_age_ms();
        let is_overdue = || {
            self.ledger
                .transactions()
                .pool()
                .has_older(TimeMs(wall.0.saturating_sub(OVERDUE_MS)))
        };
        if self.observer.halted().is_some() || (age_ms < POLL_TIMEOUT_MS && !is_overdue()) {
            return;
        }

        if let Some(hub) = self
            .hub_sync
            .choose(|poller, hubs| poller.probe(clock::monotonic(), hubs, tip))
        {
            let request = GetBlocks::after(tip, BLOCKS_PER_ANSWER);
            self.hub_sync.probes.start(
                (hub, Err(PollOutcome::Failed)),
                ask(self.control.clone(), hub, request),
            );
        }
    }

    fn on_probed(&mut self, answer: HubAnswer) {
        let hub = answer.0.node;
        let next = self.observer.tip().height.next();
        let wall = TimeMs(clock::wall_ms());
        self.on_hub_answer(answer);
        if let Ok(Some(stored)) = self.ledger.reader().store().block(next) {
            let late = self
                .hub_sync
                .poller
                .on_overtaken(hub, wall.since_ms(stored.block.header.time));
            self.hub_sync.deprioritise(late);
        }
    }

    /// Applies the blocks in a hub's answer.
    fn on_hub_answer(&mut self, (hub, answer): HubAnswer) -> PollOutcome {
        match answer {
            Ok(blocks) => {
                let Some(last) = blocks.last().map(|(block, _)| block.header.height) else {
                    return PollOutcome::NoNews;
                };
                let actions = self.on_blocks(hub.node, blocks);
                self.drain_actions(actions);
                if self.observer.tip().height < last && !self.is_epoch_over {
                    // The blocks that a chain restart retained, and all later ones, are valid only
                    // with its proof.
                    self.fetch_validator_set_proof_from(hub.node, hub.peer);
                }
                PollOutcome::Blocks
            }
            Err(outcome) => outcome,
        }
    }
}

async fn ask(
    control: Control,
    hub: Hub,
    request: impl Request<SyncRequest, Answer = Result<Blocks, Pruned>>,
) -> HubAnswer {
    let answer = match call(&control, hub.peer, request).await {
        Ok(answer) => answer.map_err(|Pruned| PollOutcome::Failed),
        Err(RequestError::Busy) => Err(PollOutcome::Busy),
        Err(error) => {
            tracing::debug!(hub = %hub.node, %error, "block request to a hub failed");
            Err(PollOutcome::Failed)
        }
    };
    (hub, answer)
}

/// Leaves the block topic while this node is ordinary, or a validator of a private mesh, and rejoins
/// it otherwise. The node must be subscribed when this is called.
pub(crate) async fn follow_role(
    control: Control,
    hubs: Hubs,
    mut seat: watch::Receiver<Option<Arc<ValidatorSide>>>,
) {
    let mut changes = hubs.changes();
    let mut is_subscribed = true;
    loop {
        let needs_gossip = if control.is_membership_closed() {
            seat.borrow().is_none()
        } else {
            !hubs.is_ordinary()
        };
        if needs_gossip != is_subscribed {
            let topic = lanes::TOPIC_BLOCK;
            match if is_subscribed {
                control.unsubscribe(topic)
            } else {
                control.subscribe(topic).await
            } {
                Ok(()) => is_subscribed = !is_subscribed,
                Err(error) => {
                    tracing::debug!(%error, "cannot change the subscription to block gossip; retrying");
                    shared_tick::sleep(SUBSCRIBE_RETRY).await;
                }
            }
            continue;
        }

        let changed = tokio::select! {
            changed = changes.changed() => changed,
            changed = seat.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
