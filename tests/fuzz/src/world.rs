//! The fixed test chain, against which inputs are verified. It has two blocks. The second is
//! certified and contains two payments.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::Uftns;
use std::sync::LazyLock;

use crate::common::{World, alice, bob, id_of, operator, tasks};

/// A chain, its latest block and that block's certificate.
pub struct Certified {
    /// The state after the block.
    pub world: World,
    /// The latest block.
    pub block: Block,
    /// The result of executing the block.
    pub execution: Execution,
    /// The certificate, signed by three of the four validators.
    pub certificate: Certificate,
}

/// The chain shared by all targets. Its keys, times and hashes are fixed.
pub static CERTIFIED: LazyLock<Certified> = LazyLock::new(|| {
    let mut world = tasks::mesh(World::new());
    let pay = |from, to| {
        let memo = "rent".to_owned();
        world.signed(
            from,
            Operation::Transfer(Transfer {
                to: id_of(to),
                amount: Uftns(5),
                memo,
            }),
        )
    };
    let transactions = vec![pay(&alice(), &bob()), pay(&bob(), &operator())];
    let (block, execution) = world.run(10, transactions);
    let certificate = world.certify(&block, &execution);
    Certified {
        world,
        block,
        execution,
        certificate,
    }
});

impl Certified {
    /// Returns the receipt of one of the two payments.
    pub fn receipt(&self, index: usize) -> Receipt {
        let finality = FinalityProof {
            header: self.block.header,
            commitment: self.execution.commitment,
            certificate: self.certificate.clone(),
            validator_set_changes: Vec::new(),
        };
        Receipt::build(&self.block, &self.execution, finality, index)
            .expect("there is such a payment")
    }
}
