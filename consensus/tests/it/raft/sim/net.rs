//! A simulated network with seeded delay, loss, duplication, partitions and paused nodes. It is
//! shared by the Raft simulation and the chain simulation in `node/chain/core/tests/it/faults`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use mesh30k_consensus::group::{GroupId, MemberId};
use mesh30k_consensus::raft::{GroupSet, RaftConfig};
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use mesh30k_raft_sim::{SimRuntime, elapsed};
use openraft::async_runtime::OneshotSender;
use openraft::type_config::{AsyncRuntime, TypeConfigExt};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

type C = RaftConfig<SimRuntime>;

/// Returns the virtual time, in ms.
pub fn now_ms() -> u64 {
    u64::try_from(elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Network conditions: loss, duplication and delay.
#[derive(Clone, Debug)]
pub struct Conditions {
    pub loss_ppm: u32,
    pub repeat_ppm: u32,
    /// Share of the messages that TCP must send again, which takes a round trip and 200 ms.
    pub retransmit_ppm: u32,
    pub delay_us: Range<u64>,
}

impl Conditions {
    pub const FAIR: Self = Self {
        loss_ppm: 0,
        repeat_ppm: 0,
        retransmit_ppm: 0,
        delay_us: 100..2_000,
    };

    /// The slowest links that consensus must tolerate: a round trip of 600 ms, with jitter and 1 %
    /// packet loss.
    pub const SLOWEST: Self = Self {
        retransmit_ppm: 10_000,
        delay_us: 280_000..320_000,
        ..Self::FAIR
    };
}

#[derive(Clone)]
pub struct Net(Arc<Mutex<State>>);

struct State {
    rng: ChaCha8Rng,
    up: BTreeMap<MemberId, (u64, GroupSet<SimRuntime>)>,
    /// Directed links that drop all messages.
    cut: BTreeSet<(MemberId, MemberId)>,
    /// Maps each paused node to the time at which it resumes, in ms. Messages to and from a paused
    /// node are delayed until then.
    frozen: BTreeMap<MemberId, u64>,
    conditions: Conditions,
    /// Base one-way latency of each link. The default is zero.
    ways: BTreeMap<(MemberId, MemberId), Duration>,
    carried: u64,
    /// Rules that modify a node's outgoing requests to selected peers, to simulate Byzantine
    /// behaviour.
    tampers: Vec<Tamper>,
}

struct Tamper {
    from: MemberId,
    to: Vec<MemberId>,
    bytes: Vec<u8>,
    instead: Vec<u8>,
}

struct Trip {
    delay: Duration,
    lost: bool,
    again: Option<Duration>,
}

impl Net {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: ChaCha8Rng::seed_from_u64(seed),
            up: BTreeMap::new(),
            cut: BTreeSet::new(),
            frozen: BTreeMap::new(),
            conditions: Conditions::FAIR,
            ways: BTreeMap::new(),
            carried: 0,
            tampers: Vec::new(),
        })))
    }

    pub fn port(&self, me: MemberId) -> Arc<dyn Transport> {
        Arc::new(Port {
            net: self.clone(),
            me,
        })
    }

    pub fn connect(&self, member: MemberId, incarnation: u64, groups: GroupSet<SimRuntime>) {
        self.0.lock().up.insert(member, (incarnation, groups));
    }

    pub fn disconnect(&self, member: MemberId) {
        self.0.lock().up.remove(&member);
    }

    pub fn set_conditions(&self, conditions: Conditions) {
        self.0.lock().conditions = conditions;
    }

    /// Sets the base latency of a link in both directions. The random delay is added to it.
    pub fn set_latency(&self, one: MemberId, other: MemberId, takes: Duration) {
        self.0
            .lock()
            .ways
            .extend([((one, other), takes), ((other, one), takes)]);
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: MemberId, to: MemberId) {
        self.0.lock().cut.insert((from, to));
    }

    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.frozen.clear();
    }

    pub fn freeze(&self, member: MemberId, until_ms: u64) {
        self.0.lock().frozen.insert(member, until_ms);
    }

    pub fn is_frozen(&self, member: MemberId) -> bool {
        self.0
            .lock()
            .frozen
            .get(&member)
            .is_some_and(|until| *until > now_ms())
    }

    /// Replaces `bytes` with `instead` in all future requests from `from` to the members in `to`.
    pub fn tamper(&self, from: MemberId, to: Vec<MemberId>, bytes: Vec<u8>, instead: Vec<u8>) {
        assert_eq!(bytes.len(), instead.len());
        self.0.lock().tampers.push(Tamper {
            from,
            to,
            bytes,
            instead,
        });
    }

    fn tampered(&self, from: MemberId, to: MemberId, request: Bytes) -> Bytes {
        let state = self.0.lock();
        let mut request = request;
        for tamper in state
            .tampers
            .iter()
            .filter(|tamper| tamper.from == from && tamper.to.contains(&to))
        {
            let length = tamper.bytes.len();
            if let Some(at) = request
                .windows(length)
                .position(|part| part == tamper.bytes)
            {
                let mut bytes = request.to_vec();
                bytes[at..at + length].copy_from_slice(&tamper.instead);
                request = bytes.into();
            }
        }
        request
    }

    pub fn carried(&self) -> u64 {
        self.0.lock().carried
    }

    fn trip(&self, from: MemberId, to: MemberId) -> Trip {
        let mut state = self.0.lock();
        state.carried += 1;
        let way = state.ways.get(&(from, to)).copied().unwrap_or_default();
        let Conditions {
            loss_ppm,
            repeat_ppm,
            retransmit_ppm,
            delay_us,
        } = state.conditions.clone();
        let mut delay = || way + Duration::from_micros(state.rng.random_range(delay_us.clone()));
        let mut first = delay();
        let second = delay();
        let lost = state.rng.random_range(0..1_000_000) < loss_ppm;
        let again = state.rng.random_range(0..1_000_000) < repeat_ppm;
        if state.rng.random_range(0..1_000_000) < retransmit_ppm {
            first += 2 * second + Duration::from_millis(200);
        }
        Trip {
            delay: first,
            lost,
            again: again.then_some(second),
        }
    }

    /// Waits until neither the sender nor the receiver is paused. Returns `false` if the link is
    /// cut.
    async fn pass(&self, from: MemberId, to: MemberId) -> bool {
        loop {
            let (cut, wait) = {
                let state = self.0.lock();
                let until = [from, to]
                    .iter()
                    .filter_map(|end| state.frozen.get(end))
                    .max()
                    .copied();
                (
                    state.cut.contains(&(from, to)),
                    until.map_or(0, |until| until.saturating_sub(now_ms())),
                )
            };
            if cut {
                return false;
            }
            if wait == 0 {
                return true;
            }
            SimRuntime::sleep(Duration::from_millis(wait.min(50))).await;
        }
    }

    fn member(&self, member: MemberId) -> Option<(u64, GroupSet<SimRuntime>)> {
        self.0.lock().up.get(&member).cloned()
    }

    /// Sends a non-Raft message. `deliver` is called twice if the network duplicates the message.
    pub fn send(&self, from: MemberId, to: MemberId, deliver: impl Fn() + Send + Sync + 'static) {
        let trip = self.trip(from, to);
        let net = self.clone();
        if trip.lost {
            return;
        }
        SimRuntime::spawn(async move {
            SimRuntime::sleep(trip.delay).await;
            if net.pass(from, to).await {
                deliver();
            }
            if let Some(again) = trip.again {
                SimRuntime::sleep(again).await;
                if net.pass(from, to).await {
                    deliver();
                }
            }
        });
    }
}

struct Port {
    net: Net,
    me: MemberId,
}

impl Transport for Port {
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let request = self.net.tampered(self.me, target, request);
        let net = self.net.clone();
        let me = self.me;
        let there = net.trip(me, target);
        let back = net.trip(target, me);
        Box::pin(async move {
            let (answered, answer) = C::oneshot();
            // Spawn a task, so that the request is delivered even if the caller gives up.
            SimRuntime::spawn(async move {
                SimRuntime::sleep(there.delay).await;
                if there.lost || !net.pass(me, target).await {
                    return;
                }
                let Some((incarnation, groups)) = net.member(target) else {
                    answered
                        .send(Err(TransportError::Unreachable("down".into())))
                        .ok();
                    return;
                };
                let response = groups.handle(me, group, lane, &request).await;
                if let Some(again) = there.again {
                    SimRuntime::sleep(again).await;
                    groups.handle(me, group, lane, &request).await;
                }
                SimRuntime::sleep(back.delay).await;
                let same = net
                    .member(target)
                    .is_some_and(|(now, _)| now == incarnation);
                if same && !back.lost && net.pass(target, me).await {
                    answered.send(Ok(response)).ok();
                }
            });
            match answer.await {
                Ok(outcome) => outcome,
                Err(_) => {
                    SimRuntime::sleep(ttl).await;
                    Err(TransportError::Timeout { ttl })
                }
            }
        })
    }
}
