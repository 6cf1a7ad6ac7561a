//! Converts the results that a host keeps until their requesters collect them.
//!
//! A row has no signature, because the host signs on delivery. A requester can therefore collect a
//! converted result, and pays for it through a tab.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::Usage;
use mesh30k_home::store::{Batch, Store, StoreError, Table};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{AccountId, AgentId, EscrowId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_tasks_core::order::RunId;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;

use super::receipt::OldReport;
use super::task_events::OldCheckpoint;

/// The layout of a row, with a parameter for each field that has changed.
#[derive(BorshSerialize, BorshDeserialize)]
struct Row<Terms, Report, Saved, Stop> {
    requester: NodeId,
    id: RunId,
    serial: u64,
    stored_at: TimeMs,
    payment: Option<Terms>,
    report: Report,
    result: RunResult,
    checkpoint: Option<Saved>,
    stop: Stop,
}

type OldRow = Row<OldTerms, OldReport, OldCheckpoint, bool>;
type NewRow = Row<NewTerms, TaskReport, Checkpoint, Option<Failure>>;

#[derive(BorshSerialize, BorshDeserialize)]
struct RunResult {
    is_refutable: bool,
    usage: Option<Usage>,
    fetch_us: u64,
    compile_us: u64,
    cpu_us: u64,
    output: Output,
}

#[derive(BorshSerialize, BorshDeserialize)]
enum Output {
    Inline(Vec<u8>),
    Blob(BlobRef),
}

#[derive(BorshDeserialize)]
struct OldTerms {
    _run: RunId,
    _agent: AgentId,
    _offered_rate: Uftns,
    limit: Uftns,
    _slot: (EscrowId, u32),
    _task: Hash,
    rate: Uftns,
    account: AccountId,
    is_job: bool,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct NewTerms {
    limit: Uftns,
    rate: Uftns,
    account: AccountId,
    is_job: bool,
}

pub(super) fn convert(store: &Store) -> Result<(), StoreError> {
    for row in store.scan(Table::Results, &[]) {
        let (key, bytes) = row?;
        if NewRow::try_from_slice(&bytes).is_ok() {
            continue;
        }
        let old = OldRow::try_from_slice(&bytes).map_err(|error| {
            let message = format_args!("it is not the result of a run: {error}");
            StoreError::Undecodable(serde::de::Error::custom(message))
        })?;

        let mut batch = Batch::default();
        batch.put(Table::Results, &key, &encode(&convert_row(old)));
        store.write(batch)?;
    }
    Ok(())
}

fn convert_row(old: OldRow) -> NewRow {
    let mut report = old.report.convert();
    if old.payment.is_some() {
        // A paid receipt is now for the only part of an escrow.
        report.part = 0;
    }

    NewRow {
        requester: old.requester,
        id: old.id,
        serial: old.serial,
        stored_at: old.stored_at,
        payment: old.payment.map(|terms| NewTerms {
            limit: terms.limit,
            rate: terms.rate,
            account: terms.account,
            is_job: terms.is_job,
        }),
        report,
        result: old.result,
        checkpoint: old.checkpoint.map(OldCheckpoint::convert),
        stop: old
            .stop
            .then(|| Failure::unavailable("the host has stopped the run")),
    }
}
