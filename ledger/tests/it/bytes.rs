//! Canonical encoding: the byte format is stable, and non-canonical input is rejected.

use crate::common::{self, *};
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt, TaskReport};
use mesh30k_ledger::features::governance::*;
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::finality::{Certificate, Equivocation, Header, SignedVote, Vote};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::smt::StateProof;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::transaction::{MAX_TRANSACTION_BYTES, SignedTransaction, Transaction};
use mesh30k_ledger::types::*;
use mesh30k_ledger::validator_set_change::{
    BlockResult, RestartTerms, SignedRestartTerms, ValidatorSetChange,
};
use proptest::prelude::*;

fn task_receipt(world: &World) -> TaskReceipt {
    let report = TaskReport {
        task: Hash::of(b"task"),
        part: 1,
        module: Hash::of(b"module"),
        input: Hash::of(b"in"),
        output: Hash::of(b"out"),
        runs: 1,
        exit_code: 0,
        fuel: 2,
        tokens: 7,
        price: Uftns(11),
        wall_us: 3,
        peak_memory_bytes: 4,
        energy_mj: 5,
        energy_method: EnergyMethod::Counters,
        intensity_mg_per_kwh: Some(6),
        model: None,
        host: NodeId(9),
        agent: AgentId(10),
    };
    report.sign(&world.context, &key(1), &key(2))
}

fn operations(world: &World) -> Vec<(&'static str, Operation)> {
    let to = id_of(&bob());
    let receipt = task_receipt(world);
    let change = ParameterChange {
        parameter: Parameter::HoldMarginMs,
        value: 40,
    };
    let cluster = ClusterId {
        sector: SectorId(1),
        index: 2,
    };
    vec![
        (
            "transfer",
            Operation::Transfer(Transfer {
                to,
                amount: Uftns(5),
                memo: "rent".into(),
            }),
        ),
        (
            "batch_transfer",
            Operation::BatchTransfer(BatchTransfer {
                transfers: vec![TransferItem {
                    to,
                    amount: Uftns(6),
                }],
            }),
        ),
        (
            "escrow_open",
            Operation::EscrowOpen(EscrowOpen {
                task: Hash::of(b"task"),
                module: Hash::of(b"module"),
                capability: Capabilities::COMPUTE,
                parts: 20,
                amount_per_part: Uftns(7),
                reserve_per_part: Uftns(8),
                release_deadline: TimeMs(9),
                mandate: None,
                listing: Some(Hash::of(b"listing")),
                purpose: Purpose::Education,
            }),
        ),
        (
            "escrow_release",
            Operation::EscrowRelease(EscrowRelease {
                escrow: Hash::of(b"e"),
                receipt,
                deficit_ug: 0,
                extra_ug: 0,
            }),
        ),
        (
            "register_host",
            register(Some(node_registration(5)), agents(0..2)),
        ),
        (
            "propose",
            Operation::Propose(Propose::new("more", ProposalKind::Parameter(vec![change]))),
        ),
        (
            "vote",
            Operation::Vote(mesh30k_ledger::operation::Vote::new(
                ProposalId(3),
                Choice::Abstain,
            )),
        ),
        (
            "freeze",
            Operation::Freeze(Freeze {
                scope: Scope::Cluster(cluster),
                reason: "drill".into(),
                until: TimeMs(11),
            }),
        ),
        (
            "thaw",
            Operation::Thaw(Thaw {
                scope: Scope::Agent(AgentId(4)),
                reason: "over".into(),
            }),
        ),
    ]
    .into_iter()
    .chain(later_operations(world))
    .chain(market_operations())
    .chain(key_operations())
    .chain(declarations())
    .chain(escrow_operations(world))
    .chain(crate::governance::examples::encodings())
    .collect()
}

fn later_operations(world: &World) -> Vec<(&'static str, Operation)> {
    let to = id_of(&bob());
    let vote = |block: &[u8]| common::vote(world.context, 2, 7, block).sign(&key(52));
    let role = RoleChange {
        role: ElectedRole::Reviewer,
        account: to,
        appointed: true,
    };
    let import = CreditImport {
        to,
        amount_ug: 9,
        source: "x".into(),
    };
    let propose = |kind| Operation::Propose(Propose::new("a", kind));
    vec![
        (
            "bond",
            Operation::Bond(Bond {
                role: StakeRole::Host,
                amount: Uftns(5),
            }),
        ),
        (
            "unbond",
            Operation::Unbond(Unbond {
                role: StakeRole::Reviewer,
                amount: Uftns(6),
            }),
        ),
        (
            "prove_equivocation",
            prove(Equivocation::Votes {
                first: vote(b"a"),
                second: vote(b"b"),
            }),
        ),
        (
            "prove_equivocation.headers",
            prove(two_headers(world.context, 3, 9)),
        ),
        (
            "report_intensity",
            Operation::ReportIntensity(ReportIntensity {
                zone: "DK-DK1".parse().unwrap(),
                mg_per_kwh: 7,
            }),
        ),
        (
            "transfer_credits",
            Operation::TransferCredits(TransferCredits { to, amount_ug: 10 }),
        ),
        (
            "retire_credits",
            Operation::RetireCredits(RetireCredits { amount_ug: 11 }),
        ),
        ("signal_ready", world.report(1, &key(51))),
        ("propose.office", propose(ProposalKind::Role(role))),
        (
            "propose.credit_import",
            propose(ProposalKind::CreditImport(import)),
        ),
        (
            "propose.seat",
            propose(ProposalKind::Seat(SeatChange {
                node: NodeId(5),
                key: Some(key(55).public()),
            })),
        ),
    ]
}

fn market_operations() -> Vec<(&'static str, Operation)> {
    let listing = Hash::of(b"listing");
    let to = id_of(&bob());
    let title = String::from("t");
    let about = String::from("a");
    let content = Content {
        hash: Hash::of(b"blob"),
        size: 12,
    };
    let terms = ListingTerms {
        title,
        about,
        price: Uftns(13),
        stock: 14,
        royalty_ppm: 15,
        node: Some(NodeId(16)),
    };
    let publish = |item| {
        Operation::Publish(Publish {
            item,
            terms: terms.clone(),
            parents: vec![Parent { listing, ppm: 17 }],
        })
    };
    let award = AwardTerms {
        to,
        amount: Uftns(23),
        kind: Contribution::Relaying,
        evidence: Hash::of(b"evidence"),
    };
    vec![
        ("publish.model", publish(Item::Model(content))),
        ("publish.data", publish(Item::Data(content))),
        ("publish.program", publish(Item::Program(content))),
        ("publish.agent", publish(Item::Agent("echo".into()))),
        ("publish.credits", publish(Item::Credits)),
        ("unlist", Operation::Unlist(Unlist { listing })),
        (
            "buy",
            Operation::Buy(Buy {
                listing,
                quantity: 18,
                max_price: Uftns(19),
                deliver_to: Some(NodeId(20)),
            }),
        ),
        ("rate", Operation::Rate(Rate { listing, stars: 4 })),
        (
            "endorse_award",
            Operation::EndorseAward(EndorseAward(award)),
        ),
        (
            "cancel_award",
            Operation::CancelAward(CancelAward { award: award.id() }),
        ),
    ]
}

fn key_operations() -> Vec<(&'static str, Operation)> {
    vec![
        (
            "rotate_key.account",
            Operation::RotateKey(RotateKey::Account(KeyPolicy::new(
                2,
                vec![key(7).public(), key(8).public()],
            ))),
        ),
        (
            "anchor",
            Operation::AttestSector(AttestSector {
                sector: SectorId(28),
                period: 29,
                heads: SectorDigests {
                    registry_root: Hash::of(b"r"),
                    conflicts_head: Hash::of(b"c"),
                },
                away: [NodeId(3), NodeId(9)].into(),
            }),
        ),
        (
            "rotate_key.host",
            Operation::RotateKey(RotateKey::Host(key(7).public())),
        ),
        (
            "rotate_key.agent",
            Operation::RotateKey(RotateKey::Agent {
                agent: AgentId(27),
                key: key(8).public(),
            }),
        ),
    ]
}

fn declarations() -> Vec<(&'static str, Operation)> {
    let declare = |what| {
        Operation::Declare(Declare {
            what,
            evidence: Hash::of(b"bill"),
        })
    };
    let signal = SignalEmergency {
        region: common::region("BD"),
        kind: Disaster::Flood,
        until: Some(TimeMs(21)),
    };
    vec![
        ("signal_emergency", Operation::SignalEmergency(signal)),
        (
            "declare.region",
            declare(Declaration::Region(common::region("BD"))),
        ),
        ("declare.renewable", declare(Declaration::RenewablePpm(46))),
        (
            "declare.zone",
            declare(Declaration::Zone("US-CAL-CISO".parse().unwrap())),
        ),
        (
            "declare.hardware",
            declare(Declaration::Hardware(Hardware {
                embodied_g: 43,
                lifespan_h: 44,
                slots: 45,
            })),
        ),
        (
            "declare.purpose",
            declare(Declaration::Purpose(Purpose::ClimateScience)),
        ),
        (
            "attest",
            Operation::Attest(Attest {
                account: id_of(&bob()),
                what: Declaration::RenewablePpm(47),
            }),
        ),
        (
            "change_addresses",
            Operation::ChangeAddresses(ChangeAddresses {
                addresses: vec!["here".into()],
            }),
        ),
        (
            "signal_version",
            Operation::SignalVersion(SignalVersion { version: 48 }),
        ),
        (
            "volunteer",
            Operation::Volunteer(Volunteer { is_volunteer: true }),
        ),
        (
            "report_lost_sector",
            Operation::ReportLostSector(ReportLostSector {
                sector: SectorId(49),
                generation: 50,
                lost: [NodeId(51)].into(),
            }),
        ),
        ("give_up_seat", crate::readiness::LEAVE),
        ("update_agents", crate::update_agents::update(&[52], true)),
        ("set_profile", crate::profiles::set("a", "bc")),
    ]
}

fn escrow_operations(world: &World) -> Vec<(&'static str, Operation)> {
    let mandate = tasks::mandate_terms(world).sign(&world.context, &[&alice()]);
    vec![
        ("escrow_open.mandate", tasks::open_with(world, &mandate, 2)),
        (
            "escrow_cancel",
            Operation::EscrowCancel(EscrowCancel {
                escrow: Hash::of(b"e"),
            }),
        ),
        (
            "prove_false_receipt",
            Operation::ProveFalseReceipt(tasks::false_receipt(world, task_receipt(world), &[2])),
        ),
    ]
}

fn story() -> (World, Block, Receipt) {
    let mut world = World::new();
    let transactions = vec![
        world.signed(&alice(), operations(&world).remove(0).1),
        world.signed(&operator(), operations(&world).remove(5).1),
    ];
    let (block, execution) = world.run(10, transactions);
    let receipt =
        Receipt::build(&block, &execution, world.finality(&block, &execution), 0).unwrap();
    (world, block, receipt)
}

fn state_receipt(world: &World, receipt: &Receipt) -> StateReceipt {
    let key = query::account_key(&id_of(&bob()));
    StateReceipt::build(&world.state, &key, receipt.finality.clone()).unwrap()
}

fn handover(world: &World, receipt: &Receipt) -> ValidatorSetChange {
    let base = receipt.finality.certificate.clone();
    let retained = vec![BlockResult {
        height: Height(2),
        block: Hash::of(b"block"),
        commitment: Hash::of(b"result"),
    }];
    let terms = RestartTerms {
        context: base.context,
        base,
        retained,
        epoch: Epoch(1),
        round: Round(1),
        new_chain: None,
        validators: common::genesis().validators,
        statements: Hash::of(b"last words"),
        valid_until: TimeMs(9),
    };
    let signature = operator().sign(terms.signing_hash().as_bytes());
    let signatures = vec![KeyedSignature {
        key: operator().public(),
        signature,
    }];
    let operators =
        Box::new(OperatorsProof::build(&world.state, receipt.finality.commitment).unwrap());
    ValidatorSetChange::Restart(SignedRestartTerms {
        terms,
        operators,
        signatures,
    })
}

#[test]
fn golden_bytes() {
    let (world, block, receipt) = story();
    let mut lines = Vec::new();
    let mut line =
        |name: &str, bytes: Vec<u8>| lines.push(format!("{name} {}", hex::encode(bytes)));
    for (name, op) in operations(&World::new()) {
        line(&format!("operation.{name}"), encode(&op));
    }
    for op in common::mesh::examples(&common::mesh::mesh(1)) {
        line(
            &format!("operation.{}", op.name().replace(' ', "_")),
            encode(&op),
        );
    }
    let signed = &block.transactions[0];
    line("transaction.signed", encode(signed));
    line("transaction.id", encode(&signed.id()));
    line(
        "transaction.signing_hash",
        encode(&signed.tx.signing_hash()),
    );
    line("header", encode(&block.header));
    line("header.id", encode(&block.id()));
    line(
        "vote",
        encode(&receipt.finality.certificate.vote_of(NodeId(1))),
    );
    line(
        "vote.signing_hash",
        encode(
            &receipt
                .finality
                .certificate
                .vote_of(NodeId(1))
                .signing_hash(),
        ),
    );
    line("certificate", encode(&receipt.finality.certificate));
    line("commitment", encode(&receipt.finality.commitment));
    line("validators.hash", encode(&world.genesis.validators.hash()));
    line("outcome", encode(&receipt.outcome));
    line("receipt", encode(&receipt));
    line("state_receipt", encode(&state_receipt(&world, &receipt)));
    line("handover", encode(&handover(&world, &receipt)));
    line("genesis", encode(&world.genesis));
    line("genesis.hash", encode(&world.genesis.hash()));
    line("account", id_of(&alice()).to_string().into_bytes());
    insta::assert_snapshot!(lines.join("\n"));
}

/// Computes the id, signing message and Merkle leaf from their documented definitions, as an
/// independent wallet would.
#[test]
fn transaction_hashes_match_documentation() {
    let (_, block, _) = story();
    let signed = &block.transactions[0];
    let derive = Hash::derive;
    let id = derive("mesh30k transaction id v1", &[&encode(&signed.tx)]);
    let context = encode(&signed.tx.context());
    let message = derive("mesh30k transaction v2", &[&context, id.as_bytes()]);
    let rest = encode(signed).split_off(encode(&signed.tx).len());
    let leaf = derive("mesh30k transaction leaf v2", &[id.as_bytes(), &rest]);
    assert_eq!(
        (signed.id(), signed.tx.signing_hash(), signed.leaf()),
        (id, message, leaf)
    );
    assert_eq!(signed.digests().bytes, signed.to_bytes().len());
}

#[test]
fn genesis_round_trips_through_json() {
    let genesis = common::genesis();
    let text = serde_json::to_string_pretty(&genesis).unwrap();
    let back: Genesis = serde_json::from_str(&text).unwrap();
    assert_eq!(back, genesis);
    assert_eq!(back.hash(), genesis.hash());
    assert!(text.contains("\"ftns1"), "accounts are readable");
}

fn strict<T: BorshSerialize + BorshDeserialize + PartialEq + std::fmt::Debug>(value: &T) {
    let bytes = encode(value);
    assert_eq!(decode::<T>(&bytes, bytes.len()).as_ref(), Ok(value));
    for end in 0..bytes.len() {
        assert!(
            matches!(
                decode::<T>(&bytes[..end], bytes.len()),
                Err(CodecError::Malformed { .. })
            ),
            "cut at {end}"
        );
    }
    let longer = [bytes.as_slice(), &[0]].concat();
    assert_eq!(
        decode::<T>(&longer, longer.len()),
        Err(CodecError::Trailing { extra: 1 })
    );
    let too_long = Err(CodecError::TooLong {
        bytes: bytes.len(),
        max: bytes.len() - 1,
    });
    assert_eq!(decode::<T>(&bytes, bytes.len() - 1), too_long);
}

#[test]
fn decoding_rejects_truncated_and_trailing_bytes() {
    let (world, block, receipt) = story();
    for (_, op) in operations(&world) {
        strict(&op);
        strict(&world.signed(&alice(), op));
    }
    strict(&block);
    strict(&receipt.finality.certificate);
    strict(&receipt.finality.certificate.vote_of(NodeId(1)));
    strict(&receipt.outcome);
    strict(&receipt);
    strict(&state_receipt(&world, &receipt));
    strict(&handover(&world, &receipt));
    strict(&world.genesis);
}

fn canonical<T: BorshSerialize + BorshDeserialize>(bytes: &[u8]) {
    if let Ok(value) = decode::<T>(bytes, 1 << 20) {
        assert_eq!(encode(&value), bytes);
    }
}

fn canonical_all(bytes: &[u8]) {
    canonical::<Operation>(bytes);
    canonical::<Transaction>(bytes);
    canonical::<SignedTransaction>(bytes);
    canonical::<Header>(bytes);
    canonical::<Block>(bytes);
    canonical::<Vote>(bytes);
    canonical::<SignedVote>(bytes);
    canonical::<Certificate>(bytes);
    canonical::<Outcome>(bytes);
    canonical::<Receipt>(bytes);
    canonical::<StateReceipt>(bytes);
    canonical::<ValidatorSetChange>(bytes);
    canonical::<Genesis>(bytes);
    canonical::<StateProof>(bytes);
    canonical::<KeyPolicy>(bytes);
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        canonical_all(&bytes);
    }

    #[test]
    fn corrupted_objects_never_panic(
        which: prop::sample::Index, at: prop::sample::Index, byte: u8, cut: prop::sample::Index
    ) {
        let world = World::new();
        let op = which.get(&operations(&world)).1.clone();
        let mut bytes = world.signed(&alice(), op).to_bytes();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        canonical_all(&bytes);
        canonical_all(&bytes[..cut.index(bytes.len())]);
    }

    #[test]
    fn account_ids_sort_by_bytes(a: [u8; 20], b: [u8; 20], same in 0..20_usize) {
        let mut near = a;
        near[same..].copy_from_slice(&b[same..]);
        prop_assert_eq!(AccountId(a).cmp(&AccountId(near)), a.cmp(&near));
    }

    #[test]
    fn amounts_round_trip_through_text(amount: u64) {
        let shown = Uftns(amount).to_string();
        prop_assert_eq!(shown.parse::<Uftns>(), Ok(Uftns(amount)));
    }

    #[test]
    fn checksum_detects_mistyped_account(at in 5..43_usize, letter in "[qpzry9x8gf2tvdw0s3jn54khce6mua7l]") {
        let text = id_of(&alice()).to_string();
        prop_assert_eq!(text.parse::<AccountId>(), Ok(id_of(&alice())));
        let mut wrong = text.clone();
        wrong.replace_range(at..=at, &letter);
        prop_assert!(wrong == text || wrong.parse::<AccountId>().is_err());
    }
}

#[test]
fn parses_human_readable_values() {
    assert_eq!("12.5FTNS".parse::<Uftns>(), Ok(Uftns(12_500_000)));
    assert_eq!("12.5".parse::<Uftns>(), Ok(Uftns(12_500_000)));
    for wrong in [
        "",
        ".",
        "1.",
        "-1",
        "1e3",
        "0.0000001",
        "18446744073709.551616",
        "+1",
    ] {
        assert!(wrong.parse::<Uftns>().is_err(), "{wrong}");
    }
    for text in ["global", "sector:3", "cluster:3-4", "agent:5"] {
        assert_eq!(text.parse::<Scope>().unwrap().to_string(), text);
    }
    assert!("Sector:3".parse::<Scope>().is_err());
    assert!("de".parse::<Region>().is_err());
    assert!(
        ChainId::new("A").is_err()
            && ChainId::new("").is_err()
            && ChainId::new(&"a".repeat(33)).is_err()
    );
}

#[test]
fn oversized_transaction_is_rejected_before_decoding() {
    let bytes = vec![0_u8; MAX_TRANSACTION_BYTES + 1];
    assert!(matches!(
        SignedTransaction::from_bytes(&bytes),
        Err(CodecError::TooLong { .. })
    ));
}
