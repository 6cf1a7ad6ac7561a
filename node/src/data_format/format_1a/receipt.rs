//! A host's report and receipt in layout 1a.

use borsh::BorshDeserialize;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt, TaskReport};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Uftns};
use serde::Deserialize;

#[derive(Clone, Copy, Deserialize, BorshDeserialize)]
pub(super) struct OldReport {
    task: Hash,
    part: u32,
    module: Hash,
    input: Hash,
    output: Hash,
    /// The hashes of the encrypted output and of its key.
    #[serde(skip)]
    _seal: Option<(Hash, Hash)>,
    exit_code: i32,
    fuel: u64,
    tokens: u64,
    price: Uftns,
    wall_us: u64,
    peak_memory_bytes: u64,
    energy_mj: u64,
    energy_method: EnergyMethod,
    intensity_mg_per_kwh: Option<u64>,
    host: NodeId,
    agent: AgentId,
}

#[derive(Clone, Copy, Deserialize, BorshDeserialize)]
pub(super) struct OldReceipt {
    report: OldReport,
    host_signature: Signature,
    agent_signature: Signature,
}

impl OldReport {
    pub(super) const fn convert(self) -> TaskReport {
        TaskReport {
            task: self.task,
            part: self.part,
            module: self.module,
            input: self.input,
            output: self.output,
            runs: 1,
            exit_code: self.exit_code,
            fuel: self.fuel,
            tokens: self.tokens,
            price: self.price,
            wall_us: self.wall_us,
            peak_memory_bytes: self.peak_memory_bytes,
            energy_mj: self.energy_mj,
            energy_method: self.energy_method,
            intensity_mg_per_kwh: self.intensity_mg_per_kwh,
            model: None,
            host: self.host,
            agent: self.agent,
        }
    }
}

impl OldReceipt {
    /// Returns a receipt that only records the past. Its signatures cover the old encoding, so the
    /// ledger would refuse it.
    pub(super) const fn convert(self) -> TaskReceipt {
        TaskReceipt {
            report: self.report.convert(),
            host_signature: self.host_signature,
            agent_signature: self.agent_signature,
        }
    }
}
