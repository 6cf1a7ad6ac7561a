//! Routes for what the oracles report: grid intensities and emergencies.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::{Extension, Json};
use mesh30k_api::feeds::{EmergencyRow, IntensityAnswer, IntensityFeed, ZoneFilter, ZoneIntensity};
use mesh30k_ledger::features::carbon::{FRESH_MS, Intensity};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{TimeMs, Zone};
use mesh30k_runtime::clock;

use super::blocking;
use crate::gateway::ViaGateway;
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// An answer may list every zone, so it has only the last day of each history.
const SHOWN_HISTORY_MS: u64 = 24 * 3_600_000;

/// Returns the effective carbon intensity of one zone, or of all known zones.
pub(crate) async fn intensity(
    State(state): State<ApiState>,
    via_gateway: Option<Extension<ViaGateway>>,
    Params(filter): Params<ZoneFilter>,
) -> Result<Json<IntensityAnswer>, ApiError> {
    // The feeds tell where the node is, and which services it uses.
    let feeds = state
        .grid()
        .filter(|_| via_gateway.is_none())
        .map(|grid| grid.intensity_feeds(TimeMs(clock::wall_ms())))
        .unwrap_or_default();

    // Read the store directly. A consistent view of all nodes would delay the next block.
    let store = state.ledger().reader().store().clone();
    let answer = blocking(move || intensities(&store, filter.zone, feeds)).await?;
    Ok(Json(answer.map_err(|error| ApiError::internal(&error))?))
}

fn intensities(
    state: &dyn StateRead,
    only: Option<Zone>,
    feeds: Vec<IntensityFeed>,
) -> Result<IntensityAnswer, StateError> {
    let table = query::regions(state)?;
    let time = query::tip(state)?.time;
    let mut hosts = BTreeSet::new();
    for node in query::nodes(state)? {
        hosts.insert(query::location(state, &node)?.zone);
    }

    let mut wanted: BTreeSet<Zone> = only.into_iter().collect();
    if only.is_none() {
        wanted.extend(table.intensities_mg_per_kwh.keys().copied().map(Zone::from));
        wanted.extend(
            query::reported_zones(state)?
                .into_iter()
                .map(|(zone, _)| zone),
        );
        wanted.extend(
            feeds
                .iter()
                .map(|feed| feed.zone)
                .chain(hosts.iter().copied()),
        );
    }

    let zones = wanted
        .into_iter()
        .map(|zone| zone_intensity(state, &table, zone, time))
        .collect::<Result<_, _>>()?;
    let source = table
        .sources
        .iter()
        .find(|source| source.table == "intensities_mg_per_kwh");
    let table_source = source
        .map_or("unspecified source", |source| &source.source)
        .to_owned();

    Ok(IntensityAnswer {
        time,
        zones,
        hosts: hosts.into_iter().collect(),
        table_source,
        feeds,
    })
}

fn zone_intensity(
    state: &dyn StateRead,
    table: &Regions,
    zone: Zone,
    time: TimeMs,
) -> Result<ZoneIntensity, StateError> {
    let Intensity { mg_per_kwh, source } = query::intensity(state, zone)?;
    let record = query::reported_intensity(state, zone)?.unwrap_or_default();
    let fresh = record
        .reports
        .values()
        .filter(|report| time.since_ms(report.at) <= FRESH_MS);
    let mut reports_mg_per_kwh: Vec<u64> = fresh.map(|report| report.mg_per_kwh).collect();
    reports_mg_per_kwh.sort_unstable();

    let mut history = record.history;
    let newest = history.last().map_or(time, |last| last.hour);
    history.retain(|past| newest.since_ms(past.hour) <= SHOWN_HISTORY_MS);

    Ok(ZoneIntensity {
        zone,
        mg_per_kwh,
        source,
        table_mg_per_kwh: table.intensity_mg_per_kwh(zone.country()),
        reports_mg_per_kwh,
        updated_at: record.updated_at,
        history,
    })
}

/// Returns the emergencies that have at least one unexpired signal.
pub(crate) async fn emergencies(
    State(state): State<ApiState>,
) -> Result<Json<Vec<EmergencyRow>>, ApiError> {
    let rows = state.ledger().reader().read(|state| {
        let now = query::tip(state)?.time;
        let needed = query::signals_needed(state)?;
        let rows = query::emergencies(state)?
            .into_iter()
            .flat_map(|(region, record)| {
                record
                    .0
                    .into_iter()
                    .map(move |(kind, emergency)| EmergencyRow {
                        region,
                        kind,
                        until: emergency.active_until(now),
                        signals: emergency.signals,
                        needed,
                    })
            });
        Ok::<_, StateError>(rows.collect())
    });
    Ok(Json(rows.map_err(|error| ApiError::internal(&error))?))
}
