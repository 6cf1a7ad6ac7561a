//! Admission control: the checks of an order that need the ledger or the machine. The table of runs
//! has its own limits.

use mesh30k_agents::kill_switch::before_start;
use mesh30k_agents_core::INPUT_BYTES_MAX;
use mesh30k_api::resources::OfferState;
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, SpanMs, Uftns};
use mesh30k_p2p::PeerId;
use mesh30k_runtime::access;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::order::{AgentCall, INLINE_BYTES_MAX, RunId, Work};
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_tasks_core::run::{Admitted, Billing, Terms};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_wire::{EDITED_BYTES_MAX, INLINE_INPUTS_MAX, OrderPayment, RunOrder};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::CallerKind;
use mesh30k_types::failure::Failure;
use tokio::time::{Instant, timeout_at};

use super::payment::PaymentTerms;
use super::{Host, LEDGER_WAIT};
use crate::executor::{Access, AgentAccess, Origin};
use crate::services::now;

/// An order that has passed admission.
pub(super) struct AcceptedOrder {
    pub(super) order: RunOrder,
    pub(super) admission: Admission,
}

/// Whom an order runs for, and who pays.
#[derive(Clone, Copy)]
pub(super) struct Admission {
    pub(super) origin: Origin,
    /// The account that pays, or the requester's if the run is free.
    pub(super) payer: AccountId,
    /// `None` for a free run.
    pub(super) payment: Option<PaymentTerms>,
    is_own: bool,
}

impl Admission {
    /// Returns the admission of this node's own order, which its requester side has already
    /// checked.
    pub(super) const fn own(origin: Origin, payer: AccountId) -> Self {
        Self {
            origin,
            payer,
            payment: None,
            is_own: true,
        }
    }
}

impl AcceptedOrder {
    pub(super) fn admitted(order: RunOrder, admission: Admission) -> Admitted<Box<Self>> {
        let billing = match admission.payment {
            Some(payment) => payment.billing(),
            None if admission.is_own => Billing::Own,
            None => Billing::Free,
        };
        let argument_bytes = order
            .work
            .argument_bytes()
            .saturating_add(order.inline_bytes());
        let terms = Terms {
            billing,
            token: order.token,
            argument_bytes,
            is_held: order.is_held,
        };
        Admitted {
            order: Box::new(Self { order, admission }),
            terms,
        }
    }
}

impl Host {
    /// Checks another node's order. If the run exists, only its new price limit matters.
    pub(super) async fn admit(
        &self,
        peer: PeerId,
        from: &NodeRecord,
        id: RunId,
        order: &RunOrder,
    ) -> Result<Admission, Failure> {
        // Each order of a batch counts as one request towards the peer's rate limit.
        drop(
            self.services
                .control
                .admit(peer, &access::TASK.quota)
                .map_err(|error| Failure::busy(error.to_string()))?,
        );

        let is_new = self.table.lock().machine.find(from.id, id).is_none();
        if is_new {
            order.chain.check_depth()?;
            self.executor
                .job_table
                .check((from.id, id), order.chain.is_nested())?;
            self.check_enabled()?;
        }
        self.check_order(from, id, order, is_new)?;

        let origin = |payer, purpose, reservation| {
            let foreign = Origin::foreign(self.executor.priority(&payer, purpose)?);
            Ok::<_, Failure>(Origin {
                token: order.token,
                reservation,
                is_held: order.is_held,
                giving_way: order.giving_way(),
                ..foreign
            })
        };

        // An order without a payment asks for free work.
        let Some(payment) = &order.payment else {
            self.check_right(from, order, from.account)?;
            self.check_free(from, order).await?;
            let origin = origin(from.account, order.purpose, order.reservation)?;
            return Ok(Admission {
                origin,
                payer: from.account,
                payment: None,
                is_own: false,
            });
        };

        let payer = payment
            .mandate
            .as_ref()
            .map_or(from.account, |it| it.terms.payer);
        // An existing run keeps the rate of its first order.
        let rate = if is_new {
            let rate = self.check_paid(from.account, order, payment)?;
            self.check_funds(from.account, id.task, payment).await?;
            self.check_right(from, order, payer)?;
            rate
        } else {
            payment.rate
        };

        let is_job = matches!(order.work, Work::Job(_));
        let payment = PaymentTerms {
            limit: payment.limit,
            rate,
            account: from.account,
            is_job,
        };
        Ok(Admission {
            origin: origin(payer, order.purpose, None)?,
            payer,
            payment: Some(payment),
            is_own: false,
        })
    }

    /// Checks what must hold for paid and free orders alike.
    fn check_order(
        &self,
        from: &NodeRecord,
        id: RunId,
        order: &RunOrder,
        is_new: bool,
    ) -> Result<(), Failure> {
        let services = &self.services;
        let work = &order.work;
        let agent = order
            .agent
            .ok_or_else(|| Failure::declined("the order names no agent"))?;

        let roster = services.ledger.reader().roster();
        let is_able = roster.agents.get(&agent).is_some_and(|it| {
            it.node == services.me() && it.capabilities.contains(work.capability())
        });
        let is_consistent = id.work == work.hash()
            && order
                .ticket
                .as_ref()
                .is_some_and(|ticket| ticket.owner == from.id)
            && !matches!(work, Work::Call(call) if call.agent != agent);
        if !is_able || !is_consistent {
            return Err(Failure::declined(format!(
                "agent {agent} on this host cannot do this work"
            )));
        }

        let edited = order.edits.iter().map(|edit| edit.base.size);
        let edited_bytes = edited.fold(0, u64::saturating_add);
        if order.edits.len() > order.work.mounts().len() || edited_bytes > EDITED_BYTES_MAX {
            return Err(Failure::declined(format!(
                "the order edits {} listings of {edited_bytes} bytes, but the limits are one for \
                 each mount and {EDITED_BYTES_MAX}",
                order.edits.len()
            )));
        }

        let input_bytes = order.inline_bytes() as u64;
        if order.inputs.len() > INLINE_INPUTS_MAX || input_bytes > INLINE_BYTES_MAX {
            return Err(Failure::declined(format!(
                "the order carries {} inputs of {input_bytes} bytes, but the limits are \
                 {INLINE_INPUTS_MAX} and {INLINE_BYTES_MAX}",
                order.inputs.len()
            )));
        }

        if services.quarantined().contains(&agent) {
            return Err(Failure::unavailable(format!(
                "agent {agent} is quarantined"
            )));
        }
        match self.executor.kill_switch.check_agent(agent) {
            // A run that exists has its own kill switch.
            Err(PlacementError::Frozen(_)) if !is_new => {}
            Err(obstacle) if order.chain.at_most_once => return Err(before_start(obstacle.into())),
            checked => checked?,
        }
        Ok(())
    }

    fn check_right(
        &self,
        from: &NodeRecord,
        order: &RunOrder,
        payer: AccountId,
    ) -> Result<(), Failure> {
        let person = Person {
            node: from.id,
            token: order.token,
        };
        let access = Access::of(&order.work, payer, order.chain.caller);
        Ok(self.executor.check_right(person, &access)?)
    }

    /// Checks that this host does the work for nothing.
    async fn check_free(&self, from: &NodeRecord, order: &RunOrder) -> Result<(), Failure> {
        if !matches!(order.work, Work::Native(_)) && self.services.kind().is_work_paid() {
            return Err(Failure::declined(
                "this work is not free, but the order offers no payment",
            ));
        }
        match &order.work {
            Work::Native(job) => {
                self.executor
                    .check_native(
                        job,
                        Person {
                            node: from.id,
                            token: order.token,
                        },
                    )
                    .await?;
                self.check_offering().map(drop)
            }
            Work::Job(job) => {
                self.check_accepting()?;
                self.executor.check_limits(job)?;
                self.check_offering()?;
                self.check_free_rate()
            }
            Work::Call(call) => {
                self.check_accepting()?;
                self.agree_on_call(call, Uftns::ZERO).map(drop)
            }
        }
    }

    pub(super) fn check_free_rate(&self) -> Result<(), Failure> {
        match self.base_rate()? {
            Uftns(0) => Ok(()),
            rate => Err(Failure::unavailable(format!(
                "the order is free, but the host's rate is {rate}"
            ))),
        }
    }

    /// Checks that this host starts a paid run for the node with the account `requester`. Returns
    /// the rate that it charges.
    fn check_paid(
        &self,
        requester: AccountId,
        order: &RunOrder,
        payment: &OrderPayment,
    ) -> Result<Uftns, Failure> {
        self.check_accepting()?;
        let rate = self.agree_on_rate(order, payment)?;
        let least = order.work.price(rate, 0, None);
        let limit = payment.limit;
        if limit < least {
            return Err(Failure::declined(format!(
                "the price is at least {least}, but the limit is {limit}"
            )));
        }

        // Unpaid time is limited only where work is paid. Otherwise, cancelling a task could lock a
        // member out.
        let takes_cores = matches!(order.work, Work::Job(_)) || order.is_held;
        let wait_ms = self
            .table
            .lock()
            .unpaid_time
            .wait_ms(&requester, monotonic());

        if wait_ms > 0 && takes_cores && self.services.kind().is_work_paid() {
            return Err(Failure::declined(format!(
                "account {requester} has left too much work on this host unpaid; try again in {}",
                SpanMs(wait_ms)
            )));
        }
        Ok(rate)
    }

    /// Checks that this host does the work at the order's rate. Returns the rate that it charges.
    fn agree_on_rate(&self, order: &RunOrder, payment: &OrderPayment) -> Result<Uftns, Failure> {
        let services = &self.services;
        let offered = payment.rate;
        match &order.work {
            Work::Job(job) => {
                self.executor.check_limits(job)?;
                self.check_offering()?;

                // The host keeps no quotes. It recognises its own by the signature.
                let key = services.host_key.get().public();
                let quote = payment
                    .quote
                    .filter(|quote| quote.is_signed_by(&key, &services.ledger.reader().context()));
                let quoted = quote
                    .filter(|quote| now() < quote.message.expires)
                    .map(|quote| quote.message.rate);
                let agreed = quoted.filter(|rate| *rate == offered);
                agreed.ok_or_else(|| Failure::unavailable("the order has no valid quote"))
            }
            Work::Call(call) => self.agree_on_call(call, offered),
            Work::Native(_) => Err(Failure::declined(
                "native jobs are free, but the order offers a payment",
            )),
        }
    }

    /// Checks that an attached agent takes a call at the order's rate. Returns the rate that it
    /// charges.
    fn agree_on_call(&self, call: &AgentCall, offered: Uftns) -> Result<Uftns, Failure> {
        let services = &self.services;
        // The requester's registry may be a few seconds old, and another program may now have this
        // agent id.
        let row = services.attached.row(call.agent);
        let row = row.filter(|row| {
            (row.name, row.skill) == (call.name, call.skill) && row.price_uftns <= offered
        });
        let absent =
            || Failure::absent(format!("{} is no longer attached at this price", call.name));
        let row = row.ok_or_else(absent)?;

        services.attached.check_answers_text(call.agent)?;
        if call.input.size > INPUT_BYTES_MAX as u64 {
            return Err(Failure::invalid(format!(
                "the input is larger than {INPUT_BYTES_MAX} bytes"
            )));
        }
        Ok(row.price_uftns)
    }

    /// Checks that the payer could pay an order's limit now. If not, waits briefly, because this node
    /// may be a block behind the requester.
    async fn check_funds(
        &self,
        requester: AccountId,
        task: Hash,
        payment: &OrderPayment,
    ) -> Result<(), Failure> {
        let mut finals = self.services.ledger.reader().finals();
        let deadline = Instant::now() + LEDGER_WAIT;
        loop {
            let checked = self.check_funds_now(requester, task, payment);
            if checked.is_ok()
                || !matches!(timeout_at(deadline, finals.changed()).await, Ok(Ok(())))
            {
                return checked;
            }
        }
    }

    fn check_funds_now(
        &self,
        requester: AccountId,
        task: Hash,
        payment: &OrderPayment,
    ) -> Result<(), Failure> {
        let ledger = self.services.ledger.reader();
        let limit = payment.limit;
        let mut payer = requester;
        if let Some(mandate) = &payment.mandate {
            ledger
                .read(|state| query::check_mandate(state, mandate, &requester, &task, limit))?
                .map_err(|rejection| Failure::declined(rejection.to_string()))?;
            payer = mandate.terms.payer;
        }

        let account = ledger.read(|state| query::account(state, &payer))?;
        let balance = account.unwrap_or_default().balance;
        if balance < limit {
            return Err(Failure::unavailable(format!(
                "the order's limit is {limit}, but account {payer} has {balance} on the host's ledger"
            )));
        }
        Ok(())
    }

    /// Checks that an agent takes tasks from `caller`.
    pub(super) fn check_caller(
        &self,
        agent: AgentId,
        name: AgentName,
        caller: &NodeRecord,
    ) -> Result<(), Failure> {
        let access = Access::Agent(AgentAccess {
            agent,
            name,
            account: caller.account,
            // The kind of caller is known only from the order. Assume the owner, whom no rule
            // refuses.
            caller: CallerKind::Owner,
        });
        self.executor.check_right(caller.id.into(), &access)?;
        self.services.attached.check_answers_text(agent)
    }

    pub(super) fn check_enabled(&self) -> Result<(), Failure> {
        if !self.services.settings.enabled {
            return Err(Failure::declined(
                "the host does not accept tasks (`tasks.enabled` is false)",
            ));
        }
        Ok(())
    }

    /// Checks that this host takes other nodes' work.
    pub fn check_accepting(&self) -> Result<(), Failure> {
        self.check_enabled()?;
        self.services
            .ledger
            .disk()
            .refusal()
            .map_or(Ok(()), |full| Err(Failure::unavailable(full)))
    }

    /// Fails while the owner's settings or a full disk allow no new jobs.
    pub(super) fn check_offering(&self) -> Result<OfferState, Failure> {
        let offer = self.services.resources.latest().offer;
        if offer.slots == 0 {
            return Err(Failure::unavailable(format!(
                "paused by its owner's settings: {}",
                offer.reason
            )));
        }
        self.executor.check_disk()?;
        Ok(offer.state)
    }

    /// Returns the rate of this host when it is idle.
    pub(super) fn base_rate(&self) -> Result<Uftns, Failure> {
        Ok(Uftns(
            self.services
                .reference_rate()?
                .0
                .saturating_mul(self.services.settings.price_percent)
                / 100,
        ))
    }
}
