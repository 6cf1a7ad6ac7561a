//! Sentences about a node's service as a hub, and about its traffic and disk use.

use mesh30k_api::status::{HubCondition, HubStatus, MonthlyUsage, Status};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::types::SpanMs;
use mesh30k_terminal::count;

use crate::units::size;

/// The period of a [`MonthlyUsage`].
const MONTH_MS: u128 = 30 * 24 * 3_600_000;
const HANDOVER: &str = "seats change at the daily attestation, shortly after midnight UTC";

/// Says whether the node is a hub, and what a volunteer is waiting for.
pub(crate) fn hub_sentence(hub: &HubStatus, status: &Status) -> String {
    let sectors = count(hub.seats as usize, "sector");
    if hub.seats == 0 {
        let unmet: Vec<String> = hub.unmet.iter().copied().map(unmet_phrase).collect();
        let reason = if unmet.is_empty() {
            HANDOVER.to_owned()
        } else {
            unmet.join("; ")
        };
        format!("volunteer, not yet a hub: {reason}")
    } else if hub.is_volunteer {
        format!("volunteer hub of {sectors}")
    } else if status.role == "validator" {
        format!("hub of {sectors}, until volunteers take over")
    } else {
        format!("still a hub of {sectors}, so keep it running; {HANDOVER}")
    }
}

fn unmet_phrase(condition: HubCondition) -> String {
    match condition {
        HubCondition::Reachable => "no validator has reached it directly".to_owned(),
        HubCondition::Online => "the ledger still lists it as offline".to_owned(),
        HubCondition::AttestedRegion => {
            "no attested region (see `mesh30k market carbon declare --help`)".to_owned()
        }
        HubCondition::Proven => format!("not yet online for {PROVEN_DAYS} days"),
    }
}

/// Describes the projected traffic and disk growth, and whether pruning limits the growth.
pub(super) fn usage_sentences(status: &Status) -> Vec<String> {
    let monthly = match status.usage {
        Some(usage) => {
            format!(
                "{} of traffic, {} of disk growth",
                size(usage.traffic_bytes),
                size(usage.disk_growth_bytes)
            )
        }
        None => "measuring".to_owned(),
    };
    let pruning = status
        .retention_ms
        .map(|ms| pruning_sentence(status.usage, ms));
    let archive = status
        .disk
        .is_archive
        .then(|| "archive node: keeps every block".to_owned());
    [format!("per month: {monthly}")]
        .into_iter()
        .chain(pruning)
        .chain(archive)
        .collect()
}

/// Describes pruning. The remaining growth is an upper bound, because the age of the oldest stored
/// block is unknown.
fn pruning_sentence(usage: Option<MonthlyUsage>, retention_ms: u64) -> String {
    let limit = usage
        .filter(|usage| usage.disk_growth_bytes > 0)
        .map(|usage| {
            let bytes =
                u128::from(usage.disk_growth_bytes).saturating_mul(retention_ms.into()) / MONTH_MS;
            format!(
                " after at most {} more at this rate",
                size(u64::try_from(bytes).unwrap_or(u64::MAX))
            )
        });
    format!(
        "blocks are pruned after {}, so disk use levels off{}",
        SpanMs(retention_ms),
        limit.unwrap_or_default()
    )
}
