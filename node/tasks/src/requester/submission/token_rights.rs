//! What the task of a token may do, which blobs it may use, and what it is charged.

use std::collections::BTreeSet;

use mesh30k_blobs::BlobLease;
use mesh30k_home::tokens::{TokenError, TokenId, Tokens};
use mesh30k_ledger::types::Uftns;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::spec::{MAX_COST_DEFAULT, Program, TaskSpec};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::{Caller, Payer};

use super::uploads::uploader;
use super::{inputs_of, lease_inputs};
use crate::requester::context::Context;
use crate::requester::error::TaskError;
use crate::services::Services;

/// Refuses a program that would call agents or models for a submitter who may not.
pub(crate) fn check_program(submitter: Caller, program: &Program) -> Result<(), TaskError> {
    if submitter.may_call_agents() {
        return Ok(());
    }

    let callees = if matches!(program, Program::Agent(_)) {
        "agents"
    } else if program.connectivity().has_models {
        "models"
    } else {
        return Ok(());
    };
    Err(TaskError::Invalid(format!(
        "{callees} cannot be called through another member; remove --via"
    )))
}

/// Checks that a token may submit `spec`, and sets the task's spending limit and the names of its
/// caches. Returns the token's name, unless an attached agent is calling.
pub(crate) fn authorize(
    services: &Services,
    token: TokenId,
    spec: &mut TaskSpec,
) -> Result<Option<AgentName>, TaskError> {
    let row = services.tokens.row(token);
    // Only an agent that may spend nothing has no row. Any other token has just been revoked.
    if row.is_none()
        && services
            .attached
            .rows()
            .iter()
            .all(|agent| Tokens::of_agent(agent.name) != token)
    {
        return Err(TokenError::Unknown.into());
    }

    if let Program::Native(program) = &mut spec.program {
        for cache in &mut program.caches {
            cache.name = services.tokens.cache_name(token, &cache.name);
        }
    }

    let is_native = matches!(spec.program, Program::Native(_));
    let options = &mut spec.options;
    if is_native && row.is_none_or(|row| row.jobs.is_none()) {
        let advice = "ask the node's owner for a token from `mesh30k node token add NAME --jobs`";
        return Err(TaskError::Invalid(format!(
            "this token may not run native jobs; {advice}"
        )));
    }
    let has_models = spec.program.connectivity().has_models;
    if options.mandate.is_some() {
        return Err(TaskError::Invalid(
            "a token pays from its spending limit; remove --key".to_owned(),
        ));
    }

    let is_free = !has_models
        && (is_native || !services.kind().is_work_paid() || options.hosts == [services.me()]);
    let left = row.map_or(0, |row| row.limit_uftns.0.saturating_sub(row.spent_uftns.0));
    let fees = services.token_charge(Uftns::ZERO);
    let affordable = Uftns(left.saturating_sub(fees.0));
    options.max_cost_uftns.get_or_insert(if is_free {
        Uftns::ZERO
    } else {
        affordable.min(MAX_COST_DEFAULT)
    });

    Ok(row
        .map(|row| row.name)
        .filter(|name| Tokens::of_agent(*name) != token))
}

/// Returns what a token is charged in advance. Native jobs are free, and work on this node costs no
/// fees.
pub(crate) fn advance(services: &Services, spec: &TaskSpec) -> Uftns {
    let max_cost = spec.options.max_cost_uftns.unwrap_or(MAX_COST_DEFAULT);
    match spec.program {
        Program::Native(_) => Uftns::ZERO,
        _ if spec.options.hosts == [services.me()] => max_cost,
        _ => services.token_charge(max_cost),
    }
}

/// Leases the inputs of a task. Anyone but the owner must have uploaded each of them, or have sent
/// it `inline` with the task.
pub(crate) async fn lease_own_inputs(
    context: &Context,
    submitter: Caller,
    spec: &TaskSpec,
    inline: &[BlobLease],
) -> Result<Vec<BlobLease>, TaskError> {
    if submitter.has_owner_rights() {
        return lease_inputs(context, spec, submitter).await;
    }

    let token = uploader(submitter);
    let inline: BTreeSet<BlobRef> = inline.iter().map(BlobLease::blob).collect();
    let is_own = |blob: &BlobRef| inline.contains(blob) || context.uploads.owns(token, blob);
    // Use the same error, without a hash, for a missing blob and for someone else's. Otherwise it
    // would reveal which files other people have.
    let not_uploaded = || {
        TaskError::NotFound(
            "an input of the task was not uploaded with this token, or has been evicted; upload it \
             again".to_owned(),
        )
    };

    let (module, files, trees) = inputs_of(spec);
    if !module.iter().chain(&files).chain(&trees).all(is_own) {
        return Err(not_uploaded());
    }
    let leases = match lease_inputs(context, spec, submitter).await {
        Err(TaskError::NotFound(_)) => return Err(not_uploaded()),
        leased => leased?,
    };

    // The token's own listing may still name another person's file.
    let inputs: BTreeSet<BlobRef> = leases.iter().map(BlobLease::blob).collect();
    if !inputs.iter().all(is_own) {
        return Err(not_uploaded());
    }

    if submitter.payer().is_token() {
        context.uploads.admit(token, &inputs)?;
    }
    Ok(leases)
}

/// Allows the retry of a token's task only if it stays free, because a token is charged once, at
/// the submission.
pub(crate) fn check_retry(
    services: &Services,
    submission: &Submission,
    changes_payment: bool,
) -> Result<(), TaskError> {
    let Payer::Token(token) = submission.submitter.payer() else {
        return Ok(());
    };
    let reason = if !submission.advance.is_zero() {
        "the task was paid with a spending token"
    } else if services.tokens.job_rights(token).is_none() {
        "the task's token is revoked, or may only make calls"
    } else if changes_payment {
        "the task of a token cannot get another spending limit or payer"
    } else {
        return Ok(());
    };
    Err(TaskError::Conflict(format!(
        "{reason}; send the request again instead"
    )))
}
