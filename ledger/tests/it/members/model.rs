//! Random histories of invitations, admissions, removals and seatings, compared with an independent
//! model.

use crate::common::mesh::{admit, invite, mesh, remove, revoke, seat};
use crate::common::{World, agents, id_of, key, register};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const MACHINES: u8 = 6;

/// An action. It names machines, not nodes, because node ids depend on the order of admission.
#[derive(Clone, Debug)]
enum Action {
    Invite {
        token: u16,
        uses: u32,
        is_admin: bool,
    },
    Revoke(u16),
    Admit {
        machine: u8,
        token: u16,
    },
    Remove(u8),
    Seat(BTreeSet<u8>),
    AddAgent,
}

#[derive(Clone, Copy, Default)]
struct Member {
    node: u64,
    is_operator: bool,
    is_leaving: bool,
}

struct Invitation {
    issuer: u8,
    uses: u32,
    is_admin: bool,
    admitted: Vec<u64>,
}

#[derive(Default)]
struct Model {
    members: BTreeMap<u8, Member>,
    removed: BTreeSet<u8>,
    invitations: BTreeMap<u16, Invitation>,
    validators: BTreeSet<u8>,
    next: Option<BTreeSet<u8>>,
    epoch_begins: bool,
    last_node: u64,
}

impl Model {
    /// Returns a machine's node id, or an unused id if it is not a member.
    fn node(&self, machine: u8) -> u64 {
        self.members
            .get(&machine)
            .map_or(1_000 + u64::from(machine), |member| member.node)
    }

    fn nodes<'a>(&self, machines: impl IntoIterator<Item = &'a u8>) -> Vec<u64> {
        machines
            .into_iter()
            .map(|machine| self.node(*machine))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    fn operation(&self, world: &World, action: &Action) -> Operation {
        match *action {
            Action::Invite {
                token,
                uses,
                is_admin,
            } => invite(world, token, uses, is_admin),
            Action::Revoke(token) => revoke(token),
            Action::Admit { machine, token } => admit(world, machine, token),
            Action::Remove(machine) => remove(self.node(machine)),
            Action::Seat(ref machines) => seat(&self.nodes(machines)),
            Action::AddAgent => register(None, agents(0..1)),
        }
    }

    /// Applies a block with these transactions, and returns which of them succeed.
    fn block(&mut self, transactions: &[(u8, Action)]) -> Vec<bool> {
        if std::mem::take(&mut self.epoch_begins) {
            self.members
                .retain(|machine, member| !member.is_leaving || self.validators.contains(machine));
        }
        let ends_epoch = self.next.is_some();
        let results = transactions
            .iter()
            .map(|(from, action)| self.act(*from, action).is_some())
            .collect();
        if ends_epoch {
            self.validators = self.next.take().unwrap();
            self.epoch_begins = true;
        }
        results
    }

    fn act(&mut self, from: u8, action: &Action) -> Option<()> {
        let sender = *self.members.get(&from)?;
        let only_if = |condition: bool| condition.then_some(());
        match *action {
            Action::Invite {
                token,
                uses,
                is_admin,
            } => {
                only_if(sender.is_operator && !self.invitations.contains_key(&token))?;
                self.invitations.insert(
                    token,
                    Invitation {
                        issuer: from,
                        uses,
                        is_admin,
                        admitted: Vec::new(),
                    },
                );
            }
            Action::Revoke(token) => {
                only_if(sender.is_operator)?;
                self.invitations.remove(&token)?;
            }
            Action::Admit { machine, token } => {
                let invitation = self.invitations.get_mut(&token)?;
                only_if(
                    invitation.admitted.len() < invitation.uses as usize
                        && !self.members.contains_key(&machine),
                )?;
                only_if(!self.removed.contains(&machine))?;
                self.last_node += 1;
                invitation.admitted.push(self.last_node);
                let member = Member {
                    node: self.last_node,
                    is_operator: invitation.is_admin,
                    is_leaving: false,
                };
                self.members.insert(machine, member);
            }
            Action::Remove(machine) => {
                only_if(sender.is_operator || from == machine)?;
                self.remove(machine)?;
            }
            Action::Seat(ref machines) => {
                only_if(
                    self.validators.contains(&from)
                        && self.next.is_none()
                        && *machines != self.validators,
                )?;
                only_if(machines.len() != 2)?;
                only_if(
                    machines.iter().all(|machine| {
                        self.members.get(machine).is_some_and(|one| !one.is_leaving)
                    }),
                )?;
                let is_plain_alone =
                    machines.len() == 1 && machines.iter().all(|it| !self.members[it].is_operator);
                only_if(sender.is_operator || (self.validators.len() == 1 && !is_plain_alone))?;
                self.next = Some(machines.clone());
            }
            Action::AddAgent => {}
        }
        Some(())
    }

    fn remove(&mut self, machine: u8) -> Option<()> {
        let node = self
            .members
            .get(&machine)
            .filter(|member| !member.is_leaving)?
            .node;
        self.members
            .iter()
            .find(|(other, member)| **other != machine && member.is_operator)?;
        self.removed.insert(machine);
        self.invitations.retain(|_, invitation| {
            let is_open = invitation.admitted.len() < invitation.uses as usize;
            invitation.issuer != machine && !(is_open && invitation.admitted.contains(&node))
        });
        if self
            .validators
            .iter()
            .chain(self.next.iter().flatten())
            .any(|seated| *seated == machine)
        {
            self.members.insert(
                machine,
                Member {
                    node,
                    is_operator: false,
                    is_leaving: true,
                },
            );
        } else {
            self.members.remove(&machine);
        }
        Some(())
    }

    fn compare(&self, world: &World) {
        let state = &world.state;
        let members = query::members(state).unwrap();
        let operators = query::operators(state).unwrap();
        assert!(operators.is_well_formed());
        assert_eq!(
            operators.keys.len(),
            self.members
                .values()
                .filter(|member| member.is_operator)
                .count()
        );
        let found = members.iter().map(|one| {
            (
                one.account,
                (
                    one.node.0,
                    operators.keys.contains(&one.account_key),
                    one.is_leaving,
                ),
            )
        });
        let expected = self
            .members
            .iter()
            .map(|(n, one)| (id_of(&key(*n)), (one.node, one.is_operator, one.is_leaving)));
        assert_eq!(found.collect::<BTreeMap<_, _>>(), expected.collect());
        assert_eq!(
            members
                .iter()
                .map(|member| &member.name)
                .collect::<BTreeSet<_>>()
                .len(),
            members.len()
        );
        assert_eq!(
            query::invitations(state).unwrap().len(),
            self.invitations.len()
        );
        let validators: Vec<_> = query::validator_set(state)
            .unwrap()
            .0
            .iter()
            .map(|seat| seat.node)
            .collect();
        assert_eq!(
            validators.iter().map(|node| node.0).collect::<Vec<_>>(),
            self.nodes(&self.validators)
        );
        let nodes = query::nodes(state).unwrap();
        let sectors = query::sectors(state).unwrap();
        assert_eq!(
            nodes.iter().map(|node| node.id.0).collect::<Vec<_>>(),
            self.nodes(self.members.keys())
        );
        assert!(sectors.iter().all(|sector| sector.voters == validators));
        for node in nodes {
            assert_eq!(
                node.voter_seats as usize,
                if validators.contains(&node.id) {
                    sectors.len()
                } else {
                    0
                }
            );
        }
    }
}

fn action() -> impl Strategy<Value = Action> {
    let machine = || 1..=MACHINES;
    let token = || 0..5_u16;
    prop_oneof![
        3 => (token(), 1..4_u32, any::<bool>()).prop_map(|(token, uses, is_admin)| Action::Invite { token, uses, is_admin }),
        1 => token().prop_map(Action::Revoke),
        6 => (machine(), token()).prop_map(|(machine, token)| Action::Admit { machine, token }),
        3 => machine().prop_map(Action::Remove),
        5 => prop::collection::btree_set(machine(), 1..=3).prop_map(Action::Seat),
        1 => Just(Action::AddAgent),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn ledger_matches_model(blocks in prop::collection::vec(prop::collection::btree_map(1..=MACHINES, action(), 0..=4), 20..60)) {
        let mut world = mesh(1);
        let mut model = Model { validators: [1].into(), last_node: 1, ..Model::default() };
        model.members.insert(1, Member { node: 1, is_operator: true, is_leaving: false });
        for block in blocks {
            // A machine that joins in this block has no known node id yet, so the block must not
            // refer to it otherwise.
            let joins = |n: &u8| {
                let is_named = block.values().any(|action| matches!(action, Action::Admit { machine, .. } if machine == n));
                is_named && block.values().any(|action| match action {
                    Action::Remove(machine) => machine == n,
                    Action::Seat(machines) => machines.contains(n),
                    _ => false,
                })
            };
            let is_ambiguous = |action: &Action| matches!(action, Action::Admit { machine, .. } if joins(machine));
            let block: Vec<_> = block.clone().into_iter().filter(|(_, action)| !is_ambiguous(action)).collect();
            let signed = block.iter().map(|(from, action)| world.signed(&key(*from), model.operation(&world, action))).collect();
            let outcomes = world.run(10, signed).1.outcomes;
            let executed: Vec<_> = outcomes.iter().map(|outcome| outcome.is_executed()).collect();
            prop_assert_eq!(executed, model.block(&block), "{:?}: {:?}", block, outcomes);
            model.compare(&world);
        }
    }
}
