//! Test private mesh. Machine `n` has the account key `key(n)` and the validator key `key(n + 50)`.
//! Machine 1 is the founder.

use super::{START, World, id_of, key, node_registration, transport_key};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::features::members::InvitedRole;
use mesh30k_ledger::genesis::{Founder, Genesis};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::types::Purpose;
use mesh30k_ledger::types::{AgentId, ChainId, Hash, NodeId, PERIOD_MS};

/// The protocol version of the meshes of release 0.1, with which the snapshots were recorded.
pub const VERSION: u64 = 2;

pub fn genesis() -> Genesis {
    let founder = Founder {
        name: "pc".parse().unwrap(),
        account_key: key(1).public(),
        validator_key: key(51).public(),
        registration: node_registration(1),
    };
    let mut genesis = Genesis::private(
        ChainId::new("lab").unwrap(),
        START,
        founder,
        Regions::default(),
    );
    genesis.parameters.set(Parameter::ProtocolVersion, VERSION);
    genesis
}

/// Returns a mesh in which machines 1 to `members` have joined in order, so that machine `n` is
/// node `n`.
pub fn mesh(members: u8) -> World {
    let mut world = World::of(genesis());
    for n in 2..=members {
        world.must(&key(1), invite(&world, n.into(), 1, false));
        world.must(
            &key(1),
            Operation::AdmitMember(application(&world, n, n.into())),
        );
    }
    world
}

/// Returns the secret key of an invitation.
pub fn token(number: u16) -> SecretKey {
    SecretKey::from_seed(Hash::derive("test token", &[&number.to_le_bytes()]).0)
}

/// Creates an invitation that is valid for a day.
pub fn invite(world: &World, number: u16, uses: u32, is_admin: bool) -> Operation {
    invite_as(
        world,
        number,
        uses,
        if is_admin {
            InvitedRole::Operator
        } else {
            InvitedRole::Member
        },
    )
}

pub fn invite_as(world: &World, number: u16, uses: u32, role: InvitedRole) -> Operation {
    let key = token(number).public();
    let expires = world.now().plus_ms(PERIOD_MS);
    Operation::CreateInvitation(CreateInvitation {
        key,
        expires,
        uses,
        role,
    })
}

pub fn revoke(number: u16) -> Operation {
    Operation::RevokeInvitation(RevokeInvitation {
        key: token(number).public(),
    })
}

/// Returns the application of machine `n`, signed with an invitation. Every machine asks for the
/// name `pc`.
pub fn application(world: &World, n: u8, invitation: u16) -> AdmitMember {
    let node = node_registration(n).sign(&world.context, &id_of(&key(n)), &transport_key(n));
    let account_key = key(n).public();
    let validator_key = key(n + 50).public();
    let application = Application {
        name: "pc".parse().unwrap(),
        account_key,
        validator_key,
        node,
    };
    application.sign(&world.context, &token(invitation), &key(n), &key(n + 50))
}

pub fn admit(world: &World, n: u8, invitation: u16) -> Operation {
    Operation::AdmitMember(application(world, n, invitation))
}

/// Returns the operation with which machine `n` takes `key(new_key)` as its validator key.
pub fn rotate_validator(world: &World, n: u8, new_key: u8) -> Operation {
    Operation::RotateKey(RotateKey::for_validator_key(
        &world.context,
        &id_of(&key(n)),
        &key(new_key),
    ))
}

pub fn remove(node: u64) -> Operation {
    Operation::RemoveMember(RemoveMember { node: NodeId(node) })
}

pub fn seat(nodes: &[u64]) -> Operation {
    Operation::SeatValidators(SeatValidators {
        validators: nodes.iter().copied().map(NodeId).collect(),
        approval: None,
    })
}

pub fn claim() -> Operation {
    Operation::ClaimFaucet(ClaimFaucet {})
}

pub const fn free_work() -> Operation {
    Operation::RecordFreeWork(free_batch())
}

pub const fn free_batch() -> RecordFreeWork {
    RecordFreeWork {
        batch: 1,
        host: NodeId(2),
        agent: AgentId(1),
        purpose: Purpose::Education,
        method: EnergyMethod::Tdp,
        parts: 2,
        fuel: 3,
        tokens: 4,
        cpu_us: 7,
        wall_us: 5,
        energy_mj: 6,
        intensity_mg_per_kwh: Some(360_000),
        model: None,
        extra_ug: 0,
        submitter: None,
    }
}

/// Returns the node ids of the members.
pub fn members(world: &World) -> Vec<u64> {
    query::members(&world.state)
        .unwrap()
        .iter()
        .map(|member| member.node.0)
        .collect()
}

/// Returns a valid example of each operation that the public test scene cannot execute. The founder
/// of `mesh(3)` may send any one of them after creating invitation 9.
pub fn examples(world: &World) -> Vec<Operation> {
    vec![
        invite(world, 10, 2, true),
        revoke(9),
        admit(world, 4, 9),
        remove(2),
        seat(&[1, 2, 3]),
        claim(),
        free_work(),
        rotate_validator(world, 1, 99),
    ]
}
