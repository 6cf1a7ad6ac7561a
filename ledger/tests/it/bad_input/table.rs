//! Table of invalid operations. Each case lists the expected rejection, the sender and the operation.

use super::scene::{HOUR_MS, SALT, Scene, auction, order, refused, scene, schedule, terms, work};
use crate::common::tasks::{receipt, report};
use crate::common::{agent_key, alice, bob, id_of, key, operator, prove, region, two_headers, two_votes};
use mesh30k_ledger::features::governance::{Choice, CreditImport, ProposalKind, SeatChange};
use mesh30k_ledger::features::market::{EnergySource, ListingKind, ListingTerms, Safety};
use mesh30k_ledger::features::{accounts::Declaration, emission::Contribution, purpose::Purpose, staking::StakeRole};
use mesh30k_ledger::finality::Equivocation;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::*;
use mesh30k_ledger::types::*;

pub type Case = (&'static str, SecretKey, Operation);

pub fn check(cases: impl Fn(&Scene) -> Vec<Case>) {
    let scene = scene();
    for (expected, who, op) in cases(&scene) {
        let found = refused(&scene, &who, op.clone());
        assert!(found.starts_with(expected), "{op:?}: expected {expected}, found {found}");
    }
}

/// Returns an invalid public key: no point on the curve has y = 2.
fn off_curve() -> PublicKey {
    let mut key = [0; 32];
    key[0] = 2;
    PublicKey(key)
}

#[test]
fn rejects_invalid_transfers() {
    check(|_| {
        let to = id_of(&bob());
        let pay = |amount, memo: &str| Operation::Transfer(Transfer { to, amount: Uftns(amount), memo: memo.into() });
        let batch = |amounts: &[u64]| {
            let transfers = amounts.iter().map(|amount| TransferItem { to, amount: Uftns(*amount) }).collect();
            Operation::BatchTransfer(BatchTransfer { transfers })
        };
        vec![
            ("ZeroAmount", alice(), pay(0, "")),
            ("Overdrawn", alice(), pay(u64::MAX, "")),
            ("OutOfBounds { field: Memo", alice(), pay(1, &"m".repeat(129))),
            // The memo is checked before the amount.
            ("OutOfBounds { field: Memo", alice(), pay(0, &"m".repeat(129))),
            ("OutOfBounds { field: Transfers", alice(), batch(&[])),
            ("OutOfBounds { field: Transfers", alice(), batch(&[1; 1_001])),
            ("ZeroAmount", alice(), batch(&[1, 0])),
            ("Overdrawn", alice(), batch(&[1, u64::MAX])),
        ]
    });
}

#[test]
fn rejects_invalid_schedules_and_bonds() {
    check(|scene| {
        let change = |change: fn(&mut Schedule)| {
            let mut schedule = schedule(&scene.world);
            change(&mut schedule);
            Operation::Schedule(schedule)
        };
        let unschedule = |schedule| Operation::Unschedule(Unschedule { schedule });
        let bond = |amount| Operation::Bond(Bond { role: StakeRole::Host, amount: Uftns(amount) });
        let unbond = |role, amount| Operation::Unbond(Unbond { role, amount: Uftns(amount) });
        let context = scene.world.context;
        let same = |shown| match shown {
            Equivocation::Votes { first, .. } => Equivocation::Votes { first, second: first },
            Equivocation::Headers { first, .. } => Equivocation::Headers { first, second: first },
        };
        vec![
            ("OutOfBounds { field: Payments", alice(), change(|s| s.times = 0)),
            ("OutOfBounds { field: Payments", alice(), change(|s| s.times = u32::MAX)),
            ("OutOfBounds { field: Interval", alice(), change(|s| s.every_ms = 0)),
            ("ZeroAmount", alice(), change(|s| s.amount = Uftns::ZERO)),
            ("SelfReference", alice(), change(|s| s.to = id_of(&alice()))),
            ("DeadlinePassed", alice(), change(|s| s.first_at = TimeMs(0))),
            ("DeadlineTooFar", alice(), change(|s| s.first_at = TimeMs(u64::MAX))),
            ("AmountOverflow", alice(), change(|s| s.amount = Uftns(u64::MAX))),
            // Checks run in this order: repeat count, amount, recipient, start time.
            ("OutOfBounds { field: Payments", alice(), change(|s| (s.times, s.amount) = (0, Uftns::ZERO))),
            ("ZeroAmount", alice(), change(|s| (s.amount, s.to) = (Uftns::ZERO, id_of(&alice())))),
            ("SelfReference", alice(), change(|s| (s.to, s.first_at) = (id_of(&alice()), TimeMs(0)))),
            ("Unknown", alice(), unschedule(Hash::ZERO)),
            ("NotOwner", bob(), unschedule(scene.schedule)),
            ("ZeroAmount", alice(), bond(0)),
            ("Overdrawn", alice(), bond(u64::MAX)),
            ("ZeroAmount", bob(), unbond(StakeRole::Reviewer, 0)),
            ("BondTooSmall", bob(), unbond(StakeRole::Reviewer, 500_001)),
            ("BondTooSmall", bob(), unbond(StakeRole::Host, 1)),
            ("BondTooSmall", alice(), unbond(StakeRole::Reviewer, u64::MAX)),
            ("BadEvidence(VotesIdentical", bob(), prove(same(two_votes(context, 2, 7)))),
            ("BadEvidence(HeadersIdentical", bob(), prove(same(two_headers(context, 2, 7)))),
        ]
    });
}

#[test]
fn rejects_invalid_escrow_operations() {
    check(|scene| {
        let open = |parts, amount, deadline| {
            Operation::EscrowOpen(EscrowOpen {
                task: Hash::ZERO,
                module: Hash::ZERO,
                capability: Capabilities::COMPUTE,
                parts,
                amount_per_part: Uftns(amount),
                reserve_per_part: Uftns(1),
                release_deadline: deadline,
                mandate: None,
            })
        };
        let soon = scene.world.now().plus_ms(9_000);
        let needing = |capability| match open(0, 0, soon) {
            Operation::EscrowOpen(op) => {
                Operation::EscrowOpen(EscrowOpen { capability: Capabilities(capability), ..op })
            }
            other => other,
        };
        let receipt = receipt(&scene.world, report(1));
        let release = |escrow| Operation::EscrowRelease(EscrowRelease { escrow, receipt });
        let delegate = |escrow| Operation::EscrowDelegate(EscrowDelegate { escrow, manager: id_of(&bob()) });
        let declare = |escrow, purpose| Operation::DeclarePurpose(DeclarePurpose { escrow, purpose });
        let reclassify = |escrow, purpose| Operation::ReclassifyPurpose(ReclassifyPurpose { escrow, purpose });
        vec![
            // The required capability is checked first.
            ("BadCapability", alice(), needing(0)),
            ("BadCapability", alice(), needing(6)),
            ("BadCapability", alice(), needing(u64::MAX)),
            ("OutOfBounds { field: Parts", alice(), open(0, 1, soon)),
            ("OutOfBounds { field: Parts", alice(), open(u32::MAX, 1, soon)),
            ("DeadlinePassed", alice(), open(1, 1, TimeMs(0))),
            ("DeadlineTooFar", alice(), open(1, 1, TimeMs(u64::MAX))),
            ("AmountOverflow", alice(), open(2, u64::MAX, soon)),
            ("ReserveShort { needed: Uftns(5), reserved: Uftns(1)", alice(), open(1, 1, soon)),
            ("ReserveShort { needed: Uftns(35000), reserved: Uftns(1)", bob(), open(1, 100_000, soon)),
            ("UnknownEscrow", alice(), release(Hash::ZERO)),
            ("NotOpener", bob(), release(scene.task)),
            ("UnknownEscrow", alice(), delegate(Hash::ZERO)),
            ("NotOpener", bob(), delegate(scene.task)),
            ("EscrowClosed", alice(), delegate(scene.trade.paid)),
            ("UnknownEscrow", alice(), declare(Hash::ZERO, Purpose::Luxury)),
            ("NotOpener", bob(), declare(scene.task, Purpose::Luxury)),
            ("AlreadyDone", alice(), declare(scene.relief, Purpose::Luxury)),
            ("MissingRole", alice(), reclassify(scene.relief, Purpose::Luxury)),
            ("Unknown(", key(2), reclassify(scene.task, Purpose::Luxury)),
            ("AlreadyDone", key(2), reclassify(scene.relief, Purpose::DisasterResponse)),
        ]
    });
}

#[test]
fn rejects_invalid_auction_operations() {
    check(|scene| {
        let terms = |change: fn(&mut OpenAuction)| {
            let mut terms = auction(&scene.world, HOUR_MS);
            change(&mut terms);
            Operation::OpenAuction(terms)
        };
        let seal = |auction| Operation::SealBid(SealBid { auction, sealed: Hash::ZERO });
        let bid =
            |auction, price, salt| Operation::OpenBid(OpenBid { auction, price: Uftns(price), carbon_ug: 5, salt });
        vec![
            ("ZeroAmount", alice(), terms(|t| t.max_price = Uftns::ZERO)),
            ("DeadlinePassed", alice(), terms(|t| t.commit_until = TimeMs(0))),
            ("DeadlinePassed", alice(), terms(|t| t.reveal_until = TimeMs(0))),
            ("DeadlineTooFar", alice(), terms(|t| t.release_deadline = TimeMs(u64::MAX))),
            ("AmountOverflow", alice(), terms(|t| (t.max_price, t.reserve) = (Uftns(u64::MAX), Uftns(u64::MAX)))),
            ("ReserveShort", alice(), terms(|t| t.reserve = Uftns::ZERO)),
            ("Unknown(", bob(), seal(Hash::ZERO)),
            ("SelfReference", alice(), seal(scene.auction)),
            ("DeadlinePassed", bob(), seal(scene.revealing)),
            ("Unknown(", bob(), bid(Hash::ZERO, 1, SALT)),
            ("ZeroAmount", key(3), bid(scene.revealing, 0, SALT)),
            ("TooEarly", key(3), bid(scene.auction, 9_000, SALT)),
            ("OutOfBounds { field: Price", key(3), bid(scene.revealing, u64::MAX, SALT)),
            ("Unknown(", bob(), bid(scene.revealing, 9_000, SALT)),
            ("BidMismatch", key(3), bid(scene.revealing, 9_000, Hash::ZERO)),
        ]
    });
}

#[test]
fn rejects_invalid_quota_operations() {
    check(|scene| {
        let offer = |capability, units, periods| {
            let capability = Capabilities(capability);
            Operation::OfferQuota(OfferQuota { capability, units, price: Uftns(1), periods })
        };
        let compute = Capabilities::COMPUTE.0;
        let take = |offer| Operation::TakeQuota(TakeQuota { offer });
        let withdraw = |offer| Operation::WithdrawQuota(WithdrawQuota { offer });
        let reserve = |escrow, units| Operation::ReserveQuota(ReserveQuota { escrow, units });
        let draw = |escrow, units| Operation::DrawQuota(DrawQuota { escrow, units });
        vec![
            // Checks run in this order: capability, units, periods, balance, available quota.
            ("BadCapability", key(1), offer(0, 0, Some(0))),
            ("BadCapability", key(1), offer(u64::MAX, 1, None)),
            ("OutOfBounds { field: Units", key(1), offer(compute, 0, Some(0))),
            ("OutOfBounds { field: LoanPeriods", key(1), offer(compute, 1, Some(0))),
            ("OutOfBounds { field: LoanPeriods", key(1), offer(compute, 1, Some(u32::MAX))),
            ("Overdrawn", operator(), offer(compute, u64::MAX, None)),
            ("QuotaShort", key(1), offer(compute, u64::MAX, None)),
            ("QuotaShort", bob(), offer(compute, 1, None)),
            // Borrowed quota cannot be lent to a third account.
            ("QuotaShort { needed: 1, free: 0", alice(), offer(compute, 1, Some(1))),
            ("Unknown(", alice(), take(Hash::ZERO)),
            ("SelfReference", key(1), take(scene.offer)),
            ("SelfReference", key(1), take(scene.lent)),
            ("AlreadyDone", bob(), take(scene.lent)),
            ("Overdrawn", operator(), take(scene.offer)),
            ("Unknown(", key(1), withdraw(Hash::ZERO)),
            ("NotOwner", alice(), withdraw(scene.offer)),
            ("NotOwner", alice(), withdraw(scene.lent)),
            ("AlreadyDone", key(1), withdraw(scene.lent)),
            ("UnknownEscrow", alice(), reserve(Hash::ZERO, 1)),
            ("NotOpener", bob(), reserve(scene.task, 1)),
            ("QuotaShort { needed: 51, free: 50", alice(), reserve(scene.task, 51)),
            ("QuotaShort", alice(), reserve(scene.task, u64::MAX)),
            ("OutOfBounds { field: Units", alice(), draw(Hash::ZERO, 0)),
            ("UnknownEscrow", alice(), draw(Hash::ZERO, 1)),
            ("NotOpener", bob(), draw(scene.relief, 1)),
            ("NoEmergency", alice(), draw(scene.task, 1)),
        ]
    });
}

#[test]
fn rejects_invalid_listing_operations() {
    check(|scene| {
        let create = |kind, content: &[u8], change: fn(&mut ListingTerms)| {
            let mut terms = terms(&scene.world, content);
            change(&mut terms);
            Operation::CreateListing(CreateListing { kind, terms })
        };
        let work = |change| create(ListingKind::Compute, b"new", change);
        let data = |content, change| create(ListingKind::Data, content, change);
        let agent = |id, change| create(ListingKind::Agent(AgentId(id)), b"new", change);
        let alter = |listing| Operation::ChangeListing(ChangeListing { listing, terms: terms(&scene.world, b"atlas") });
        let withdraw = |listing| Operation::WithdrawListing(WithdrawListing { listing });
        let review = |listing, safety| Operation::ReviewListing(ReviewListing { listing, safety });
        let same = |_: &mut ListingTerms| {};
        let plain = |t: &mut ListingTerms| t.energy = EnergySource::Grid;
        let listing = scene.trade.data;
        vec![
            ("OutOfBounds { field: Title", key(1), work(|t| t.title = String::new())),
            ("OutOfBounds { field: Title", key(1), work(|t| t.title = "t".repeat(81))),
            ("OutOfBounds { field: About", key(1), work(|t| t.about = "a".repeat(1_025))),
            ("ZeroAmount", key(1), work(|t| t.price = Uftns::ZERO)),
            ("DeadlinePassed", key(1), work(|t| t.until = TimeMs(0))),
            ("DeadlineTooFar", key(1), work(|t| t.until = TimeMs(u64::MAX))),
            ("BadCapability", key(1), work(|t| t.capability = None)),
            ("BadCapability", key(1), work(|t| t.capability = Some(Capabilities(6)))),
            ("BadCapability", key(1), data(b"atlas", |t| t.capability = Some(Capabilities(u64::MAX)))),
            // Checks run in this order: text, price, deadline, capability, sender.
            ("OutOfBounds { field: Title", alice(), work(|t| (t.title, t.price) = (String::new(), Uftns::ZERO))),
            ("ZeroAmount", alice(), work(|t| (t.price, t.until) = (Uftns::ZERO, TimeMs(0)))),
            ("DeadlinePassed", alice(), work(|t| (t.until, t.capability) = (TimeMs(0), None))),
            ("NodeMissing", alice(), work(same)),
            ("NodeMissing", alice(), agent(u64::MAX, same)),
            ("UnknownAgent", key(1), agent(u64::MAX, same)),
            ("WrongHost", key(2), agent(1, same)),
            ("NotCapable", key(1), agent(1, |t| t.capability = Some(Capabilities::INFER))),
            ("ListingMismatch(Region", key(1), work(|t| t.region = Some(region("KE")))),
            ("Unknown(", key(1), data(b"new", same)),
            ("NotOwner", bob(), data(b"atlas", same)),
            ("ListingMismatch(Energy", bob(), data(b"paper", same)),
            ("ListingMismatch(Energy", bob(), data(b"paper", |t| t.energy = EnergySource::OnSite)),
            ("NotOwner", alice(), data(b"paper", plain)),
            ("Unknown(", key(1), alter(Hash::ZERO)),
            ("NotOwner", bob(), alter(listing)),
            ("Unknown(", key(1), withdraw(Hash::ZERO)),
            ("NotOwner", bob(), withdraw(listing)),
            ("MissingRole", alice(), review(listing, Safety::Unsafe)),
            ("Unknown(", key(2), review(Hash::ZERO, Safety::Unsafe)),
            ("AlreadyDone", key(2), review(listing, Safety::Unreviewed)),
        ]
    });
}

#[test]
fn rejects_invalid_market_orders() {
    check(|scene| {
        let trade = &scene.trade;
        let place = |listing, work, change: fn(&mut PlaceOrder)| {
            let mut op = order(&scene.world, listing, work);
            change(&mut op);
            Operation::PlaceOrder(op)
        };
        let hire = |parts, reserve| {
            let work = OrderedWork { parts, reserve_per_part: Uftns(reserve), ..work() };
            place(trade.compute, Some(work), |_| {})
        };
        let accept = |order| Operation::AcceptDelivery(AcceptDelivery { order });
        let rate = |order, stars| Operation::RateOrder(RateOrder { order, stars });
        let release = |escrow| {
            let receipt = receipt(&scene.world, report(1));
            Operation::EscrowRelease(EscrowRelease { escrow, receipt })
        };
        vec![
            ("OutOfBounds { field: Parts", bob(), hire(0, 1)),
            ("OutOfBounds { field: Parts", bob(), hire(u32::MAX, 1)),
            ("DeadlinePassed", bob(), place(trade.data, None, |o| o.release_deadline = TimeMs(0))),
            ("DeadlineTooFar", bob(), place(trade.data, None, |o| o.release_deadline = TimeMs(u64::MAX))),
            // Checks run in this order: parts, deadline, listing, price.
            ("DeadlinePassed", bob(), place(Hash::ZERO, None, |o| o.release_deadline = TimeMs(0))),
            ("Unknown(", bob(), place(Hash::ZERO, None, |o| o.max_price = Uftns::ZERO)),
            ("SelfReference", key(1), place(trade.data, None, |o| o.max_price = Uftns::ZERO)),
            ("OutOfBounds { field: Price", bob(), place(trade.data, None, |o| o.max_price = Uftns(49))),
            ("ListingMismatch(TaskNotAllowed", bob(), place(trade.data, Some(work()), |_| {})),
            ("ListingMismatch(TaskRequired", bob(), place(trade.compute, None, |_| {})),
            ("AmountOverflow", bob(), hire(1, u64::MAX)),
            ("AmountOverflow", bob(), hire(4_096, u64::MAX / 4_095)),
            ("Overdrawn", bob(), hire(1, u64::MAX - 50)),
            ("Unknown(", alice(), accept(scene.task)),
            ("Unknown(", alice(), accept(trade.hired)),
            ("NotOpener", bob(), accept(trade.order)),
            ("EscrowClosed", alice(), accept(trade.paid)),
            ("OutOfBounds { field: Stars", alice(), rate(trade.paid, 0)),
            ("OutOfBounds { field: Stars", alice(), rate(trade.paid, u8::MAX)),
            ("Unknown(", alice(), rate(scene.task, 5)),
            ("NotOwner", bob(), rate(trade.paid, 5)),
            ("Unknown(OrderPayment", alice(), rate(trade.order, 5)),
            // A task receipt cannot release the escrow of a content order.
            ("WrongTask", alice(), release(trade.order)),
        ]
    });
}

#[test]
fn rejects_invalid_key_rotations() {
    check(|_| {
        let keys = |n: u8| -> Vec<PublicKey> { (1..=n).map(|n| key(n).public()).collect() };
        let raw =
            |threshold, keys| Operation::RotateKey(RotateKey::Account(KeyPolicy { threshold, keys: Vec::into(keys) }));
        let policy = |threshold, keys| Operation::RotateKey(RotateKey::Account(KeyPolicy::new(threshold, keys)));
        let host = |key| Operation::RotateKey(RotateKey::Host(key));
        let agent = |agent, key| Operation::RotateKey(RotateKey::Agent { agent: AgentId(agent), key });
        let none = off_curve();
        let same = vec![key(1).public(), key(1).public()];
        vec![
            ("OutOfBounds { field: Keys", alice(), raw(1, vec![])),
            ("OutOfBounds { field: Keys", alice(), policy(1, keys(17))),
            ("OutOfBounds { field: Threshold", alice(), policy(0, keys(2))),
            ("OutOfBounds { field: Threshold", alice(), policy(3, keys(2))),
            ("OutOfBounds { field: Threshold", alice(), policy(u8::MAX, keys(16))),
            ("BadKey", alice(), policy(1, vec![none])),
            ("KeyOrder", alice(), raw(1, same)),
            ("AlreadyDone", alice(), policy(1, vec![alice().public()])),
            ("BadKey", key(1), host(none)),
            ("NodeMissing", alice(), host(key(9).public())),
            ("AlreadyDone", key(1), host(key(1).public())),
            ("BadKey", key(1), agent(1, none)),
            ("UnknownAgent", key(1), agent(0, key(9).public())),
            ("UnknownAgent", key(1), agent(u64::MAX, key(9).public())),
            ("NotOwner", bob(), agent(1, key(9).public())),
            ("AlreadyDone", key(1), agent(1, agent_key(0).public())),
        ]
    });
}

#[test]
fn rejects_invalid_carbon_and_contribution_operations() {
    check(|scene| {
        let now = scene.world.now();
        let report = |mg_per_kwh| Operation::ReportIntensity(ReportIntensity { region: region("DE"), mg_per_kwh });
        let claim = |evidence: &[u8], baseline_ug, actual_ug| {
            Operation::ClaimSaving(ClaimSaving { evidence: Hash::of(evidence), baseline_ug, actual_ug })
        };
        let attest = |evidence: &[u8]| Operation::AttestSaving(AttestSaving { evidence: Hash::of(evidence) });
        let give = |to, amount_ug| Operation::TransferCredits(TransferCredits { to, amount_ug });
        let retire = |amount_ug| Operation::RetireCredits(RetireCredits { amount_ug });
        let declare = |what| Operation::Declare(Declare { what, evidence: Hash::ZERO });
        let confirm = |who: &SecretKey, what| Operation::Attest(Attest { account: id_of(who), what });
        let signal = |kind: &str, until| {
            Operation::SignalEmergency(SignalEmergency { region: region("BD"), kind: kind.into(), until })
        };
        let work = |evidence: &[u8], amount| {
            let (kind, evidence) = (Contribution::Data, Hash::of(evidence));
            Operation::ClaimContribution(ClaimContribution { kind, evidence, amount: Uftns(amount) })
        };
        let seen = |kind, amount| {
            let (evidence, amount) = (Hash::of(b"new"), Uftns(amount));
            Operation::ClaimContribution(ClaimContribution { kind, evidence, amount })
        };
        let earned =
            |evidence: &[u8]| Operation::AttestContribution(AttestContribution { evidence: Hash::of(evidence) });
        vec![
            ("OutOfBounds { field: Intensity", key(1), report(u64::MAX)),
            ("MissingRole", alice(), report(1)),
            // The value is checked before the sender's role.
            ("OutOfBounds { field: Intensity", alice(), report(u64::MAX)),
            ("OutOfBounds { field: Saving", alice(), claim(b"new", 5, 5)),
            ("OutOfBounds { field: Saving", alice(), claim(b"new", 0, u64::MAX)),
            ("OutOfBounds { field: Saving", alice(), claim(b"new", u64::MAX, 0)),
            ("AlreadyDone", alice(), claim(b"saving", 9, 8)),
            ("MissingRole", alice(), attest(b"saving")),
            ("Unknown(", key(2), attest(b"new")),
            ("AlreadyDone", key(4), attest(b"credited")),
            ("OutOfBounds { field: Credits", alice(), give(id_of(&bob()), 0)),
            ("SelfReference", alice(), give(id_of(&alice()), 1)),
            ("CreditsShort", alice(), give(id_of(&bob()), u64::MAX)),
            ("CreditsShort", bob(), give(id_of(&alice()), 1)),
            ("OutOfBounds { field: Credits", alice(), retire(0)),
            ("CreditsShort", alice(), retire(601)),
            ("OutOfBounds { field: EmergencyKind", key(1), signal("", None)),
            ("OutOfBounds { field: EmergencyKind", key(1), signal(&"k".repeat(65), None)),
            ("DeadlinePassed", key(1), signal("flood", Some(now))),
            ("DeadlineTooFar", key(1), signal("flood", Some(TimeMs(u64::MAX)))),
            ("MissingRole", alice(), signal("flood", None)),
            ("AlreadyDone", alice(), declare(Declaration::Region(region("KE")))),
            ("OutOfBounds { field: RenewableShare", key(1), declare(Declaration::RenewablePpm(1_000_001))),
            ("OutOfBounds { field: RenewableShare", alice(), declare(Declaration::RenewablePpm(u32::MAX))),
            ("NodeMissing", alice(), declare(Declaration::RenewablePpm(0))),
            ("AlreadyDone", key(2), declare(Declaration::RenewablePpm(500_000))),
            // Checks run in this order: the sender's role, self-attestation, the declared value.
            ("MissingRole", operator(), confirm(&operator(), Declaration::Region(region("BD")))),
            ("SelfReference", key(1), confirm(&key(1), Declaration::RenewablePpm(1))),
            ("Unknown(", key(2), confirm(&key(1), Declaration::RenewablePpm(700_001))),
            ("Unknown(", key(2), confirm(&operator(), Declaration::Region(region("KE")))),
            ("Unknown(", key(2), confirm(&bob(), Declaration::Region(region("KE")))),
            ("ZeroAmount", alice(), work(b"new", 0)),
            ("PaidByLedger(Hosting", alice(), seen(Contribution::Hosting, 1)),
            ("PaidByLedger(Validating", key(1), seen(Contribution::Validating, u64::MAX)),
            // The amount is checked before the kind.
            ("ZeroAmount", alice(), seen(Contribution::Hosting, 0)),
            ("AlreadyDone", alice(), work(b"work", 1)),
            ("MissingRole", alice(), earned(b"work")),
            ("Unknown(", key(2), earned(b"new")),
        ]
    });
}

#[test]
fn rejects_invalid_proposals_votes_and_freezes() {
    check(|scene| {
        let now = scene.world.now();
        let propose = |title: &str, kind| Operation::Propose(Propose::new(title, kind));
        let none = || ProposalKind::Parameter(vec![]);
        let import = |amount_ug| CreditImport { to: id_of(&bob()), amount_ug, source: "x".into() };
        let vote = |proposal| Operation::Vote(Vote::new(ProposalId(proposal), Choice::Yes));
        let freeze = |scope, reason: &str, until| Operation::Freeze(Freeze { scope, reason: reason.into(), until });
        let thaw = |scope| Operation::Thaw(Thaw { scope, reason: "x".into() });
        let agent = |n| Scope::Agent(AgentId(n));
        vec![
            ("OutOfBounds { field: Title", bob(), propose("", none())),
            ("OutOfBounds { field: Title", bob(), propose(&"t".repeat(201), none())),
            ("OutOfBounds { field: Changes", bob(), propose("a", none())),
            ("OutOfBounds { field: Credits", bob(), propose("a", ProposalKind::CreditImport(import(0)))),
            ("OutOfBounds { field: Credits", bob(), propose("a", ProposalKind::CreditImport(import(u64::MAX)))),
            ("BadKey", bob(), propose("a", ProposalKind::Seat(SeatChange { node: NodeId(1), key: Some(off_curve()) }))),
            ("UnknownProposal", bob(), vote(0)),
            ("UnknownProposal", bob(), vote(u64::MAX)),
            ("OutOfBounds { field: Reason", operator(), freeze(Scope::Global, "", now.plus_ms(1_000))),
            ("DeadlinePassed", operator(), freeze(Scope::Global, "x", now)),
            ("DeadlineTooFar", operator(), freeze(Scope::Global, "x", TimeMs(u64::MAX))),
            ("NotEnoughOperators", alice(), freeze(Scope::Global, "x", now.plus_ms(1_000))),
            ("UnknownScope", operator(), freeze(agent(u64::MAX), "x", now.plus_ms(1_000))),
            ("NotFrozen", operator(), thaw(Scope::Global)),
            ("NotFrozen", operator(), thaw(agent(1))),
        ]
    });
}
