//! Times short tasks on a public network of near, far and busy hosts, in virtual time.
//!
//! The hosts' queues, the registry, the search, the shortlist and the scheduler are the production
//! code. The network and the jobs are models. Run with `--ignored --nocapture` to see the figures.

use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{Purpose, SectorId, TimeMs, Uftns};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::heartbeat::{BatchKind, SignedHostBatch, VerifiedBatch};
use mesh30k_membership_core::registry::{Breadth, Registry};
use mesh30k_membership_core::test_support::{batch, registration, report};
use mesh30k_types::native::Capacity;

use crate::host::queue::{Claim, GivingWay, Queue, QueueLoad};
use crate::placement::observed::{ObservedWaits, TimedJob};
use crate::placement::sybil::{Standing, shortlist};
use crate::placement::trust::Trust;
use crate::placement::*;
use crate::schedule::tests::host;
use crate::schedule::{Candidate, Scheduler};
use crate::spec::Prefer;

const HOSTS: u64 = 120;
const REQUESTERS: u64 = 20;
/// Each requester runs this many tasks of one part, one after the other.
const TASKS: usize = 100;
const RUN_MS: u64 = 100;
const PAUSE_MS: u64 = 1_000;
/// Every fourth host is near.
const NEAR_MS: u64 = 20;
const FAR_MS: u64 = 300;
/// In each of its periods, a host is either idle or full.
const PERIOD_MS: u64 = 60_000;
const HEARTBEAT_MS: u64 = 5_000;
/// A lying host claims to be idle, and then lets each job wait this long.
const LIAR_WAIT_MS: u64 = 10_000;
/// The registry's clock stands still, so that no heartbeat expires.
const REGISTRY_TIME: MeshTimeUs = MeshTimeUs(1_000_000_000);
const ONE_CORE: Capacity = Capacity {
    cpus: 1,
    memory_bytes: 0,
    gpus: 0,
};

#[derive(Clone, Copy, Debug)]
struct Network {
    busy_percent: u64,
    lying_percent: u64,
}

struct Requester {
    id: NodeId,
    network: Network,
    /// Without impedance, the search draws hosts at random, and only their offers count.
    uses_impedance: bool,
    /// The hosts of the last survey. Their round trips are known.
    connected: BTreeSet<NodeId>,
    waits: ObservedWaits,
    registry: RegistryView,
    /// When the heartbeats in the registry were sent.
    registry_ms: u64,
    now_ms: u64,
}

fn round_trip_ms(host: NodeId) -> u64 {
    if host.0.is_multiple_of(4) {
        NEAR_MS
    } else {
        FAR_MS
    }
}

impl Network {
    fn is_lying(self, host: NodeId) -> bool {
        draw(host, u64::MAX) % 100 < self.lying_percent
    }

    /// Returns for how long an honest host has been full.
    fn full_ms(self, host: NodeId, now_ms: u64) -> Option<u64> {
        let shifted_ms = now_ms + draw(host, 0) % PERIOD_MS;
        let is_full = draw(host, shifted_ms / PERIOD_MS) % 100 < self.busy_percent;
        (is_full && !self.is_lying(host)).then_some(shifted_ms % PERIOD_MS)
    }

    fn true_wait_ms(self, host: NodeId, now_ms: u64) -> u64 {
        if self.is_lying(host) {
            LIAR_WAIT_MS
        } else if let Some(full_ms) = self.full_ms(host, now_ms) {
            PERIOD_MS - full_ms
        } else {
            0
        }
    }

    fn claimed_load(self, host: NodeId, now_ms: u64) -> QueueLoad {
        let mut queue = Queue::new(ONE_CORE, ONE_CORE, 1);
        if let Some(full_ms) = self.full_ms(host, now_ms) {
            let priority = SchedulingPriority {
                purpose: Purpose::GeneralResearch,
                access: false,
                vulnerable: false,
                emergency: false,
                renewable_ppm: 0,
            };
            let claim = Claim {
                person: host.into(),
                priority,
                needs: ONE_CORE,
                gpu_share_bytes: None,
                is_foreign: true,
                giving_way: GivingWay::Never,
            };
            let started_ms = now_ms - full_ms;
            queue.enter(claim, started_ms);
            queue.admit(started_ms).unwrap();
        }
        queue.load(true, now_ms)
    }

    /// Returns the time of each task in milliseconds, in ascending order.
    fn run(self, uses_impedance: bool) -> Vec<u64> {
        let mut times_ms = Vec::new();
        for number in 0..REQUESTERS {
            let mut requester = Requester {
                id: NodeId(HOSTS + number),
                network: self,
                uses_impedance,
                connected: BTreeSet::new(),
                waits: ObservedWaits::default(),
                registry: RegistryView::new(),
                registry_ms: 0,
                now_ms: (2 + 10 * number) * PERIOD_MS,
            };
            times_ms.extend((0..TASKS).map(|_| requester.run_task()));
        }
        times_ms.sort_unstable();
        times_ms
    }
}

impl Requester {
    fn refresh_registry(&mut self) {
        let sent_ms = self.now_ms - self.now_ms % HEARTBEAT_MS;
        if std::mem::replace(&mut self.registry_ms, sent_ms) == sent_ms {
            return;
        }

        let mut registry = Registry::new(SectorId(0));
        registry.set_registrations((0..HOSTS).map(|host| registration(host, host, AgentClass::C)));
        let heartbeats = (0..HOSTS).map(|host| {
            let mut report = report(host, 1_000);
            if self.uses_impedance {
                report.impedance.load = self.network.claimed_load(NodeId(host), sent_ms);
            }
            let signed = SignedHostBatch {
                batch: batch(host, 1, BatchKind::Full, REGISTRY_TIME, vec![report]),
                signature: Signature([0; 64]),
            };
            VerifiedBatch::trusted(signed).unwrap()
        });
        assert!(
            registry
                .apply(FencingToken::new(1, 1), heartbeats)
                .is_empty()
        );
        self.registry = RegistryView::new().with_sector(Arc::clone(registry.view()));
    }

    fn observed(&self, host: NodeId) -> Observed {
        if !self.uses_impedance {
            return Observed::default();
        }
        Observed {
            round_trip_ms: self.connected.contains(&host).then(|| round_trip_ms(host)),
            wait_ms: self.waits.wait_ms(host, TimeMs(self.now_ms)),
        }
    }

    /// Returns the agents to survey, after a search that returns as many hosts as three sectors do.
    fn search(&self) -> Vec<Arc<Record>> {
        let registry = &self.registry;
        let limit = (Breadth::Narrow.sectors_max() * Breadth::Narrow.hosts_max()) as usize;
        let found = Search::default().choose_hosts(registry, self.id, limit, REGISTRY_TIME);
        let request = PlacementRequest {
            hosts: Some(found.into_iter().collect()),
            ..PlacementRequest::default()
        };
        let mesh = MeshView {
            registry,
            freezes: &ActiveFreezes::new(),
            policy: &Policy::default(),
            health: &HealthView::default(),
            now: REGISTRY_TIME,
            order: Order::Believed {
                requester: self.id,
                observed: &|record| self.observed(record.host),
            },
        };
        let ranked = rank(mesh, &request, 0).unwrap();

        let standing = |record: &Arc<Record>| Standing {
            host: record.host,
            bond: Uftns::ZERO,
            trust: Trust::default(),
            attested_mg_per_kwh: None,
        };
        let standings: Vec<_> = ranked.iter().map(standing).collect();
        let chosen = shortlist(&standings, Prefer::Fast).into_iter();
        chosen.map(|index| Arc::clone(&ranked[index])).collect()
    }

    fn offer(&self, record: &Record) -> Candidate {
        let queued = self.network.claimed_load(record.host, self.now_ms).depth();
        let claimed_wait_ms = if queued > 0 {
            record.impedance.load.wait_ms
        } else {
            0
        };
        Candidate {
            queued,
            latency_ms: round_trip_ms(record.host),
            wait_ms: self.observed(record.host).believed_wait_ms(claimed_wait_ms),
            ..host(record.host.0)
        }
    }

    /// Returns the time from the task's submission to its result.
    fn run_task(&mut self) -> u64 {
        self.refresh_registry();
        let mut offers: Vec<_> = self.search().iter().map(|it| self.offer(it)).collect();
        self.connected = offers.iter().map(|offer| offer.id.host).collect();
        let last_offer_ms = offers.iter().map(|it| it.latency_ms).max().unwrap();
        let deadlines_ms = offers
            .iter()
            .map(|it| it.latency_ms + it.survey_wait_ms(true));
        let survey_ms = deadlines_ms.fold(last_offer_ms, u64::min);
        offers.retain(|offer| offer.latency_ms <= survey_ms);

        let mut scheduler = Scheduler::new(Prefer::Fast);
        scheduler.set_candidates(offers);
        let placement = scheduler.choose(0, 0, |_| true, TimeMs(self.now_ms));
        let chosen = placement.unwrap().candidate;
        let wait_ms = self.network.true_wait_ms(chosen.id.host, self.now_ms);
        let job = TimedJob {
            elapsed_ms: chosen.latency_ms + wait_ms + RUN_MS,
            // The host claims that all of the time was run time.
            run_ms: wait_ms + RUN_MS,
            fuel: RUN_MS * 3_000_000,
            input_bytes: 0,
        };

        self.now_ms += survey_ms + job.elapsed_ms + PAUSE_MS;
        if chosen.queued == 0 {
            self.waits
                .on_wait(chosen.id.host, job.wait_ms(&chosen), TimeMs(self.now_ms));
        }
        survey_ms + job.elapsed_ms
    }
}

/// Prints the times of both searches, and returns the mean with impedance in percent of the mean
/// without.
fn compare(busy_percent: u64, lying_percent: u64) -> u64 {
    let network = Network {
        busy_percent,
        lying_percent,
    };
    let [without_ms, with_ms] = [false, true].map(|uses_impedance| {
        let times_ms = network.run(uses_impedance);
        let mean_ms = times_ms.iter().sum::<u64>() / times_ms.len() as u64;
        println!(
            "{busy_percent} % busy, {lying_percent} % lying, {} impedance: mean {mean_ms} ms, \
             median {} ms, p99 {} ms",
            if uses_impedance { "with" } else { "without" },
            times_ms[times_ms.len() / 2],
            times_ms[times_ms.len() * 99 / 100],
        );
        mean_ms
    });
    100 * with_ms / without_ms
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn impedance_shortens_tasks_among_busy_hosts_and_costs_nothing_among_idle_ones() {
        let [idle, busy, lying] = [compare(0, 0), compare(80, 0), compare(80, 10)];
        assert!(idle <= 100 && busy <= 50 && lying <= 50);
    }
}
