//! Builds the first network file of a public test network, which one party founds. Performs no I/O.

use anyhow::{Context as _, Result};
use mesh30k_home::config::NetworkDescription;
use mesh30k_home::config::founding::{self, FoundingValidator, SOLE_FOUNDER_NAME};
use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::types::{ChainId, TimeMs};

use super::founding::check_parameters;
use super::introduction::{Introduction, Role};
use crate::exit::UsageError;

/// Appends `-testnet` to a name that does not say so already.
pub(crate) fn chain_of(name: ChainId) -> Result<ChainId, UsageError> {
    if name.is_test_network() {
        return Ok(name);
    }
    ChainId::new(&format!("{name}-{}", ChainId::TEST_WORD))
        .map_err(|error| UsageError(error.to_string()))
}

/// Returns the first edition. Fails if the parameters in `set` contradict each other, or an address
/// is invalid.
pub(crate) fn found(
    chain: ChainId,
    now: TimeMs,
    set: &[ParameterChange],
    founder: FoundingValidator,
) -> Result<NetworkDescription> {
    let mut network = founding::test_network(chain, now, set, founder.clone())?;
    check_parameters(&network.genesis)?;
    let FoundingValidator {
        account_key,
        validator_key,
        node,
    } = founder;
    let role = Role::Validator {
        account_key,
        validator_key,
        node,
    };
    network.bootstrap.extend(
        Introduction {
            name: SOLE_FOUNDER_NAME.to_owned(),
            role,
        }
        .bootstrap_node()?,
    );
    network
        .genesis
        .initial_changes()
        .context("the genesis is invalid")?;
    Ok(network)
}
