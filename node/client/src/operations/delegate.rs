//! Delegation: assigns a task to the best matching agent.

use mesh30k_api::mesh::FoundRow;
use mesh30k_api::tasks::{Program, TaskSpec};

use super::OperationError;
use super::find::{FOUND_MAX, FindRequest, find};
use crate::ApiClient;

/// Finds the best agent that matches `wanted` and can run `task`, and restricts `task` to that agent's node.
///
/// # Errors
/// Returns [`OperationError::NoMatchingAgent`] if no agent matches, and another error if the request fails.
pub fn delegate(client: &ApiClient, wanted: &FindRequest, task: &mut TaskSpec) -> Result<FoundRow, OperationError> {
    let (capability, name) = match &task.program {
        Program::Wasm(_) | Program::Native(_) => ("compute".to_owned(), None),
        Program::Agent(query) => match &query.skill {
            Some(skill) => (skill.to_string(), query.name),
            None => ("attached".to_owned(), query.name),
        },
    };
    let options = &mut task.options;
    let n = if name.is_none() && options.hosts.is_empty() && options.excluded_host.is_none() { 1 } else { FOUND_MAX };
    let mut wanted = FindRequest { n: Some(n), ..wanted.clone() };
    wanted.name = name.map(|name| name.to_string()).or(wanted.name);
    wanted.capabilities.push(capability);
    let fits = |row: &FoundRow| (name.is_none() || row.name == name) && options.allows(row.host);
    let best = find(client, &wanted)?.into_iter().find(fits).ok_or(OperationError::NoMatchingAgent)?;
    options.hosts = vec![best.host];
    if let Program::Agent(query) = &mut task.program {
        query.name = best.name;
    }
    Ok(best)
}
