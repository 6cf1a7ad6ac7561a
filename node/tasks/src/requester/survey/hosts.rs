//! Chooses the hosts to survey, and asks them for quotes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use mesh30k_api::tasks::{QuoteRow, QuotesAnswer};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Capabilities, NodeId, PolicyTarget, Scope};
use mesh30k_membership_core::registry::{Breadth, Record, RegistryView};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::placement::observed::Observed;
use mesh30k_tasks_core::placement::sybil::{Standing, shortlist};
use mesh30k_tasks_core::placement::trust::HostOwner;
use mesh30k_tasks_core::placement::{MeshView, Order, PlacementError, PlacementRequest, rank};
use mesh30k_tasks_core::schedule::net_mg_per_kwh;
use mesh30k_tasks_core::spec::Prefer;
use mesh30k_tasks_wire::{HostOffer, OfferRequest};
use mesh30k_types::failure::Failure;

use crate::requester::context::Context;

/// The agents to survey, each with its host's standing.
pub(super) type Shortlist = Vec<(Arc<Record>, Standing)>;

impl Context {
    /// Returns the agents to survey, or why there are none. The list is never empty.
    ///
    /// In a large mesh, the search starts at `breadth` and widens it until an agent may work.
    pub async fn shortlist(
        &self,
        request: &PlacementRequest,
        prefer: Prefer,
        breadth: &mut Breadth,
    ) -> Result<Result<Shortlist, PlacementError>, StateError> {
        let sample = getrandom::u64().unwrap_or(0);
        let suffices =
            |registry: &RegistryView| match self.shortlist_of(registry, request, prefer, sample) {
                Ok(Err(obstacle)) => applies_everywhere(&obstacle, request),
                Ok(Ok(_)) | Err(_) => true,
            };

        let mesh = &self.services.mesh;
        let registry = mesh.find_hosts(&request.search(), breadth, suffices).await;
        self.shortlist_of(&registry, request, prefer, sample)
    }

    /// Returns a host's name for messages: its member name if that is known, and else its id.
    pub(crate) fn name_of(&self, host: NodeId) -> String {
        self.services.name_of(host)
    }

    /// Returns what this node has measured of an agent's host.
    pub(crate) fn observed(&self, record: &Record) -> Observed {
        let peer = self.services.ledger.reader().roster().peer_of(record.host);
        let round_trip = peer.and_then(|peer| self.services.control.peer(&peer)?.rtt);
        // An attached agent has a queue of its own.
        let wait_ms = if record.capabilities.contains(Capabilities::ATTACHED) {
            0
        } else {
            self.observed_waits.lock().wait_ms(record.host, monotonic())
        };
        Observed {
            round_trip_ms: round_trip.and_then(|time| time.as_millis().try_into().ok()),
            wait_ms,
        }
    }

    fn shortlist_of(
        &self,
        registry: &RegistryView,
        request: &PlacementRequest,
        prefer: Prefer,
        sample: u64,
    ) -> Result<Result<Shortlist, PlacementError>, StateError> {
        let mesh = &self.services.mesh;
        let stops = mesh.freezes().view();
        let health = mesh.health().view();
        let freezes = stops.active();
        let policy = stops.policy();
        let order = if self.services.kind().trusts_reports() {
            Order::Reported
        } else {
            Order::Believed {
                requester: self.services.me(),
                observed: &|record| self.observed(record),
            }
        };

        let view = MeshView {
            registry,
            freezes,
            policy,
            health: &health,
            now: mesh.now(),
            order,
        };
        let ranked = match rank(view, request, sample) {
            Ok(ranked) => ranked,
            Err(error) => return Ok(Err(error)),
        };

        // Leave out the agents of jailed hosts, and look each host up only once.
        let mut standing_by_host = BTreeMap::new();
        let mut agents = Vec::new();
        let mut obstacle = PlacementError::NoAgent;
        for record in ranked {
            let standing = match standing_by_host.get(&record.host) {
                Some(standing) => *standing,
                None => self.standing(record.host, prefer)?,
            };
            standing_by_host.insert(record.host, standing);
            match standing {
                Some(standing) => agents.push((record, standing)),
                None => obstacle = PlacementError::Jailed(record.host),
            }
        }

        let standings: Vec<_> = agents.iter().map(|(_, standing)| *standing).collect();
        let chosen = shortlist(&standings, prefer)
            .into_iter()
            .filter_map(|index| agents.get(index).cloned());
        Ok(if agents.is_empty() {
            Err(obstacle)
        } else {
            Ok(chosen.collect())
        })
    }

    /// Asks the hosts that a task would survey for their quotes. `own` is this node's offer.
    pub(crate) async fn quotes(
        &self,
        own: &Result<HostOffer, Failure>,
    ) -> Result<QuotesAnswer, StateError> {
        let request = PlacementRequest {
            capabilities: Capabilities::COMPUTE,
            ..PlacementRequest::default()
        };
        let services = &self.services;
        let mut quotes = Vec::new();
        let mut unavailable = Vec::new();

        let agents = self
            .shortlist(&request, Prefer::Fast, &mut Breadth::Narrow)
            .await?;
        let agents = agents.map_err(|error| unavailable.push(error.to_string()));
        let bonds: BTreeMap<_, _> = agents
            .iter()
            .flatten()
            .map(|(_, it)| (it.host, it.bond))
            .collect();

        let offers = bonds.keys().copied().map(|host| async move {
            if host == services.me() {
                return own.clone();
            }
            Ok(self.call(host, OfferRequest::for_quote()).await?)
        });
        let offers = join_all(offers).await;

        for ((host, bond_uftns), offer) in bonds.into_iter().zip(offers) {
            match (offer, services.node(host)) {
                (
                    Ok(HostOffer {
                        quote,
                        slots,
                        queued,
                        intensity_mg_per_kwh: reading,
                        ..
                    }),
                    Some(node),
                ) => {
                    let (location, intensity, renewable_ppm) = services.power(&node, reading)?;
                    let rate_uftns = quote.message.rate;
                    let row = QuoteRow {
                        host,
                        rate_uftns,
                        slots,
                        queued,
                        bond_uftns,
                        location,
                        intensity,
                        renewable_ppm,
                    };
                    quotes.push(row);
                }
                (offer, _) => {
                    unavailable.extend(offer.err().map(|failure| format!("node {host}: {failure}")))
                }
            }
        }

        quotes.sort_by_key(|row| row.rate_uftns);
        Ok(QuotesAnswer {
            reference_rate_uftns: services.reference_rate()?,
            quotes,
            unavailable,
        })
    }

    /// Returns whether an operator runs a host.
    pub(crate) fn host_owner(&self, host: NodeId) -> Result<HostOwner, StateError> {
        let Some(node) = self.services.node(host) else {
            return Ok(HostOwner::Stranger);
        };
        let operators = self.services.ledger.reader().obeyed_operators()?;
        Ok(HostOwner::of(node.account, &operators))
    }

    /// Returns a host's standing, or `None` if it is jailed or has left. Only [`Prefer::Green`]
    /// needs the intensity.
    pub(super) fn standing(
        &self,
        host: NodeId,
        prefer: Prefer,
    ) -> Result<Option<Standing>, StateError> {
        let services = &self.services;
        let Some(node) = services.node(host) else {
            return Ok(None);
        };
        if services
            .ledger
            .reader()
            .read(|state| query::is_jailed(state, &node.account))?
        {
            return Ok(None);
        }

        let power = (prefer == Prefer::Green)
            .then(|| services.power(&node, None))
            .transpose()?;
        let attested =
            power.filter(|(location, ..)| location.is_attested || services.kind().trusts_reports());

        Ok(Some(Standing {
            host,
            bond: services
                .ledger
                .reader()
                .read(|state| query::host_bond(state, &node.account))?,
            trust: self.memory.trust(host),
            attested_mg_per_kwh: attested.map(|(_, intensity, renewable_ppm)| {
                net_mg_per_kwh(intensity.mg_per_kwh, renewable_ppm)
            }),
        }))
    }
}

/// Returns whether no other sector can help: the whole mesh is frozen, or the requested skill is
/// denied.
fn applies_everywhere(obstacle: &PlacementError, request: &PlacementRequest) -> bool {
    match obstacle {
        PlacementError::Frozen(freeze) => freeze.scope == Scope::Global,
        PlacementError::Denied(denial) => {
            matches!(denial.target, PolicyTarget::Skill(skill) if skill.capabilities() == request.capabilities)
        }
        _ => false,
    }
}
