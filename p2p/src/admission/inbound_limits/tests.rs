use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;

/// Returns a mutable set of registered peers and a classifier that reads it.
fn registered() -> (Arc<Mutex<BTreeSet<PeerId>>>, PeerClassifier) {
    let members: Arc<Mutex<BTreeSet<PeerId>>> = Arc::default();
    let known = Arc::clone(&members);
    let is_known = move |peer: &PeerId| known.lock().contains(peer);
    (
        members,
        PeerClassifier::new(move |peer| {
            if is_known(peer) {
                PeerClass::Member
            } else {
                PeerClass::Unregistered
            }
        }),
    )
}

#[test]
fn unregistered_peers_are_limited_per_prefix_and_overall() {
    let (members, classifier) = registered();
    let mut inbound_slots = InboundSlots::new(&Limits {
        inbound_max: 48,
        pending_inbound_max: 64,
        ..Limits::default()
    });
    let mut ids = (0..).map(ConnectionId::new_unchecked);
    let mut connect = |peer, range| {
        let id = ids.next().unwrap();
        inbound_slots
            .on_handshake(
                clock::now(),
                id,
                AddressPrefix::V4([range; 3]),
                PeerClass::default,
            )
            .unwrap();
        inbound_slots
            .on_connection(id, peer, AddressPrefix::V4([range; 3]), &classifier)
            .is_ok()
    };
    assert_eq!((0..99).filter(|_| connect(PeerId::random(), 1)).count(), 6);
    assert_eq!(
        (2..99)
            .filter(|range| connect(PeerId::random(), *range))
            .count(),
        30
    );
    let member = PeerId::random();
    members.lock().insert(member);
    assert!(connect(member, 1), "a place was kept");
    // When a connected peer registers, it no longer counts towards the limit for unregistered
    // peers.
    let late = PeerId::random();
    assert!(!connect(late, 200));
    let unregistered = inbound_slots
        .connections
        .values()
        .find(|connection| connection.0 != member)
        .unwrap()
        .0;
    members.lock().insert(unregistered);
    let id = ConnectionId::new_unchecked(10_000);
    assert!(
        inbound_slots
            .on_connection(id, late, AddressPrefix::V4([200; 3]), &classifier)
            .is_ok()
    );
}

#[test]
fn assigned_nodes_of_one_prefix_cannot_take_all_connections() {
    let mut slots = InboundSlots::new(&Limits::default());
    let mut connect = |id, range, is_ordinary| {
        let id = ConnectionId::new_unchecked(id);
        slots.on_end(&id);
        slots
            .on_assigned(
                id,
                PeerId::random(),
                AddressPrefix::V4([range; 3]),
                is_ordinary,
            )
            .is_ok()
    };
    assert_eq!((0..4_096).filter(|id| connect(*id, 1, true)).count(), 256);
    assert!(connect(5_000, 2, true), "another prefix");
    assert!(connect(5_001, 1, false), "a hub");
    assert!(connect(0, 1, true), "a closed connection frees its place");
}

#[test]
fn limits_handshake_concurrency_and_rate_per_prefix() {
    let mut inbound_slots = InboundSlots::new(&Limits {
        pending_inbound_max: 32,
        ..Limits::default()
    });
    let t = clock::now();
    let one = AddressPrefix::V4([1; 3]);
    let other = AddressPrefix::V4([2; 3]);
    let mut begin = |id, at, prefix| {
        inbound_slots
            .on_handshake(
                at,
                ConnectionId::new_unchecked(id),
                prefix,
                PeerClass::default,
            )
            .is_ok()
    };
    assert_eq!((0..32).filter(|id| begin(*id, t, one)).count(), 4);
    assert!(begin(40, t, other));
    assert!(
        (50..70).all(|id| begin(id, t, AddressPrefix::Other)),
        "this machine is no range"
    );
    let mut quick = |at| {
        let mut begun = 0;
        while inbound_slots
            .on_handshake(
                at,
                ConnectionId::new_unchecked(1_000),
                other,
                PeerClass::default,
            )
            .is_ok()
        {
            inbound_slots.on_end(&ConnectionId::new_unchecked(1_000));
            begun += 1;
        }
        begun
    };
    assert_eq!(
        (quick(t), quick(t + MINUTE)),
        (HANDSHAKES_PER_MINUTE - 1, HANDSHAKES_PER_MINUTE)
    );
}

#[test]
fn handshake_flood_cannot_block_members_or_validators() {
    let mut inbound_slots = InboundSlots::new(&Limits {
        pending_inbound_max: 64,
        ..Limits::default()
    });
    let mut ids = (0..).map(ConnectionId::new_unchecked);
    let mut flood = |ranges: std::ops::Range<u8>, class| {
        let tries = ranges.flat_map(|range| [AddressPrefix::V4([10, 0, range]); 20]);
        tries
            .filter(|from| {
                inbound_slots
                    .on_handshake(clock::now(), ids.next().unwrap(), *from, || class)
                    .is_ok()
            })
            .count()
    };
    assert_eq!(
        (
            flood(0..8, PeerClass::Unregistered),
            flood(8..200, PeerClass::Unregistered)
        ),
        (64, 0)
    );
    assert_eq!(
        (
            flood(0..8, PeerClass::Member),
            flood(8..200, PeerClass::Member)
        ),
        (8, 56)
    );
    assert_eq!(
        flood(0..1, PeerClass::Validator),
        8,
        "even from the attackers' range"
    );
}

#[test]
fn guests_cannot_lock_an_applicant_out() {
    let (_, classifier) = registered();
    let mut slots = InboundSlots {
        shares: PRIVATE_SHARES,
        ..InboundSlots::new(&Limits::default())
    };
    let start = clock::now();
    let mut connect = |id, network: u8, at_s| {
        let now = start + Duration::from_secs(at_s);
        let id = ConnectionId::new_unchecked(id);
        slots
            .on_private_connection(
                now,
                id,
                PeerId::random(),
                AddressPrefix::V4([network; 3]),
                &classifier,
            )
            .is_ok()
    };
    assert!((0..16).all(|id| connect(id, 1, 0)) && (16..32).all(|id| connect(id, 2, 0)));
    assert!(!connect(32, 1, 4), "a neighbour has time to apply");
    assert!(connect(33, 1, 5), "but cannot stay");
    assert!(connect(34, 3, 5), "another network never waits");
    assert!((35..99).all(|id| connect(id, 1, 10 * id as u64)));
    assert!(
        slots
            .connections
            .contains_key(&ConnectionId::new_unchecked(34)),
        "a flood evicts itself"
    );
    assert_eq!((slots.connections.len(), slots.evicted.len()), (32, 66));
}

#[test]
fn twelve_prefixes_cannot_lock_assigned_nodes_out() {
    let mut slots = InboundSlots::new(&Limits::default());
    let mut connect = |id: usize, network: usize| {
        let prefix = AddressPrefix::V4([u8::try_from(network).unwrap(); 3]);
        slots
            .on_assigned(
                ConnectionId::new_unchecked(id),
                PeerId::random(),
                prefix,
                true,
            )
            .is_ok()
    };
    assert!((0..3_072).all(|id| connect(id, id % 12)));
    assert!(
        (4_000..4_012).all(|id| connect(id, 99)),
        "each crowded prefix loses one connection"
    );
    assert!(!connect(5_000, 0), "and cannot take it back");
    assert_eq!((slots.assigned.len(), slots.evicted.len()), (3_072, 12));
    let (_, closed) = slots.evicted[0];
    slots.on_end(&closed);
    let prefix = AddressPrefix::V4([0; 3]);
    assert!(
        slots
            .on_assigned(closed, PeerId::random(), prefix, true)
            .is_err(),
        "a place is given back only once"
    );
}

#[test]
fn six_prefixes_cannot_lock_newcomers_out() {
    let (_, classifier) = registered();
    let mut slots = InboundSlots::new(&Limits {
        inbound_max: 48,
        ..Limits::default()
    });
    let mut ids = (0..).map(ConnectionId::new_unchecked);
    let mut connect = |network: u8| {
        let prefix = AddressPrefix::V4([network; 3]);
        slots
            .on_public_connection(ids.next().unwrap(), PeerId::random(), prefix, &classifier)
            .is_ok()
    };
    assert!((0..36).all(|number| connect(number % 6)));
    assert!(!connect(0));
    assert_eq!(
        (6..99).filter(|network| connect(*network)).count(),
        30,
        "every prefix keeps one connection"
    );
    assert_eq!((slots.connections.len(), slots.evicted.len()), (36, 30));
}
