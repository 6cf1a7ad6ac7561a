//! The validators' loop that reports lost sectors. Every hub keeps a connection to every validator,
//! so a missing connection shows that a hub is down.

use std::time::Duration;

use mesh30k_api::status::Duty;
use mesh30k_ledger::operation::{Operation, ReportLostSector};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_runtime::{clock, shared_tick};

use super::loss_watch::LossWatch;
use super::service::{DutyParts, POLL_INTERVAL, submit_operation, unreadable};

/// Number of observations per `sector_lost_after_ms`, unless [`POLL_INTERVAL`] gives more.
const POLLS_PER_DELAY: u64 = 4;
/// A validator that is more blocks behind than this is catching up, so its list of voters may be
/// outdated.
const LAG_MAX_BLOCKS: u64 = 8;
/// Maximum number of reports per iteration.
const REPORTS_MAX: usize = 16;

/// Watches the sectors' voters while this node is a validator. Never returns.
pub(super) async fn run(parts: &DutyParts) {
    let mut watch = LossWatch::default();
    loop {
        let delay = parts
            .ledger
            .reader()
            .read(|state| query::parameter(state, Parameter::SectorLostAfterMs));
        let delay_ms = delay.inspect_err(unreadable).unwrap_or(u64::MAX);

        let submit = |report: ReportLostSector| {
            tracing::warn!(sector = %report.sector, lost = ?report.lost, "sector has lost its quorum; reporting it");
            submit_operation(
                parts,
                (Duty::LostSector, Operation::ReportLostSector(report)),
            )
        };
        futures::future::join_all(due(parts, &mut watch, delay_ms).into_iter().map(submit)).await;

        shared_tick::sleep(POLL_INTERVAL.min(Duration::from_millis(delay_ms / POLLS_PER_DELAY)))
            .await;
    }
}

fn due(parts: &DutyParts, watch: &mut LossWatch, delay_ms: u64) -> Vec<ReportLostSector> {
    let status = parts.ledger.health().chain_status();
    let transport = parts.sectors.transport();
    if !status.is_validator || transport.control().is_membership_closed() || is_cut_off(parts) {
        *watch = LossWatch::default();
        return Vec::new();
    }

    let roster = parts.sectors.transport().roster().load();
    let now = clock::monotonic();
    let voters = roster
        .sectors
        .values()
        .flat_map(|sector| &sector.voters)
        .copied();
    watch.observe(
        now,
        delay_ms,
        voters.filter(|voter| !transport.reaches(*voter)),
    );

    // A validator that is behind or cannot make blocks keeps watching, but does not report.
    let is_behind = status.ordered_height.0.saturating_sub(status.tip.height.0) > LAG_MAX_BLOCKS;
    if is_behind || status.leader.is_none() || status.halted.is_some() {
        return Vec::new();
    }

    roster
        .sectors
        .values()
        .filter_map(|sector| watch.due(now, sector))
        .take(REPORTS_MAX)
        .collect()
}

/// Returns whether this validator has no peers, or reaches no majority of the validators.
fn is_cut_off(parts: &DutyParts) -> bool {
    let transport = parts.sectors.transport();
    let Ok(validators) = parts
        .ledger
        .reader()
        .read(|state| query::validator_set(state))
    else {
        return true;
    };
    let reached = validators
        .0
        .iter()
        .filter(|seat| transport.reaches(seat.node))
        .count();
    reached <= validators.0.len() / 2 || transport.control().peers().is_empty()
}
