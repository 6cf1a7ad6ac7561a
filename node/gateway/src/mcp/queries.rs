//! Tools that only look.

use mesh30k_api::carbon::IntensityAnswer;
use mesh30k_api::client::ApiClient;
use mesh30k_core::attached::Skill;
use mesh30k_ledger::types::{AccountId, Region};
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::tool::Tool;
use crate::refusal::Refusal;

/// A model pays for every row that it reads.
const AGENTS_SHOWN: usize = 50;

/// List the agents that take work now, the 50 cheapest: name, skill, price (of a task; for `infer`, of 1,000 tokens), reliability,
/// country and source of energy. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Find {
    /// Only `infer` (language models), `run` (programs) or `review` (people).
    #[schemars(with = "Option<String>")]
    skill: Option<Skill>,
}

impl Tool for Find {
    const IS_READ_ONLY: bool = true;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        let sellers = node.sellers(self.skill)?;
        let shown = sellers.iter().take(AGENTS_SHOWN).map(|row| {
            json!({
                "name": row.name,
                "skill": row.skill(),
                "price_uftns": row.price_uftns,
                "reliability_ppm": row.reliability_ppm,
                "country": row.region,
                "energy": row.energy,
            })
        });
        Ok(json!({ "agents": shown.collect::<Value>(), "found": sellers.len() }))
    }
}

/// Show your spending limit, what you have spent of it, and what the node's account holds, which pays for you. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Balance {
    /// Show the balance of this account (`ftns1...`) instead.
    #[schemars(with = "Option<String>")]
    account: Option<AccountId>,
}

impl Tool for Balance {
    const IS_READ_ONLY: bool = true;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        Ok(match self.account {
            Some(account) => json!({ "account": account, "balance_uftns": node.account(&account)?.balance_uftns }),
            None => json!(node.budget()?),
        })
    }
}

/// Show the carbon intensity of electricity (mg CO2e per kWh) in the countries where the mesh has nodes, the cleanest first, and what
/// each figure rests on. The footprint of a piece of work is in its own bill. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Carbon {
    /// Show this country instead, by its two letters, such as `DE`.
    #[schemars(with = "Option<String>")]
    country: Option<Region>,
}

impl Tool for Carbon {
    const IS_READ_ONLY: bool = true;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        let query = self.country.map(|country| format!("?region={country}")).unwrap_or_default();
        let IntensityAnswer { mut regions, hosts, table_source, .. } =
            node.get(&format!("/v1/carbon/intensity{query}"))?;
        regions.retain(|row| self.country.is_some() || hosts.contains(&row.region));
        regions.sort_by_key(|row| row.mg_per_kwh);
        Ok(json!({ "countries": regions, "table_source": table_source }))
    }
}
