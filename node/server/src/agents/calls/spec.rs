//! Builds the task for a call.

use mesh30k_agents_core::INPUT_BYTES_MAX;
use mesh30k_api::calls::{CallRequest, OwnerList};
use mesh30k_api::tasks::{AgentQuery, PartSpec, Prefer, Program, TaskOptions, TaskSpec};
use mesh30k_home::tokens::TokenId;
use mesh30k_ledger::query::{self, needed_reserve};
use mesh30k_ledger::types::{Hash, Skill, Uftns};
use mesh30k_tasks::NewTask;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::{Caller, Payer};

use super::program;
use crate::http::problem::ApiError;
use crate::state::ApiState;

/// Number of output tokens that the spending limit of a call to a language model allows for.
const ANSWER_TOKENS_MAX: u64 = 4_096;
/// Timeout of a call to a language model.
const INFER_TIMEOUT_MS: u64 = 540_000;
/// Timeout of a call to a program or a person.
const TIMEOUT_MS: u64 = 3_600_000;
/// The most that a sandboxed program may cost.
const PROGRAM_COST_MAX: Uftns = Uftns::ftns(1);

/// The work that a call asks for.
pub(super) struct Work {
    program: Program,
    /// What the caller has written after the agent's name.
    owners: Option<OwnerList>,
    stdin: BlobRef,
    /// The contents of all blobs that the work names.
    blobs: Vec<Vec<u8>>,
}

impl Work {
    /// Validates and hashes a request. Call it on a blocking thread.
    pub(super) fn new(request: CallRequest) -> Result<Self, ApiError> {
        let CallRequest {
            skill,
            agent,
            input,
            program,
            ..
        } = request;
        let (program, blobs) = match program {
            Some(_) if skill.is_some() || agent.is_some() || !input.is_empty() => {
                let advice =
                    "remove `skill`, `agent` and `input`, and pass input in `program.stdin`";
                return Err(ApiError::bad_request(format!(
                    "a call with `program` does not use an agent; {advice}"
                )));
            }
            Some(program) => program::unpack(program)?,
            None if input.len() > INPUT_BYTES_MAX => {
                let reason = format!(
                    "the input has {} bytes, but the limit is {INPUT_BYTES_MAX}",
                    input.len()
                );
                return Err(ApiError::too_large(reason));
            }
            None => (
                Program::Agent(AgentQuery {
                    skill,
                    name: agent.as_ref().map(|agent| agent.name),
                    ..AgentQuery::default()
                }),
                vec![input.into_bytes()],
            ),
        };

        Ok(Self {
            program,
            owners: agent.and_then(|agent| agent.owners),
            stdin: BlobRef::of(blobs.first().map_or(&[], Vec::as_slice)),
            blobs,
        })
    }

    /// Returns the name of the task's only part. It contains a hash of the work, which reveals the
    /// reuse of an idempotency key for another request. Comparing whole tasks would not work,
    /// because prices change between retries.
    pub(super) fn part_name(&self) -> String {
        let mut program = self.program.clone();
        let mut owners = String::new();
        if let (Program::Agent(query), Some(list)) = (&mut program, &self.owners) {
            // Stored calls have a single account in their query.
            query.owner = list.account();
            if query.owner.is_none() {
                owners = list.to_string();
            }
        }

        let mut json = serde_json::to_vec(&(&program, self.stdin)).unwrap_or_default();
        json.extend(owners.bytes());
        format!("request {}", Hash::of(&json).short())
    }

    /// Returns the task for this work. For an agent, its spending limit covers the matching agents'
    /// median price and the charges. The lowest price would not do, because one cheap agent that
    /// never answers could then block every call.
    pub(super) async fn into_task(
        self,
        state: &ApiState,
        id: Hash,
        caller: Caller,
    ) -> Result<NewTask, ApiError> {
        let tasks = &state.member()?.tasks;
        let mut program = self.program.clone();
        let (label, options) = match &mut program {
            Program::Wasm(program) => (
                label_of(&program.args),
                options(Prefer::Fast, program_cost_max(state, caller)?, TIMEOUT_MS),
            ),
            Program::Native(program) => (
                label_of(&program.args),
                options(Prefer::Fast, Uftns::ZERO, TIMEOUT_MS),
            ),
            Program::Agent(query) => {
                query
                    .check()
                    .map_err(|error| ApiError::bad_request(error.to_string()))?;
                *query = tasks.context().with_owners(*query, self.owners.as_ref())?;
                let (skill, unit_price) = tasks.agent_price(*query).await?;
                query.skill = Some(skill);

                let price = max_price(skill, unit_price, self.stdin.size);
                let reserve = state
                    .ledger()
                    .reader()
                    .read(|state| needed_reserve(state, &tasks.account(), price, None));
                let charges = reserve.map_err(|error| ApiError::internal(&error))?.total();

                let timeout_ms = if skill == Skill::Infer {
                    INFER_TIMEOUT_MS
                } else {
                    TIMEOUT_MS
                };
                (
                    query.to_string(),
                    options(Prefer::Cheap, price.saturating_add(charges), timeout_ms),
                )
            }
        };

        let part = PartSpec {
            name: self.part_name(),
            stdin: self.stdin,
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        };
        let spec = TaskSpec {
            id,
            label,
            program,
            parts: vec![part],
            options,
        };
        Ok(NewTask {
            inline_inputs: self.blobs.into(),
            ..NewTask::new(spec, caller)
        })
    }
}

/// Derives the task's id from the token and the idempotency key. Without a key, the id is random.
pub(super) fn task_id(token: TokenId, request_id: Option<&str>) -> Result<Hash, ApiError> {
    if let Some(request_id) = request_id {
        return Ok(Hash::derive(
            "mesh30k call id v1",
            &[token.as_bytes(), request_id.as_bytes()],
        ));
    }
    let mut id = Hash::ZERO;
    getrandom::fill(&mut id.0)
        .map_err(|error| ApiError::unavailable(format!("cannot get random bytes: {error}")))?;
    Ok(id)
}

/// Returns the balance of the node's account.
pub(super) fn balance(state: &ApiState) -> Result<Uftns, ApiError> {
    let account = state.member()?.tasks.account();
    let record = state
        .ledger()
        .reader()
        .read(|state| query::account(state, &account));
    Ok(record
        .map_err(|error| ApiError::internal(&error))?
        .unwrap_or_default()
        .balance)
}

fn label_of(args: &[String]) -> String {
    args.first()
        .map(|name| format!("{name:.100}"))
        .unwrap_or_default()
}

fn options(prefer: Prefer, max_cost: Uftns, timeout_ms: u64) -> TaskOptions {
    TaskOptions {
        prefer,
        max_cost_uftns: Some(max_cost),
        timeout_ms: Some(timeout_ms),
        fail_if_frozen: true,
        ..TaskOptions::default()
    }
}

/// Returns the spending limit of a sandboxed program: as much as the token and the account can pay.
fn program_cost_max(state: &ApiState, caller: Caller) -> Result<Uftns, ApiError> {
    let row = match caller.payer() {
        Payer::NodeAccount => None,
        Payer::Token(token) => state.tokens().row(token),
    };
    let remaining = row.map_or(0, |row| row.limit_uftns.0.saturating_sub(row.spent_uftns.0));
    let fees = state.member()?.tasks.token_charge(Uftns::ZERO);
    Ok(Uftns(remaining.min(balance(state)?.0).saturating_sub(fees.0)).min(PROGRAM_COST_MAX))
}

/// Returns the most that an agent may charge for one call, given its advertised price.
fn max_price(skill: Skill, unit_price: Uftns, input_bytes: u64) -> Uftns {
    // A model's price is per 1,000 tokens. A token has at least one byte, so the input's length
    // bounds its tokens.
    let units = if skill == Skill::Infer {
        (input_bytes + ANSWER_TOKENS_MAX).div_ceil(1_000)
    } else {
        1
    };
    Uftns(unit_price.0.saturating_mul(units))
}

#[cfg(test)]
mod tests {
    use mesh30k_agents_core::Usage;
    use mesh30k_api::calls::CallProgram;

    use super::*;

    #[test]
    fn idempotency_keys_are_private_to_a_token() {
        let id = |token: &[u8], key: Option<&str>| task_id(Hash::of(token), key).unwrap();
        assert_eq!(id(b"ana", Some("1")), id(b"ana", Some("1")));
        assert_ne!(id(b"ana", Some("1")), id(b"ana", Some("2")));
        assert_ne!(id(b"ana", Some("1")), id(b"bob", Some("1")));
        assert_ne!(id(b"ana", None), id(b"ana", None));
    }

    #[test]
    fn part_name_differs_between_requests() {
        let name = |request| Work::new(request).unwrap().part_name();
        let call = |skill: Option<Skill>, agent: Option<&str>, input: &str| {
            let agent = agent.map(|agent| agent.parse().unwrap());
            name(CallRequest {
                skill,
                agent,
                input: input.to_owned(),
                ..CallRequest::default()
            })
        };
        let first = call(None, Some("run"), "a");
        assert_eq!(first, call(None, Some("run"), "a"));
        for other in [
            call(Some(Skill::Run), None, "a"),
            call(None, Some("poet"), "a"),
            call(None, Some("run"), "b"),
        ] {
            assert_ne!(first, other);
        }
        let run = |arg: &str| {
            let program = CallProgram {
                args: vec![arg.to_owned()],
                ..CallProgram::default()
            };
            name(CallRequest {
                program: Some(program),
                ..CallRequest::default()
            })
        };
        assert_ne!(run("a"), run("b"));
    }

    #[test]
    fn max_price_covers_one_token_per_byte_and_a_long_answer() {
        for bytes in [0, 1, 904, 905, 2 << 20] {
            let usage = Usage {
                prompt_tokens: bytes,
                completion_tokens: 4_096,
            };
            assert!(
                mesh30k_agents_core::token_price(usage.tokens(), Uftns(7_000))
                    <= max_price(Skill::Infer, Uftns(7_000), bytes.into()),
                "{bytes}"
            );
        }
        assert_eq!(max_price(Skill::Run, Uftns(7_000), 2 << 20), Uftns(7_000));
    }
}
