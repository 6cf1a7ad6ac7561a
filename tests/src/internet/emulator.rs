//! A packet-level link emulator, for kernels without netem.
//!
//! The backbone routes each forwarded IPv4 packet through a TUN device. A thread reads the packet,
//! and drops it or writes it back when it is due. The machines' TCP is real, so it reacts to the
//! delay, the loss and the queue. Packets between two sites are never reordered.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mesh30k_runtime::clock::monotonic_us;
use mesh30k_testnet::links::AwsTable;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags, open};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use rustix::thread::gettid;

use super::Namespace;
use crate::dice::Dice;

const MTU_BYTES: usize = 1_500;
/// The length of an uplink's drop-tail queue.
const QUEUE_US: u64 = 100_000;
/// How long one draw of the jitter lasts. With a draw per packet, and no reordering, a busy link
/// would always have the longest delay.
const JITTER_PERIOD_US: u64 = 20_000;
/// The shortest sleep, so that a fast link delivers several packets per wake-up.
const SLEEP_MIN_US: u64 = 500;
/// The longest sleep, after which the thread looks for an order.
const SLEEP_MAX_US: u64 = 100_000;

const DEVICE: &str = "emulator";

/// A site's link to the backbone. The default is a perfect link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// The AWS region in which the link ends. The round trip between two regions varies between
    /// its measured median and 90th percentile.
    pub region: Option<&'static str>,
    /// What the link adds to each round trip, at least.
    pub round_trip_ms: u32,
    /// The link adds up to this much more, half of it in each direction.
    pub jitter_ms: u32,
    /// Random loss in each direction.
    pub loss_percent: usize,
    pub uplink_mbit: Option<u64>,
}

/// One direction between two sites.
struct Route {
    delay_us: u64,
    jitter_max_us: usize,
    loss_percent: usize,
    jitter_us: u64,
    next_draw_us: u64,
    last_due_us: u64,
}

impl Route {
    fn new(from: &Link, to: &Link, table: &AwsTable) -> Self {
        let mut round_trip_ms = f64::from(from.round_trip_ms + to.round_trip_ms);
        let mut jitter_ms = f64::from(from.jitter_ms + to.jitter_ms);
        if let (Some(from), Some(to)) = (from.region, to.region) {
            let measured = table.between(from, to).unwrap();
            round_trip_ms += measured.p50_ms;
            jitter_ms += measured.p90_ms - measured.p50_ms;
        }

        Self {
            delay_us: (round_trip_ms * 1e3 / 2.0) as u64,
            jitter_max_us: (jitter_ms * 1e3 / 2.0) as usize,
            loss_percent: from.loss_percent + to.loss_percent,
            jitter_us: 0,
            next_draw_us: 0,
            last_due_us: 0,
        }
    }

    /// Returns when a packet arrives, or `None` if it is lost.
    fn carry(&mut self, sent_us: u64, dice: &mut Dice) -> Option<u64> {
        if self.loss_percent > 0 && dice.below(100) < self.loss_percent {
            return None;
        }

        if sent_us >= self.next_draw_us {
            self.jitter_us = dice.below(self.jitter_max_us + 1) as u64;
            self.next_draw_us = sent_us + JITTER_PERIOD_US;
        }
        self.last_due_us = self
            .last_due_us
            .max(sent_us + self.delay_us + self.jitter_us);
        Some(self.last_due_us)
    }
}

/// A site's uplink, with its route to each site.
struct Uplink {
    mbit: Option<u64>,
    busy_until_us: u64,
    routes: Vec<Route>,
}

impl Uplink {
    /// Returns when a packet has left the uplink, or `None` if the queue is full.
    fn enqueue(&mut self, bytes: u64, now_us: u64) -> Option<u64> {
        if self.busy_until_us > now_us + QUEUE_US {
            return None;
        }

        let sending_us = self.mbit.map_or(0, |mbit| 8 * bytes / mbit);
        self.busy_until_us = self.busy_until_us.max(now_us) + sending_us;
        Some(self.busy_until_us)
    }
}

/// Returns when a packet arrives, or `None` if it is dropped. Site N has 10.N.0.0/16.
fn due_us(uplinks: &mut [Uplink], packet: &[u8], now_us: u64, dice: &mut Dice) -> Option<u64> {
    // The source and destination in an IPv4 header.
    let [10, from @ 1..=255, _, _, 10, to @ 1..=255, _, _] = *packet.get(12..20)? else {
        return None;
    };

    let uplink = uplinks.get_mut(usize::from(from - 1))?;
    let sent_us = uplink.enqueue(packet.len() as u64, now_us)?;
    uplink
        .routes
        .get_mut(usize::from(to - 1))?
        .carry(sent_us, dice)
}

enum Order {
    Replace(Vec<Uplink>),
    Stop,
}

/// The running emulator. Dropping it makes all links perfect again.
#[derive(Debug)]
pub struct Emulator {
    sites: usize,
    orders: SyncSender<Order>,
    thread: Option<JoinHandle<()>>,
}

impl Emulator {
    pub(super) fn start(backbone: &Namespace, sites: usize, links: &[Link]) -> Self {
        let device = thread::scope(|scope| scope.spawn(|| create_device(backbone)).join().unwrap());
        let (orders, received) = sync_channel(0);
        let (started, thread_id) = sync_channel(1);
        let thread = thread::spawn(move || {
            started.send(gettid().as_raw_nonzero()).unwrap();
            forward(&device, &received);
        });
        let emulator = Self {
            sites,
            orders,
            thread: Some(thread),
        };
        emulator.set(links);

        // The thread gets real-time priority, because busy machines do not slow a real link down.
        backbone.sh(&format!(
            "chrt --fifo --pid 1 {}
            ip link set {DEVICE} txqueuelen 10000 up
            for filter in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$filter; done
            ip route add default dev {DEVICE} table 100
            ip rule flush table 100
            ip rule add not iif {DEVICE} table 100",
            thread_id.recv().unwrap()
        ));
        emulator
    }

    /// Changes the links, without losing the packets in flight. Further sites get perfect links.
    pub fn set(&self, links: &[Link]) {
        let table = AwsTable::load().unwrap();
        let mut links = links.to_vec();
        links.resize(self.sites, Link::default());

        let uplinks = links.iter().map(|from| Uplink {
            mbit: from.uplink_mbit,
            busy_until_us: 0,
            routes: links
                .iter()
                .map(|to| Route::new(from, to, &table))
                .collect(),
        });
        self.orders.send(Order::Replace(uplinks.collect())).unwrap();
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        // Both calls fail only if the thread has panicked, which it has reported.
        let _ = self.orders.send(Order::Stop);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Moves the calling thread to the backbone, and creates the TUN device there.
#[expect(unsafe_code, reason = "only an ioctl creates a TUN device")]
fn create_device(backbone: &Namespace) -> File {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TUN_WITHOUT_HEADER: u16 = 0x1001;

    backbone.enter();
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let device = open("/dev/net/tun", flags, Mode::empty()).expect("this test needs /dev/net/tun");

    let mut request = [0_u8; 40];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[16..18].copy_from_slice(&IFF_TUN_WITHOUT_HEADER.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes a `struct ifreq`, which has at most 40 bytes.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, _>::new(&mut request)) }.unwrap();
    device.into()
}

fn forward(mut device: &File, orders: &Receiver<Order>) {
    let mut uplinks = Vec::new();
    let mut dice = Dice::new(0, DEVICE);
    let mut in_flight: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    let mut buffer = [0; MTU_BYTES];
    loop {
        match orders.try_recv() {
            Ok(Order::Replace(new)) => uplinks = new,
            Ok(Order::Stop) | Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {}
        }

        let now_us = monotonic_us();
        while let Some(packets) = in_flight.first_entry()
            && *packets.key() <= now_us
        {
            for packet in packets.remove() {
                device.write_all(&packet).unwrap();
            }
        }

        while let Ok(length) = device.read(&mut buffer) {
            let packet = &buffer[..length];
            if let Some(due_us) = due_us(&mut uplinks, packet, monotonic_us(), &mut dice) {
                in_flight.entry(due_us).or_default().push(packet.to_vec());
            }
        }

        let next_us = in_flight
            .first_key_value()
            .map_or(u64::MAX, |(due_us, _)| *due_us);
        let sleep_us = next_us
            .saturating_sub(monotonic_us())
            .clamp(SLEEP_MIN_US, SLEEP_MAX_US);
        let timeout = Duration::from_micros(sleep_us).try_into().unwrap();
        // A signal only ends the sleep early.
        let _ = poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&timeout));
    }
}
