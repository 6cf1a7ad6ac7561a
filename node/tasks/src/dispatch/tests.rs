//! Tests of receipt verification by the requester.

use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AgentClass, ChainId, ClusterId, SectorId};

use super::*;
use crate::receipt_cache::tests::receipt;

fn context() -> ChainContext {
    ChainContext { chain: ChainId::new("test").unwrap(), genesis: Hash([1; 32]) }
}

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}

fn roster() -> Roster {
    let mut roster = Roster::default();
    let cluster = ClusterId { sector: SectorId(0), index: 0 };
    let agent = AgentRecord {
        id: AgentId(5),
        key: key(5).public(),
        class: AgentClass::A,
        capabilities: Capabilities::COMPUTE,
        node: NodeId(4),
        cluster,
    };
    roster.agents.insert(agent);
    let record = mesh30k_ledger::features::topology::NodeRecord {
        id: NodeId(4),
        transport_key: Vec::new(),
        account: mesh30k_ledger::types::AccountId([4; 20]),
        host_key: key(4).public(),
        store_id: Hash([0; 32]),
        addresses: Vec::new(),
        region: "KE".parse().unwrap(),
        renewable_ppm: 0,
        sector: None,
        voter_seats: 0,
        agents: Vec::new(),
        service: mesh30k_ledger::features::topology::Service::default(),
    };
    let seed = [9; 32];
    let peer = mesh30k_p2p::keypair_from_seed(seed).unwrap().public().to_peer_id();
    roster.nodes.insert(NodeId(4), mesh30k_runtime::roster::RosterNode { record, peer });
    roster
}

fn wanted() -> Wanted {
    let report = receipt(3).report;
    let assignee = Assignee { agent: report.agent, host: report.host };
    Wanted { task: report.task, module: report.module, input: report.input, part: 3, assignee, is_encrypted: false }
}

fn part() -> DonePart {
    let output = b"out".to_vec();
    let report = mesh30k_ledger::features::escrow::TaskReport { output: Hash::of(&output), ..receipt(3).report };
    DonePart { receipt: report.sign(&context(), &key(4), &key(5)), output, usage: None }
}

#[test]
fn accepts_matching_receipt() {
    assert_eq!(check_receipt(&wanted(), &part(), &roster(), &context()), Ok(()));
}

#[test]
fn rejects_mismatched_or_forged_receipt() {
    let check = |wanted: &Wanted, part: &DonePart| check_receipt(wanted, part, &roster(), &context());
    assert_eq!(check(&Wanted { part: 4, ..wanted() }, &part()), Err("part"));
    assert_eq!(check(&Wanted { input: Hash([0; 32]), ..wanted() }, &part()), Err("input"));
    let forged = DonePart { output: b"other".to_vec(), ..part() };
    assert_eq!(check(&wanted(), &forged), Err("output"));
    let report = part().receipt.report;
    let unsigned = DonePart { receipt: report.sign(&context(), &key(6), &key(5)), ..part() };
    assert_eq!(check(&wanted(), &unsigned), Err("host signature"));
    let unsigned = DonePart { receipt: report.sign(&context(), &key(4), &key(6)), ..part() };
    assert_eq!(check(&wanted(), &unsigned), Err("agent signature"));
}

#[test]
fn small_carbon_intensity_rounds_up() {
    let regions = Regions { default_intensity_mg_per_kwh: 1, ..Regions::default() };
    assert_eq!(carbon_table(&regions).default_g_per_kwh, 1);
}
