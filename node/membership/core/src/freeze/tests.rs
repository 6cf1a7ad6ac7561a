use super::*;
use mesh30k_ledger::features::policy::{Denial, PolicyTarget};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Capabilities, Hash, ProposalId, SectorId, Skill};
use proptest::prelude::*;

const NOW: MeshTimeUs = MeshTimeUs(1_000_000_000);
const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(1),
    index: 2,
};
const UNTIL: TimeMs = TimeMs(2_000_000);
const OPERATOR: PublicKey = PublicKey([1; 32]);

fn order(id: u8, scope: Scope, until: Option<TimeMs>) -> FreezeCommand {
    FreezeCommand {
        id: Hash([id; 32]),
        nonce: id.into(),
        valid_until: UNTIL,
        scope,
        reason: format!("order {id}"),
        until,
        signers: [OPERATOR].into(),
    }
}

fn frozen(scope: Scope) -> FreezeRecord {
    FreezeRecord {
        scope,
        by: Freezer::Operators,
        reason: "ledger".into(),
        until: UNTIL,
    }
}

fn operators(key: PublicKey) -> Operators {
    Operators {
        threshold: 1,
        keys: vec![key],
    }
}

#[test]
fn freeze_covers_its_scope_until_expiry() {
    let scopes = [
        Scope::Global,
        Scope::Sector(SectorId(1)),
        Scope::Cluster(CLUSTER),
        Scope::Agent(AgentId(7)),
    ];
    for scope in scopes {
        let mut active = ActiveFreezes::new();
        assert_eq!(
            active.on_freeze_command(order(1, scope, Some(UNTIL)), NOW),
            Merged::New
        );
        assert_eq!(
            active.on_freeze_command(order(1, scope, Some(UNTIL)), NOW),
            Merged::Known
        );
        let end = MeshTimeUs(2_000_000_000);
        assert!(
            active.is_frozen(AgentId(7), CLUSTER, end.plus_us(-1))
                && !active.is_frozen(AgentId(7), CLUSTER, end)
        );
        let elsewhere = ClusterId {
            sector: SectorId(9),
            index: 2,
        };
        assert_eq!(
            active.is_frozen(AgentId(8), elsewhere, NOW),
            scope == Scope::Global
        );
        assert_eq!(
            (active.next_change(NOW), active.list(end)),
            (Some(end), vec![])
        );
    }
}

#[test]
fn recorded_freeze_holds_after_a_leap_until_the_ledger_decides() {
    let mut active = ActiveFreezes::new();
    active.on_ledger(Height(1), [frozen(Scope::Global)]);
    assert!(active.list(end_us(UNTIL)).is_empty());

    let leapt = end_us(NOW.to_ms().plus_ms(30 * PERIOD_MS));
    assert!(active.is_frozen(AgentId(7), CLUSTER, leapt));
    active.on_ledger(Height(2), []);
    assert!(active.list(leapt).is_empty());
}

#[test]
fn ledger_is_authoritative_once_it_has_used_the_nonce() {
    let mut active = ActiveFreezes::new();
    active.on_freeze_command(order(1, Scope::Global, Some(UNTIL)), NOW);
    let agent = Scope::Agent(AgentId(7));
    active.drop_settled(&[(Scope::Global, 1), (agent, 2)].into());
    assert_eq!(
        [0, 1, 3].map(|next| active.free_nonce(Scope::Global, next)),
        [2, 2, 3]
    );
    assert_eq!(active.free_nonce(agent, 0), 0);

    active.drop_settled(&[(Scope::Global, 2)].into());
    active.on_ledger(Height(5), [frozen(Scope::Global)]);
    assert_eq!(active.list(NOW), [frozen(Scope::Global)]);
    active.on_ledger(Height(6), []);
    active.on_ledger(Height(5), [frozen(Scope::Global)]);
    assert!(active.list(NOW).is_empty());
}

#[test]
fn order_of_arrival_does_not_matter() {
    let freeze = order(1, Scope::Global, Some(UNTIL));
    for (nonce, freezes) in [(0, 1), (1, 1), (2, 0)] {
        let thaw = FreezeCommand {
            nonce,
            ..order(9, Scope::Global, None)
        };
        for commands in [[&freeze, &thaw], [&thaw, &freeze]] {
            let mut active = ActiveFreezes::new();
            for command in commands {
                active.on_freeze_command(command.clone(), NOW);
            }
            assert_eq!(active.list(NOW).len(), freezes, "{commands:?}");
        }
    }
}

#[test]
fn g2_unrecorded_commands_never_lift_or_shorten_a_recorded_freeze() {
    let mut active = ActiveFreezes::new();
    active.on_ledger(Height(1), [frozen(Scope::Global)]);
    for (id, until) in [(1, None), (2, Some(TimeMs(1_000_001)))] {
        assert_eq!(
            active.on_freeze_command(order(id, Scope::Global, until), NOW),
            Merged::New
        );
        assert_eq!(active.list(NOW.plus_us(5_000)), [frozen(Scope::Global)]);
    }
}

#[test]
fn operators_can_thaw_their_own_freeze_while_the_ledger_is_halted() {
    let own = frozen(Scope::Global);
    let voted = FreezeRecord {
        by: Freezer::Vote(ProposalId(1)),
        ..frozen(Scope::Global)
    };
    let block_time = NOW.to_ms();
    let halted = end_us(block_time.plus_ms(HALTED_AFTER_MS));
    let mut active = ActiveFreezes::new();
    active.on_ledger(Height(1), [own.clone()]);
    assert!(!active.is_provisionally_thawed(&own, block_time, halted));

    active.on_freeze_command(order(1, Scope::Global, None), NOW);
    assert!(
        !active.is_provisionally_thawed(&own, block_time, NOW),
        "the ledger may still record it"
    );
    active.on_ledger(Height(1), []);
    assert!(active.is_provisionally_thawed(&own, block_time, halted));
    assert!(!active.is_provisionally_thawed(&voted, block_time, halted));

    let mut refrozen = active.clone();
    refrozen.on_freeze_command(order(2, Scope::Global, Some(UNTIL)), halted);
    assert!(!refrozen.is_provisionally_thawed(&own, block_time, halted));
    refrozen.on_freeze_command(order(3, Scope::Global, None), halted);
    assert!(refrozen.is_provisionally_thawed(&own, block_time, halted));
    assert!(
        active.is_provisionally_thawed(&own, TimeMs(u64::MAX), halted),
        "a postdated block"
    );
    active.drop_settled(&[(Scope::Global, 2)].into());
    assert!(!active.is_provisionally_thawed(&own, block_time, halted));
}

#[test]
fn thaw_cancels_unrecorded_freeze_on_receipt() {
    let mut active = ActiveFreezes::new();
    let freeze = order(1, Scope::Global, Some(UNTIL));
    let thaw = order(2, Scope::Global, None);
    active.on_freeze_command(freeze.clone(), NOW);
    active.on_freeze_command(thaw.clone(), NOW);
    assert_eq!(
        (active.on_freeze_command(freeze, NOW), active.list(NOW)),
        (Merged::Known, vec![])
    );
    active.on_freeze_command(order(3, Scope::Global, Some(UNTIL)), NOW);
    assert_eq!(
        active.on_freeze_command(thaw, NOW),
        Merged::Known,
        "a replayed thaw does not end a later freeze"
    );
    assert_eq!(active.list(NOW).len(), 1);
}

/// The time at which the commands of [`expiring`] expire, long before [`UNTIL`].
const EXPIRY: TimeMs = TimeMs(1_100_000);
const EXPIRED: MeshTimeUs = MeshTimeUs(1_200_000_000);

fn expiring(id: u8, until: Option<TimeMs>) -> FreezeCommand {
    FreezeCommand {
        valid_until: EXPIRY.plus_ms(id.into()),
        ..order(id, Scope::Global, until)
    }
}

fn holding(commands: impl IntoIterator<Item = FreezeCommand>) -> ActiveFreezes {
    let mut active = ActiveFreezes::new();
    for command in commands {
        active.on_freeze_command(command, NOW);
    }
    active
}

#[test]
fn unrecorded_freeze_outlives_its_transaction() {
    let mut active = holding([expiring(1, Some(UNTIL))]);
    assert!(!active.is_unrecordable(Scope::Global, NOW));

    for block_time in [NOW.to_ms(), EXPIRED.to_ms()] {
        active.drop_expired(block_time, EXPIRED);
        assert_eq!(active.list(EXPIRED).len(), 1);
        assert!(active.is_unrecordable(Scope::Global, EXPIRED));
    }
    active.drop_expired(NOW.to_ms(), end_us(UNTIL.plus_ms(1)));
    assert_eq!(active.commands().count(), 0);
}

#[test]
fn thawed_freeze_does_not_return_when_the_thaw_expires() {
    // The second freeze is still valid, like one from a transaction file.
    for freeze in [
        expiring(1, Some(UNTIL)),
        order(1, Scope::Global, Some(UNTIL)),
    ] {
        let mut active = holding([freeze, expiring(2, None)]);
        for block_time in [NOW.to_ms(), EXPIRED.to_ms(), EXPIRED.to_ms()] {
            active.drop_expired(block_time, EXPIRED);
            assert_eq!(active.list(EXPIRED), []);
        }
    }
}

#[test]
fn expired_thaw_lifts_a_recorded_freeze_until_the_ledger_resumes() {
    let recorded = frozen(Scope::Global);
    let mut active = holding([expiring(2, None)]);
    active.drop_expired(NOW.to_ms(), EXPIRED);
    assert!(active.is_provisionally_thawed(&recorded, NOW.to_ms(), EXPIRED));

    // The next thaw then has the same nonce on every node, whether or not it had this one.
    active.drop_expired(EXPIRED.to_ms(), EXPIRED);
    assert_eq!(active.free_nonce(Scope::Global, 2), 2);
}

#[test]
fn expired_freeze_that_a_vote_has_thawed_is_dropped() {
    let mut active = holding([expiring(1, Some(UNTIL))]);
    let bar = FreezeBar {
        scope: Scope::Global,
        proposal: ProposalId(1),
        until: UNTIL,
    };
    active.drop_overruled(&operators(OPERATOR), &[bar]);
    active.drop_expired(EXPIRED.to_ms(), EXPIRED);
    assert_eq!(active.commands().count(), 0, "a restart would revive it");
}

#[test]
fn scope_stays_frozen_until_its_last_freeze_ends() {
    let mut active = ActiveFreezes::new();
    let voted = FreezeRecord {
        by: Freezer::Vote(ProposalId(1)),
        until: TimeMs(9_000_000),
        ..frozen(Scope::Global)
    };
    active.on_ledger(Height(1), [voted.clone(), frozen(Scope::Global)]);
    assert_eq!(active.list(end_us(UNTIL)), [voted]);
}

#[test]
fn voted_thaw_drops_unrecorded_freezes_even_if_seen_late() {
    let sector = Scope::Sector(SectorId(1));
    let agent = Scope::Agent(AgentId(7));
    let bar = |scope| FreezeBar {
        scope,
        proposal: ProposalId(1),
        until: TimeMs(1_500_000),
    };
    let mut active = ActiveFreezes::new();
    active.on_freeze_command(order(1, sector, Some(UNTIL)), NOW);
    active.on_freeze_command(order(2, agent, Some(UNTIL)), NOW);
    active.drop_overruled(&operators(OPERATOR), &[bar(sector)]);
    assert_eq!(
        active
            .pending()
            .map(|freeze| freeze.scope)
            .collect::<Vec<_>>(),
        [agent]
    );
    let after_bar = end_us(bar(sector).until);
    active.on_freeze_command(order(3, sector, Some(UNTIL)), after_bar);
    active.drop_overruled(&operators(OPERATOR), &[bar(Scope::Global)]);
    assert_eq!(
        active
            .pending()
            .map(|freeze| freeze.scope)
            .collect::<Vec<_>>(),
        [sector]
    );
    assert_eq!(
        active.on_freeze_command(order(2, agent, Some(UNTIL)), after_bar),
        Merged::Known
    );
}

#[test]
fn replacing_operators_drops_their_unrecorded_freezes() {
    let mut active = ActiveFreezes::new();
    active.on_freeze_command(order(1, Scope::Global, Some(UNTIL)), NOW);
    active.drop_overruled(&operators(OPERATOR), &[]);
    assert_eq!(active.list(NOW).len(), 1);
    active.drop_overruled(&operators(PublicKey([2; 32])), &[]);
    assert_eq!(active.list(NOW), []);
}

#[test]
fn denied_agents_and_skills_are_stopped() {
    let denial = |target| Denial {
        target,
        proposal: ProposalId(1),
        since: TimeMs(0),
        is_provisional: false,
    };
    let policy = [
        PolicyTarget::Agent(AgentId(1)),
        PolicyTarget::Skill(Skill::Infer),
    ]
    .map(denial)
    .into_iter()
    .collect();
    let view = FreezeView::default().with_policy(std::sync::Arc::new(policy));
    let is_stopped =
        |agent, capabilities| view.is_stopped(AgentId(agent), capabilities, CLUSTER, NOW);
    assert!(is_stopped(1, Capabilities::COMPUTE) && is_stopped(2, Skill::Infer.capabilities()));
    assert!(!is_stopped(2, Capabilities::COMPUTE) && !is_stopped(2, Skill::Run.capabilities()));
}

#[test]
fn full_pending_queue_drops_oldest_command() {
    let mut active = ActiveFreezes::new();
    for id in 0..=u8::MAX {
        active.on_freeze_command(
            order(id, Scope::Agent(AgentId(u64::from(id))), Some(UNTIL)),
            NOW,
        );
    }
    active.on_freeze_command(
        FreezeCommand {
            id: Hash::of(b"last"),
            nonce: 256,
            ..order(0, Scope::Global, Some(UNTIL))
        },
        NOW,
    );
    assert_eq!(active.list(NOW).len(), MAX_PENDING_COMMANDS);
    assert!(active.scope(Scope::Global, NOW).is_some());
}

#[derive(Clone, Debug)]
enum Step {
    Order(u8, Scope, bool),
    Ledger(u64, Vec<Scope>),
    Wait(i64),
}

fn arb_scope() -> impl Strategy<Value = Scope> {
    prop_oneof![
        Just(Scope::Global),
        (0..2_u32).prop_map(|s| Scope::Sector(SectorId(s))),
        (0..6_u64).prop_map(|a| Scope::Agent(AgentId(a)))
    ]
}

fn arb_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (any::<u8>(), arb_scope(), any::<bool>())
            .prop_map(|(id, scope, freeze)| Step::Order(id, scope, freeze)),
        (0..9_u64, prop::collection::vec(arb_scope(), 0..3))
            .prop_map(|(height, scopes)| Step::Ledger(height, scopes)),
        (0..900_000_000_i64).prop_map(Step::Wait),
    ]
}

proptest! {
    #[test]
    fn is_frozen_agrees_with_listed_scopes(steps in prop::collection::vec(arb_step(), 1..40)) {
        let mut active = ActiveFreezes::new();
        let hosted: BTreeMap<AgentId, ClusterId> =
            (0..6).map(|a| (AgentId(a), ClusterId { sector: SectorId((a % 2) as u32), index: 0 })).collect();
        let mut now = NOW;
        for step in steps {
            match step {
                Step::Order(id, scope, freeze) => { active.on_freeze_command(order(id, scope, freeze.then_some(UNTIL)), now); }
                Step::Ledger(height, scopes) => { active.on_ledger(Height(height), scopes.into_iter().map(frozen)); }
                Step::Wait(us) => now = now.plus_us(us),
            }
            let listed = active.list(now);
            for (agent, cluster) in &hosted {
                let is_covered = listed.iter().any(|frozen| frozen.scope.covers(*agent, *cluster));
                prop_assert_eq!(active.is_frozen(*agent, *cluster, now), is_covered);
            }
        }
    }
}
