//! The actions that run as tasks: `wasm.run`, `native.run`, `agent.ask` and tools.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _};

use mesh30k_agents_core::ToolCall;
use mesh30k_api::agents::AttachedRow;
use mesh30k_api::calls::AgentAddress;
use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::action::ToolName;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::redact::redact;
use mesh30k_plans_core::value::{Fields, JSON_BYTES_MAX, Value};
use mesh30k_sandbox::programs;
use mesh30k_tasks_core::spec::{
    AgentQuery, PartSpec, Prefer, Program, TaskOptions, TaskSpec, WasmProgram,
};
use mesh30k_types::blob::TreeEntry;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::{Limits, Mount};
use mesh30k_types::output::{Exit, Omission, OutputIndex};
use serde_json::json;

use super::{Arguments as _, Kind, Output, StorageBudget, digest, native};
use crate::services::Services;

/// The arguments that may differ between the parts of one task.
const PER_PART: [&str; 4] = ["args", "stdin", "mount", "input"];
/// An error message has at most this much of the end of stderr, in bytes.
const STDERR_BYTES_MAX: usize = 1_000;
/// This much of the end of stderr is redacted before it is cut, because half of a secret would not
/// be recognised.
const STDERR_READ_BYTES_MAX: u64 = 16 << 10;

/// Returns a key that is equal for calls that can be the parts of one task.
pub(crate) fn batch_key(call: &Call) -> Hash {
    // The parts of a task run in any order, but tool calls must keep theirs. So each tool call gets
    // its own key.
    let tool_call = call.action.tool.as_ref().map(|_| &call.id);
    let shared = call
        .arguments
        .iter()
        .filter(|(name, _)| !PER_PART.contains(&name.as_str()));
    digest(&json!([call.step, tool_call]), shared)
}

/// Returns the timeout of an `agent.ask`, in milliseconds.
pub(crate) fn agent_timeout_ms(call: &Call) -> Option<u64> {
    if Kind::of(&call.action) != Some(Kind::Agent) {
        return None;
    }
    let timeout_ms = call.arguments.number("timeout")?;
    Some(timeout_ms as u64)
}

/// Returns the task for calls with the same [`batch_key`], and the leases of its inputs. It has no
/// spending limit yet. Blocks.
pub(crate) fn spec(
    services: &Services,
    id: Hash,
    calls: &[Call],
    budget: &StorageBudget,
) -> Result<(TaskSpec, Vec<BlobLease>), Failure> {
    let Some(
        first @ Call {
            action, arguments, ..
        },
    ) = calls.first()
    else {
        return Err(Failure::invalid("a task needs a call"));
    };
    check_read_bytes(calls)?;

    let mut stored = Output::within(budget);
    let program = match (Kind::of(action), &action.tool) {
        (Some(Kind::Wasm), _) => Program::Wasm(wasm_program(services, arguments, &mut stored)?),
        (Some(Kind::Native), _) => {
            Program::Native(native::program(arguments, variables(services, arguments)?))
        }
        (_, Some(tool)) => {
            let address = format!("{}@{}", tool.agent, services.tasks.account());
            Program::Agent(agent_query(services, &address)?)
        }
        _ => plain_agent(services, arguments.word("agent").unwrap_or_default())?,
    };
    let parts = calls
        .iter()
        .map(|call| part(services, call, &mut stored))
        .collect::<Result<_, _>>()?;

    let label = format!("plan step {:.200}", first.step);
    let spec = TaskSpec {
        id,
        label,
        program,
        parts,
        options: options(services, first)?,
    };
    spec.check()
        .map_err(|error| Failure::invalid(error.to_string()))?;
    Ok((spec, stored.leases))
}

/// Returns a call's result from the output archive of its part. The task's bill has the cost.
/// Blocks.
pub(crate) fn output(
    services: &Services,
    call: &Call,
    archive: &BlobLease,
    budget: &StorageBudget,
) -> Result<Output, Failure> {
    let unreadable =
        |error: io::Error| Failure::internal(format!("cannot read the output: {error}"));
    let mut reader = BufReader::new(File::open(archive.path()).map_err(unreadable)?);
    let index = OutputIndex::read(&mut reader).map_err(unreadable)?;
    let mut output = Output::within(budget);

    // The index comes from an untrusted host, so its sizes may be wrong.
    let sizes = index
        .files
        .values()
        .chain([&index.stdout_bytes, &index.stderr_bytes]);
    if sizes.fold(0_u64, |sum, size| sum.saturating_add(*size)) > archive.blob().size {
        return Err(Failure::failed("the host returned a malformed output"));
    }

    if index.exit != Exit::Code(0) {
        let read_bytes = index.stderr_bytes.min(STDERR_READ_BYTES_MAX);
        let mut stderr = Vec::new();
        reader
            .seek_relative((index.stdout_bytes + index.stderr_bytes - read_bytes) as i64)
            .map_err(unreadable)?;
        reader
            .take(read_bytes)
            .read_to_end(&mut stderr)
            .map_err(unreadable)?;
        return Err(failure(call, &index.exit, &redacted_end(&stderr)));
    }

    output.value = if call.action.tool.is_none() && call.arguments.word("output") == Some("files") {
        check_complete(&index)?;
        reader
            .seek_relative((index.stdout_bytes + index.stderr_bytes) as i64)
            .map_err(unreadable)?;
        let files = index.files.into_iter().map(|(path, size)| {
            let content = output.file(services, &mut reader, size)?;
            let entry = TreeEntry::of_file(content, index.executables.contains(&path));
            Ok((path, entry))
        });
        let files = files.collect::<Result<_, Failure>>()?;
        Value::Directory(output.tree(services, files)?)
    } else {
        output.text_or_file(services, reader, index.stdout_bytes)?
    };
    Ok(output)
}

/// Fails if the archive omits files from `out/`, or if the program wrote all its files elsewhere.
/// It is an error because a step has no way to warn.
fn check_complete(index: &OutputIndex) -> Result<(), Failure> {
    for (omission, paths) in &index.omitted {
        let is_harmless = match omission {
            Omission::Deleted => true,
            Omission::OutsideOutDir => !index.files.is_empty(),
            _ => false,
        };
        if !is_harmless {
            return Err(Failure::invalid(format!(
                "the program's files are incomplete: {paths}: {omission}"
            )));
        }
    }
    Ok(())
}

/// Limits the total size of the files that become arguments or JSON, because those are held in
/// memory. Other files are passed by reference.
fn check_read_bytes(calls: &[Call]) -> Result<(), Failure> {
    let read = calls
        .iter()
        .flat_map(|call| call.arguments.iter().map(move |argument| (call, argument)))
        .map(|(call, (name, value))| match (name.as_str(), value) {
            _ if call.action.tool.is_some() => value.file_bytes(),
            ("program" | "stdin" | "input", _) => 0,
            // These are read once for the whole task.
            ("conda" | "requirements", _) => 0,
            ("mount", Value::Record(mounts)) => mounts
                .values()
                .filter(|it| !matches!(it, Value::File(_)))
                .map(Value::file_bytes)
                .fold(0, u64::saturating_add),
            _ => value.file_bytes(),
        });

    match read.fold(0, u64::saturating_add) {
        ..=JSON_BYTES_MAX => Ok(()),
        bytes => Err(Failure::invalid(format!(
            "the arguments have {bytes} bytes, but the limit is {JSON_BYTES_MAX}; pass files as \
             `stdin` or `mount`"
        ))),
    }
}

/// Returns the end of stderr without its secrets.
fn redacted_end(stderr: &[u8]) -> String {
    let text = redact(&String::from_utf8_lossy(stderr), &[]);
    let start = text.len().saturating_sub(STDERR_BYTES_MAX);
    let end = (start..text.len()).find_map(|at| text.get(at..));
    end.unwrap_or_default().trim().to_owned()
}

fn failure(call: &Call, exit: &Exit, stderr: &str) -> Failure {
    let what = match exit {
        _ if call.action.tool.is_some() => "the tool failed".to_owned(),
        Exit::Code(code) => return Failure::of_exit(*code, stderr.to_owned()),
        Exit::Trap(_) => format!("the program {exit:.200}"),
        Exit::Signal(_) | Exit::InvalidOutput(_) | Exit::NotSent(_) | Exit::Stopped => {
            format!("the program {exit}")
        }
        Exit::OutOfMemory { limit_bytes } => {
            format!(
                "the program ran out of memory at {} MiB; raise `memory`",
                limit_bytes >> 20
            )
        }
        Exit::TimeLimit => "the program reached its time limit; raise `time`".to_owned(),
        Exit::ProcessLimit { limit } => {
            format!("the program started more than {limit} processes and threads")
        }
        Exit::OutOfFuel => {
            "the program ran out of fuel; look for an endless loop, or split the input".to_owned()
        }
        Exit::OutputLimit => "the program reached its output limit; split the input".to_owned(),
    };

    Failure::exited(if stderr.is_empty() {
        what
    } else {
        format!("{what}: {stderr}")
    })
}

/// Returns the agents that the argument `agent` selects.
pub(crate) fn agent_query(services: &Services, address: &str) -> Result<AgentQuery, Failure> {
    let AgentAddress { name, owners } = address
        .parse()
        .map_err(|error| Failure::invalid(format!("argument `agent`: {error}")))?;
    let query = AgentQuery {
        name: Some(name),
        ..AgentQuery::default()
    };
    let context = services.tasks.context();
    Ok(context.with_owners(query, owners.as_ref())?)
}

/// Returns the agent of this node that a query for a name selects, if any.
pub(crate) fn own_agent(services: &Services, query: AgentQuery) -> Option<AttachedRow> {
    let is_listed = query
        .listed_hosts()
        .is_none_or(|hosts| hosts.contains(&services.mesh.me()));
    let mut rows = services.attached.callable_rows().into_iter();
    rows.find(|row| {
        is_listed && Some(row.name) == query.name && query.owner.is_none_or(|it| it == row.owner)
    })
}

/// Returns the program for `agent.ask`. It rejects this node's MCP servers, because the input text
/// could otherwise select a tool that is denied or was not approved.
fn plain_agent(services: &Services, address: &str) -> Result<Program, Failure> {
    let query = agent_query(services, address)?;
    if let Some(row) = own_agent(services, query).filter(|row| row.tools > 0) {
        return Err(Failure::forbidden(format!(
            "{} is an MCP server; call its tools as actions, see `mesh30k plan actions`",
            row.name
        )));
    }
    Ok(Program::Agent(query))
}

fn wasm_program(
    services: &Services,
    arguments: &Fields,
    stored: &mut Output,
) -> Result<WasmProgram, Failure> {
    let (name, module) = match arguments.word("program").and_then(programs::built_in) {
        Some((name, module)) => (name, stored.bytes(services, module)?),
        None => (
            "program",
            stored.blob(services, arguments.required("program")?)?,
        ),
    };

    let mut limits = Limits::default();
    limits.memory_bytes = arguments
        .number("memory")
        .map_or(limits.memory_bytes, |bytes| bytes as u64);
    let env = variables(services, arguments)?;
    Ok(WasmProgram {
        module,
        args: vec![name.to_owned()],
        env,
        mounts: Vec::new(),
        limits,
    })
}

fn variables(services: &Services, arguments: &Fields) -> Result<BTreeMap<String, String>, Failure> {
    let given = arguments
        .fields("env")
        .filter(|(_, value)| **value != Value::Null);
    given
        .map(|(name, value)| Ok((name.clone(), value.to_text(services)?.to_string())))
        .collect()
}

fn part(services: &Services, call: &Call, stored: &mut Output) -> Result<PartSpec, Failure> {
    let name = format!("{:.1000}", call.id);
    let arguments = &call.arguments;
    if let Some(tool) = &call.action.tool {
        let stdin = stored.bytes(services, &tool_input(services, call, tool)?)?;
        return Ok(PartSpec {
            name,
            stdin,
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        });
    }

    let stdin = arguments.get("stdin").or_else(|| arguments.get("input"));
    let stdin = stored.blob(services, stdin.unwrap_or(&Value::text("")))?;
    let args = arguments
        .items("args")
        .iter()
        .filter(|arg| **arg != Value::Null);
    let args = args
        .map(|arg| Ok(arg.to_text(services)?.to_string()))
        .collect::<Result<_, Failure>>()?;

    let mounts = arguments
        .fields("mount")
        .filter(|(_, content)| **content != Value::Null);
    let mounts = mounts
        .map(|(path, content)| mount(services, path, content, stored))
        .collect::<Result<_, _>>()?;

    Ok(PartSpec {
        name,
        stdin,
        args,
        mounts,
        values: Vec::new(),
    })
}

fn tool_input(services: &Services, call: &Call, tool: &ToolName) -> Result<Vec<u8>, Failure> {
    let given = call
        .action
        .parameters
        .iter()
        .filter_map(|it| Some((it, call.arguments.get(&it.name)?)));
    let arguments = given.map(|(it, value)| {
        Ok((
            it.tool_name.as_ref().unwrap_or(&it.name).clone(),
            value.to_json(services)?,
        ))
    });
    let arguments = arguments.collect::<Result<_, Failure>>()?;
    let version = Some(call.action.version.clone());
    Ok(json!(ToolCall {
        tool: tool.name.clone(),
        arguments,
        version
    })
    .to_string()
    .into_bytes())
}

/// Mounts a directory at `path`. Any other value becomes the only file of a directory that is
/// mounted at the parent.
fn mount(
    services: &Services,
    path: &str,
    content: &Value,
    stored: &mut Output,
) -> Result<Mount, Failure> {
    if let Value::Directory(tree) = content {
        return Ok(Mount {
            path: path.to_owned(),
            tree: *tree,
        });
    }
    let (parent, name) = path
        .rsplit_once('/')
        .ok_or_else(|| Failure::invalid(format!("the mount path {path:.100} is not absolute")))?;
    let files = BTreeMap::from([(
        name.to_owned(),
        TreeEntry::File(stored.blob(services, content)?),
    )]);
    Ok(Mount {
        path: if parent.is_empty() { "/" } else { parent }.to_owned(),
        tree: stored.tree(services, files)?,
    })
}

fn options(
    services: &Services,
    Call {
        action, arguments, ..
    }: &Call,
) -> Result<TaskOptions, Failure> {
    let me = services.mesh.me();
    let at_most_once = action.is_irreversible();
    if action.tool.is_some() {
        return Ok(TaskOptions {
            hosts: vec![me],
            at_most_once,
            ..TaskOptions::default()
        });
    }

    let hosts = match arguments.word("on") {
        Some("local") => vec![me],
        Some("remote") => services
            .ledger
            .reader()
            .roster()
            .nodes
            .keys()
            .copied()
            .filter(|node| *node != me)
            .collect(),
        _ => Vec::new(),
    };
    if hosts.is_empty() && arguments.word("on") == Some("remote") {
        return Err(Failure::not_found(
            "`on` is \"remote\", but the mesh has no other node",
        ));
    }

    let prefer = match arguments.word("prefer") {
        Some("cheap") => Prefer::Cheap,
        Some("green") => Prefer::Green,
        _ => Prefer::Fast,
    };
    let timeout_ms = arguments.number("timeout").map(|ms| ms as u64);
    let no_cache = arguments.get("cache") == Some(&Value::Bool(false));
    Ok(TaskOptions {
        hosts,
        prefer,
        timeout_ms,
        no_cache,
        at_most_once,
        ..TaskOptions::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_stderr_has_no_part_of_a_secret() {
        let token = format!("ghp_{}", "a1".repeat(18));
        for padding in STDERR_BYTES_MAX - 50..STDERR_BYTES_MAX {
            let end = redacted_end(format!("ééé {token} {}", "x".repeat(padding)).as_bytes());
            assert!(
                !end.contains("a1") && end.len() <= STDERR_BYTES_MAX && end.ends_with("xx"),
                "{end}"
            );
        }
    }
}
