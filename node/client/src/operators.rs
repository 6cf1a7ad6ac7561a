//! The accounts and the published programs of a network's operators.

use mesh30k_api::market::{ListingsQuery, program_name};
use mesh30k_api::routes;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::AccountId;
use mesh30k_types::agent_name::AgentName;

use crate::{ApiClient, ClientError};

/// Returns the accounts of the current operator keys on the ledger.
pub fn operator_accounts(client: &ApiClient) -> Result<Vec<AccountId>, ClientError> {
    let keys = client.operators()?.keys.into_iter();
    Ok(keys.map(|key| KeyPolicy::single(key).account()).collect())
}

/// Returns the names of the operators' programs, the best rated or oldest first.
pub fn operators_names(client: &ApiClient) -> Result<Vec<AgentName>, ClientError> {
    let query = ListingsQuery {
        kind: Some("program".to_owned()),
        operators: true,
        ..ListingsQuery::default()
    };
    let mut names = Vec::new();
    for name in client
        .call(routes::LISTINGS.query(&query))?
        .rows
        .iter()
        .filter_map(|row| program_name(&row.record))
    {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}
