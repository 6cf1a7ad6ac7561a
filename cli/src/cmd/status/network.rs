//! `mesh30k status` without a node: the network's health, through a gateway.

use anyhow::Result;
use mesh30k_api::diagnosis::Severity;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::routes;
use mesh30k_api::verdict::Verdict;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{ChainId, Height, TimeMs};
use serde::Serialize;

use crate::render::Output;

#[derive(Serialize)]
struct NetworkStatus {
    chain: ChainId,
    final_height: Height,
    final_time: TimeMs,
    verdict: Verdict,
    freezes: Vec<FreezeRow>,
}

pub(super) fn show(client: &ApiClient) -> Result<Output> {
    let head = client.head()?;
    // The proven age of the newest block overrules a gateway that says that all is well.
    let verdict = if head.is_halted {
        Verdict {
            level: Severity::Fail,
            summary: "No gateway proves a recent block".to_owned(),
        }
    } else {
        client.call(routes::CHAIN)?.verdict
    };
    let status = NetworkStatus {
        chain: head.context.chain,
        final_height: head.height,
        final_time: head.time,
        verdict,
        freezes: client.call(routes::FREEZES)?,
    };

    let mut out = Output::new(&status);
    out.line(format!("{}: {}", status.chain, status.verdict.summary));
    out.line(format!("  block {} at {}", head.height, head.time));
    for freeze in &status.freezes {
        let FreezeRow {
            scope,
            until,
            reason,
            ..
        } = freeze;
        out.line(format!("  {scope} is frozen until {until}: {reason}"));
    }
    out.hint("You use this network through gateways. To run a node in it, use `mesh30k join URL`.");
    Ok(out)
}
