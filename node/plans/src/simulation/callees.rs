//! Estimates the calls that a simulation never makes, from the prices and speeds that their callees
//! advertise.

use mesh30k_agents_core::token_price;
use mesh30k_ledger::features::carbon::carbon_ug;
use mesh30k_ledger::types::{NodeId, Skill, Uftns};
use mesh30k_models::CallLoad;
use mesh30k_plans_core::api::Estimate;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::Value;
use mesh30k_sandbox::energy::Energy;
use mesh30k_tasks_core::schedule::Candidate;
use mesh30k_types::failure::Failure;

use super::market::{Market, add};
use super::samples::bytes_of;
use crate::actions::{Kind, model, task};
use crate::services::Services;

/// Defaults for values that a callee does not advertise.
const CALL_MS: u64 = 1_000;
const AGENT_SLOTS: u64 = 4;
const TOKENS_PER_S: u32 = 20;
const BYTES_PER_TOKEN: u64 = 4;
pub(super) const UNKNOWN_TEXT_BYTES: u64 = 2_000;
/// The default of `max_tokens`.
const ANSWER_TOKENS: u64 = 1_024;

/// Estimates one batch of a step's calls. Questions to people count as instant and free.
pub(super) async fn estimate(
    services: &Services,
    market: &Market,
    kind: Option<Kind>,
    calls: &[Call],
) -> Result<Estimate, Failure> {
    let Some(first) = calls.first() else {
        return Ok(Estimate::default());
    };
    match (kind, &first.action.tool) {
        (_, Some(tool)) => agent(services, market, &tool.agent, calls).await,
        (Some(Kind::Agent), _) => {
            agent(
                services,
                market,
                word(first, "agent").unwrap_or_default(),
                calls,
            )
            .await
        }
        (Some(Kind::Model), _) => ask_model(services, market, first, calls).await,
        (Some(Kind::Native), _) => Err(Failure::declined(
            "a simulation does not run native programs",
        )),
        (Some(Kind::Event), _) => Ok(Estimate {
            time_ms: number(first, "in").unwrap_or(CALL_MS),
            ..Estimate::default()
        }),
        _ => Ok(Estimate::default()),
    }
}

async fn agent(
    services: &Services,
    market: &Market,
    address: &str,
    calls: &[Call],
) -> Result<Estimate, Failure> {
    let query = task::agent_query(services, address)?;
    let own = task::own_agent(services, query).filter(|row| row.is_present);
    let (skill, rate) = match &own {
        Some(row) => (row.skill, Uftns::ZERO),
        None => services.tasks.agent_price(query).await?,
    };

    let host = Candidate {
        is_local: own.is_some(),
        ..market.outlook.own
    };
    let bill = |call| match skill {
        Skill::Infer => bill_tokens(market, &host, rate, CallLoad::SINGLE, None, call),
        Skill::Run | Skill::Review => market.bill(&host, rate, 0, 0),
    };

    let call_ms = own
        .as_ref()
        .and_then(|row| row.work_us)
        .map_or(CALL_MS, |(median_us, _)| median_us / 1_000);
    let rounds =
        (calls.len() as u64).div_ceil(own.map_or(AGENT_SLOTS, |row| row.slots.max(1).into()));
    Ok(Estimate {
        time_ms: rounds.saturating_mul(call_ms),
        ..calls.iter().map(bill).fold(Estimate::default(), add)
    })
}

/// Estimates model calls for the worst case: every answer has `max_tokens`, the most expensive
/// server gives it, and a council makes all its calls.
async fn ask_model(
    services: &Services,
    market: &Market,
    first: &Call,
    calls: &[Call],
) -> Result<Estimate, Failure> {
    let name = model::name(first);
    let load = services.gateway.load_of(name);
    let servers = services.gateway.servers_of(name).await?;
    let server = servers.iter().max_by_key(|server| server.price_uftns);
    let server =
        server.ok_or_else(|| Failure::not_found(format!("no node serves the model {name} now")))?;

    let host = host_or_own(market, server.host);
    let parameters = servers
        .iter()
        .filter_map(|server| server.model.parameters)
        .max();
    let bills = calls
        .iter()
        .map(|call| bill_tokens(market, &host, server.price_uftns, load, parameters, call));

    let slots: u64 = servers.iter().map(|server| u64::from(server.slots)).sum();
    let call_ms = answer_tokens(first) * 1_000
        / u64::from(server.tokens_per_s.unwrap_or(TOKENS_PER_S).max(1));
    let time_ms = (calls.len() as u64)
        .div_ceil(slots.max(1))
        .saturating_mul(call_ms);
    Ok(Estimate {
        time_ms,
        ..bills.fold(Estimate::default(), add)
    })
}

/// Returns a host's quote. A host without one, which takes no sandboxed jobs, is assumed to be on
/// the same power grid as this node.
fn host_or_own(market: &Market, id: NodeId) -> Candidate {
    let own = market.outlook.own;
    let quoted = market.outlook.others.iter().find(|host| host.id.host == id);
    quoted.copied().unwrap_or(Candidate {
        is_local: id == own.id.host,
        ..own
    })
}

fn bill_tokens(
    market: &Market,
    host: &Candidate,
    rate: Uftns,
    load: CallLoad,
    parameters: Option<u64>,
    call: &Call,
) -> Estimate {
    let texts = ["prompt", "question", "system", "input"]
        .into_iter()
        .filter_map(|name| call.arguments.get(name));
    let bytes = texts.map(|text| {
        if text.is_known() {
            bytes_of(text)
        } else {
            UNKNOWN_TEXT_BYTES
        }
    });
    let tokens = load.tokens_max(
        bytes.fold(0, u64::saturating_add) / BYTES_PER_TOKEN,
        answer_tokens(call),
    );

    // The model's size changes the reported emissions, but not the charge for them.
    let carbon_ug = carbon_ug(
        Energy::of_tokens(tokens, parameters).energy_mj,
        host.mg_per_kwh,
        0,
    );
    Estimate {
        carbon_ug,
        ..market.bill(host, token_price(tokens, rate), 0, tokens)
    }
}

fn answer_tokens(call: &Call) -> u64 {
    number(call, "max_tokens").unwrap_or(ANSWER_TOKENS)
}

fn word<'a>(call: &'a Call, name: &str) -> Option<&'a str> {
    if let Value::Text(text) = call.arguments.get(name)? {
        Some(text)
    } else {
        None
    }
}

fn number(call: &Call, name: &str) -> Option<u64> {
    if let Value::Number(number) = call.arguments.get(name)? {
        Some(*number as u64)
    } else {
        None
    }
}
