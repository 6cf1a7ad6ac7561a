//! More invalid-input cases: content, sector attestations, node declarations and task cancellation.

use super::scene::content;
use super::table::check;
use crate::common::{alice, bob, id_of, key};
use mesh30k_ledger::features::content::{ContentParent, ContentShare};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, PERIOD_MS, SectorId, Uftns};

#[test]
fn rejects_invalid_content_operations() {
    check(|_| {
        let own = ContentShare { owner: id_of(&alice()), ppm: 1_000_000 };
        let register = |name: &[u8], owners, parents| Operation::RegisterContent(content(name, owners, parents, 1));
        let working = |royalty_ppm, owners| {
            Operation::RegisterContent(RegisterContent { royalty_ppm, ..content(b"x", owners, vec![], 1) })
        };
        let collect = |name: &[u8]| Operation::CollectRoyalties(CollectRoyalties { content: Hash::of(name) });
        let parent = |name: &[u8], royalty_ppm| ContentParent { content: Hash::of(name), royalty_ppm };
        let buy = |name: &[u8], max| Operation::BuyUse(BuyUse { content: Hash::of(name), max_price: Uftns(max) });
        let rate = |name: &[u8], stars| Operation::RateContent(RateContent { content: Hash::of(name), stars });
        vec![
            ("OutOfBounds { field: Owners", alice(), register(b"x", vec![], vec![])),
            ("OutOfBounds { field: Parents", alice(), register(b"x", vec![own], vec![parent(b"paper", 1); 9])),
            (
                "OutOfBounds { field: Share",
                alice(),
                register(b"x", vec![ContentShare { ppm: u32::MAX, ..own }], vec![]),
            ),
            ("AlreadyDone", alice(), register(b"x", vec![own, own], vec![])),
            ("NotOwner", bob(), register(b"x", vec![own], vec![])),
            ("AlreadyDone", alice(), register(b"paper", vec![own], vec![])),
            ("OutOfBounds { field: Royalty", alice(), register(b"x", vec![own], vec![parent(b"paper", 0)])),
            ("OutOfBounds { field: Royalty", alice(), register(b"x", vec![own], vec![parent(b"paper", u32::MAX)])),
            ("Unknown(", alice(), register(b"x", vec![own], vec![parent(b"x", 1)])),
            ("OutOfBounds { field: TaskRoyalty", alice(), working(200_001, vec![own])),
            // Numeric bounds are checked before the owners.
            ("OutOfBounds { field: TaskRoyalty", alice(), working(u32::MAX, vec![own, own])),
            ("Unknown(", alice(), collect(b"x")),
            ("AlreadyDone", alice(), collect(b"paper")),
            ("Unknown(", alice(), buy(b"x", 1)),
            ("OutOfBounds { field: Price", alice(), buy(b"paper", 0)),
            ("OutOfBounds { field: Stars", alice(), rate(b"paper", 0)),
            ("OutOfBounds { field: Stars", alice(), rate(b"paper", u8::MAX)),
            ("Unknown(", alice(), rate(b"x", 1)),
            ("Unknown(", bob(), rate(b"paper", 1)),
        ]
    });
}

#[test]
fn rejects_invalid_sector_attestations() {
    check(|scene| {
        let heads = SectorDigests { registry_root: Hash::ZERO, conflicts_head: Hash::ZERO };
        let today = scene.world.now().0 / PERIOD_MS;
        let said = |sector, period, away: std::ops::Range<u64>| {
            let away = away.map(NodeId).collect();
            Operation::AttestSector(AttestSector { sector: SectorId(sector), period, heads, away })
        };
        let anchor = |sector, period| said(sector, period, 0..0);
        vec![
            ("OutOfBounds { field: Period", key(1), anchor(0, 0)),
            ("OutOfBounds { field: Period", key(1), anchor(0, today + 1)),
            ("OutOfBounds { field: Period", key(1), anchor(0, u64::MAX)),
            // Checks run in this order: period, sector, sender.
            ("OutOfBounds { field: Period", alice(), anchor(9, 0)),
            ("UnknownScope", alice(), anchor(9, today)),
            ("NodeMissing", alice(), anchor(0, today)),
            ("OutOfBounds { field: AbsentNodes", key(1), said(0, today, 0..999)),
        ]
    });
}

#[test]
fn rejects_invalid_address_changes() {
    check(|scene| {
        let known = query::node(&scene.world.state, NodeId(1)).unwrap().unwrap().addresses;
        let change = |addresses| Operation::ChangeAddresses(ChangeAddresses { addresses });
        vec![
            ("OutOfBounds { field: Addresses", key(1), change(vec!["/ip4/192.0.2.1".into(); 5])),
            ("OutOfBounds { field: AddressLength", key(1), change(vec![String::new()])),
            ("OutOfBounds { field: AddressLength", key(1), change(vec!["/".repeat(129)])),
            ("OutOfBounds { field: AddressByte", key(1), change(vec!["/dns/\u{1b}[2J/tcp/1".into()])),
            ("OutOfBounds { field: AddressByte", key(1), change(vec!["/dns/\u{202e}/tcp/1".into()])),
            ("NodeMissing", alice(), change(vec![])),
            ("AlreadyDone", key(1), change(known)),
        ]
    });
}

#[test]
fn rejects_invalid_hardware_declarations() {
    check(|_| {
        let declare = |embodied_g, lifespan_h, slots| {
            Operation::DeclareHardware(DeclareHardware { embodied_g, lifespan_h, slots })
        };
        vec![
            ("OutOfBounds { field: EmbodiedCarbon", key(1), declare(0, 1, 1)),
            ("OutOfBounds { field: EmbodiedCarbon", key(1), declare(u64::MAX, 1, 1)),
            ("OutOfBounds { field: Lifespan", key(1), declare(1, 0, 1)),
            ("OutOfBounds { field: Lifespan", key(1), declare(1, u32::MAX, 1)),
            ("OutOfBounds { field: Slots", key(1), declare(1, 1, 0)),
            ("OutOfBounds { field: Slots", key(1), declare(1, 1, u32::MAX)),
            // The fields are checked in this order, all before the sender.
            ("OutOfBounds { field: EmbodiedCarbon", alice(), declare(0, 0, 0)),
            ("NodeMissing", alice(), declare(1, 1, 1)),
        ]
    });
}

#[test]
fn rejects_invalid_task_cancellations() {
    check(|scene| {
        let cancel = |escrow| Operation::EscrowCancel(EscrowCancel { escrow });
        vec![
            ("UnknownEscrow", alice(), cancel(Hash::ZERO)),
            ("NotOpener", bob(), cancel(scene.task)),
            ("AlreadyDone", alice(), cancel(scene.trade.order)),
            ("EscrowClosed", alice(), cancel(scene.trade.paid)),
        ]
    });
}
