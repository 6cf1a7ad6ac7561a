//! Tables of invalid sector attestations, node declarations and task cancellations.

use super::table::check;
use crate::common::{alice, bob, key};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Declaration, Hardware, Hash, NodeId, PERIOD_MS, SectorId};

#[test]
fn rejects_invalid_sector_attestations() {
    check(|scene| {
        let heads = SectorDigests {
            registry_root: Hash::ZERO,
            conflicts_head: Hash::ZERO,
        };
        let today = scene.world.now().0 / PERIOD_MS;
        let said = |sector, period, away: std::ops::Range<u64>| {
            let away = away.map(NodeId).collect();
            Operation::AttestSector(AttestSector {
                sector: SectorId(sector),
                period,
                heads,
                away,
            })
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
            (
                "OutOfBounds { field: AbsentNodes",
                key(1),
                said(0, today, 0..999),
            ),
        ]
    });
}

#[test]
fn rejects_invalid_address_changes() {
    check(|scene| {
        let known = query::node(&scene.world.state, NodeId(1))
            .unwrap()
            .unwrap()
            .addresses;
        let change = |addresses| Operation::ChangeAddresses(ChangeAddresses { addresses });
        vec![
            (
                "OutOfBounds { field: Addresses",
                key(1),
                change(vec!["/ip4/192.0.2.1".into(); 5]),
            ),
            (
                "OutOfBounds { field: AddressLength",
                key(1),
                change(vec![String::new()]),
            ),
            (
                "OutOfBounds { field: AddressLength",
                key(1),
                change(vec!["/".repeat(129)]),
            ),
            (
                "OutOfBounds { field: AddressByte",
                key(1),
                change(vec!["/dns/\u{1b}[2J/tcp/1".into()]),
            ),
            (
                "OutOfBounds { field: AddressByte",
                key(1),
                change(vec!["/dns/\u{202e}/tcp/1".into()]),
            ),
            ("NodeMissing", alice(), change(vec![])),
            ("AlreadyDone(AddressesSet", key(1), change(known)),
        ]
    });
}

#[test]
fn rejects_invalid_hardware_declarations() {
    check(|_| {
        let declare = |embodied_g, lifespan_h, slots| {
            let what = Declaration::Hardware(Hardware {
                embodied_g,
                lifespan_h,
                slots,
            });
            Operation::Declare(Declare {
                what,
                evidence: Hash::ZERO,
            })
        };
        vec![
            (
                "OutOfBounds { field: EmbodiedCarbon",
                key(1),
                declare(0, 1, 1),
            ),
            (
                "OutOfBounds { field: EmbodiedCarbon",
                key(1),
                declare(u64::MAX, 1, 1),
            ),
            ("OutOfBounds { field: Lifespan", key(1), declare(1, 0, 1)),
            (
                "OutOfBounds { field: Lifespan",
                key(1),
                declare(1, u32::MAX, 1),
            ),
            ("OutOfBounds { field: Slots", key(1), declare(1, 1, 0)),
            (
                "OutOfBounds { field: Slots",
                key(1),
                declare(1, 1, u32::MAX),
            ),
            // The fields are checked in this order, all before the sender.
            (
                "OutOfBounds { field: EmbodiedCarbon",
                alice(),
                declare(0, 0, 0),
            ),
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
            ("EscrowClosed", bob(), cancel(scene.settled)),
        ]
    });
}
