//! Keeps the validator set up to date. Every member watches the others, and the current leader
//! submits the changes.
//!
//! A leader that is not an operator needs the approval of a second validator, which compares it
//! with its own plan.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::operation::{Operation, SeatValidators};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_membership_core::seating::{Candidate, SeatPlanner};
use mesh30k_p2p::Control;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use parking_lot::{Mutex, MutexGuard};

use super::server::can_vote;
use super::wire::{Approve, Check, Membership};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between requests for approval. It keeps them within the rate limit that they share with
/// the probes.
const APPROVAL_RETRY: Duration = Duration::from_secs(2);
/// A member that is more blocks behind than this is still syncing, and cannot become a validator.
const LAG_BLOCKS_MAX: u64 = 32;

/// The planner, which the seating loop updates and the server reads.
#[derive(Clone, Default)]
pub(super) struct SharedPlanner(Arc<Mutex<SeatPlanner>>);

impl SharedPlanner {
    pub(super) fn lock(&self) -> MutexGuard<'_, SeatPlanner> {
        self.0.lock()
    }
}

/// Returns all members. A member counts as online if it is this node or is connected to it.
pub fn candidates(ledger: &LedgerHandle, control: &Control) -> Result<Vec<Candidate>, StateError> {
    let (members, validators) = ledger.reader().read(|state| {
        Ok::<_, StateError>((query::members(state)?, query::validator_set(state)?))
    })?;
    let operators = ledger.reader().read(query::operators)?;
    let roster = ledger.reader().roster();
    let me = control.local_peer_id();

    let candidates = members.iter().map(|member| Candidate {
        node: member.node,
        // A member that was restored from a backup no longer has the key of its seat.
        is_validator: validators
            .get(member.node)
            .is_some_and(|seat| seat.key == member.validator_key),
        is_operator: operators.keys.contains(&member.account_key),
        is_online: roster
            .peer_of(member.node)
            .is_some_and(|peer| peer == me || control.is_connected(&peer)),
        is_reachable: roster.is_reachable(member.node),
        is_leaving: member.is_leaving,
        is_temporary: member.is_temporary,
    });
    Ok(candidates.collect())
}

/// Runs until the future is dropped.
pub(super) async fn run(ledger: &LedgerHandle, control: &Control, planner: &SharedPlanner) {
    let unfit = BTreeSet::new();
    let mut seating = Seating {
        ledger,
        control,
        planner,
        unfit,
        probed_at: clock::monotonic(),
    };
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        if let Err(error) = seating.step().await {
            tracing::error!(%error, "cannot read the members from the ledger");
        }
    }
}

struct Seating<'a> {
    ledger: &'a LedgerHandle,
    control: &'a Control,
    planner: &'a SharedPlanner,
    /// Members that were connected at the last probe, but could not have voted.
    unfit: BTreeSet<NodeId>,
    probed_at: TimeMs,
}

impl Seating<'_> {
    async fn step(&mut self) -> Result<(), StateError> {
        let me = self
            .ledger
            .reader()
            .roster()
            .node_of(&self.control.local_peer_id());
        let plan = self.plan()?;
        let current = self.ledger.reader().read(query::validator_set)?;
        if me.is_none_or(|me| current.get(me).is_none())
            || self.ledger.health().chain_status().leader.is_none()
        {
            self.unfit.clear();
            return Ok(());
        }

        if plan.is_none()
            && self.unfit.is_empty()
            && clock::monotonic().since_ms(self.probed_at) < self.ledger.survey_interval_ms()
        {
            return Ok(());
        }

        // A set whose members cannot vote would stop the ledger, so probe before every change.
        let probed = self.probe().await?;
        let plan = self
            .plan()?
            .filter(|plan| plan.iter().all(|node| probed.contains(node)));
        let Some(validators) = plan else {
            return Ok(());
        };

        if self.ledger.health().chain_status().leader != me {
            return Ok(());
        }

        // An operator or the only validator changes the set alone. Any other leader needs a second
        // validator's approval.
        let others: Vec<NodeId> = current
            .0
            .iter()
            .map(|seat| seat.node)
            .filter(|node| Some(*node) != me)
            .collect();
        if others.is_empty()
            || self
                .ledger
                .reader()
                .is_operator(&self.control.local_peer_id())?
        {
            self.submit(SeatValidators {
                validators,
                approval: None,
            })
            .await;
        } else {
            self.submit_approved(validators, others).await;
        }
        Ok(())
    }

    /// Submits the change with the approval of one of the `others`. It tries each in turn, so that
    /// one validator cannot block the change with an invalid approval.
    async fn submit_approved(&self, validators: Vec<NodeId>, others: Vec<NodeId>) {
        let request = Approve {
            validators: validators.clone(),
        };
        for node in others {
            let peer = self
                .ledger
                .reader()
                .roster()
                .peer_of(node)
                .filter(|peer| self.control.is_connected(peer));
            let Some(peer) = peer else { continue };
            if let Ok(approval) = call(self.control, peer, request.clone())
                .await
                .inspect_err(|error| tracing::debug!(%node, %error, "validator gave no approval"))
                && self
                    .submit(SeatValidators {
                        validators: validators.clone(),
                        approval: Some(approval),
                    })
                    .await
            {
                return;
            }
        }

        tracing::info!(
            rate_limited = true,
            ?validators,
            "waiting for another validator to approve the change"
        );
        shared_tick::sleep(APPROVAL_RETRY).await;
    }

    fn plan(&self) -> Result<Option<Vec<NodeId>>, StateError> {
        let mut members = candidates(self.ledger, self.control)?;
        let now = TimeMs(clock::wall_ms());
        for member in &mut members {
            member.is_online &= !self.unfit.contains(&member.node);
        }
        let mut planner = self.planner.lock();
        planner.observe(now, &members);
        Ok(planner.plan(now))
    }

    /// Asks the connected members whether they can vote, and returns those that it asked.
    async fn probe(&mut self) -> Result<Vec<NodeId>, StateError> {
        let online = candidates(self.ledger, self.control)?
            .into_iter()
            .filter(|member| member.is_online && !member.is_temporary);
        let nodes: Vec<NodeId> = online.map(|member| member.node).collect();
        let fit = join_all(nodes.iter().map(|node| self.is_fit(*node))).await;
        self.unfit = nodes
            .iter()
            .zip(fit)
            .filter(|(_, is_fit)| !is_fit)
            .map(|(node, _)| *node)
            .collect();
        self.probed_at = clock::monotonic();
        Ok(nodes)
    }

    async fn is_fit(&self, node: NodeId) -> bool {
        let Some(peer) = self.ledger.reader().roster().peer_of(node) else {
            return false;
        };
        if peer == self.control.local_peer_id() {
            return can_vote(self.ledger);
        }
        let needed = self
            .ledger
            .reader()
            .tip()
            .height
            .0
            .saturating_sub(LAG_BLOCKS_MAX);
        let answer = call(self.control, peer, Check).await;
        let own = self.ledger.trust().branch().id();
        matches!(answer, Ok(Membership::Member { height, can_vote: true, branch }) if height.0 >= needed && branch == own)
    }

    /// Returns whether the ledger has accepted the change.
    async fn submit(&self, seating: SeatValidators) -> bool {
        tracing::info!(validators = ?seating.validators, "changing the validators");
        match self
            .ledger
            .wallet()
            .execute(Operation::SeatValidators(seating), |_| {})
            .await
        {
            Ok(executed) => match executed.outcome.rejection() {
                Some(rejection) => {
                    tracing::warn!(%rejection, "the ledger rejected the change of validators")
                }
                None => return true,
            },
            Err(error) => tracing::warn!(%error, "cannot change the validators; will retry"),
        }
        false
    }
}
