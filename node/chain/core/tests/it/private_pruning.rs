//! What a member of a private mesh can still do without the blocks that it has pruned or skipped.
#![allow(unreachable_pub)]

use std::collections::BTreeSet;

use mesh30k_chain_core::admission_digest;
use mesh30k_chain_core::{
    Branch, LedgerStore, Share, ValidatorSetProof, recover_alone, undo_admission,
};
use mesh30k_consensus::finality::snapshot::Assembler;
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::features::members::{Application, InvitedRole};
use mesh30k_ledger::genesis::{Founder, Genesis};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{CreateInvitation, Operation, RecordFreeWork};
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::state::{MemoryState, StateRead as _};
use mesh30k_ledger::types::{AgentId, Hash, Height, NodeId, Purpose, Round, TimeMs};

use crate::export::{account, finalise, genesis, key, newcomer};

pub fn private_genesis() -> Genesis {
    let Genesis {
        chain,
        time,
        mut nodes,
        regions,
        ..
    } = genesis("lab");
    let founder = Founder {
        name: "pc".parse().unwrap(),
        account_key: key(1).public(),
        validator_key: key(9).public(),
        registration: nodes.remove(0).registration,
    };
    Genesis::private(chain, time, founder, regions)
}

/// Finalises a block that adds a new row to the carbon report.
fn record_work(store: &LedgerStore, genesis: &Genesis, batch: u64) {
    finalise(
        store,
        genesis,
        &key(9),
        1,
        Operation::RecordFreeWork(free_work(batch)),
    );
}

/// Returns one part of free work, done by an agent with the number of the batch.
pub fn free_work(batch: u64) -> RecordFreeWork {
    RecordFreeWork {
        batch,
        host: NodeId(1),
        agent: AgentId(batch),
        purpose: Purpose::Education,
        method: EnergyMethod::Tdp,
        parts: 1,
        fuel: 0,
        tokens: 0,
        cpu_us: 1_000_000,
        wall_us: 1_000_000,
        energy_mj: 6,
        intensity_mg_per_kwh: Some(360_000),
        model: None,
        extra_ug: 0,
        submitter: None,
    }
}

#[test]
fn pruning_does_not_change_the_carbon_report() {
    // The hour changes after block 256, which ends the first rollup.
    let genesis = Genesis {
        time: TimeMs(3_600_000 - 25_650),
        ..private_genesis()
    };
    let store = newcomer(&genesis).with_retention(Some(0));
    for batch in 1..=300 {
        record_work(&store, &genesis, batch);
    }
    let report = |from| {
        let page = store
            .carbon_page(Height(from), CarbonReport::default())
            .unwrap();
        assert_eq!(page.next, Height(301));
        (page.missing_blocks(), page.sums)
    };
    let whole = report(1);
    assert_eq!((whole.0, whole.1.total().parts), (0, 300));
    while store.prune(None).unwrap() {
        assert_eq!(report(1), whole);
    }
    assert!(store.block(Height(299)).unwrap().is_none());
    for from in [2, 257, 299, 300, 301] {
        let (missing_blocks, sums) = report(from);
        assert_eq!(
            missing_blocks + sums.total().parts,
            301 - from,
            "each block counts once, or as missing"
        );
    }
}

#[test]
fn history_above_the_limit_is_deleted_oldest_first() {
    let genesis = private_genesis();
    let store = newcomer(&genesis).with_retention(Some(0));
    store
        .keep_history_of(&BTreeSet::from([account(1)]))
        .unwrap();
    for seed in 10..20 {
        invite_members(&store, &genesis, seed);
    }
    record_work(&store, &genesis, 1);
    record_work(&store, &genesis, 2);
    while store.prune(None).unwrap() {}
    let kept = || {
        (1..=12)
            .filter(|height| store.executed(Height(*height), 0).unwrap().is_some())
            .collect::<Vec<u64>>()
    };
    let parts = || {
        store
            .carbon_page(Height(1), CarbonReport::default())
            .unwrap()
            .sums
            .total()
            .parts
    };
    assert!(!store.trim_history(1 << 20).unwrap());
    assert_eq!(kept(), [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12]);

    while store.trim_history(3_000).unwrap() {}
    assert!(!kept().contains(&1) && kept().contains(&10), "{:?}", kept());
    assert_eq!(parts(), 2);

    while store.trim_history(0).unwrap() {}
    assert_eq!(kept(), [12]);
    assert_eq!(parts(), 1);
    assert_eq!(store.history(&account(1), 100).unwrap(), [(Height(12), 0)]);
}

#[test]
fn member_recovers_the_mesh_right_after_a_snapshot() {
    let genesis = private_genesis();
    let source = newcomer(&genesis);
    let survivor = newcomer(&genesis);
    record_work(&source, &genesis, 1);
    let served = source.with_snapshot(genesis.context(), |view| {
        let view = view.unwrap();
        let manifest = view
            .manifest
            .clone()
            .verify(&genesis.context(), &genesis.validators, Height(0))
            .unwrap();
        let mut assembler = Assembler::new(manifest);
        let pairs = assembler
            .on_chunk(0, &view.chunk(0).unwrap().unwrap())
            .unwrap();
        survivor.install_snapshot(assembler, pairs, &[]).unwrap();
    });
    served.unwrap();
    recover_alone(&survivor, NodeId(1), &key(8), &key(1), genesis.time).unwrap();
    assert!(query::tip(&survivor).unwrap().round > Round(0));
}

#[test]
fn height_needs_a_certificate_on_an_accepted_branch() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    record_work(&store, &genesis, 1);
    recover_alone(&store, NodeId(1), &key(8), &key(1), genesis.time).unwrap();
    invite(&store, &genesis, 8);
    let validator_set_changes = store.validator_set_changes().unwrap();
    let accepted = Branch::of(&validator_set_changes);
    let certificate = store
        .block(Height(2))
        .unwrap()
        .map(|stored| stored.certificate);
    let mut proof = ValidatorSetProof {
        validator_set_changes,
        certificate,
    };
    let start = || Authority::resume(&genesis, &[]);
    assert_eq!(proof.proven_height(start(), &accepted), Some(Height(2)));
    assert_eq!(
        proof.proven_height(start(), &Branch::default()),
        Some(Height(1))
    );
    proof.certificate.as_mut().unwrap().height = Height(1_000);
    assert_eq!(proof.proven_height(start(), &accepted), None);
}

/// Finalises an operator's invitation with the key number `validator`.
fn invite(store: &LedgerStore, genesis: &Genesis, validator: u8) {
    let expires = genesis.time.plus_ms(60_000);
    let invitation = CreateInvitation {
        key: key(7).public(),
        expires,
        uses: 1,
        role: InvitedRole::Operator,
    };
    finalise(
        store,
        genesis,
        &key(validator),
        1,
        Operation::CreateInvitation(invitation),
    );
}

#[test]
fn membership_digest_ignores_work_but_not_invitations() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    let before = query::membership_digest(&store).unwrap();
    record_work(&store, &genesis, 1);
    assert_eq!(query::membership_digest(&store).unwrap(), before);
    invite(&store, &genesis, 9);
    assert_ne!(query::membership_digest(&store).unwrap(), before);
}

/// Finalises an invitation for two plain members, with the key number `seed`.
fn invite_members(store: &LedgerStore, genesis: &Genesis, seed: u8) {
    let expires = genesis.time.plus_ms(60_000);
    let plain = CreateInvitation {
        key: key(seed).public(),
        expires,
        uses: 2,
        role: InvitedRole::Member,
    };
    finalise(
        store,
        genesis,
        &key(9),
        1,
        Operation::CreateInvitation(plain),
    );
}

fn admit(store: &LedgerStore, genesis: &Genesis, seed: u8) {
    admit_with(store, genesis, 6, seed);
}

/// Admits a machine with the invitation that has key number `invitation`. All of its keys have the
/// number `seed`.
pub fn admit_with(store: &LedgerStore, genesis: &Genesis, invitation: u8, seed: u8) {
    let public = key(seed).public();
    let mut registration = genesis.nodes[0].registration.clone();
    registration.transport_key = public.0.to_vec();
    let node = registration.sign(
        &genesis.context(),
        &KeyPolicy::single(public).account(),
        &key(seed),
    );
    let application = Application {
        name: "new".parse().unwrap(),
        account_key: public,
        validator_key: public,
        node,
    };
    let signed = application.sign(&genesis.context(), &key(invitation), &key(seed), &key(seed));
    finalise(store, genesis, &key(9), 1, Operation::AdmitMember(signed));
}

#[test]
fn recovery_revokes_the_invitations_that_have_uses_left() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    invite_members(&store, &genesis, 6);
    admit(&store, &genesis, 20);
    admit(&store, &genesis, 21);
    invite_members(&store, &genesis, 5);
    invite(&store, &genesis, 9);
    assert_eq!(query::invitations(&store).unwrap().len(), 3);

    recover_alone(&store, NodeId(1), &key(8), &key(1), genesis.time).unwrap();
    let kept: Vec<_> = query::invitations(&store)
        .unwrap()
        .iter()
        .map(|it| (it.key, it.uses_left))
        .collect();
    assert_eq!(kept, [(key(6).public(), 0)]);
}

/// Returns the digest that a joining machine with these key numbers computes.
fn digest_for(store: &LedgerStore, account_seed: u8, transport_seed: u8) -> Hash {
    let pairs = store.scan(&[], &[], usize::MAX).unwrap();
    let mut state = MemoryState::new();
    state.apply(
        pairs
            .into_iter()
            .map(|(key, value)| (key, Some(value)))
            .collect(),
    );
    let account = KeyPolicy::single(key(account_seed).public()).account();
    let own_transport = key(transport_seed).public().0;
    undo_admission(&mut state, account, |transport| {
        transport == own_transport.as_slice()
    })
    .unwrap();
    admission_digest(&state).unwrap()
}

#[test]
fn admission_digest_covers_all_invitations() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    let without = admission_digest(&store).unwrap();
    invite_members(&store, &genesis, 6);
    let with_plain = admission_digest(&store).unwrap();
    assert_ne!(with_plain, without);
    invite(&store, &genesis, 9);
    assert_ne!(admission_digest(&store).unwrap(), with_plain);
}

#[test]
fn joining_machine_accepts_only_its_own_admission() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    invite_members(&store, &genesis, 6);
    let in_token = admission_digest(&store).unwrap();
    record_work(&store, &genesis, 1);
    admit(&store, &genesis, 20);
    assert_eq!(digest_for(&store, 20, 20), in_token);
    assert_ne!(
        digest_for(&store, 20, 21),
        in_token,
        "another machine has its account"
    );
    assert_ne!(
        digest_for(&store, 21, 20),
        in_token,
        "another account has its machine"
    );
    admit(&store, &genesis, 21);
    assert_ne!(digest_for(&store, 20, 20), in_token);
}

#[test]
fn admission_digest_detects_an_alias_of_an_operator() {
    // The founder's member record, its node record, and its index entries.
    for prefix in [b"tm", b"tn", b"to", b"tx"] {
        let mut state = MemoryState::new();
        state.apply(private_genesis().initial_changes().unwrap());
        let before = admission_digest(&state).unwrap();
        let (mut alias, value) = state.scan(prefix, &[], 1).unwrap().remove(0);
        *alias.last_mut().unwrap() ^= 2;
        state.apply([(alias, Some(value))].into());
        assert_ne!(admission_digest(&state).unwrap(), before);
    }
}

#[test]
fn only_plain_members_have_a_rate_limit() {
    let genesis = private_genesis();
    let store = newcomer(&genesis);
    invite_members(&store, &genesis, 6);
    admit(&store, &genesis, 20);
    let [operator, plain] = [1, 20].map(|seed| KeyPolicy::single(key(seed).public()).account());
    assert_eq!(Share::of_plain_member(&store, &operator).unwrap(), None);
    assert_eq!(
        Share::of_plain_member(&store, &plain).unwrap(),
        Some(Share::Member(plain))
    );
}
