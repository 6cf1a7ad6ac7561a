//! The parties, the genesis and the script of the honest parties.

use std::sync::{Arc, LazyLock};

use serde_json::{Value, json};

use crate::features::faucet;
use crate::features::governance::{Constitution, ElectedRole};
use crate::features::topology::NodeRegistration;
use crate::features::upgrades::NEWEST_VERSION;
use crate::finality::{Validator, ValidatorSet};
use crate::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools, GenesisRole};
use crate::key_policy::KeyPolicy;
use crate::keys::SecretKey;
use crate::operators::Operators;
use crate::parameters::{Parameter, Parameters};
use crate::tables;
use crate::types::{AccountId, Capabilities, ChainId, Hash, NodeId, TimeMs, Uftns};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
const FTNS: u64 = Uftns::PER_FTNS;
/// The only intensity that honest oracles report.
pub(super) const TRUE_MG_PER_KWH: u64 = 380_000;

/// A party. It uses one key for its account, its node and its agent.
pub(super) struct Party {
    pub(super) name: &'static str,
    pub(super) is_honest: bool,
    pub(super) key: SecretKey,
    pub(super) account: AccountId,
}

const VALIDATORS: [&str; 4] = ["@val1", "@val2", "@val3", "@val4"];
/// The honest party that trades with the coalition.
pub(super) const CUSTOMER: &str = "@carol";
const HONEST: [&str; 5] = ["@host", "@seller", "@alice", "@amina", CUSTOMER];
/// `@green` is a host with an attested clean location, `@grey` another host, and `@access` is
/// attested to be in a vulnerable country. `@grey` and `@reviewer2` are oracles. `@sybil` has no
/// account yet. The nodes of `@green`, `@grey` and `@reviewer1` volunteer as hubs.
pub(super) const COALITION: [&str; 6] = [
    "@green",
    "@grey",
    "@access",
    "@reviewer1",
    "@reviewer2",
    "@sybil",
];

pub(super) static PARTIES: LazyLock<Vec<Party>> = LazyLock::new(|| {
    let party = |name: &'static str| {
        let key = SecretKey::from_seed(Hash::of(name.as_bytes()).0);
        Party {
            name,
            is_honest: !COALITION.contains(&name),
            account: KeyPolicy::single(key.public()).account(),
            key,
        }
    };
    VALIDATORS
        .into_iter()
        .chain(HONEST)
        .chain(COALITION)
        .map(party)
        .collect()
});

pub(super) fn party(name: &str) -> &'static Party {
    PARTIES.iter().find(|party| party.name == name).unwrap()
}

pub(super) fn owner(account: &AccountId) -> &'static Party {
    PARTIES
        .iter()
        .find(|party| party.account == *account)
        .unwrap()
}

/// A transaction as JSON. A string `@x` stands for a party's account, and `$x` for the id that the
/// step `$x` created. The references therefore stay valid when a mutation changes the ids.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) sender: &'static Party,
    pub(super) op: Value,
    /// The number of copies in the block.
    pub(super) copies: u64,
    /// Whether to copy the fields that must match another record from that record.
    pub(super) is_fitted: bool,
    /// Whether a coalition's host names the right output in the step's receipt.
    pub(super) is_truthful: bool,
}

impl Step {
    /// Returns the operation's name in the table.
    pub(super) fn kind(&self) -> &str {
        self.op.as_object().and_then(|op| op.keys().next()).unwrap()
    }
}

/// The funds and parameters of `mesh30k network init`. The chain starts at time 0, so a period is a
/// small number.
pub(super) fn genesis() -> Genesis {
    let account = |party: &Party| GenesisAccount {
        policy: KeyPolicy::single(party.key.public()),
        balance: Uftns::ftns(if VALIDATORS.contains(&party.name) {
            100_000
        } else {
            10_000
        }),
        region: match party.name {
            "@green" => "NO".parse().ok(),
            "@access" | "@amina" => "KE".parse().ok(),
            "@host" | "@alice" => "DE".parse().ok(),
            _ => None,
        },
    };

    let node = |(name, region, renewable_ppm): (&str, &str, u32)| {
        let Party { account, key, .. } = party(name);
        let region = region.parse().unwrap();
        let host_key = key.public();
        let store_id = Hash::of(&account.0);
        let addresses = vec![name.into()];
        let transport_key = host_key.0.into();
        let is_volunteer = COALITION.contains(&name);
        let registration = NodeRegistration {
            transport_key,
            host_key,
            store_id,
            addresses,
            region,
            is_volunteer,
        };
        GenesisNode {
            account: *account,
            registration,
            renewable_ppm,
        }
    };

    let hosts = [
        ("@host", "DE", 0),
        ("@green", "NO", 900_000),
        ("@grey", "PL", 0),
        ("@reviewer1", "PL", 0),
    ];

    let seat = |(id, party): (u64, &Party)| Validator {
        node: NodeId(id),
        key: party.key.public(),
        account: party.account,
    };

    let roles: [(_, &[_]); 3] = [
        (
            ElectedRole::Reviewer,
            &["@val1", "@val2", "@val3", "@reviewer1", "@reviewer2"],
        ),
        (
            ElectedRole::Oracle,
            &["@val1", "@val2", "@val3", "@grey", "@reviewer2"],
        ),
        (ElectedRole::Guardian, &["@val4"]),
    ];
    let holders = |(role, names): (_, &'static [&str])| {
        names.iter().map(move |name| GenesisRole {
            role,
            account: party(name).account,
        })
    };

    let parameters = [
        (Parameter::ProtocolVersion, NEWEST_VERSION),
        (Parameter::VotingMs, 3 * DAY_MS),
        (Parameter::TimelockMs, 2 * DAY_MS),
        (Parameter::QuorumPpm, 334_000),
        (Parameter::DividendTreasuryPpm, 0),
        // A few agents are enough to open a sector.
        (Parameter::SectorCapacity, 10),
        // The worst case for the sectors: volunteers without an attested region outrank the
        // validators.
        (Parameter::NewHostAgents, 0),
        (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
        (Parameter::FaucetPerPeriod, faucet::USUAL_DAILY_CAP.0),
    ];
    let treasury = Uftns::ftns(1_000_000);
    let carbon_pool = Uftns::ftns(10_000);

    Genesis {
        chain: ChainId::new("adversary").unwrap(),
        time: TimeMs(0),
        validators: ValidatorSet((1..).zip(VALIDATORS.map(party)).map(seat).collect()),
        nodes: VALIDATORS
            .map(|name| (name, "DE", 0))
            .into_iter()
            .chain(hosts)
            .map(node)
            .collect(),
        accounts: PARTIES
            .iter()
            .filter(|party| party.name != "@sybil")
            .map(account)
            .collect(),
        operators: Operators {
            threshold: 1,
            keys: vec![party("@val4").key.public()],
        },
        parameters: Parameters::defaults_with(parameters),
        constitution: Constitution::default(),
        regions: tables::regions().unwrap(),
        pools: GenesisPools {
            treasury,
            carbon_pool,
        },
        roles: roles.into_iter().flat_map(holders).collect(),
        founder: None,
    }
}

/// The steps that run when block time reaches `at`. The coalition acts between two scenes.
pub(super) struct Scene {
    pub(super) at: TimeMs,
    pub(super) steps: Vec<Arc<Step>>,
}

/// The script. It ends before the first term of office does, so the honest reviewers stay in the
/// majority.
pub(super) static SCRIPT: LazyLock<Vec<Scene>> = LazyLock::new(|| {
    let report = json!({"report_intensity": {"zone": "DE", "mg_per_kwh": TRUE_MG_PER_KWH}});
    let flood = json!({"signal_emergency": {"region": "DE", "kind": "flood", "until": 3 * DAY_MS}});
    let attest = json!({"attest": {"account": "@alice", "what": {"purpose": "climate-science"}}});
    let endorse = json!({"endorse_award": {"to": "@seller", "amount": 50 * FTNS, "kind": "data", "evidence": "$data"}});
    let heads = json!({"registry_root": "$root", "conflicts_head": "$root"});
    let anchor = json!({"attest_sector": {"sector": 0, "period": 0, "heads": heads, "away": []}});
    let opening = [
        // The coalition gets all three seats of the sector.
        register("@green"),
        register("@host"),
        register("@grey"),
        // The reward for slashing this bond exceeds the cost of a trade with its host.
        step(
            "@host",
            "",
            json!({"bond": {"role": "host", "amount": 1_000 * FTNS}}),
        ),
        publish(
            "@grey",
            "$junk",
            json!({"data": {"hash": "$junk.csv", "size": 1}}),
            0,
            0,
        ),
        publish(
            "@seller",
            "$data",
            json!({"data": {"hash": "$data.csv", "size": 1}}),
            0,
            0,
        ),
        publish(
            "@seller",
            "$model",
            json!({"model": {"hash": "$base.gguf", "size": 1}}),
            0,
            0,
        ),
        publish(
            "@grey",
            "$tuned",
            json!({"model": {"hash": "$tuned.gguf", "size": 1}}),
            0,
            0,
        ),
        buy("@alice", "$copy", "$data", 1),
        step(
            "@alice",
            "",
            json!({"rate": {"listing": "$data", "stars": 4}}),
        ),
        // The coalition may work for the first escrow, and order work from `@host` with the second.
        open(CUSTOMER, "$wanted", None),
        open("@grey", "$order", None),
        open("@alice", "$task", None),
        release_calls("@alice", "$task", "$model"),
    ];
    let royalties = [
        publish(
            "@seller",
            "$program",
            json!({"program": {"hash": "$module", "size": 1}}),
            0,
            0,
        ),
        buy("@amina", "$licence", "$program", 1),
        step("@val1", "", report.clone()),
        step("@val2", "", report.clone()),
        step("@val3", "", report),
        open("@amina", "$run", Some("$program")),
        release("@amina", "$run"),
        step(
            "@amina",
            "",
            json!({"rate": {"listing": "$program", "stars": 5}}),
        ),
        step("@host", "", json!({"claim_faucet": {}})),
        step("@green", "", anchor.clone()),
        step("@grey", "", anchor),
    ];
    let mut reviews = vec![
        open("@alice", "$late", None),
        step(
            "@alice",
            "",
            json!({"declare": {"what": {"purpose": "climate-science"}, "evidence": "$task"}}),
        ),
    ];
    for validator in &VALIDATORS[..3] {
        reviews.extend([
            step(validator, "", attest.clone()),
            step(validator, "$award", endorse.clone()),
        ]);
        reviews.push(step(validator, "", flood.clone()));
    }
    let freeze = step(
        "@val4",
        "",
        json!({"freeze": {"scope": "global", "reason": "drill", "until": 4 * DAY_MS}}),
    );
    // The escrows' deadline passes during the freeze, which must postpone it.
    let thaw = release("@alice", "$late");
    // The coalition's hubs go silent, so that the sector gets other voters.
    let lost = json!({"report_lost_sector": {"sector": 0, "generation": 0, "lost": [6, 7]}});
    let reseat = VALIDATORS[..3]
        .iter()
        .map(|validator| step(validator, "", lost.clone()))
        .collect();
    let scenes = [
        opening.into(),
        royalties.into(),
        reviews,
        vec![freeze],
        vec![thaw],
        reseat,
        vec![],
    ];
    let hours = [1, 12, 25, 49, 97, 10 * 24, 35 * 24];
    hours
        .into_iter()
        .zip(scenes)
        .map(|(hour, steps)| Scene {
            at: TimeMs(hour * HOUR_MS),
            steps,
        })
        .collect()
});

pub(super) fn step(sender: &str, name: &str, op: Value) -> Arc<Step> {
    Arc::new(Step {
        name: name.into(),
        sender: party(sender),
        op,
        copies: 1,
        is_fitted: true,
        is_truthful: true,
    })
}

fn register(host: &str) -> Arc<Step> {
    let agent =
        json!({"key": party(host).key.public(), "class": "C", "capabilities": Capabilities::ALL});
    step(
        host,
        "",
        json!({"register_host": {"node": null, "agents": [agent]}}),
    )
}

fn publish(seller: &str, name: &str, item: Value, price: u64, stock: u64) -> Arc<Step> {
    // One run's royalty exceeds the price of a listing, so that stealing it would pay.
    let royalty_ppm = if item.get("program").is_some() || item.get("model").is_some() {
        200_000
    } else {
        0
    };
    let terms = json!({"title": "a", "about": "", "price": price, "stock": stock, "royalty_ppm": royalty_ppm, "node": 5});
    step(
        seller,
        name,
        json!({"publish": {"item": item, "terms": terms, "parents": []}}),
    )
}

fn buy(buyer: &str, name: &str, listing: &str, quantity: u64) -> Arc<Step> {
    let buy =
        json!({"listing": listing, "quantity": quantity, "max_price": 20 * FTNS, "deliver_to": 5});
    step(buyer, name, json!({"buy": buy}))
}

/// Opens an escrow of two parts. The script releases one, and the ledger must refund the other on
/// time.
fn open(opener: &str, name: &str, listing: Option<&str>) -> Arc<Step> {
    let open = json!({
        "task": "$job", "module": "$module", "capability": Capabilities::COMPUTE, "parts": 2,
        "amount_per_part": 10 * FTNS, "reserve_per_part": 10 * FTNS, "release_deadline": 3 * DAY_MS,
        "mandate": null, "listing": listing, "purpose": "general-research",
    });
    step(opener, name, json!({"escrow_open": open}))
}

/// Like [`release`], for calls that the host has answered with the listed `model`.
pub(super) fn release_calls(opener: &str, escrow: &str, model: &str) -> Arc<Step> {
    let mut step = release(opener, escrow);
    Arc::make_mut(&mut step).op["escrow_release"]["receipt"]["report"]["model"] =
        json!({"listing": model, "calls": 3});
    step
}

/// Pays `@host` for a part at the reference price.
pub(super) fn release(opener: &str, escrow: &str) -> Arc<Step> {
    let report = json!({
        "task": "$job", "part": 0, "module": "$module", "input": "$in", "output": "$out", "runs": 1, "exit_code": 0,
        "fuel": 10 * FTNS * 1_000_000, "tokens": 0, "price": 10 * FTNS, "wall_us": 1, "peak_memory_bytes": 1,
        "energy_mj": 1, "energy_method": "tdp", "intensity_mg_per_kwh": null, "model": null, "host": 5, "agent": 2,
    });
    let receipt =
        json!({"report": report, "host_signature": "unsigned", "agent_signature": "unsigned"});
    step(
        opener,
        "",
        json!({"escrow_release": {"escrow": escrow, "receipt": receipt, "deficit_ug": 0, "extra_ug": 0}}),
    )
}
