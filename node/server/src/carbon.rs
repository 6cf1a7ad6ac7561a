//! Carbon routes: usage reports, declarations and credits.

mod history;
mod summary;

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use mesh30k_api::carbon::{
    CarbonAccount, CarbonPage, CreditRow, CreditsAnswer, DeclarationRow, HostDeclarations,
    PageQuery, PurposeRow,
};
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::carbon::CreditRecord;
use mesh30k_ledger::query::{self, CarbonReport};
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, Purpose, Region};

pub(super) use self::summary::{SummaryCache, summary};
use super::ledger::blocking;
use super::state::ApiState;
use crate::http::extract::{Params, Segment};
use crate::http::problem::ApiError;

/// Maximum number of accounts in the credits list.
const CREDIT_ROWS: usize = 1_000;
/// Maximum number of pending declarations in a list.
const DECLARATION_ROWS: usize = 10_000;

/// Returns one page of totals, starting at block `from`.
pub(super) async fn report(
    State(state): State<ApiState>,
    Params(params): Params<PageQuery>,
) -> Result<Json<CarbonPage>, ApiError> {
    let ledger = state.ledger().reader().clone();
    let from = Height(params.from.unwrap_or(1).max(1));
    let sums = if params.per_task == Some(true) {
        CarbonReport::per_task()
    } else {
        CarbonReport::default()
    };
    Ok(Json(
        blocking(move || page(&ledger, from, sums))
            .await?
            .map_err(|error| ApiError::internal(&error))?,
    ))
}

fn page(ledger: &LedgerReader, from: Height, sums: CarbonReport) -> Result<CarbonPage, StateError> {
    // Decode the blocks first, because the next block waits for as long as the state is held.
    let range = ledger
        .store()
        .carbon_page(from, sums)
        .map_err(|error| StateError::Storage(error.to_string()))?;
    ledger.read(|state| {
        let tip = query::tip(state)?;
        Ok(CarbonPage {
            from,
            next: range.next,
            tip: tip.height,
            time: tip.time,
            missing_blocks: range.missing_blocks(),
            uses: range.sums.rows().collect(),
            awards: range.sums.awards(),
            opening: ledger.genesis().pools,
            totals: query::totals(state)?,
        })
    })
}

const fn credit_row((account, record): (AccountId, CreditRecord)) -> CreditRow {
    CreditRow {
        account,
        held_ug: record.held_ug,
        retired_ug: record.retired_ug,
        offset_ug: record.offset_ug,
    }
}

pub(super) async fn credits(
    State(state): State<ApiState>,
) -> Result<Json<CreditsAnswer>, ApiError> {
    let ledger = state.ledger().reader().clone();
    let answer = blocking(move || {
        ledger.read(|state| {
            let mut accounts = query::credit_accounts(state, CREDIT_ROWS + 1)?;
            let is_truncated = accounts.len() > CREDIT_ROWS;
            accounts.truncate(CREDIT_ROWS);
            Ok::<_, StateError>(CreditsAnswer {
                totals: query::credit_totals(state)?,
                accounts: accounts.into_iter().map(credit_row).collect(),
                is_truncated,
            })
        })
    });
    Ok(Json(
        answer.await?.map_err(|error| ApiError::internal(&error))?,
    ))
}

/// Returns the declarations that wait for the reviewers, the newest first.
pub(super) async fn declarations(
    State(state): State<ApiState>,
) -> Result<Json<Vec<DeclarationRow>>, ApiError> {
    // Read the store directly. A consistent view of so many rows would delay the next block.
    let store = state.ledger().reader().store().clone();
    let pending = blocking(move || query::pending_declarations(&store, DECLARATION_ROWS));
    let mut pending = pending.await?.map_err(|error| ApiError::internal(&error))?;

    pending.sort_by_key(|(_, record)| Reverse(record.declared_at));
    let rows = pending
        .into_iter()
        .map(|(account, record)| DeclarationRow { account, record });
    Ok(Json(rows.collect()))
}

/// Returns an account's declarations, both effective and pending, and its carbon credits.
pub(super) async fn account(
    State(state): State<ApiState>,
    Segment(account): Segment<AccountId>,
) -> Result<Json<CarbonAccount>, ApiError> {
    let read = state
        .ledger()
        .reader()
        .read(|state| account_of(state, account));
    Ok(Json(read.map_err(|error| ApiError::internal(&error))?))
}

fn account_of(state: &dyn StateRead, account: AccountId) -> Result<CarbonAccount, StateError> {
    let region = query::account(state, &account)?.and_then(|record| record.attested_region());
    let regions = query::regions(state)?;

    let node = match query::node_of_account(state, &account)? {
        Some(node) => query::node(state, node)?,
        None => None,
    };
    let host = node.map(|node| {
        let location = query::location(state, &node)?;
        let hardware = query::hardware(state, node.id)?;
        Ok::<_, StateError>(HostDeclarations {
            node: node.id,
            location,
            renewable_ppm: node.renewable_ppm,
            hardware,
        })
    });

    let purposes = Purpose::ALL
        .iter()
        .filter(|purpose| purpose.needs_attestation())
        .map(|&purpose| {
            let attested_until = query::attested_purpose(state, &account, purpose)?;
            Ok(PurposeRow {
                purpose,
                raises_priority: query::purpose_counts(state, &account, purpose)?,
                attested_until,
            })
        });

    let (reviewers, needed) = query::reviewers_of(state, &account)?;
    let mut pending = Vec::new();
    // The lookup uses only the kind of a declaration, so the values are placeholders. Hardware is
    // never pending.
    for kind in [
        Declaration::Region(Region::UNKNOWN),
        Declaration::Zone(Region::UNKNOWN.into()),
        Declaration::RenewablePpm(0),
        Declaration::Purpose(Purpose::default()),
    ] {
        pending.extend(query::declaration(state, &account, &kind)?);
    }
    for record in &mut pending {
        record
            .attested_by
            .retain(|reviewer| reviewers.contains(reviewer));
    }

    let baseline_region = query::baseline_region(state, &account)?.unwrap_or(Region::UNKNOWN);
    Ok(CarbonAccount {
        region,
        has_access: regions.has_access(region),
        baseline_mg_per_kwh: regions.intensity_mg_per_kwh(baseline_region),
        host: host.transpose()?,
        purposes: purposes.collect::<Result<_, StateError>>()?,
        pending,
        needed,
        credits: credit_row((
            account,
            query::credits(state, &account)?.unwrap_or_default(),
        )),
    })
}
