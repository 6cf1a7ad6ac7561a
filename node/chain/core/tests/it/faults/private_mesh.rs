//! A private mesh: arbitrary changes between one and three validators, and recovery by one member.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_chain_core::{FinalBlock, LedgerStore, StoredBlock};
use mesh30k_consensus::finality::snapshot::Assembler;
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::execute::{Execution, execute};
use mesh30k_ledger::features::members::{Application, InvitedRole, MemberRecord};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::{Founder, Genesis};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::member_recovery::MemberRecovery;
use mesh30k_ledger::operation::{CreateInvitation, Operation, SeatValidators};
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, TimeMs, Uftns};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, needed_for_certificate};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::epochs::kept_running;
use super::export::{comes_back, newcomer};
use super::sim::Plan;
use super::sim::genesis::{START_MS, account_of, genesis, key, validator_key};
use super::sim::scene::{Scene, each_seed};
use super::sim::world::World;

const MEMBERS: u64 = 4;
/// Time limit of each step, in virtual ms.
const STEP_MS: u64 = 60_000;
const EXPIRES: TimeMs = TimeMs(START_MS + 3_600_000);

struct Mesh {
    scene: Scene,
    nonces: BTreeMap<u64, u64>,
    epoch: Epoch,
}

fn registration(member: u64) -> NodeRegistration {
    NodeRegistration {
        transport_key: key("transport", member).public().0.to_vec(),
        host_key: key("host", member).public(),
        store_id: Hash::of(&member.to_le_bytes()),
        addresses: vec![format!("/ip4/127.0.0.1/tcp/{}", 7_400 + member)],
        region: "DE".parse().unwrap(),
        is_volunteer: false,
    }
}

impl Mesh {
    /// Starts a mesh in which member 1 is the only validator, and admits the other members.
    async fn start(seed: u64) -> Self {
        Self::with_role(seed, InvitedRole::Member).await
    }

    async fn with_role(seed: u64, role: InvitedRole) -> Self {
        let founder = Founder {
            name: "m1".parse().unwrap(),
            account_key: key("host", 1).public(),
            validator_key: validator_key(1).public(),
            registration: registration(1),
        };
        let Genesis {
            chain,
            time,
            regions,
            ..
        } = genesis(1, 0);
        let genesis = Genesis::private(chain, time, founder, regions);
        let context = genesis.context();
        let invitation = key("invitation", 0);
        let plan = Plan::HEALTHY;
        let world = World::of(seed, plan, genesis, MEMBERS).await;
        let scene = Scene {
            world,
            logs: Default::default(),
            closing: Default::default(),
            leader: NodeId(1),
        };
        let mut mesh = Self {
            scene,
            nonces: BTreeMap::new(),
            epoch: Epoch(0),
        };
        // One use is left over, for a recovery to revoke.
        let invite = CreateInvitation {
            key: invitation.public(),
            expires: EXPIRES,
            uses: 4,
            role,
        };
        mesh.execute(1, Operation::CreateInvitation(invite)).await;
        for member in 2..=MEMBERS {
            let account_key = key("host", member);
            let application = Application {
                name: format!("m{member}").parse().unwrap(),
                account_key: account_key.public(),
                validator_key: validator_key(member).public(),
                node: registration(member).sign(
                    &context,
                    &account_of(&account_key),
                    &key("transport", member),
                ),
            };
            let admit =
                application.sign(&context, &invitation, &account_key, &validator_key(member));
            mesh.execute(1, Operation::AdmitMember(admit)).await;
        }
        mesh
    }

    /// Submits an operation to every running member until it is final on one of them.
    async fn execute(&mut self, sender: u64, op: Operation) {
        let key = key("host", sender);
        let context = self.scene.world.common.genesis.context();
        let nonce = self.nonces.entry(sender).or_default();
        let signed = Transaction::new(&context, account_of(&key), *nonce, EXPIRES, Uftns::ZERO, op)
            .sign(&[&key]);
        *nonce += 1;
        kept_running(&mut self.scene, STEP_MS, |scene| {
            scene
                .world
                .nodes()
                .into_iter()
                .filter_map(|node| scene.world.common.process(node))
                .any(|process| {
                    process.submit(&signed).ok();
                    process.final_height(&signed.id()).is_some()
                })
        })
        .await;
    }

    /// Has validator `sender` seat `members`, and waits until they have made a block.
    async fn seat(&mut self, sender: u64, members: &[u64]) {
        let seat = |member: &u64| Validator {
            node: NodeId(*member),
            key: validator_key(*member).public(),
            account: account_of(&key("host", *member)),
        };
        self.epoch = self.epoch.next();
        let expected = ValidatorSet(members.iter().map(seat).collect());
        self.scene
            .world
            .common
            .truth
            .lock()
            .expect(self.epoch, expected);
        let validators = members.iter().copied().map(NodeId).collect();
        self.execute(
            sender,
            Operation::SeatValidators(SeatValidators {
                validators,
                approval: None,
            }),
        )
        .await;
        self.wait_in_epoch(members).await;
    }

    /// Waits until these members have a final block of the current epoch.
    async fn wait_in_epoch(&mut self, members: &[u64]) {
        let epoch = self.epoch;
        let has_block = |scene: &Scene, member: u64| {
            let process = scene.world.common.process(NodeId(member));
            process.is_some_and(|process| {
                query::epoch_validators(&process.store, epoch)
                    .unwrap()
                    .is_some()
            })
        };
        kept_running(&mut self.scene, STEP_MS, |scene| {
            members.iter().all(|member| has_block(scene, *member))
        })
        .await;
    }

    fn store(&self, member: u64) -> LedgerStore {
        self.scene
            .world
            .common
            .process(NodeId(member))
            .unwrap()
            .store
    }

    /// Asserts that `member` has every block that was final anywhere.
    fn assert_nothing_lost(&self, member: u64) {
        self.scene.check();
        let store = self.store(member);
        let truth = self.scene.world.common.truth.lock();
        for (height, known) in &truth.finals {
            assert_eq!(
                store
                    .block(*height)
                    .unwrap()
                    .map(|stored| stored.block.id()),
                Some(known.block),
                "{height}"
            );
        }
    }
}

/// Verifies and executes the blocks of `peer` up to `last`, as a new member does.
fn replay(genesis: &Genesis, peer: &LedgerStore, last: Height) -> LedgerStore {
    let store = newcomer(genesis);
    let all = peer.validator_set_changes().unwrap();
    for height in (1..=last.0).map(Height) {
        let mut recoveries = all.iter().filter(|change| change.restart_terms().is_some());
        if let Some(recovery) = recoveries.find(|change| change.last().height.next() == height) {
            store.apply_set_change(recovery).unwrap();
        }
        let StoredBlock {
            block, certificate, ..
        } = peer.block(height).unwrap().unwrap();
        let Execution {
            changes,
            outcomes,
            due,
            movements,
            commitment,
            transactions,
            ..
        } = execute(&store, &block).unwrap();
        let validator_set_changes =
            needed_for_certificate(&genesis.validators, &all, &certificate).to_vec();
        let proof = FinalityProof {
            header: block.header,
            commitment,
            certificate: certificate.clone(),
            validator_set_changes,
        };
        assert_eq!(proof.verify(genesis), Ok(()), "block {height}");
        let stored = StoredBlock {
            block,
            certificate,
            outcomes,
            due,
            movements,
            commitment,
        };
        let changes = &changes;
        let transactions = transactions.as_slice();
        store
            .commit(&FinalBlock {
                stored: &stored,
                changes,
                transactions,
                position: None,
            })
            .unwrap();
    }
    store
}

/// Asserts that an outsider cannot sign a recovery, and that the plain member 3 cannot pose as an
/// operator.
fn assert_only_members_recover(genesis: &Genesis, peer: &LedgerStore) {
    let mut changes = peer.validator_set_changes().unwrap();
    let height = changes.pop().unwrap().restart_terms().unwrap().base.height;
    let state = replay(genesis, peer, height);
    let base = peer.block(height).unwrap().unwrap();
    let sign = |member: MemberRecord, key: &SecretKey| {
        let certified = (base.certificate.clone(), base.commitment);
        MemberRecovery::sign(
            &state,
            certified,
            Vec::new(),
            member,
            validator_key(9).public(),
            key,
        )
        .unwrap()
    };
    let verifies = |recovery: MemberRecovery| {
        Authority::led_by(genesis, &changes)
            .unwrap()
            .pass(&ValidatorSetChange::Recovery(Box::new(recovery)))
            .is_ok()
    };
    let third = query::member(&state, NodeId(3)).unwrap().unwrap();
    let outsider = key("outsider", 0);
    assert!(!verifies(sign(third.clone(), &outsider)));
    assert!(!verifies(sign(
        MemberRecord {
            account_key: outsider.public(),
            ..third.clone()
        },
        &outsider
    )));
    let stale = sign(third, &key("host", 3));
    let mut posing = stale.clone();
    posing
        .operators
        .operators
        .keys
        .push(key("host", 3).public());
    assert!(!stale.is_by_operator() && !verifies(posing));
    let restored_founder = sign(
        query::member(&state, NodeId(1)).unwrap().unwrap(),
        &key("host", 1),
    );
    assert!(restored_founder.is_by_operator() && verifies(restored_founder));
    assert!(stale.applies_to(&state).unwrap() && !stale.applies_to(peer).unwrap());
    assert!(verifies(stale));
}

/// Asserts that a snapshot of the first epoch's last block leaves no gap in the validator-set
/// changes.
fn assert_snapshot_keeps_set_change(genesis: &Genesis, peer: &LedgerStore) {
    let change = peer.validator_set_changes().unwrap().remove(0);
    let old = replay(genesis, peer, change.last().height);
    let new = newcomer(genesis);
    let shown = old.with_snapshot(genesis.context(), |view| {
        let view = view.unwrap();
        let manifest = view
            .manifest
            .clone()
            .verify(&genesis.context(), &genesis.validators, Height(0))
            .unwrap();
        let mut assembler = Assembler::new(manifest);
        let mut pairs = Vec::new();
        for index in 0..view.manifest.chunks.len() {
            pairs.extend(
                assembler
                    .on_chunk(index, &view.chunk(index).unwrap().unwrap())
                    .unwrap(),
            );
        }
        new.install_snapshot(assembler, pairs, &[]).unwrap();
    });
    shown.unwrap();
    assert_eq!(new.validator_set_changes().unwrap(), [change]);
}

/// The founder sleeps through two changes, returns to a Raft group that no longer exists, and is
/// seated again.
#[test]
fn chain_survives_arbitrary_validator_changes() {
    each_seed(|seed| async move {
        let mut mesh = Mesh::with_role(seed, InvitedRole::Operator).await;
        mesh.seat(1, &[1, 2, 3]).await;
        mesh.scene.world.lose(NodeId(1)).await;
        mesh.seat(2, &[2, 3, 4]).await;
        mesh.seat(3, &[4]).await;
        for node in mesh.scene.world.nodes() {
            mesh.scene.world.crash(node).await;
        }
        mesh.scene.world.find(NodeId(1)).await;
        mesh.wait_in_epoch(&[1, 4]).await;
        mesh.seat(4, &[1]).await;
        mesh.assert_nothing_lost(1);
        let genesis = &mesh.scene.world.common.genesis;
        let store = mesh.store(1);
        replay(genesis, &store, query::tip(&store).unwrap().height);
        assert_snapshot_keeps_set_change(genesis, &store);
    });
}

#[test]
fn surviving_validator_recovers_with_its_ordered_blocks() {
    each_seed(|seed| async move {
        let mut mesh = Mesh::start(seed).await;
        mesh.seat(1, &[1, 2, 3]).await;
        // From here on, no block is ordered without member 2.
        mesh.scene.world.lose(NodeId(3)).await;
        SimRuntime::sleep(Duration::from_secs(3)).await;
        let second = mesh.scene.world.common.process(NodeId(2)).unwrap();
        for polls in 0.. {
            assert!(
                polls < 100_000,
                "no block was ordered: {}",
                mesh.scene.told()
            );
            if second.shared.core().tracker.unfinal() > 0 {
                break;
            }
            SimRuntime::sleep(Duration::from_micros(250)).await;
        }
        mesh.scene.world.crash(NodeId(2)).await;
        mesh.scene.world.lose(NodeId(1)).await;

        assert!(mesh.scene.world.recover_alone(NodeId(2)) > 0);
        mesh.epoch = mesh.epoch.next();
        mesh.wait_in_epoch(&[2]).await;
        mesh.assert_nothing_lost(2);
        let genesis = &mesh.scene.world.common.genesis;
        let store = mesh.store(2);
        let members: Vec<u64> = query::members(&store)
            .unwrap()
            .iter()
            .map(|member| member.node.0)
            .collect();
        assert_eq!(members, [1, 2, 3, 4]);
        assert!(query::invitations(&store).unwrap().is_empty());
        assert_eq!(
            query::operators(&store).unwrap().keys,
            [1, 2].map(|member| key("host", member).public())
        );
        replay(genesis, &store, query::tip(&store).unwrap().height);
        comes_back(genesis, &store);
        assert_only_members_recover(genesis, &store);
    });
}

#[test]
fn member_without_seat_recovers() {
    each_seed(|seed| async move {
        let mut mesh = Mesh::start(seed).await;
        let top = Height(mesh.scene.top());
        let is_level = |scene: &Scene| {
            let tip = query::tip(&scene.world.common.process(NodeId(4)).unwrap().store)
                .unwrap()
                .height;
            tip >= top && tip == Height(scene.top())
        };
        kept_running(&mut mesh.scene, STEP_MS, is_level).await;
        mesh.scene.world.lose(NodeId(1)).await;
        mesh.scene.world.stop_cleanly(NodeId(4)).await;

        assert_eq!(mesh.scene.world.recover_alone(NodeId(4)), 0);
        mesh.epoch = mesh.epoch.next();
        mesh.wait_in_epoch(&[4]).await;
        mesh.assert_nothing_lost(4);
        let genesis = &mesh.scene.world.common.genesis;
        let store = mesh.store(4);
        replay(genesis, &store, query::tip(&store).unwrap().height);
    });
}

/// Gives the `wrong` members a clock error for 12 s. The ledger must then return to the true time.
async fn survive_clock_error(mesh: &mut Mesh, wrong: &[u64], error_ms: i64) {
    let clock_of = |member: &u64| {
        mesh.scene
            .world
            .common
            .process(NodeId(*member))
            .unwrap()
            .clock
    };
    let clocks: Vec<_> = wrong.iter().map(clock_of).collect();
    for clock in &clocks {
        clock.set_error_ms(error_ms);
    }
    SimRuntime::sleep(Duration::from_secs(12)).await;
    for clock in &clocks {
        clock.set_error_ms(0);
    }
    let corrected = clocks[0].now();
    let store = mesh.store(1);
    kept_running(&mut mesh.scene, STEP_MS, |_| {
        (corrected..EXPIRES).contains(&query::tip(&store).unwrap().time)
    })
    .await;
    let invitation = key("invitation", corrected.0).public();
    let invite = CreateInvitation {
        key: invitation,
        expires: EXPIRES,
        uses: 1,
        role: InvitedRole::Member,
    };
    mesh.execute(1, Operation::CreateInvitation(invite)).await;
}

#[test]
fn ledger_returns_to_true_time_after_clocks_were_a_year_off() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    each_seed(|seed| async move {
        let error_ms = if seed.is_multiple_of(2) {
            YEAR_MS
        } else {
            -YEAR_MS
        };
        let mut mesh = Mesh::start(seed).await;
        survive_clock_error(&mut mesh, &[1], error_ms).await;
        mesh.seat(1, &[1, 2, 3]).await;
        let (leader, _) = mesh.scene.leads();
        survive_clock_error(&mut mesh, &[leader.0], error_ms).await;
        survive_clock_error(&mut mesh, &[1, 2, 3], error_ms).await;
        assert_eq!(mesh.scene.recalls(), 0, "a wrong clock suspends nobody");
        mesh.scene.check();
    });
}
