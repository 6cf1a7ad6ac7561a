//! The last step of a task for attached agents, whose answers are sealed until they are paid.

use std::thread;
use std::time::Duration;

use mesh30k_api::tasks::{DecryptAnswer, DecryptRequest};

use super::{TaskError, TaskOrder, TaskResult, unhex};
use crate::clock::wall_us;
use crate::{ApiClient, ClientError};

/// How a node says that the host is out of reach, or has not seen the payment yet.
const NOT_NOW: u16 = 503;
/// Enough for a node to start again. Not the task's deadline: a host that has its pay could hold the requester until then.
const WAIT_MAX_US: i64 = 120_000_000;
const PAUSE: Duration = Duration::from_millis(500);

/// Opens the answers that [`super::pay`] paid for. A node that is away is waited for, two minutes at most.
///
/// # Errors
/// [`TaskError::Sealed`] when a host gives no key, or one that does not open what it signed.
pub fn unseal(client: &ApiClient, order: &TaskOrder, mut paid: TaskResult) -> Result<TaskResult, TaskError> {
    if order.module.skill().is_none() {
        return Ok(paid);
    }
    for part in &mut paid.parts {
        let end_us = wall_us().saturating_add(WAIT_MAX_US);
        let request = DecryptRequest { release: part.release, encrypted_hex: hex::encode(&part.output) };
        let opened: DecryptAnswer = loop {
            match client.post("/v1/tasks/decrypt", &request) {
                Err(error) if is_transient(&error) && wall_us() < end_us => thread::sleep(PAUSE),
                answer => break answer.map_err(|source| TaskError::Sealed { part: part.part, source })?,
            }
        };
        part.output = unhex("output", &opened.output_hex)?;
    }
    Ok(paid)
}

const fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Refused(problem) => problem.status == NOT_NOW,
        ClientError::Unexpected { .. } => false,
    }
}
