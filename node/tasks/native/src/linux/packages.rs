//! The requester's packages that are in no environment. R finds the libraries that were sent. Python
//! gets a `sitecustomize` module, which fails the part if it imports a package that was not.

use std::borrow::Cow;

use super::files::workspace::Workspace;
use super::spawn::home_and_scratch;
use crate::environment::{R_LIBRARIES_VARIABLE, UNSENT_VARIABLE};
use crate::protocol::Launch;

pub(super) const GUARD: &str = include_str!("packages.py");
/// The guard's directory in the job's `$TMPDIR`, and the file that it creates there when it refuses.
pub(super) const GUARD_DIR: &str = ".tmp-python";
const REFUSED: &str = ".tmp-python-refused";

pub(super) fn needs_guard(launch: &Launch) -> bool {
    launch.env.contains_key(UNSENT_VARIABLE)
}

/// Returns `launch` with the search paths of Python and R.
pub(super) fn prepare<'a>(launch: &'a Launch, workspace: &Workspace) -> Cow<'a, Launch> {
    let mut prepared = Cow::Borrowed(launch);
    if needs_guard(launch) {
        let [_, scratch] = home_and_scratch(launch, workspace);
        let seen_as = scratch.join(GUARD_DIR);
        let paths = match launch.env.get("PYTHONPATH") {
            Some(own) if !own.is_empty() => format!("{}:{own}", seen_as.display()),
            _ => seen_as.display().to_string(),
        };
        prepared.to_mut().env.insert("PYTHONPATH".to_owned(), paths);
    }

    if let Some(libraries) = launch.env.get(R_LIBRARIES_VARIABLE) {
        let top = workspace.seen_as.display();
        let paths: Vec<_> = libraries
            .split(':')
            .map(|it| format!("{top}/{it}"))
            .collect();
        let env = &mut prepared.to_mut().env;
        env.insert("R_LIBS_USER".to_owned(), paths.join(":"));
    }
    prepared
}

/// Returns whether the guard has refused an import. A shell or the program may have ignored that.
pub(super) fn has_refused(launch: &Launch, workspace: &Workspace) -> bool {
    let marker = || workspace.dir.scratch().join(REFUSED).symlink_metadata();
    needs_guard(launch) && marker().is_ok()
}
