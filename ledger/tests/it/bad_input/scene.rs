//! Test fixture: a ledger state in which one operation of every kind is valid.

use crate::common::tasks::{
    escrow_terms, false_receipt, mandate_terms, mesh, open, open_with, receipt, report,
};
use crate::common::{
    World, agents, alice, bob, id_of, key, node_registration, operator, prove, region, register,
    two_headers, two_votes,
};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{
    AgentId, Contribution, Disaster, EscrowId, Hardware, Hash, NodeId, PERIOD_MS, ProposalId,
    Purpose, Scope, SectorId, Uftns,
};

pub const HOUR_MS: u64 = 3_600_000;

/// The fixture's ledger state and the ids of the objects in it.
pub struct Scene {
    pub world: World,
    /// An open escrow whose part 2 is paid.
    pub task: EscrowId,
    /// A settled escrow, which earned Bob 4,751 ug of credits.
    pub settled: EscrowId,
    pub trade: Trade,
}

/// The listings.
pub struct Trade {
    /// Node 1's data set "atlas", which Alice has bought.
    pub data: Hash,
    /// A model that its seller, node 1, has unlisted.
    pub closed: Hash,
    /// A program that no escrow runs.
    pub rare: Hash,
    /// A data set with the maximum number of ancestors.
    pub survey: Hash,
    pub agent: Hash,
    /// One microgram of credits that costs more than any account has.
    pub unaffordable: Hash,
    /// Bob's offer of 4,000 ug of credits. He has retired 1,000 ug since.
    pub credits: Hash,
}

pub fn scene() -> Scene {
    let mut genesis = crate::common::genesis();
    genesis.parameters.set(Parameter::VotingMs, HOUR_MS);
    let mut world = mesh(World::of(genesis));
    for (who, role) in [
        (key(1), StakeRole::Host),
        (key(2), StakeRole::Validator),
        (bob(), StakeRole::Reviewer),
    ] {
        world.must(
            &who,
            Operation::Bond(Bond {
                role,
                amount: Uftns(500_000),
            }),
        );
    }
    let task = open(&mut world, 3, 9 * HOUR_MS);
    let (settled, _) = world.must(
        &bob(),
        Operation::EscrowOpen(escrow_terms(&world, 1, HOUR_MS)),
    );
    let part = EscrowRelease {
        escrow: settled,
        receipt: receipt(&world, report(0)),
        deficit_ug: 0,
        extra_ug: 0,
    };
    world.must(&bob(), Operation::EscrowRelease(part));
    let part = EscrowRelease {
        escrow: task,
        receipt: receipt(&world, report(2)),
        deficit_ug: 0,
        extra_ug: 0,
    };
    world.must(&alice(), Operation::EscrowRelease(part));
    for amount in [5, 6, 50_000_000] {
        world.must(&key(2), endorse(award(amount)));
    }
    world.must(
        &operator(),
        Operation::CancelAward(CancelAward {
            award: award(6).id(),
        }),
    );
    world.must(&alice(), propose());
    let freeze = Freeze {
        scope: Scope::Agent(AgentId(40)),
        reason: "drill".into(),
        until: world.now().plus_ms(HOUR_MS),
    };
    world.must(&operator(), Operation::Freeze(freeze));
    let trade = trade(&mut world);
    let declare = |what| {
        Operation::Declare(Declare {
            what,
            evidence: Hash::of(b"bill"),
        })
    };
    world.must(&operator(), declare(Declaration::Region(region("BD"))));
    world.must(&key(1), declare(Declaration::RenewablePpm(700_000)));
    world.must(&key(4), declare(Declaration::Purpose(Purpose::Education)));
    Scene {
        world,
        task,
        settled,
        trade,
    }
}

/// Returns the terms of a climate award for Bob. In the scene, node 2 has endorsed those of 5 uFTNS
/// and of 50 FTNS, and that of 6 uFTNS is cancelled.
pub fn award(amount: u64) -> AwardTerms {
    AwardTerms {
        to: id_of(&bob()),
        amount: Uftns(amount),
        kind: Contribution::Climate,
        evidence: Hash::of(b"work"),
    }
}

pub const fn endorse(terms: AwardTerms) -> Operation {
    Operation::EndorseAward(EndorseAward(terms))
}

pub fn content(name: &[u8]) -> Content {
    Content {
        hash: Hash::of(name),
        size: 9,
    }
}

pub fn offer(item: Item, price: u64, stock: u64) -> Publish {
    let title = "an offer".into();
    let about = "more".into();
    let price = Uftns(price);
    let terms = ListingTerms {
        title,
        about,
        price,
        stock,
        royalty_ppm: 0,
        node: Some(NodeId(1)),
    };
    Publish {
        item,
        terms,
        parents: Vec::new(),
    }
}

pub const fn buy(listing: Hash, quantity: u64) -> Buy {
    Buy {
        listing,
        quantity,
        max_price: Uftns(u64::MAX),
        deliver_to: Some(NodeId(3)),
    }
}

fn trade(world: &mut World) -> Trade {
    let list = |world: &mut World, seller: SecretKey, op: Publish| {
        let id = op.item.listing_id(&id_of(&seller));
        world.must(&seller, Operation::Publish(op));
        id
    };
    let mut module = offer(Item::Program(content(b"module")), 0, 0);
    module.terms.royalty_ppm = 100_000;
    let module = list(world, key(4), module);
    let data = list(world, key(1), offer(Item::Data(content(b"atlas")), 0, 0));
    let closed = list(world, key(1), offer(Item::Model(content(b"old")), 0, 0));
    let rare = list(world, key(1), offer(Item::Program(content(b"rare")), 0, 0));
    let agent = list(world, key(1), offer(Item::Agent("echo".into()), 0, 0));
    world.must(
        &bob(),
        Operation::TransferCredits(TransferCredits {
            to: id_of(&key(2)),
            amount_ug: 1,
        }),
    );
    let unaffordable = list(world, key(2), offer(Item::Credits, u64::MAX, 1));
    let credits = list(world, bob(), offer(Item::Credits, 90_000, 4_000));
    let notes = list(world, alice(), offer(Item::Data(content(b"notes")), 0, 0));
    let parents = [
        module,
        data,
        closed,
        rare,
        agent,
        unaffordable,
        credits,
        notes,
    ];
    let parents = parents
        .map(|listing| Parent {
            listing,
            ppm: 50_000,
        })
        .into();
    let survey = list(
        world,
        key(3),
        Publish {
            parents,
            ..offer(Item::Data(content(b"survey")), 0, 0)
        },
    );
    world.must(&key(1), Operation::Unlist(Unlist { listing: closed }));
    world.must(&alice(), Operation::Buy(buy(data, 1)));
    world.must(
        &bob(),
        Operation::RetireCredits(RetireCredits { amount_ug: 1_000 }),
    );
    Trade {
        data,
        closed,
        rare,
        survey,
        agent,
        unaffordable,
        credits,
    }
}

fn propose() -> Operation {
    let change = ParameterChange {
        parameter: Parameter::HoldMarginMs,
        value: 40,
    };
    Operation::Propose(Propose::new("more", ProposalKind::Parameter(vec![change])))
}

/// Returns one valid operation of each kind, with its sender.
pub fn examples(scene: &Scene) -> Vec<(SecretKey, Operation)> {
    let world = &scene.world;
    let to = id_of(&bob());
    let now = world.now();
    let accepted = receipt(world, report(1));
    let item = TransferItem {
        to,
        amount: Uftns(6),
    };
    let freeze = Freeze {
        scope: Scope::Agent(AgentId(3)),
        reason: "drill".into(),
        until: now.plus_ms(9_000),
    };
    let thaw = Thaw {
        scope: Scope::Agent(AgentId(40)),
        reason: "over".into(),
    };
    let listing = Some(Item::Program(content(b"module")).listing_id(&id_of(&key(4))));
    let open = EscrowOpen {
        listing,
        ..escrow_terms(world, 2, 9_000)
    };
    let mut examples = vec![
        (
            alice(),
            Operation::Transfer(Transfer {
                to,
                amount: Uftns(5),
                memo: "rent".into(),
            }),
        ),
        (
            alice(),
            Operation::BatchTransfer(BatchTransfer {
                transfers: vec![item, item],
            }),
        ),
        (alice(), Operation::EscrowOpen(open)),
        (
            alice(),
            Operation::EscrowRelease(EscrowRelease {
                escrow: scene.task,
                receipt: accepted,
                deficit_ug: 0,
                extra_ug: 0,
            }),
        ),
        (
            alice(),
            register(Some(node_registration(9)), agents(50..52)),
        ),
        (bob(), propose()),
        (
            bob(),
            Operation::Vote(mesh30k_ledger::operation::Vote::new(
                ProposalId(1),
                Choice::Yes,
            )),
        ),
        (operator(), Operation::Freeze(freeze)),
        (operator(), Operation::Thaw(thaw)),
        (
            alice(),
            Operation::Bond(Bond {
                role: StakeRole::Reviewer,
                amount: Uftns(9),
            }),
        ),
        (
            bob(),
            Operation::Unbond(Unbond {
                role: StakeRole::Reviewer,
                amount: Uftns(9),
            }),
        ),
        (bob(), prove(two_votes(world.context, 2, 7))),
        (bob(), prove(two_headers(world.context, 2, 7))),
    ];
    examples.extend(carbon(scene));
    examples.extend(market(scene));
    examples.extend(nodes(scene));
    examples
}

fn carbon(scene: &Scene) -> Vec<(SecretKey, Operation)> {
    let to = id_of(&alice());
    let until = Some(scene.world.now().plus_ms(HOUR_MS));
    let zone = "US-CAL-CISO".parse().unwrap();
    let declare = |what| {
        Operation::Declare(Declare {
            what,
            evidence: Hash::of(b"fresh"),
        })
    };
    vec![
        (
            key(1),
            Operation::ReportIntensity(ReportIntensity {
                zone,
                mg_per_kwh: 390_000,
            }),
        ),
        (
            bob(),
            Operation::TransferCredits(TransferCredits { to, amount_ug: 10 }),
        ),
        (
            bob(),
            Operation::RetireCredits(RetireCredits { amount_ug: 10 }),
        ),
        (
            key(1),
            Operation::SignalEmergency(SignalEmergency {
                region: region("BD"),
                kind: Disaster::Flood,
                until,
            }),
        ),
        (bob(), declare(Declaration::Region(region("KE")))),
        (key(2), declare(Declaration::RenewablePpm(400_000))),
        (key(2), declare(Declaration::Zone(zone))),
        (
            key(3),
            declare(Declaration::Hardware(Hardware {
                embodied_g: 9,
                lifespan_h: 9,
                slots: 9,
            })),
        ),
        (
            key(2),
            Operation::Attest(Attest {
                account: id_of(&key(1)),
                what: Declaration::RenewablePpm(700_000),
            }),
        ),
    ]
}

fn market(scene: &Scene) -> Vec<(SecretKey, Operation)> {
    let trade = &scene.trade;
    let parents = vec![Parent {
        listing: trade.data,
        ppm: 100_000,
    }];
    vec![
        (
            alice(),
            Operation::Publish(Publish {
                parents,
                ..offer(Item::Program(content(b"fresh")), 0, 0)
            }),
        ),
        (
            key(1),
            Operation::Publish(offer(Item::Agent("fresh".into()), 0, 0)),
        ),
        (
            key(1),
            Operation::Unlist(Unlist {
                listing: trade.data,
            }),
        ),
        (bob(), Operation::Buy(buy(trade.survey, 1))),
        (alice(), Operation::Buy(buy(trade.credits, 9))),
        (
            alice(),
            Operation::Rate(Rate {
                listing: trade.data,
                stars: 5,
            }),
        ),
        (key(3), endorse(award(5))),
        (
            operator(),
            Operation::CancelAward(CancelAward {
                award: award(5).id(),
            }),
        ),
    ]
}

fn nodes(scene: &Scene) -> Vec<(SecretKey, Operation)> {
    let world = &scene.world;
    let heads = SectorDigests {
        registry_root: Hash::of(b"registry"),
        conflicts_head: Hash::ZERO,
    };
    let anchor = AttestSector {
        sector: SectorId(0),
        period: world.now().0 / PERIOD_MS,
        heads,
        away: [NodeId(2)].into(),
    };
    let lost = ReportLostSector {
        sector: SectorId(0),
        generation: 0,
        lost: [NodeId(1), NodeId(2)].into(),
    };
    vec![
        (key(1), Operation::AttestSector(anchor)),
        (
            key(3),
            Operation::Volunteer(Volunteer {
                is_volunteer: false,
            }),
        ),
        (key(3), Operation::ReportLostSector(lost)),
        (
            key(3),
            Operation::ChangeAddresses(ChangeAddresses {
                addresses: vec!["/ip4/192.0.2.1/tcp/7430".into()],
            }),
        ),
        (
            alice(),
            Operation::EscrowCancel(EscrowCancel { escrow: scene.task }),
        ),
        (
            key(2),
            open_with(
                world,
                &mandate_terms(world).sign(&world.context, &[&alice()]),
                1,
            ),
        ),
        (
            bob(),
            Operation::ProveFalseReceipt(false_receipt(
                world,
                receipt(world, report(0)),
                &[2, 3, 4],
            )),
        ),
        (
            key(3),
            Operation::SignalVersion(SignalVersion { version: 2 }),
        ),
        (
            bob(),
            Operation::RotateKey(RotateKey::Account(KeyPolicy::new(
                1,
                vec![key(7).public(), key(8).public()],
            ))),
        ),
        (
            key(3),
            Operation::RotateKey(RotateKey::Host(key(9).public())),
        ),
        (
            key(1),
            Operation::RotateKey(RotateKey::Agent {
                agent: AgentId(1),
                key: key(9).public(),
            }),
        ),
    ]
}

/// Asserts that the operation is rejected and changes only the nonce and the fee. Returns the
/// rejection in `Debug` form.
pub fn refused(scene: &Scene, who: &SecretKey, op: Operation) -> String {
    let world = &scene.world;
    let before = &world.state;
    let (_, execution) = world
        .try_run(1, vec![world.signed(who, op.clone())])
        .unwrap();
    let outcome: &Outcome = &execution.outcomes[0];
    let rejection = outcome
        .rejection()
        .unwrap_or_else(|| panic!("not refused: {op:?}"));
    let sentence = rejection.to_string();
    assert!(
        !sentence.is_empty() && !sentence.contains('\n') && sentence.len() < 400,
        "{sentence}"
    );
    assert_eq!(outcome.to_string(), sentence);
    unchanged(before, &op.sender(id_of(who)), &execution.changes, outcome);
    format!("{rejection:?}")
}

/// Asserts that only the sender's nonce and balance, the proposer's share of the fee, and the
/// ledger's totals changed.
pub fn unchanged(
    before: &mesh30k_ledger::state::MemoryState,
    sender: &mesh30k_ledger::types::AccountId,
    changes: &mesh30k_ledger::state::ChangeSet,
    outcome: &Outcome,
) {
    use mesh30k_ledger::state::StateRead;
    let own = query::account_key(sender);
    let proposer = query::account_key(&id_of(&key(1)));
    for (key, value) in changes {
        let free = [own.as_slice(), proposer.as_slice(), b"cg", b"cb"].contains(&key.as_slice());
        if b"acegt".contains(&key[0]) && !free {
            assert_eq!(
                &before.get(key).unwrap(),
                value,
                "a refused operation changed {}",
                hex::encode(key)
            );
        }
    }
    let old = query::account(before, sender).unwrap().unwrap_or_default();
    let mut after = before.clone();
    after.apply(changes.clone());
    let new = query::account(&after, sender).unwrap().unwrap_or_default();
    let fee = outcome.fee();
    // A stranger's command must not use the operators' nonce.
    let used = u64::from(outcome.rejection().unwrap().code() != "not_enough_operators");
    let earned = if own == proposer { fee.0 / 2 } else { 0 };
    assert_eq!(
        (new.nonce, new.balance.0),
        (old.nonce + used, old.balance.0 - fee.0 + earned)
    );
    assert_eq!(new.stake, old.stake);
}
