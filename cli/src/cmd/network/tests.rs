//! Tests of the rules for founding a network and of network file verification.

use mesh30k_api::diagnosis::Severity;
use mesh30k_home::config::founding::FoundingValidator;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::governance::{Constitution, ElectedRole};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Certificate, Commitment, Header, Phase, Vote};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::state_receipt::{OPERATORS_KEY, StateReceipt};
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, Round, Uftns};
use mesh30k_ledger::{query, smt};
use mesh30k_publisher::host::Host;
use mesh30k_publisher::{mirrors, service as publisher};
use serde_json::{Value, json};

use super::founding::Limits;
use super::introduction::Role;
use super::power::PowerError;
use super::test_network::{chain_of, found};
use super::*;
use crate::diagnosis::checks;

const START: TimeMs = TimeMs(1_800_000_000_000);
const DAY_MS: u64 = 86_400_000;

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}

fn validator(name: char, seed: u8) -> Introduction {
    let account_key = key(seed).public();
    let validator_key = key(seed + 100).public();
    let node = NodeRegistration {
        transport_key: account_key.0.to_vec(),
        host_key: account_key,
        store_id: Hash([seed; 32]),
        addresses: vec![format!("/ip4/192.0.2.{seed}/tcp/7430")],
        region: "KE".parse().unwrap(),
        is_volunteer: false,
    };
    Introduction {
        name: name.into(),
        role: Role::Validator {
            account_key,
            validator_key,
            node,
        },
    }
}

/// Creates a network. Each letter in `operators` and `validators` is the name of one founder. Key
/// seeds start at 1 for operators and at 20 for validators.
fn founded(threshold: u8, operators: &str, validators: &str) -> NetworkDescription {
    let mut network = founding::begin(
        "test".parse().unwrap(),
        START,
        threshold,
        &[],
        &Limits::default(),
    )
    .unwrap();
    for (name, seed) in operators.chars().zip(1..) {
        let operator = Introduction {
            name: name.into(),
            role: Role::Operator {
                key: key(seed).public(),
            },
        };
        founding::add(&mut network, &operator).unwrap();
    }
    for (name, seed) in validators.chars().zip(20..) {
        founding::add(&mut network, &validator(name, seed)).unwrap();
    }
    network
}

fn seven() -> NetworkDescription {
    founded(2, "abc", "defg")
}

fn signed(network: NetworkDescription, by: &[u8]) -> NetworkFile {
    let mut file = NetworkFile::new(network).unwrap();
    for seed in by {
        file.sign(&key(*seed)).unwrap();
    }
    NetworkFile::parse(&file.to_json()).unwrap()
}

fn changed(
    file: &NetworkFile,
    change: impl FnOnce(&mut Value),
) -> Result<NetworkFile, NetworkFileError> {
    let mut value = serde_json::from_str(&file.to_json()).unwrap();
    change(&mut value);
    NetworkFile::parse(&value.to_string())
}

#[test]
fn rejects_genesis_controlled_by_one_founder() {
    check_genesis(&signed(seven(), &[])).unwrap();
    let verdict =
        |threshold, operators, validators| power::check(&founded(threshold, operators, validators));
    assert_eq!(verdict(2, "abc", "abcd"), Ok(()));
    assert_eq!(
        verdict(2, "ab", "defg"),
        Err(PowerError::TooFew {
            what: "operators",
            found: 2,
            min: 3
        })
    );
    assert_eq!(
        verdict(2, "abc", "def"),
        Err(PowerError::TooFew {
            what: "validators",
            found: 3,
            min: 4
        })
    );
    assert_eq!(
        verdict(1, "abc", "defg"),
        Err(PowerError::Freezes("a".into()))
    );
    assert_eq!(
        verdict(2, "abb", "defg"),
        Err(PowerError::Freezes("b".into()))
    );
    assert_eq!(
        verdict(3, "abcc", "defg"),
        Err(PowerError::Blocks("c".into()))
    );
    assert_eq!(
        verdict(2, "abc", "deff"),
        Err(PowerError::Stops("f".into()))
    );
    let mut rich = seven();
    let mut sleepy = seven();
    let mut unnamed = seven();
    rich.genesis.accounts[1].balance = Uftns::ftns(400_000);
    assert!(matches!(power::check(&rich), Err(PowerError::Passes { name, .. }) if name == "b"));
    sleepy.genesis.parameters.set(Parameter::QuorumPpm, 140_000);
    assert!(matches!(
        power::check(&sleepy),
        Err(PowerError::Passes { .. })
    ));
    unnamed.founders.clear();
    assert!(matches!(
        power::check(&unnamed),
        Err(PowerError::Freezes(_))
    ));
}

#[test]
fn detects_duplicate_and_modified_introductions() {
    let refusal = |mut network, one| founding::add(&mut network, &one).unwrap_err().to_string();
    assert!(refusal(seven(), validator('d', 20)).contains("already"));
    assert!(refusal(seven(), validator('h', 20)).contains("belongs to an existing founder"));
    assert!(
        refusal(
            NetworkDescription {
                edition: 2,
                ..seven()
            },
            validator('h', 30)
        )
        .contains("gov propose validator")
    );
    let role = Role::Bootstrap {
        transport_key: key(30).public(),
        addresses: vec!["/ip4/0.0.0.0/tcp/7430".into()],
    };
    assert!(
        refusal(
            seven(),
            Introduction {
                name: "h".into(),
                role
            }
        )
        .contains("can't dial")
    );
    let mut network = seven();
    assert!(founding::has(&network, &validator('d', 20)).unwrap());
    network.genesis.validators.0[0].key = key(99).public();
    assert!(!founding::has(&network, &validator('d', 20)).unwrap());
}

#[test]
fn file_needs_threshold_signatures_and_detects_tampering() {
    let mut one = signed(seven(), &[1, 1]);
    let two = signed(seven(), &[3, 1]);
    two.verify(START).unwrap();
    assert!(matches!(
        one.verify(START),
        Err(NetworkFileError::TooFewSignatures {
            found: 1,
            threshold: 2
        })
    ));
    assert!(matches!(
        one.sign(&key(20)),
        Err(NetworkFileError::NoOperator(_))
    ));
    let forgeries: [fn(&mut Value); 3] = [
        |file| file["signatures"][1] = file["signatures"][0].clone(),
        |file| file["network"]["bootstrap"] = json!([]),
        |file| file["network"]["motto"] = json!("later"),
    ];
    for forge in forgeries {
        assert!(matches!(
            changed(&two, forge).unwrap().verify(START),
            Err(NetworkFileError::Forged)
        ));
    }
    let other = changed(&two, |file| file["network"]["genesis"]["time"] = json!(1));
    assert!(matches!(other, Err(NetworkFileError::GenesisHash { .. })));
}

#[test]
fn parses_unknown_keys_and_crlf_but_rejects_newer_formats() {
    let mut later = changed(&signed(seven(), &[]), |file| {
        file["network"]["motto"] = json!("later")
    })
    .unwrap();
    for seed in [1, 2] {
        later.sign(&key(seed)).unwrap();
    }
    let text = format!("\u{feff}{}", later.to_json().replace('\n', "\r\n"));
    assert!(text.contains("motto"));
    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&saved, text).unwrap();
    NetworkFile::read(saved.path())
        .unwrap()
        .verify(START)
        .unwrap();
    assert!(matches!(
        NetworkFile::parse(r#"{"format": 2}"#),
        Err(NetworkFileError::Format { found: 2, .. })
    ));
    for text in ["", "[]", "<html>", r#"{"format": 1}"#] {
        assert!(
            matches!(NetworkFile::parse(text), Err(NetworkFileError::Syntax(_))),
            "{text}"
        );
    }
    assert!(
        changed(&later, |file| file["network"]["genesis"]["chain"] =
            json!("../a"))
        .is_err()
    );
}

#[test]
fn network_file_takes_no_parameter_from_the_defaults_of_this_build() {
    let file = signed(seven(), &[]);
    for parameter in Parameter::ALL
        .iter()
        .filter(|parameter| **parameter <= Parameter::LAST_REQUIRED)
    {
        let name = parameter.name();
        let partial = changed(&file, |file| {
            let listed = file["network"]["genesis"]["parameters"]
                .as_object_mut()
                .unwrap();
            assert!(
                listed.remove(name).is_some(),
                "the file does not list {name}"
            );
        });
        let Err(error) = partial else {
            panic!("{name} was taken from the defaults")
        };
        assert!(error.to_string().contains(name), "{name}: {error}");
    }
}

#[test]
fn enforces_validity_period_and_protocol_version() {
    let expires = Some(START.plus_ms(10));
    let ends = Some(START.plus_ms(20));
    let successor = Some("next.json".into());
    let file = signed(
        NetworkDescription {
            expires,
            ends,
            successor,
            ..seven()
        },
        &[1, 2],
    );
    assert!(matches!(
        file.verify(TimeMs(START.0 - 7_200_000)),
        Err(NetworkFileError::NotStarted { .. })
    ));
    file.verify(START.plus_ms(9)).unwrap();
    assert!(matches!(
        file.verify(START.plus_ms(10)),
        Err(NetworkFileError::Expired { .. })
    ));
    assert!(
        file.verify(START.plus_ms(20))
            .unwrap_err()
            .to_string()
            .contains("next.json")
    );
    let ahead = signed(
        NetworkDescription {
            protocol: 999,
            ..seven()
        },
        &[1, 2],
    );
    assert!(matches!(
        ahead.verify(START),
        Err(NetworkFileError::Protocol { needed: 999, .. })
    ));
}

#[test]
fn successor_needs_later_edition_and_known_operators() {
    let known = signed(seven(), &[1, 2]);
    let next = NetworkDescription {
        edition: 2,
        ..seven()
    };
    let later = signed(next.clone(), &[2, 3]);
    later.check_successor_of(&known).unwrap();
    known.check_successor_of(&known).unwrap();
    assert_eq!(later.fingerprint(), known.fingerprint());
    assert!(matches!(
        known.check_successor_of(&later),
        Err(NetworkFileError::Superseded { found: 1, known: 2 })
    ));
    assert!(
        signed(next.clone(), &[3])
            .check_successor_of(&known)
            .is_err()
    );
    let mut usurped = next;
    usurped.genesis.operators.keys = vec![key(8).public(), key(9).public()];
    assert!(matches!(
        signed(usurped, &[8, 9]).check_successor_of(&known),
        Err(NetworkFileError::Foreign { .. })
    ));
}

/// Returns edition 2 of [`seven`], with a proof that keys 8 and 9 are the operators after block 5
/// on day 100. The first `validators` validators certify that block.
fn after_replacement(validators: u8) -> NetworkDescription {
    let network = seven();
    let proof = operators_on_day_100(&network, 2, &[8, 9], validators);
    NetworkDescription {
        edition: 2,
        operators_proof: Some(Box::new(proof)),
        ..network
    }
}

/// Returns a proof that the keys with these seeds are the operators after block 5 on day 100.
fn operators_on_day_100(
    network: &NetworkDescription,
    threshold: u8,
    seeds: &[u8],
    validators: u8,
) -> StateReceipt {
    let context = network.genesis.context();
    let mut replaced = network.genesis.clone();
    replaced.operators.threshold = threshold;
    replaced.operators.keys = seeds.iter().map(|seed| key(*seed).public()).collect();
    let mut state = MemoryState::new();
    state.apply(replaced.initial_changes().unwrap());
    let state_root = query::tip(&state).unwrap().state_root;
    let commitment = Commitment {
        state_root,
        outcomes_root: Hash::ZERO,
        blocks_root: Hash::ZERO,
    };
    let header = Header {
        chain: context.chain,
        epoch: Epoch(0),
        round: Round(0),
        height: Height(5),
        parent: Hash::ZERO,
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time: START.plus_ms(100 * DAY_MS),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    let vote = |seed: u8| {
        let secret = key(seed);
        let seat = network
            .genesis
            .validators
            .0
            .iter()
            .find(|seat| seat.key == secret.public())
            .unwrap();
        let vote = Vote {
            phase: Phase::First,
            context,
            epoch: header.epoch,
            round: header.round,
            height: header.height,
            block: header.id(),
            parent: header.parent,
            commitment: commitment.hash(),
            lock: None,
            validator: seat.node,
        };
        vote.sign(&secret)
    };
    let votes: Vec<_> = (120..120 + validators).map(vote).collect();
    let certificate = Certificate::assemble(&votes).unwrap();
    StateReceipt {
        key: OPERATORS_KEY.to_vec(),
        value: Some(encode(&replaced.operators)),
        state_proof: smt::prove(&state, OPERATORS_KEY).unwrap(),
        finality: FinalityProof {
            header,
            commitment,
            certificate,
            validator_set_changes: Vec::new(),
        },
    }
}

#[test]
fn elected_operators_sign_with_a_proof_from_the_genesis() {
    let mut file = signed(after_replacement(3), &[8, 9]);
    file.verify(START.plus_ms(100 * DAY_MS)).unwrap();
    assert_eq!(file.fingerprint(), signed(seven(), &[]).fingerprint());
    assert!(matches!(
        file.sign(&key(1)),
        Err(NetworkFileError::NoOperator(_))
    ));
    let mut usurped = after_replacement(3);
    usurped.operators_proof.as_mut().unwrap().value = Some(encode(&seven().genesis.operators));
    for unproven in [usurped, after_replacement(2)] {
        assert!(matches!(
            NetworkFile::new(unproven),
            Err(NetworkFileError::UnprovenOperators(_))
        ));
    }
}

#[test]
fn replaced_operators_cannot_outbid_or_outlast_their_successors() {
    let replaced = signed(
        NetworkDescription {
            edition: u64::MAX,
            expires: None,
            ..seven()
        },
        &[1, 2],
    );
    let elected = signed(after_replacement(3), &[8, 9]);
    elected.check_successor_of(&replaced).unwrap();
    assert!(matches!(
        replaced.check_successor_of(&elected),
        Err(NetworkFileError::EarlierOperators { .. })
    ));
    for (file, last_day) in [(replaced, 89), (elected, 189)] {
        file.verify(START.plus_ms(last_day * DAY_MS)).unwrap();
        assert!(matches!(
            file.verify(START.plus_ms((last_day + 1) * DAY_MS)),
            Err(NetworkFileError::Expired { .. })
        ));
    }
}

#[test]
fn default_floors_follow_shorter_initial_values() {
    let begin = |set: &[&str], limits| {
        let set: Vec<_> = set
            .iter()
            .map(|text| parameter_values::change(text).unwrap())
            .collect();
        founding::begin("test".parse().unwrap(), START, 2, &set, &limits)
            .map(|network| network.genesis.constitution)
    };
    let treasury_limit = Uftns::ftns(50_000);
    let day_ms = 86_400_000;
    let safe = Constitution {
        treasury_limit,
        min_quorum_ppm: 200_000,
        min_voting_ms: day_ms,
        min_timelock_ms: day_ms,
    };
    assert_eq!(begin(&[], Limits::default()).unwrap(), safe);
    let quick = begin(&["voting_ms=1h", "quorum_ppm=15%"], Limits::default()).unwrap();
    assert_eq!(
        quick,
        Constitution {
            min_quorum_ppm: 150_000,
            min_voting_ms: 3_600_000,
            ..safe
        }
    );
    let contradiction = begin(
        &["quorum_ppm=15%"],
        Limits {
            min_quorum: Some(300_000),
            ..Limits::default()
        },
    );
    assert!(
        contradiction
            .unwrap_err()
            .to_string()
            .contains("quorum_ppm")
    );
}

#[test]
fn each_founder_is_one_guardian() {
    let network = founded(2, "abc", "adef");
    assert!(
        power::by_founder(&network)
            .values()
            .all(|power| power.guardians == 1)
    );
    let mut captured = seven();
    let first = captured.genesis.roles[0];
    captured
        .genesis
        .roles
        .retain(|held| held.role != ElectedRole::Guardian || *held == first);
    assert_eq!(
        power::check(&captured),
        Err(PowerError::Cancels("a".into()))
    );
}

#[test]
fn slow_clock_stops_only_a_node_that_has_not_joined_yet() {
    let file = signed(seven(), &[1, 2]);
    let severity = |is_known| checks::network(&file, is_known, TimeMs(0)).severity;
    assert_eq!(
        [false, true].map(severity),
        [Severity::Fail, Severity::Warn]
    );
}

#[test]
fn expired_file_concerns_only_a_node_that_has_not_joined_yet() {
    let file = signed(seven(), &[1, 2]);
    let severity =
        |is_known| checks::network(&file, is_known, START.plus_ms(100 * DAY_MS)).severity;
    assert_eq!([false, true].map(severity), [Severity::Fail, Severity::Ok]);
}

/// Creates a network whose only founder has the account key 20.
fn founded_alone(chain: &str) -> NetworkDescription {
    let Role::Validator {
        account_key,
        validator_key,
        node,
    } = validator('a', 20).role
    else {
        panic!()
    };
    found(
        chain.parse().unwrap(),
        START,
        &[],
        FoundingValidator {
            account_key,
            validator_key,
            node,
        },
    )
    .unwrap()
}

#[test]
fn only_a_test_network_may_have_one_founder() {
    for name in ["harbour", "harbour-testnet"] {
        assert_eq!(
            chain_of(name.parse().unwrap()).unwrap().as_str(),
            "harbour-testnet"
        );
    }
    check_genesis(&signed(founded_alone("harbour-testnet"), &[20])).unwrap();
    for name in ["harbour", "testnet-harbour", "contestnet"] {
        assert!(power::check(&founded_alone(name)).is_err(), "{name}");
    }
    let mut unlabelled = founded(2, "aaa", "aaaa");
    unlabelled.genesis.chain = "harbour-testnet".parse().unwrap();
    assert!(power::check(&unlabelled).is_err());
}

#[test]
fn label_follows_the_proven_operators_and_cannot_be_deleted() {
    let network = founded_alone("harbour-testnet");
    let file = signed(network.clone(), &[20]);
    assert!(file.to_json().contains(r#""run_by_one_party": true"#));
    assert!(
        changed(&file, |file| file["run_by_one_party"] = json!(false))
            .unwrap()
            .is_run_by_one_party()
    );
    let proof = operators_on_day_100(&network, 2, &[8, 9], 1);
    let handed_over = signed(
        NetworkDescription {
            operators_proof: Some(Box::new(proof)),
            ..network
        },
        &[8, 9],
    );
    assert!(!handed_over.to_json().contains("run_by_one_party"));
}

#[test]
fn sole_founder_keeps_no_veto_after_the_handover() {
    assert_eq!(
        power::by_founder(&founded_alone("harbour-testnet"))["founder"].guardians,
        0
    );
}

#[test]
fn sybil_nodes_with_all_pools_miss_the_lowest_quorum() {
    let genesis = founded_alone("harbour-testnet").genesis;
    let sybil = u128::from(genesis.pools.treasury.0 + genesis.pools.carbon_pool.0);
    let total = sybil + u128::from(genesis.accounts[0].balance.0);
    let (lowest_quorum_ppm, _) = Parameter::QuorumPpm.bounds();
    assert!(sybil * 1_000_000 < total * u128::from(lowest_quorum_ppm));
}

#[test]
fn sole_operator_renews_the_file_daily_until_it_is_replaced() {
    let network = founded_alone("harbour-testnet");
    let day = |day: u64| START.plus_ms(day * DAY_MS);
    let renewed = |threshold, seeds: &[u8]| {
        network
            .next_edition(
                operators_on_day_100(&network, threshold, seeds, 1),
                1,
                &key(20),
            )
            .unwrap()
    };
    let first = signed(network.clone(), &[20]);
    assert!(first.verify(day(100)).is_err() && network.is_due_for_renewal(START));
    let next = renewed(1, &[20]).unwrap();
    next.check_successor_of(&first).unwrap();
    next.verify(day(189)).unwrap();
    assert_eq!(
        [99, 100, 101].map(|at| next.description().is_due_for_renewal(day(at))),
        [true, false, true]
    );
    assert_eq!([renewed(1, &[8]), renewed(2, &[8, 20])], [None, None]);
}

#[test]
fn contacts_extend_the_bootstrap_nodes_and_keep_the_signatures() {
    let file = signed(founded_alone("harbour-testnet"), &[20]);
    let seated = "/ip4/192.0.2.9/tcp/7430".to_owned();
    let contacts = [
        file.bootstrap(),
        vec!["no address".to_owned(), seated.clone()],
    ]
    .concat();
    let served = NetworkFile::parse(&file.clone().with_contacts(contacts).to_json()).unwrap();
    served.check_successor_of(&file).unwrap();
    assert_eq!(
        served.bootstrap(),
        [file.bootstrap(), vec![seated.clone()]].concat()
    );
    assert!(
        changed(&file, |file| file["contacts"] =
            json!(vec![seated.clone(); 65]))
        .is_err()
    );
}

#[test]
fn status_link_moves_only_if_it_was_on_the_dead_server() {
    let old = "http://old.example/network.json";
    let new = "http://new.example/network.json";
    for (status, expected) in [
        ("http://old.example/", "http://new.example/"),
        ("https://status.example/", "https://status.example/"),
    ] {
        let mut network = founded_alone("harbour-testnet");
        network.pages.insert("status".to_owned(), status.to_owned());
        links::relink(&mut network, old, new);
        assert_eq!(network.pages["join"], new);
        assert_eq!(network.pages["status"], expected);
    }
}

#[test]
fn validator_adopts_only_a_newer_edition_of_the_current_operators() {
    let network = founded_alone("harbour-testnet");
    let first = signed(network.clone(), &[20]);
    let second = network.clone().sign_alone(&key(20)).unwrap().unwrap();
    let proof = operators_on_day_100(&network, 2, &[8, 9], 1);
    let handed_over = signed(
        NetworkDescription {
            operators_proof: Some(Box::new(proof)),
            ..network
        },
        &[8, 9],
    );
    let adopted = |own: &NetworkFile, ledger: &NetworkFile| {
        [&first, &second, &handed_over]
            .map(|mirrored| publisher::should_adopt(mirrored, own, ledger.operators()))
    };
    assert_eq!(adopted(&first, &first), [false, true, false]);
    assert_eq!(adopted(&second, &first), [false; 3]);
    assert_eq!(adopted(&first, &handed_over), [false, false, true]);
}

#[test]
fn mirror_follows_from_the_validators_address() {
    assert_eq!(
        mirrors::url_of("/dns/a.example/tcp/7430").unwrap(),
        "http://a.example:7480/network.json"
    );
    assert_eq!(
        mirrors::url_of("/ip6/2001:db8::1/tcp/7431").unwrap(),
        "http://[2001:db8::1]:7481/network.json"
    );
    for wrong in [
        "/ip4/192.0.2.9/tcp/65535",
        "/dns/a@b/tcp/7430",
        "/p2p-circuit",
        "no address",
    ] {
        assert_eq!(mirrors::url_of(wrong), None, "{wrong}");
    }
}

#[test]
fn host_is_a_name_or_an_address_that_others_can_dial() {
    let url = |text: &str| text.parse::<Host>().ok().map(|host| host.url(80));
    assert_eq!(url("2001:db8::1").unwrap(), "http://[2001:db8::1]:80/");
    assert_eq!(url("a.example").unwrap(), "http://a.example:80/");
    for text in [
        "",
        "0.0.0.0",
        "::",
        "192.0.2",
        "a.example:80",
        "http://a.example",
    ] {
        assert_eq!(url(text), None, "{text}");
    }
}
