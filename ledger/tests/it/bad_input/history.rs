//! A fixed sequence of blocks that triggers every rejection. An insta snapshot pins the resulting
//! Merkle roots.
//!
//! Rewording a message must leave the snapshot unchanged. If the snapshot changes, old and new
//! nodes would compute different roots for these blocks. A rejection of severity `Void` invalidates
//! its block and so never affects a root. For those rejections, the snapshot pins only the
//! encoding.

use super::scene::{HOUR_MS, Scene, Trade, award, buy, endorse, scene};
use crate::common::tasks::{
    escrow_terms, false_receipt, mandate_terms, open_with, receipt, report,
};
use crate::common::{
    START, World, agents, alice, bob, id_of, key, node_registration, operator, prove, register,
    two_votes,
};
use borsh::BorshDeserialize;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::governance::{
    Choice, FailureReason, ParameterChange, ProposalKind, SeatChange,
};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::topology::{NodeRegistration, SectorDigests};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{self, Rejection, Severity};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::*;
use std::collections::BTreeSet;
use std::sync::LazyLock;

static HISTORY: LazyLock<History> = LazyLock::new(history);

pub(super) fn history() -> History {
    let mut history = History {
        scene: scene(),
        rejections: Vec::new(),
        commitments: Vec::new(),
    };
    let chapters = [
        invalid_blocks,
        envelopes,
        escrows,
        receipts,
        market,
        accounts,
        hosts,
        proposals,
        after_the_vote,
    ];
    for chapter in chapters {
        chapter(&mut history);
    }
    let public = World {
        genesis: history.world().genesis.clone(),
        state: history.world().state.clone(),
        ..*history.world()
    };
    super::governance_history::run(&mut history);
    super::private_history::members(&mut history);
    state_fees(&mut history);
    history.scene.world = public;
    history
}

pub(super) struct History {
    pub(super) scene: Scene,
    pub(super) rejections: Vec<Rejection>,
    /// One hash per block, covering its three Merkle roots: state, outcomes and block history.
    commitments: Vec<Hash>,
}

impl History {
    pub(super) fn world(&self) -> &World {
        &self.scene.world
    }

    pub(super) fn block(
        &mut self,
        after_ms: u64,
        transactions: Vec<SignedTransaction>,
    ) -> Vec<Outcome> {
        let (_, execution) = self.scene.world.run(after_ms, transactions);
        self.commitments.push(execution.commitment.hash());
        self.rejections
            .extend(execution.outcomes.iter().filter_map(Outcome::rejection));
        execution.outcomes
    }

    #[track_caller]
    pub(super) fn accept(&mut self, from: &SecretKey, op: Operation) {
        let outcomes = self.block(1, vec![self.world().signed(from, op)]);
        assert!(outcomes[0].is_executed(), "{outcomes:?}");
    }

    #[track_caller]
    pub(super) fn reject(&mut self, code: &str, from: &SecretKey, op: Operation) {
        self.reject_signed(code, self.world().signed(from, op));
    }

    #[track_caller]
    fn reject_signed(&mut self, code: &str, signed: SignedTransaction) {
        let outcomes = self.block(1, vec![signed]);
        assert_eq!(
            outcomes[0].rejection().map(Rejection::code),
            Some(code),
            "{outcomes:?}"
        );
    }

    fn failure_reasons(&self) -> Vec<FailureReason> {
        let proposals =
            (1..).map_while(|id| query::proposal(&self.world().state, ProposalId(id)).unwrap());
        proposals.filter_map(|proposal| proposal.reason).collect()
    }
}

fn pay(to: &SecretKey, amount: u64, memo_bytes: usize) -> Operation {
    Operation::Transfer(Transfer {
        to: id_of(to),
        amount: Uftns(amount),
        memo: "m".repeat(memo_bytes),
    })
}

fn sponsored(
    world: &World,
    from: &SecretKey,
    op: Operation,
    sponsor: &SecretKey,
) -> SignedTransaction {
    let mut signed = Transaction {
        sponsor: Some(id_of(sponsor)),
        ..world.tx(from, op)
    }
    .sign(&[from]);
    signed.add_sponsor_signature(sponsor);
    signed
}

fn propose(title: &str, changes: &[(Parameter, u64)]) -> Operation {
    let changes = changes
        .iter()
        .map(|&(parameter, value)| ParameterChange { parameter, value })
        .collect();
    Operation::Propose(Propose::new(title, ProposalKind::Parameter(changes)))
}

fn vote(proposal: u64) -> Operation {
    Operation::Vote(Vote::new(ProposalId(proposal), Choice::Yes))
}

fn invalid_blocks(h: &mut History) {
    let world = &h.scene.world;
    let tx = || world.tx(&alice(), pay(&bob(), 5, 0));
    let altered = |change: fn(&mut SignedTransaction)| {
        let mut signed = tx().sign(&[&alice()]);
        change(&mut signed);
        signed
    };
    for signed in [
        Transaction {
            chain: ChainId::new("other").unwrap(),
            ..tx()
        }
        .sign(&[&alice()]),
        world.signed(&alice(), pay(&bob(), 5, 200_000)),
        altered(|signed| {
            for _ in 0..32 {
                signed.signatures.push(signed.signatures[0]);
            }
        }),
        altered(|signed| signed.signatures.push(signed.signatures[0])),
        Transaction {
            account: id_of(&key(200)),
            ..tx()
        }
        .sign(&[&alice()]),
        tx().sign(&[&bob()]),
        tx().sign(&[]),
        sponsored(world, &alice(), pay(&bob(), 5, 0), &bob()),
        altered(|signed| signed.signatures[0].signature = Signature([7; 64])),
        world.signed(
            &alice(),
            Operation::Propose(Propose::new("a", crate::readiness::standby(5, &key(55)))),
        ),
    ] {
        let Err(BlockError::VoidTransaction { rejection, .. }) = world.try_run(1, vec![signed])
        else {
            panic!("the block after {:?} must be invalid", h.rejections.last())
        };
        assert_eq!(rejection.severity(), Severity::Void);
        h.rejections.push(rejection);
    }
}

fn envelopes(h: &mut History) {
    let tx = h.world().tx(&alice(), pay(&bob(), 5, 0));
    h.reject_signed(
        "expired",
        Transaction {
            valid_until: START,
            ..tx.clone()
        }
        .sign(&[&alice()]),
    );
    h.reject("unknown_account", &key(200), pay(&bob(), 5, 0));
    h.reject_signed(
        "unknown_sponsor",
        sponsored(h.world(), &alice(), register(None, vec![]), &key(200)),
    );
    h.reject_signed(
        "replayed",
        Transaction {
            nonce: 0,
            ..tx.clone()
        }
        .sign(&[&alice()]),
    );
    h.reject_signed(
        "nonce_ahead",
        Transaction {
            nonce: 999,
            ..tx.clone()
        }
        .sign(&[&alice()]),
    );
    h.reject_signed(
        "fee_limit",
        Transaction {
            fee_limit: Uftns(1),
            ..tx
        }
        .sign(&[&alice()]),
    );
    h.accept(&alice(), pay(&key(201), 1, 0));
    h.reject("fee_unaffordable", &key(201), pay(&bob(), 5, 0));
    h.reject("out_of_bounds", &alice(), pay(&bob(), 5, 129));
    h.reject("zero_amount", &alice(), pay(&bob(), 0, 0));
    h.reject("overdrawn", &alice(), pay(&bob(), u64::MAX, 0));
}

fn escrows(h: &mut History) {
    let terms = EscrowOpen {
        reserve_per_part: Uftns(1),
        ..escrow_terms(h.world(), 2, HOUR_MS)
    };
    let open = |change: fn(&mut EscrowOpen)| {
        let mut op = terms.clone();
        change(&mut op);
        Operation::EscrowOpen(op)
    };
    h.reject(
        "amount_overflow",
        &alice(),
        open(|op| op.amount_per_part = Uftns(u64::MAX)),
    );
    h.reject(
        "deadline_passed",
        &alice(),
        open(|op| op.release_deadline = START),
    );
    h.reject(
        "deadline_too_far",
        &alice(),
        open(|op| op.release_deadline = TimeMs(u64::MAX)),
    );
    h.reject(
        "bad_capability",
        &alice(),
        open(|op| op.capability = Capabilities(0)),
    );
    h.reject("reserve_short", &alice(), open(|_| ()));
    let task = h.scene.task;
    let cancel = |escrow| Operation::EscrowCancel(EscrowCancel { escrow });
    h.reject("unknown_escrow", &alice(), cancel(Hash::ZERO));
    h.reject("escrow_closed", &bob(), cancel(h.scene.settled));
    h.reject("not_opener", &bob(), cancel(task));
    let mandate = mandate_terms(h.world()).sign(&h.world().context, &[&alice()]);
    h.reject("bad_mandate", &bob(), open_with(h.world(), &mandate, 1));
    h.accept(&key(2), open_with(h.world(), &mandate, 3));
    h.reject(
        "mandate_exceeded",
        &key(2),
        open_with(h.world(), &mandate, 1),
    );
}

fn receipts(h: &mut History) {
    let escrow = h.scene.task;
    let release = |receipt| {
        Operation::EscrowRelease(EscrowRelease {
            escrow,
            receipt,
            deficit_ug: 0,
            extra_ug: 0,
        })
    };
    let valid = report(1);
    for (code, report) in [
        (
            "wrong_task",
            TaskReport {
                task: Hash::ZERO,
                ..valid
            },
        ),
        (
            "wrong_module",
            TaskReport {
                module: Hash::ZERO,
                ..valid
            },
        ),
        ("unknown_part", TaskReport { part: 3, ..valid }),
        ("part_released", TaskReport { part: 2, ..valid }),
        (
            "price_above_limit",
            TaskReport {
                price: Uftns(10_001),
                ..valid
            },
        ),
        (
            "unknown_agent",
            TaskReport {
                agent: AgentId(999),
                ..valid
            },
        ),
        (
            "wrong_host",
            TaskReport {
                host: NodeId(2),
                ..valid
            },
        ),
        (
            "frozen",
            TaskReport {
                agent: AgentId(40),
                ..valid
            },
        ),
        (
            "bad_agent_signature",
            TaskReport {
                agent: AgentId(2),
                ..valid
            },
        ),
    ] {
        h.reject(code, &alice(), release(receipt(h.world(), report)));
    }
    let infer = EscrowOpen {
        capability: Capabilities::INFER,
        ..escrow_terms(h.world(), 2, HOUR_MS)
    };
    let infer = h.world().signed(&alice(), Operation::EscrowOpen(infer));
    let unfit = EscrowRelease {
        escrow: infer.id(),
        receipt: receipt(h.world(), valid),
        deficit_ug: 0,
        extra_ug: 0,
    };
    h.block(1, vec![infer]);
    h.reject("not_capable", &alice(), Operation::EscrowRelease(unfit));
    let mut altered = receipt(h.world(), valid);
    altered.report.output = Hash::ZERO;
    h.reject("bad_host_signature", &alice(), release(altered));
    let proof = false_receipt(h.world(), receipt(h.world(), valid), &[2, 3]);
    h.reject(
        "too_few_attestations",
        &alice(),
        Operation::ProveFalseReceipt(proof),
    );
}

fn market(h: &mut History) {
    let Trade {
        data,
        closed,
        agent,
        credits,
        ..
    } = h.scene.trade;
    let unlist = |listing| Operation::Unlist(Unlist { listing });
    h.reject("unknown", &key(1), unlist(Hash::ZERO));
    h.reject("not_owner", &bob(), unlist(data));
    h.reject("already_done", &key(1), unlist(closed));
    h.reject("self_reference", &key(1), Operation::Buy(buy(data, 1)));
    h.reject("agent_not_for_sale", &bob(), Operation::Buy(buy(agent, 1)));
    h.reject(
        "price_raised",
        &alice(),
        Operation::Buy(Buy {
            max_price: Uftns(49),
            ..buy(credits, 1)
        }),
    );
    let open = EscrowOpen {
        listing: Some(data),
        ..escrow_terms(h.world(), 1, HOUR_MS)
    };
    h.reject("wrong_listing", &alice(), Operation::EscrowOpen(open));
    h.reject("missing_role", &alice(), endorse(award(5)));
    h.reject("award_limit", &key(3), endorse(award(u64::MAX)));
    h.reject("award_unfunded", &key(3), endorse(award(50_000_000)));
    h.accept(&key(3), endorse(award(5)));
}

fn accounts(h: &mut History) {
    let keys = vec![key(1).public(); 2].into();
    h.reject(
        "key_order",
        &alice(),
        Operation::RotateKey(RotateKey::Account(KeyPolicy { threshold: 1, keys })),
    );
    // No point on the curve has y = 2.
    let off_curve = PublicKey(std::array::from_fn(|index| if index == 0 { 2 } else { 0 }));
    h.reject(
        "bad_key",
        &key(1),
        Operation::RotateKey(RotateKey::Host(off_curve)),
    );
    h.reject(
        "credits_short",
        &alice(),
        Operation::RetireCredits(RetireCredits { amount_ug: 601 }),
    );
    let unbond = || {
        Operation::Unbond(Unbond {
            role: StakeRole::Reviewer,
            amount: Uftns(1),
        })
    };
    h.reject("bond_too_small", &alice(), unbond());
    for _ in 0..16 {
        h.accept(&bob(), unbond());
    }
    h.reject("too_many", &bob(), unbond());
    let context = h.world().context;
    let other_chain = mesh30k_ledger::signing::ChainContext {
        genesis: Hash::ZERO,
        ..context
    };
    h.reject("bad_evidence", &bob(), prove(two_votes(other_chain, 2, 7)));
    h.reject("unknown_node", &bob(), prove(two_votes(context, 9, 7)));
    h.accept(&bob(), prove(two_votes(context, 2, 7)));
    h.reject("jailed", &key(2), endorse(award(7)));
}

/// Alice registers node 5 without a sponsor, so no validator has connected to it.
fn hosts(h: &mut History) {
    h.reject("node_missing", &alice(), register(None, agents(50..51)));
    h.reject(
        "transport_key_taken",
        &alice(),
        register(Some(node_registration(1)), vec![]),
    );
    let unsigned = NodeRegistration {
        transport_key: key(77).public().0.to_vec(),
        ..node_registration(5)
    };
    h.reject(
        "transport_key_unproven",
        &alice(),
        register(Some(unsigned), vec![]),
    );
    h.accept(&alice(), register(Some(node_registration(5)), vec![]));
    h.reject(
        "node_exists",
        &alice(),
        register(Some(node_registration(6)), vec![]),
    );
    h.reject("unproven_host", &alice(), register(None, agents(50..59)));
    let heads = SectorDigests {
        registry_root: Hash::ZERO,
        conflicts_head: Hash::ZERO,
    };
    let period = h.world().now().0 / PERIOD_MS;
    let anchor = |sector| {
        Operation::AttestSector(AttestSector {
            sector: SectorId(sector),
            period,
            heads,
            away: [].into(),
        })
    };
    h.reject("not_voter", &alice(), anchor(0));
    h.reject("unknown_scope", &alice(), anchor(9));
    let thaw = Operation::Thaw(Thaw {
        scope: Scope::Global,
        reason: "x".into(),
    });
    h.reject("not_enough_operators", &alice(), thaw.clone());
    h.reject("not_frozen", &operator(), thaw);
}

/// Proposal 1 gets no votes, and proposal 2 changes parameters.
fn proposals(h: &mut History) {
    let rate_limit = (Parameter::SponsoredPerMinute, 1);
    h.reject(
        "parameter_bounds",
        &alice(),
        propose("a", &[(Parameter::QuorumPpm, 0)]),
    );
    h.reject(
        "parameter_twice",
        &alice(),
        propose("a", &[rate_limit, rate_limit]),
    );
    h.reject("unknown_proposal", &alice(), vote(2));
    let upgrade = h.world().signed(
        &alice(),
        propose("a", &[rate_limit, (Parameter::ProtocolVersion, 2)]),
    );
    let outcomes = h.block(1, vec![upgrade, h.world().signed(&bob(), vote(2))]);
    assert_eq!(
        outcomes[1].rejection(),
        Some(&Rejection::VotingNotStarted(ProposalId(2)))
    );
    h.accept(
        &alice(),
        Operation::Bond(Bond {
            role: StakeRole::Validator,
            amount: Uftns::ftns(100),
        }),
    );
    let kind = ProposalKind::Seat(SeatChange {
        node: NodeId(5),
        key: Some(key(55).public()),
    });
    h.reject(
        "node_unreachable",
        &alice(),
        Operation::Propose(Propose::new("a", kind)),
    );
    h.accept(&alice(), pay(&key(202), 1_000, 0));
    h.reject("no_voting_power", &key(202), vote(2));
    h.accept(&alice(), vote(2));
    h.block(HOUR_MS, vec![]);
    h.block(HOUR_MS, vec![]);
}

fn after_the_vote(h: &mut History) {
    assert_eq!(h.failure_reasons(), [FailureReason::NoQuorum]);
    h.reject("voting_ended", &bob(), vote(2));
    let join = |world: &World, n| {
        sponsored(
            world,
            &key(n),
            register(Some(node_registration(n)), vec![]),
            &key(1),
        )
    };
    assert!(h.block(1, vec![join(h.world(), 6)])[0].is_executed());
    h.reject_signed("sponsor_limit", join(h.world(), 7));
    for n in 1..=4 {
        h.accept(
            &key(n),
            Operation::SignalVersion(SignalVersion { version: 2 }),
        );
    }
    h.reject(
        "control_in_title",
        &bob(),
        propose("\u{1b}", &[(Parameter::HoldMarginMs, 1)]),
    );
    for n in 2..=4 {
        h.accept(&key(n), crate::readiness::LEAVE);
    }
    h.reject("last_validator", &key(1), crate::readiness::LEAVE);
}

/// Replaces the world with one in which state has the highest price.
fn state_fees(h: &mut History) {
    let mut genesis = crate::common::genesis();
    genesis.parameters.set(Parameter::StateGrowthPerDay, 1);
    h.scene.world = World::of(genesis);
    h.accept(&alice(), pay(&key(201), 1_000, 0));
    h.reject("state_fee_unaffordable", &key(201), pay(&key(202), 1, 0));
    let join = sponsored(
        h.world(),
        &key(6),
        register(Some(node_registration(6)), vec![]),
        &key(1),
    );
    h.reject_signed("sponsored_state_full", join);
}

#[test]
fn history_triggers_every_rejection() {
    let triggered: BTreeSet<_> = HISTORY.rejections.iter().map(Rejection::code).collect();
    let missing: Vec<_> = rejection::codes()
        .iter()
        .filter(|entry| !triggered.contains(entry.code))
        .collect();
    assert!(
        missing.is_empty(),
        "add a step to the history for each of {missing:?}"
    );
    assert_eq!(
        triggered.len(),
        rejection::codes().len(),
        "two rejections share a code"
    );
}

#[test]
fn roots_are_pinned() {
    let encodings = HISTORY
        .rejections
        .iter()
        .map(|found| format!("{} {}\n", found.code(), hex::encode(encode(found))));
    insta::assert_snapshot!(format!(
        "last state root {}\nhash of all roots {}\n\n{}",
        query::tip(&HISTORY.world().state).unwrap().state_root,
        Hash::of(&encode(&HISTORY.commitments)),
        encodings.collect::<String>(),
    ));
}

/// Pins the encoded tags of all rejection detail enums. This is needed because the test history
/// triggers only some variants.
#[test]
fn detail_tags_are_pinned() {
    use rejection::{Done, EvidenceFlaw, Field, Limit, MandateFlaw, Missing, Owned, SelfAction};
    let enums = [
        ("Done", Done::TAGS),
        ("EvidenceFlaw", EvidenceFlaw::TAGS),
        ("FailureReason", FailureReason::TAGS),
        ("Field", Field::TAGS),
        ("Limit", Limit::TAGS),
        ("MandateFlaw", MandateFlaw::TAGS),
        ("Missing", Missing::TAGS),
        ("Owned", Owned::TAGS),
        ("SelfAction", SelfAction::TAGS),
    ];
    let lines = enums.iter().flat_map(|(name, tags)| {
        tags.iter()
            .map(move |(tag, variant)| format!("{name} {tag} {variant}\n"))
    });
    insta::assert_snapshot!(lines.collect::<String>());
}

#[test]
fn codes_match_json_and_encoding() {
    for found in &HISTORY.rejections {
        let entry = rejection::codes()
            .iter()
            .find(|entry| entry.code == found.code())
            .unwrap();
        let bytes = encode(found);
        let json = serde_json::to_value(found).unwrap();
        assert_eq!((bytes[0], found.severity()), (entry.tag, entry.severity));
        assert!(
            json == entry.code || json.get(entry.code).is_some(),
            "{json}"
        );
        assert_eq!(decode(&bytes, bytes.len()), Ok(*found));
        assert_eq!(serde_json::from_value::<Rejection>(json).unwrap(), *found);
    }
}

/// Checks the types instead of their values. A `String` field would give the type a destructor, and
/// a `&str` field would prevent it from implementing `BorshDeserialize`.
#[test]
fn outcome_types_cannot_hold_text() {
    fn can_hold_text<T: BorshDeserialize + 'static>() -> bool {
        std::mem::needs_drop::<T>()
    }
    assert!(can_hold_text::<Option<String>>());
    assert!(!can_hold_text::<Outcome>());
    assert!(!can_hold_text::<FailureReason>());
}

#[test]
fn hashed_bytes_contain_no_message_text() {
    let quotes = |bytes: &[u8], message: &str| {
        message
            .as_bytes()
            .windows(8)
            .any(|fragment| bytes.windows(8).any(|window| window == fragment))
    };
    assert!(quotes(
        &encode("the quorum was missed"),
        "turnout was below the quorum"
    ));
    for &rejection in &HISTORY.rejections {
        let outcome = Outcome::Rejected {
            fee: Uftns::ZERO,
            rejection,
        };
        assert!(
            !quotes(&encode(&outcome), &outcome.to_string()),
            "{outcome}"
        );
    }
    for reason in HISTORY.failure_reasons() {
        let message = reason.to_string();
        assert!(
            !HISTORY
                .world()
                .state
                .entries()
                .any(|(_, value)| quotes(value, &message)),
            "{message}"
        );
    }
}
