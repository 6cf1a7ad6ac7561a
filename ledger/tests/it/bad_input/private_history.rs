//! The part of the pinned history that needs a private mesh or a faucet.

use super::history::History;
use crate::common::mesh::{
    admit, application, claim, free_work, genesis, invite, invite_as, remove, seat,
};
use crate::common::{World, key};
use mesh30k_ledger::features::governance::{ProposalKind, SeatChange};
use mesh30k_ledger::features::members::InvitedRole;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::operation::{
    AdmitMember, DelegateVotes, Operation, Propose, RotateKey, Volunteer,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{NodeId, PERIOD_MS, Uftns};

/// Leaves the public network, and continues in a private mesh whose treasury covers one faucet
/// claim.
pub(super) fn members(h: &mut History) {
    h.reject("private_only", &key(1), remove(2));
    h.reject("private_only", &key(1), free_work());
    h.reject("no_faucet", &key(1), claim());
    let mut genesis = genesis();
    genesis.pools.treasury = Uftns(7);
    genesis.parameters.extend([
        (Parameter::FaucetAmount, 5),
        (Parameter::FaucetPerPeriod, 5),
    ]);
    h.scene.world = World::of(genesis);

    h.reject("not_member", &key(2), claim());
    h.reject("last_member", &key(1), remove(1));
    h.reject("unknown_invitation", &key(1), admit(h.world(), 2, 2));
    h.accept(&key(1), invite(h.world(), 2, 1, false));
    let forged = AdmitMember {
        signature: Signature([7; 64]),
        ..application(h.world(), 2, 2)
    };
    h.reject("bad_application", &key(1), Operation::AdmitMember(forged));
    let unproven = AdmitMember {
        account_signature: Signature([7; 64]),
        ..application(h.world(), 2, 2)
    };
    h.reject("key_unproven", &key(1), Operation::AdmitMember(unproven));
    h.accept(&key(1), admit(h.world(), 2, 2));
    h.reject("already_member", &key(1), admit(h.world(), 2, 2));
    h.reject("invitation_used_up", &key(1), admit(h.world(), 3, 2));
    h.reject("not_operator", &key(2), remove(1));
    h.reject("last_operator", &key(1), remove(1));
    h.reject("bad_seating", &key(1), seat(&[1, 2]));
    let kind = ProposalKind::Seat(SeatChange {
        node: NodeId(1),
        key: None,
    });
    h.reject(
        "validators_automatic",
        &key(1),
        Operation::Propose(Propose::new("a", kind)),
    );
    let rotation = RotateKey::Account(KeyPolicy::single(key(9).public()));
    h.reject("member_key_fixed", &key(1), Operation::RotateKey(rotation));
    h.reject(
        "no_delegation",
        &key(1),
        Operation::DelegateVotes(DelegateVotes {
            to: None,
            topic: None,
        }),
    );
    h.reject(
        "no_hubs",
        &key(1),
        Operation::Volunteer(Volunteer { is_volunteer: true }),
    );

    h.accept(&key(1), claim());
    h.reject("faucet_already_claimed", &key(1), claim());
    h.reject("faucet_cap_reached", &key(2), claim());
    h.accept(&key(1), invite(h.world(), 3, 1, false));
    h.block(PERIOD_MS, vec![]);
    h.reject("faucet_empty", &key(2), claim());
    h.reject("invitation_expired", &key(1), admit(h.world(), 3, 3));
    h.accept(&key(1), invite_as(h.world(), 4, 1, InvitedRole::Temporary));
    h.accept(&key(1), admit(h.world(), 3, 4));
    h.reject("temporary_member", &key(1), seat(&[3]));
    h.accept(&key(3), remove(3));
    h.accept(&key(1), seat(&[2]));
    h.accept(&key(2), remove(2));
}
