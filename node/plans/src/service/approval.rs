//! Signing and verifying approvals.

use mesh30k_ledger::features::members::MemberRecord;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{SecretKey, verify};
use mesh30k_ledger::types::{Hash, SpanMs, TimeMs, Uftns};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::api::{Approval, ApproveRequest, PlanRow};
use mesh30k_plans_core::program::{Program, Step};
use mesh30k_plans_core::value::Value;
use mesh30k_types::job::Limits;

use crate::actions::Kind;
use crate::error::PlanError;
use crate::prepared::Definition;

const DAY_MS: u64 = 24 * 3_600_000;
const SCHEDULE_VALID_MS_DEFAULT: u64 = 90 * DAY_MS;
const VALID_MS_MAX: u64 = 366 * DAY_MS;
/// How far an approval may be dated in the future. It allows for small corrections of the clock.
const AHEAD_MS_MAX: u64 = 60_000;
const BUDGET_MAX: Uftns = Uftns::ftns(1_000_000);
/// The capabilities that reach only a proposal's own folder and the sandbox.
const CONFINED_CAPABILITIES: [&str; 3] = ["fs.read", "fs.write", "sandbox"];

/// Checks that a dashboard login may approve a plan.
///
/// A run has the owner's rights, so this prevents privilege escalation. If a login could approve
/// anything that a token proposes, the two together could use native programs, tools, and agents
/// and models with `--allow owner`. They could also exceed a login's memory limit and the token's
/// priority.
pub(super) fn check_login(
    plan: &PlanRow,
    definition: &Definition,
    limit_mib: u64,
) -> Result<(), PlanError> {
    let Some(token) = &plan.proposed_by else {
        return Ok(());
    };
    let id = plan.hash.short();
    let refused = |reason: &str| {
        PlanError::Forbidden(format!(
            "a dashboard login cannot approve this plan, because token {token} proposed it and \
             {reason}; review it with `mesh30k plan approve {id}`"
        ))
    };

    if let Some(action) = definition
        .actions
        .iter()
        .find(|action| !is_confined(action))
    {
        return Err(refused(&format!("it calls {}", action.name)));
    }

    let program = definition.compile()?;
    if let Some(purpose) = program.purpose.filter(|it| it.needs_attestation()) {
        return Err(refused(&format!("its purpose is {purpose}")));
    }

    let memory_mib = job_memory_mib_max(&program);
    if memory_mib > limit_mib {
        return Err(refused(&format!(
            "a step's `memory` is {memory_mib} MiB, but a login's limit is {limit_mib} MiB"
        )));
    }
    Ok(())
}

/// Returns the largest `memory` of a plan's WASI jobs, or 0 if it has none. The checker accepts
/// only a constant there.
fn job_memory_mib_max(program: &Program) -> u64 {
    let memory_bytes = |step: &Step| match step.constant("memory") {
        Some(Value::Number(bytes)) => *bytes as u64,
        _ => Limits::default().memory_bytes,
    };
    let jobs = program
        .all_steps()
        .into_iter()
        .filter(|step| step.action().and_then(Kind::of) == Some(Kind::Wasm));
    jobs.map(memory_bytes)
        .max()
        .map_or(0, |bytes| bytes.div_ceil(1 << 20))
}

fn is_confined(action: &Action) -> bool {
    action
        .capabilities
        .iter()
        .all(|capability| CONFINED_CAPABILITIES.contains(&capability.as_str()))
}

/// Approves a plan with the node's account key.
pub(super) fn sign(
    key: &SecretKey,
    plan: &PlanRow,
    request: ApproveRequest,
    now: TimeMs,
) -> Result<Approval, PlanError> {
    let budget_uftns = request.budget_uftns.unwrap_or(plan.budget_uftns);
    if budget_uftns > BUDGET_MAX {
        return Err(PlanError::Invalid(format!(
            "the budget is {budget_uftns}, but the limit is {BUDGET_MAX}"
        )));
    }

    let valid_ms = request.valid_ms.unwrap_or(if plan.schedule.is_some() {
        SCHEDULE_VALID_MS_DEFAULT
    } else {
        DAY_MS
    });
    if !(1..=VALID_MS_MAX).contains(&valid_ms) {
        let valid = SpanMs(valid_ms);
        let max = SpanMs(VALID_MS_MAX);
        return Err(PlanError::Invalid(format!(
            "an approval cannot last {valid}; choose from 1 ms to {max}"
        )));
    }

    let expires = now.plus_ms(valid_ms);
    let signature = key
        .sign(&message(plan.hash, budget_uftns, now, expires).0)
        .to_string();
    Ok(Approval {
        plan: plan.hash,
        budget_uftns,
        signed_at: now,
        expires,
        signer: KeyPolicy::single(key.public()).account(),
        signature,
    })
}

/// Returns the approval if `key` has signed it for the plan `hash` and it has not expired.
pub(super) fn check<'a>(
    key: &SecretKey,
    hash: Hash,
    approval: Option<&'a Approval>,
    now: TimeMs,
) -> Result<&'a Approval, PlanError> {
    let id = hash.short();
    let refused = |reason: &str| {
        PlanError::Forbidden(format!(
            "{reason}; review it with `mesh30k plan approve {id}`"
        ))
    };
    let approval = approval.ok_or_else(|| refused(&format!("plan {id} is not approved")))?;

    let message = message(
        hash,
        approval.budget_uftns,
        approval.signed_at,
        approval.expires,
    );
    if !approval
        .signature
        .parse()
        .is_ok_and(|signature| verify(&key.public(), &message.0, &signature))
    {
        return Err(refused(&format!(
            "the approval of plan {id} is not signed by this node's account"
        )));
    }

    if now >= approval.expires {
        return Err(refused(&format!(
            "the approval of plan {id} expired at {}",
            approval.expires
        )));
    }
    // After a fast clock is corrected, the approval would last longer than the owner chose.
    if approval.signed_at.since_ms(now) > AHEAD_MS_MAX {
        return Err(refused(&format!(
            "the approval of plan {id} is dated {}, in the future",
            approval.signed_at
        )));
    }

    Ok(approval)
}

/// Refuses a plan that names a member who has joined since the approval. The owner has approved the
/// member that had the name then.
pub(super) fn check_members(
    program: &Program,
    members: &[MemberRecord],
    approval: &Approval,
) -> Result<(), PlanError> {
    let named = named_owners(program);
    let newcomer = members
        .iter()
        .find(|member| member.joined > approval.signed_at && named.contains(&member.name.as_str()));
    let Some(MemberRecord { name, .. }) = newcomer else {
        return Ok(());
    };
    let id = approval.plan.short();
    Err(PlanError::Forbidden(format!(
        "plan {id} names the member {name}, which has joined since the approval; review it with \
         `mesh30k plan approve {id}`"
    )))
}

/// Returns the words after the `@` of the agents and models that a plan calls.
fn named_owners(program: &Program) -> Vec<&str> {
    let mut addresses = Vec::new();
    for step in program.all_steps() {
        for parameter in ["agent", "model", "to"] {
            match step.constant(parameter) {
                Some(Value::List(values)) => addresses.extend(values.iter()),
                value => addresses.extend(value),
            }
        }
    }

    let mut owners = Vec::new();
    for address in addresses {
        if let Value::Text(text) = address
            && let Some((_, list)) = text.rsplit_once('@')
        {
            owners.extend(list.split(','));
        }
    }
    owners
}

fn message(plan: Hash, budget: Uftns, signed_at: TimeMs, expires: TimeMs) -> Hash {
    let terms = [budget.0, signed_at.0, expires.0].map(u64::to_le_bytes);
    Hash::derive("mesh30k plan approval v1", &[&plan.0, terms.as_flattened()])
}

#[cfg(test)]
mod tests {
    use mesh30k_plans_core::catalog::Catalog;
    use mesh30k_plans_core::compile;

    use super::*;

    #[test]
    fn job_without_a_memory_argument_counts_with_the_default() {
        let memory_mib =
            |source: &str| job_memory_mib_max(&compile(source, &Catalog::offline()).unwrap());
        assert_eq!(
            memory_mib(r#"a = wasm.run(program="builtin:toolbox")"#),
            1_024
        );
        assert_eq!(
            memory_mib(r#"a = wasm.run(program="builtin:toolbox", memory=3GiB)"#),
            3_072
        );
    }

    #[test]
    fn owners_are_found_in_the_addresses_of_agents_and_models() {
        let source = r#"
a = agent.ask(agent="summary@ben,cyd", input="eve@dan")
b = model.ask(model="qwen@ana", prompt=a)
"#;
        let program = compile(source, &Catalog::offline()).unwrap();
        assert_eq!(named_owners(&program), ["ben", "cyd", "ana"]);
    }

    #[test]
    fn only_files_questions_and_the_sandbox_are_confined() {
        for action in Action::built_in() {
            let is_expected = ["file.", "human.", "wasm."]
                .iter()
                .any(|prefix| action.name.starts_with(*prefix));
            assert_eq!(is_confined(action), is_expected, "{}", action.name);
        }
    }

    #[test]
    fn signature_binds_the_plan_the_budget_the_expiry_and_the_key() {
        let key = SecretKey::from_seed([1; 32]);
        let plan = Hash::of(b"plan");
        let signature = key
            .sign(&message(plan, Uftns(5), TimeMs(0), TimeMs(100)).0)
            .to_string();
        let signer = KeyPolicy::single(key.public()).account();
        let good = Approval {
            plan,
            budget_uftns: Uftns(5),
            signed_at: TimeMs(0),
            expires: TimeMs(100),
            signer,
            signature,
        };
        let passes = |key, plan, approval: &Approval, now| {
            check(key, plan, Some(approval), TimeMs(now)).is_ok()
        };
        assert!(passes(&key, plan, &good, 99) && !passes(&key, plan, &good, 100));
        assert!(!passes(&key, Hash::of(b"other"), &good, 0));
        assert!(!passes(
            &key,
            plan,
            &Approval {
                budget_uftns: Uftns(6),
                ..good.clone()
            },
            0
        ));
        assert!(!passes(
            &key,
            plan,
            &Approval {
                expires: TimeMs(101),
                ..good.clone()
            },
            0
        ));
        assert!(!passes(&SecretKey::from_seed([2; 32]), plan, &good, 0));
    }

    #[test]
    fn postdated_approval_is_refused() {
        let key = SecretKey::from_seed([1; 32]);
        let plan = Hash::of(b"plan");
        let signed_at = TimeMs(DAY_MS);
        let expires = signed_at.plus_ms(DAY_MS);
        let signature = key
            .sign(&message(plan, Uftns(5), signed_at, expires).0)
            .to_string();
        let signer = KeyPolicy::single(key.public()).account();
        let approval = Approval {
            plan,
            budget_uftns: Uftns(5),
            signed_at,
            expires,
            signer,
            signature,
        };
        assert!(check(&key, plan, Some(&approval), TimeMs(DAY_MS - AHEAD_MS_MAX)).is_ok());
        assert!(check(&key, plan, Some(&approval), TimeMs(0)).is_err());
    }
}
