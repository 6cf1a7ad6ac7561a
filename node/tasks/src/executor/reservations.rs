//! Queues reservations in the pool of their kind of work, for other nodes and for this node itself.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::{NodeId, Purpose};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::shared_tick;
use mesh30k_sandbox::{Pool, Reserved};
use mesh30k_tasks_core::host::queue::{Claim, GivingWay, Ticket};
use mesh30k_tasks_core::host::reservations::{LONG_POLL_MS, Reservations};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_wire::{OfferFor, Reservation, ReservationId};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use parking_lot::MutexGuard;
use tokio::time::timeout;

use super::Executor;
use super::calls::call_claim;

/// Maximum number of reservations of all nodes. Their polls take at most half of the concurrent
/// requests.
const TOTAL_MAX: usize = crate::handle::REQUESTS_MAX / 2;
const PRIVATE_TOTAL_MAX: usize = crate::handle::PRIVATE_REQUESTS_MAX / 2;
/// Interval at which an open poll checks for a drain or a freeze.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Keeps a reservation for the run that has named it, and removes it when dropped.
pub(crate) struct Claimed<'a> {
    executor: &'a Executor,
    requester: NodeId,
    id: ReservationId,
}

impl Executor {
    /// Creates or renews a reservation, and waits up to [`LONG_POLL_MS`] for its turn. Returns
    /// whether it is granted.
    ///
    /// A refusal also removes the reservation. It is `Declined` if this host can never run such
    /// work.
    pub(crate) async fn reserve(
        &self,
        requester: NodeId,
        reservation: &Reservation,
    ) -> Result<bool, Failure> {
        let granted = tokio::select! {
            biased;
            refusal = self.wait_until_closed(&reservation.program) => Err(refusal),
            granted = self.wait_for_turn(requester, reservation) => granted,
        };
        granted.inspect_err(|_| self.release(requester, reservation.id))
    }

    /// Removes a reservation, unless a run has claimed it.
    pub(crate) fn release(&self, requester: NodeId, id: ReservationId) {
        self.reservations().release(requester, id, monotonic());
    }

    /// Keeps the reservation that a run names from expiring. The guard removes the reservation when
    /// it is dropped, even one that arrived after the run's order.
    pub(crate) fn claim(
        &self,
        requester: NodeId,
        id: Option<ReservationId>,
    ) -> Option<Claimed<'_>> {
        let id = id?;
        self.reservations().claim(requester, id);
        Some(Claimed {
            executor: self,
            requester,
            id,
        })
    }

    /// Applies the timeouts of reservations and grants.
    pub(crate) fn sweep_reservations(&self) {
        self.reservations().sweep(monotonic());
        self.services.sandbox.pool().admit_due();
    }

    /// Returns the place in the queue that a run takes over.
    pub(super) fn reserved_ticket(
        &self,
        requester: NodeId,
        id: Option<ReservationId>,
    ) -> Option<Ticket> {
        self.reservations()
            .claim(requester, id?)
            .map(Reserved::ticket)
    }

    /// Returns the person whose fair share is charged for work. On a public network, another node's
    /// token names are ignored, because it could invent them. The result must never grant access;
    /// see [`Person::accountable`].
    pub(super) fn shareholder(&self, node: NodeId, token: Option<AgentName>) -> Person {
        let is_trusted = self.services.kind().trusts_reports() || node == self.services.me();
        Person {
            node,
            token: token.filter(|_| is_trusted),
        }
        .accountable()
    }

    /// Returns how many parts of `person` could start by displacing other jobs.
    pub(crate) fn displaceable_slots(
        &self,
        person: Person,
        program: &OfferFor,
        purpose: Purpose,
    ) -> Result<u32, Failure> {
        let sandbox = &self.services.sandbox;
        let is_foreign = self.is_foreign(person);
        let ((pool, needs), gpu_share_bytes) = match program {
            OfferFor::Native(wanted) => {
                let needs = self.needs(&wanted.resources, is_foreign)?;
                ((sandbox.pool(), needs), wanted.resources.gpu_memory_bytes)
            }
            // As in the rest of an offer, only the cores of a WASI job count.
            OfferFor::Wasm(_) => (sandbox.pool_and_needs(0, is_foreign), None),
            OfferFor::Agent(_) => return Ok(0),
        };

        let priority = if matches!(program, OfferFor::Wasm(_)) && !is_foreign {
            Self::own_wasi_priority(purpose)
        } else {
            self.priority_of_node(person.node, purpose)?
        };
        Ok(pool.displaceable_slots(Claim {
            person,
            priority,
            needs,
            gpu_share_bytes,
            is_foreign,
            giving_way: GivingWay::Never,
        }))
    }

    fn priority_of_node(
        &self,
        requester: NodeId,
        purpose: Purpose,
    ) -> Result<SchedulingPriority, Failure> {
        let node = self.services.node(requester);
        let node = node.ok_or_else(|| Failure::unavailable("the requester is not registered"))?;
        self.priority(&node.account, purpose)
    }

    async fn wait_for_turn(
        &self,
        requester: NodeId,
        reservation: &Reservation,
    ) -> Result<bool, Failure> {
        let (pool, claim) = self.pool_and_claim(requester, reservation).await?;
        let total_max = match (
            requester == self.services.me(),
            self.services.kind().is_membership_closed(),
        ) {
            (true, _) => usize::MAX,
            (false, true) => PRIVATE_TOTAL_MAX,
            (false, false) => TOTAL_MAX,
        };
        let key = (requester, reservation.id);
        let granted = self
            .reservations()
            .poll(key, total_max, monotonic(), || pool.reserve(claim))?
            .granted();
        Ok(timeout(Duration::from_millis(LONG_POLL_MS), granted).await == Ok(true))
    }

    /// Applies the admission checks of a run to its reservation, and returns the pool and the claim
    /// that the run will use.
    async fn pool_and_claim(
        &self,
        requester: NodeId,
        wanted: &Reservation,
    ) -> Result<(Arc<Pool>, Claim), Failure> {
        let services = &self.services;
        let person = self.shareholder(requester, wanted.token);
        let is_foreign = self.is_foreign(Person {
            node: requester,
            token: wanted.token,
        });

        let account_priority = || self.priority_of_node(requester, wanted.purpose);
        let claim = |priority, needs| Claim {
            person,
            priority,
            needs,
            gpu_share_bytes: None,
            is_foreign,
            giving_way: GivingWay::Never,
        };

        match &wanted.program {
            OfferFor::Native(requirements) => {
                self.native_offer(
                    requirements,
                    Person {
                        node: requester,
                        token: wanted.token,
                    },
                )
                .await?;
                let needs = self.needs(&requirements.resources, is_foreign)?;
                let priority = account_priority()?;
                let gpu_share_bytes = requirements.resources.gpu_memory_bytes;
                Ok((
                    Arc::clone(services.sandbox.pool()),
                    Claim {
                        gpu_share_bytes,
                        ..claim(priority, needs)
                    },
                ))
            }
            OfferFor::Wasm(module) => {
                self.kill_switch.check_module(module.hash)?;
                let (pool, needs) = services
                    .sandbox
                    .pool_and_needs(wanted.memory_bytes, is_foreign);
                let priority = if is_foreign {
                    account_priority()?
                } else {
                    Self::own_wasi_priority(wanted.purpose)
                };
                Ok((Arc::clone(pool), claim(priority, needs)))
            }
            OfferFor::Agent(agent) => Ok((
                self.agent_pool(*agent)?,
                call_claim(person, account_priority()?),
            )),
        }
    }

    /// Waits until this host takes no new work of this kind, and returns the reason.
    async fn wait_until_closed(&self, program: &OfferFor) -> Failure {
        loop {
            if let Err(refusal) = self.check_open(program) {
                return refusal;
            }
            if self
                .services
                .shutdown
                .run_until_cancelled(shared_tick::sleep(CHECK_EVERY))
                .await
                .is_none()
            {
                return Failure::unavailable("the host is shutting down");
            }
        }
    }

    fn check_open(&self, program: &OfferFor) -> Result<(), Failure> {
        self.check_not_draining()?;
        match program {
            OfferFor::Agent(agent) => {
                self.kill_switch.check_agent(*agent)?;
                self.check_takes_calls(*agent)
            }
            OfferFor::Native(_) | OfferFor::Wasm(_) => self.kill_switch.check_node_thawed(),
        }
    }

    fn reservations(&self) -> MutexGuard<'_, Reservations<Reserved>> {
        self.reservations.lock()
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        self.executor
            .reservations()
            .remove(self.requester, self.id, monotonic());
    }
}
