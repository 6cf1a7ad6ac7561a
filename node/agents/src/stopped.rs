//! Access to the attached agents of a node that is not running. The caller must hold the lock of
//! the data directory.

use std::path::Path;

use mesh30k_agents_core::AllowList;
use mesh30k_api::agents::{Declaration, SAVED_AGENTS_DIR, definition_file};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::agent_name::AgentName;

use super::attachment::AttachedRegistration;
use super::saved::names_in;
use super::service::FILE;

/// Returns the agents that have a definition in the data directory.
pub fn saved_agents(data_dir: &Path) -> Result<Vec<AgentName>, FileError> {
    let folder = data_dir.join(SAVED_AGENTS_DIR);
    names_in(&folder).map_err(|error| FileError::unreadable(&folder, error))
}

/// Returns the agents in `folder` whose token is held by a program outside the node. A saved agent
/// is not among them, because the node starts its program, which then gets a new token. `folder` is
/// directly in the data directory.
pub fn unsaved_agents(folder: &Path) -> Result<Vec<AgentName>, FileError> {
    let registrations: Vec<AttachedRegistration> = private_file::load(&folder.join(FILE))?;
    let is_saved = |name: AgentName| {
        folder
            .parent()
            .is_some_and(|data_dir| definition_file(data_dir, name).is_file())
    };
    Ok(registrations
        .iter()
        .map(|registration| registration.declared.name)
        .filter(|name| !is_saved(*name))
        .collect())
}

/// Detaches agents, so that their tokens are invalid. They keep their state.
pub fn detach_stored_agents(folder: &Path, names: &[AgentName]) -> Result<(), FileError> {
    let path = folder.join(FILE);
    let mut registrations: Vec<AttachedRegistration> = private_file::load(&path)?;
    registrations.retain(|registration| !names.contains(&registration.declared.name));
    private_file::save(&path, &registrations)
}

/// Lets only the owner call the selected agents. The node queues calls by the stored allowlist
/// until an agent attaches again.
pub fn restrict_stored_agents(
    folder: &Path,
    is_selected: impl Fn(&Declaration) -> bool,
) -> Result<(), FileError> {
    let path = folder.join(FILE);
    let mut registrations: Vec<AttachedRegistration> = private_file::load(&path)?;
    for registration in &mut registrations {
        if is_selected(&registration.declared) {
            registration.declared.allow = AllowList::only_owner();
        }
    }
    private_file::save(&path, &registrations)
}
