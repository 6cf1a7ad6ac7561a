//! Test helpers that register agents, open escrows and sign task receipts.

use super::{World, agent_key, agents, alice, id_of, key, register};
use mesh30k_ledger::features::escrow::{
    Attestation, EnergyMethod, Mandate, MandateTerms, TaskReceipt, TaskReport,
};
use mesh30k_ledger::operation::{EscrowOpen, Operation, ProveFalseReceipt};
use mesh30k_ledger::types::{AgentId, Capabilities, EscrowId, Hash, NodeId, Purpose, Uftns};

/// The maximum payment for one part.
pub const PART: Uftns = Uftns(10_000);
/// The amount reserved per part for the carbon charge and the premium.
pub const RESERVE: Uftns = Uftns(5_000);

/// Registers 40 agents on node 1.
pub fn mesh(mut world: World) -> World {
    let signed = world.signed(&key(1), register(None, agents(0..40)));
    assert!(world.run(10, vec![signed]).1.outcomes[0].is_executed());
    world
}

/// Returns the terms of an escrow that can pay for [`report`].
pub fn escrow_terms(world: &World, parts: u32, deadline_ms: u64) -> EscrowOpen {
    EscrowOpen {
        task: Hash::of(b"task"),
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts,
        amount_per_part: PART,
        reserve_per_part: RESERVE,
        release_deadline: world.now().plus_ms(deadline_ms),
        mandate: None,
        listing: None,
        purpose: Purpose::default(),
    }
}

/// Opens an escrow as Alice.
pub fn open(world: &mut World, parts: u32, deadline_ms: u64) -> EscrowId {
    world
        .must(
            &alice(),
            Operation::EscrowOpen(escrow_terms(world, parts, deadline_ms)),
        )
        .0
}

/// Returns the terms on which node 2 may spend the cost of three parts for Alice, for one minute.
pub fn mandate_terms(world: &World) -> MandateTerms {
    MandateTerms {
        payer: id_of(&alice()),
        spender: id_of(&key(2)),
        task: Hash::of(b"task"),
        limit: Uftns(3 * (PART.0 + RESERVE.0)),
        expires: world.now().plus_ms(60_000),
    }
}

/// Returns the operation that opens an escrow for ten minutes under a mandate.
pub fn open_with(world: &World, mandate: &Mandate, parts: u32) -> Operation {
    Operation::EscrowOpen(EscrowOpen {
        mandate: Some(mandate.clone()),
        ..escrow_terms(world, parts, 600_000)
    })
}

/// Returns a proof that a receipt is false, attested by the given validators.
pub fn false_receipt(world: &World, receipt: TaskReceipt, validators: &[u8]) -> ProveFalseReceipt {
    let attest = |n: &u8| {
        Attestation::sign(
            NodeId(u64::from(*n)),
            &receipt.report,
            &world.context,
            &key(n + 50),
        )
    };
    ProveFalseReceipt {
        receipt: Box::new(receipt),
        attestations: validators.iter().map(attest).collect(),
    }
}

/// Returns a task report for 4.5 million fuel and 300 tokens, at a price of 5,000 uFTNS.
pub fn report(part: u32) -> TaskReport {
    TaskReport {
        task: Hash::of(b"task"),
        part,
        module: Hash::of(b"module"),
        input: Hash::of(b"in"),
        output: Hash::of(b"out"),
        runs: 1,
        exit_code: 0,
        fuel: 4_500_000,
        tokens: 300,
        price: Uftns(5_000),
        wall_us: 1_000,
        peak_memory_bytes: 65_536,
        energy_mj: 90_000,
        energy_method: EnergyMethod::Tdp,
        intensity_mg_per_kwh: Some(380_000),
        model: None,
        host: NodeId(1),
        agent: AgentId(1),
    }
}

/// Returns a report that states the figures of [`report`] as the sums of `runs` runs.
pub fn sum_report(runs: u32) -> TaskReport {
    TaskReport {
        input: Hash::ZERO,
        output: Hash::ZERO,
        runs,
        ..report(0)
    }
}

pub fn receipt(world: &World, report: TaskReport) -> TaskReceipt {
    report.sign(&world.context, &key(1), &agent_key(0))
}
