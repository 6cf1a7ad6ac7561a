//! Tasks of a mesh of two, for the snapshots of `task show` and `task list`.

use mesh30k_api::tasks::{Bill, PartStatus, TaskProgress, TaskState, TaskStatus};
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs};
use mesh30k_types::native::ResourceRequest;

use crate::member_names::MemberNames;

/// 2027-01-15 08:00 UTC.
pub(super) const CREATED: TimeMs = TimeMs(1_800_000_000_000);
pub(super) const NOW: TimeMs = CREATED.plus_ms(90_000);
pub(super) const ANA: NodeId = NodeId(1);
pub(super) const BEN: NodeId = NodeId(2);

pub(super) fn names() -> MemberNames {
    [(ANA, "ana"), (BEN, "ben")]
        .map(|(node, name)| (node, AccountId([node.0 as u8; 20]), name.to_owned()))
        .into_iter()
        .collect()
}

/// Returns a native task with these parts.
pub(super) fn task(id: u8, state: TaskState, parts: &[(PartStatus, u32)]) -> TaskStatus {
    let progress = TaskProgress {
        parts: parts.iter().copied().collect(),
        ..TaskProgress::default()
    };
    TaskStatus {
        label: "python3".to_owned(),
        resources: Some(ResourceRequest {
            cpus: 2,
            memory_bytes: Some(4 << 30),
            ..ResourceRequest::default()
        }),
        parts: progress.parts.values().sum(),
        parts_done: progress.finished(),
        parts_failed: progress.count(PartStatus::Failed),
        progress,
        ..TaskStatus::without_parts(Hash([id; 32]), state, CREATED, AccountId([1; 20]))
    }
}

/// Returns a task of 40 parts in the middle of its work.
pub(super) fn sweep() -> TaskStatus {
    use PartStatus::{Done, Failed, Queued, Running};
    let mut task = task(
        0xab,
        TaskState::Running,
        &[(Done, 7), (Failed, 1), (Running, 2), (Queued, 30)],
    );
    task.name = Some("sweep".to_owned());
    task.progress.remaining_ms = Some(310_000);
    task.bill = Bill {
        energy_mj: 3_600_000,
        carbon_ug: 440_000,
        baseline_ug: 470_000,
        intensity_source: Some(IntensitySource::AnnualAverage),
        energy_method: Some(EnergyMethod::Tdp),
        ..Bill::default()
    };
    task
}

/// Returns a task that waits for a GPU.
pub(super) fn waiting() -> TaskStatus {
    let reason = Some("waiting for a host: node 2: all GPUs are reserved".to_owned());
    TaskStatus {
        reason,
        ..task(0xcd, TaskState::Queued, &[(PartStatus::Queued, 1)])
    }
}
