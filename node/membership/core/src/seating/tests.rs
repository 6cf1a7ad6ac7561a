use proptest::prelude::*;

use super::*;

const SEATED_MS: u64 = SETTLE_MS + 1_000;

/// A mesh in virtual time, whose ledger carries out every plan while a majority of the validators
/// is online.
#[derive(Default)]
struct Mesh {
    now: TimeMs,
    planner: SeatPlanner,
    members: Vec<Candidate>,
    changes: usize,
}

impl Mesh {
    /// Creates a mesh from one letter per member: `r` is reachable, `n` is behind NAT, `t` is
    /// temporary. Member 0 is the founder.
    fn of(letters: &str) -> Self {
        let member = |(id, letter)| Candidate {
            node: NodeId(id),
            is_validator: id == 0,
            is_operator: true,
            is_online: true,
            is_reachable: letter != 'n',
            is_temporary: letter == 't',
            is_leaving: false,
        };
        Self {
            members: (0..).zip(letters.chars()).map(member).collect(),
            ..Self::default()
        }
    }

    fn validators(&self) -> Vec<u64> {
        self.members
            .iter()
            .filter(|it| it.is_validator)
            .map(|it| it.node.0)
            .collect()
    }

    fn has_majority(&self) -> bool {
        2 * self
            .members
            .iter()
            .filter(|it| it.is_validator && it.is_online)
            .count()
            > self.validators().len()
    }

    fn must_stay(&self) -> Vec<u64> {
        must_stay(&self.members, &BTreeSet::new())
            .iter()
            .map(|node| node.0)
            .collect()
    }

    /// Advances the time in steps of one second, and returns the validators.
    fn run(&mut self, ms: u64) -> Vec<u64> {
        for _ in 0..ms / 1_000 {
            self.planner.observe(self.now, &self.members);
            if let Some(plan) = self.planner.plan(self.now).filter(|_| self.has_majority()) {
                assert!(self.planner.approves(self.now, &plan));
                let before = self.validators();
                for it in &mut self.members {
                    it.is_validator = plan.contains(&it.node);
                }
                assert!(
                    self.members
                        .iter()
                        .all(|it| !it.is_validator || (it.is_online && !it.is_leaving))
                );
                assert!(
                    matches!(plan.len(), 1 | 3) && self.validators() != before,
                    "{plan:?}"
                );
                self.changes += 1;
            }
            self.now = self.now.plus_ms(1_000);
        }
        self.validators()
    }
}

#[test]
fn third_member_brings_three_validators() {
    assert_eq!(Mesh::of("r").run(SHRINK_AFTER_MS), [0]);
    assert_eq!(Mesh::of("rr").run(SHRINK_AFTER_MS), [0]);
    assert_eq!(Mesh::of("rnn").run(SEATED_MS), [0, 1, 2]);
    assert_eq!(Mesh::of("rnrnr").run(SEATED_MS), [0, 2, 4]);
}

#[test]
fn restart_keeps_seat_and_absence_loses_it_for_good() {
    let mut mesh = Mesh::of("rrrr");
    mesh.run(SEATED_MS);
    mesh.members[0].is_online = false;
    assert_eq!(mesh.run(REPLACE_AFTER_MS), [0, 1, 2]);
    assert_eq!(mesh.run(1_000), [1, 2, 3]);
    mesh.members[0].is_online = true;
    assert_eq!(mesh.run(SHRINK_AFTER_MS), [1, 2, 3]);
}

#[test]
fn without_spare_the_reachable_member_continues_alone() {
    let mut mesh = Mesh::of("nrn");
    mesh.run(SEATED_MS);
    mesh.members[2].is_online = false;
    assert_eq!(
        (mesh.run(SHRINK_AFTER_MS), mesh.must_stay()),
        (vec![0, 1, 2], vec![0, 1])
    );
    assert_eq!((mesh.run(1_000), mesh.must_stay()), (vec![1], vec![1]));
    mesh.members[2].is_online = true;
    assert_eq!(mesh.run(SEATED_MS), [0, 1, 2]);
}

#[test]
fn laptops_keep_three_seats_until_one_has_stayed_up_for_a_day() {
    let mut mesh = Mesh::of("rrr");
    mesh.run(SEATED_MS);
    mesh.members[0].is_online = false;
    assert_eq!(mesh.run(DEPENDABLE_AFTER_MS / 2), [0, 1, 2]);
    mesh.now = mesh.now.plus_ms(DEPENDABLE_AFTER_MS);
    assert_eq!(
        mesh.run(DEPENDABLE_AFTER_MS / 2),
        [0, 1, 2],
        "time asleep must not count"
    );
    assert_eq!(mesh.run(DEPENDABLE_AFTER_MS), [1]);
}

#[test]
fn only_three_reachable_members_can_lose_any_one() {
    for (letters, needed) in [
        ("r", &[0][..]),
        ("rr", &[0]),
        ("rnn", &[0]),
        ("rrn", &[]),
        ("rrr", &[]),
    ] {
        let mut mesh = Mesh::of(letters);
        mesh.run(SEATED_MS);
        assert_eq!(mesh.must_stay(), needed, "{letters}");
    }
}

#[test]
fn validator_that_cannot_vote_is_no_spare() {
    let mut mesh = Mesh::of("rrr");
    mesh.run(SEATED_MS);
    let all = [0, 1, 2].map(NodeId);
    assert_eq!(
        must_stay(&mesh.members, &BTreeSet::from([NodeId(2)])),
        [NodeId(0), NodeId(1)]
    );
    assert_eq!(must_stay(&mesh.members, &BTreeSet::from(all)), all);
}

proptest! {
    #[test]
    fn seats_settle_on_the_best_online_members(
        letters in "[rn]{1,7}",
        steps in prop::collection::vec((0_usize..7, 0_u8..8, 0_u64..400), 0..20),
    ) {
        let mut mesh = Mesh::of(&letters);
        for (place, action, seconds) in steps {
            let member = &mut mesh.members[place % letters.len()];
            match action {
                0 => member.is_leaving = true,
                1 => member.is_reachable ^= true,
                _ => member.is_online ^= true,
            }
            mesh.run(seconds * 1_000);
        }
        mesh.run(SHRINK_AFTER_MS + 2_000);
        let changes = mesh.changes;
        let validators = mesh.run(SHRINK_AFTER_MS);
        prop_assert_eq!(mesh.changes, changes, "the set must not flap");
        let eligible: Vec<_> = mesh.members.iter().filter(|it| it.is_online && !it.is_leaving).copied().collect();
        if mesh.has_majority() && !eligible.is_empty() {
            let reachable = || eligible.iter().filter(|it| it.is_reachable);
            prop_assert!(mesh.members.iter().all(|it| !(it.is_validator && it.is_leaving)));
            if eligible.len() >= 3 {
                prop_assert_eq!((validators.len(), eligible.iter().filter(|it| it.is_validator).count()), (3, 3));
                prop_assert_eq!(reachable().filter(|it| it.is_validator).count(), reachable().count().min(3));
            }
            for place in (0..letters.len()).filter(|place| !mesh.must_stay().contains(&(*place as u64))).collect::<Vec<_>>() {
                let was_online = std::mem::replace(&mut mesh.members[place].is_online, false);
                prop_assert!(mesh.has_majority(), "member {} was said to be free to leave", place);
                mesh.members[place].is_online = was_online;
            }
        }
    }
}

#[test]
fn temporary_members_never_change_the_validators() {
    let mut mesh = Mesh::of("nttttt");
    assert_eq!(mesh.run(2 * PROMOTE_AFTER_MS), [0]);
}

#[test]
fn plain_member_is_never_left_as_the_only_validator() {
    let mut pair = Mesh::of("nr");
    pair.members[1].is_operator = false;
    assert_eq!(pair.run(2 * PROMOTE_AFTER_MS), [0]);

    let mut demoted = Mesh::of("rn");
    demoted.members[0].is_operator = false;
    assert_eq!(demoted.run(SEATED_MS), [1]);

    let mut trio = Mesh::of("nrn");
    trio.members[1].is_operator = false;
    trio.run(SEATED_MS);
    trio.members[2].is_online = false;
    assert_eq!(trio.run(2 * SHRINK_AFTER_MS), [0, 1, 2]);
}

#[test]
fn validator_approves_only_a_change_that_it_needs_too() {
    let mut mesh = Mesh::of("rrrrr");
    let approves =
        |mesh: &Mesh, nodes: [u64; 3]| mesh.planner.approves(mesh.now, &nodes.map(NodeId));
    mesh.run(SEATED_MS);
    assert!(!approves(&mesh, [1, 2, 3]));
    mesh.members[0].is_online = false;
    mesh.run(REPLACE_AFTER_MS);
    assert!(approves(&mesh, [1, 2, 3]) && approves(&mesh, [1, 2, 4]));
    assert!(!approves(&mesh, [1, 3, 4]) && !approves(&mesh, [0, 1, 3]));
}

#[test]
fn free_seats_go_to_operators_first() {
    let mut mesh = Mesh::of("rrrrr");
    mesh.members[1].is_operator = false;
    mesh.members[2].is_operator = false;
    assert_eq!(mesh.run(SEATED_MS), [0, 3, 4]);
}

#[test]
fn only_validator_is_seated_again_with_its_new_key() {
    let mut members = Mesh::of("r").members;
    let mut planner = SeatPlanner::default();
    planner.observe(TimeMs(0), &members);
    assert_eq!(planner.plan(TimeMs(SEATED_MS)), None);

    members[0].is_validator = false;
    planner.observe(TimeMs(SEATED_MS), &members);
    assert_eq!(planner.plan(TimeMs(SEATED_MS)), Some(vec![NodeId(0)]));
}
