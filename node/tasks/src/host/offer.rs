//! Tells a requester this host's price and load for a program.

use mesh30k_api::resources::OfferState;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Uftns};
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_tasks_core::order::{Quote, Signed, rate_under_load};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_wire::{HostOffer, OfferFor, OfferRequest};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::MOUNTS_MAX;
use mesh30k_types::native::Requirements;

use super::Host;
use crate::executor::NativeOffer;
use crate::services::{blocking, now};

/// Maximum number of offers that read directory listings at a time.
const LISTING_READERS_MAX: usize = 2;
const QUOTE_VALID_MS: u64 = 120_000;
/// A saturated host reports this many more queued jobs, because a job there waits for the owner's
/// programs.
const SATURATED_QUEUE: u32 = 16;

/// The part of an offer that depends on the kind of program.
struct Availability {
    slots: u32,
    queued: u32,
    fingerprint: Option<Hash>,
    /// Set only for WASI jobs. Native jobs are free, and the price of an agent is in the host's
    /// heartbeats.
    rate: Option<Uftns>,
}

/// Returns the limit on offers that read directory listings at the same time. Offers cost nothing,
/// so each requester gets only one reader.
pub(super) fn listing_readers() -> KeyedBudget<NodeId> {
    KeyedBudget::new(1, LISTING_READERS_MAX)
}

impl Host {
    /// Returns this host's price and load, and how much of a task's shared files it lacks.
    pub(crate) async fn offer(
        &self,
        from: NodeId,
        request: OfferRequest,
    ) -> Result<HostOffer, Failure> {
        let services = &self.services;
        let OfferRequest {
            program,
            mounts,
            token,
            purpose,
        } = request;
        let person = Person { node: from, token };
        if !matches!(program, OfferFor::Agent(_)) {
            self.executor.kill_switch.check_node_thawed()?;
        }

        let Availability {
            slots,
            queued,
            fingerprint,
            rate,
        } = match &program {
            OfferFor::Wasm(_) => self.wasm_availability()?,
            OfferFor::Native(requirements) => {
                self.native_availability(requirements, person).await?
            }
            OfferFor::Agent(agent) => self.agent_availability(*agent, from)?,
        };
        let displaceable = self
            .executor
            .displaceable_slots(person, &program, purpose)?;

        let module = if let OfferFor::Wasm(module) = program {
            Some(module)
        } else {
            None
        };
        let missing_module = module.filter(|module| !services.blobs.contains(from, module));
        let module_bytes = missing_module.map_or(0, |module| module.size);
        let missing_bytes = self
            .missing_bytes(from, mounts)
            .await
            .saturating_add(module_bytes);

        // Report a module as compiled only if this requester has sent it. Otherwise it could learn
        // what others run here.
        let has_module = missing_module.is_none();
        let is_compiled =
            module.is_none_or(|module| has_module && services.sandbox.is_compiled(&module.hash));

        let quote = match rate {
            Some(rate) => Quote {
                rate,
                expires: now().plus_ms(QUOTE_VALID_MS),
            },
            None => Quote::EXPIRED,
        };
        let quote = Signed::new(
            quote,
            &services.ledger.reader().context(),
            &services.host_key.get(),
        );

        let intensity_mg_per_kwh = services.live_mg_per_kwh();
        Ok(HostOffer {
            quote,
            slots,
            queued,
            displaceable,
            missing_bytes,
            is_compiled,
            intensity_mg_per_kwh,
            fingerprint,
        })
    }

    /// Returns how much of the mounts this host lacks.
    async fn missing_bytes(&self, from: NodeId, mut mounts: Vec<BlobRef>) -> u64 {
        if mounts.is_empty() {
            return 0;
        }
        mounts.truncate(MOUNTS_MAX);
        let _permit = self.listing_readers.of(from).acquire(1).await;
        let blobs = self.services.blobs.clone();
        blocking(move || blobs.missing_bytes(from, &mounts)).await
    }

    fn wasm_availability(&self) -> Result<Availability, Failure> {
        self.check_accepting()?;
        self.executor.check_not_draining()?;
        let penalty = saturation_penalty(self.check_offering()?);

        let load = self.services.sandbox.foreign_load();
        let jobs = load.running.saturating_add(load.waiting);
        // A native job may hold several cores.
        let queued = jobs.max(self.services.sandbox.pool().demand().needs.cpus);

        let rate = Some(rate_under_load(self.base_rate()?, queued, load.slots));
        Ok(Availability {
            slots: load.slots,
            queued: queued.saturating_add(penalty),
            fingerprint: None,
            rate,
        })
    }

    async fn native_availability(
        &self,
        requirements: &Requirements,
        person: Person,
    ) -> Result<Availability, Failure> {
        self.check_enabled()?;
        let NativeOffer {
            slots,
            queued,
            fingerprint,
        } = self.executor.native_offer(requirements, person).await?;
        let penalty = saturation_penalty(self.check_offering()?);
        Ok(Availability {
            slots,
            queued: queued.saturating_add(penalty),
            fingerprint,
            rate: None,
        })
    }

    fn agent_availability(&self, agent: AgentId, from: NodeId) -> Result<Availability, Failure> {
        self.check_accepting()?;
        self.executor.check_takes_calls(agent)?;
        let row = self.services.attached.row(agent);
        let row = row.ok_or_else(|| Failure::absent(format!("agent {agent} is not attached")))?;

        // On a public network, the order is declined instead. A survey there covers only a sample
        // of the hosts, so a refusal in it could not end the task.
        if self.services.kind().is_membership_closed() {
            let caller = self.services.node(from);
            let caller =
                caller.ok_or_else(|| Failure::unavailable("the requester is not registered"))?;
            self.check_caller(agent, row.name, &caller)?;
        }

        let queued = row
            .queue_depth
            .saturating_add(self.executor.waiting_calls(agent));
        Ok(Availability {
            slots: row.slots.into(),
            queued,
            fingerprint: row.fingerprint,
            rate: None,
        })
    }
}

fn saturation_penalty(state: OfferState) -> u32 {
    if state == OfferState::Saturated {
        SATURATED_QUEUE
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn flood_of_offers_reads_few_listings_at_a_time() {
        let turns = listing_readers();
        let start = |requester: u64| turns.of(NodeId(requester)).acquire(1).now_or_never();
        let flood: Vec<_> = (0..256).filter_map(|_| start(0)).collect();
        assert_eq!(flood.len(), 1, "concurrent offers of one requester");
        let others: Vec<_> = (1..256).filter_map(start).collect();
        assert_eq!(
            others.len(),
            LISTING_READERS_MAX - 1,
            "concurrent offers of the other requesters"
        );
        drop(flood);
        assert!(start(0).is_some());
    }
}
