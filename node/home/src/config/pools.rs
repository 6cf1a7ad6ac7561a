//! The funds that a new public network starts with. The economy replay tests the same balances.

use mesh30k_ledger::genesis::GenesisPools;
use mesh30k_ledger::types::Uftns;

/// Initial balances of the funds of a public network.
pub const INITIAL_POOLS: GenesisPools = GenesisPools {
    treasury: Uftns::ftns(1_000_000),
    carbon_pool: Uftns::ftns(10_000),
};
