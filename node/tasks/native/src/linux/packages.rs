//! The requester's packages that are in no environment. R finds the libraries that were sent. Python
//! gets a `sitecustomize` module, which fails the part if it imports a package that was not.

use std::borrow::Cow;
use std::fs;
use std::io::{self, Write as _};

use super::files::workspace::Workspace;
use super::spawn::home_and_scratch;
use crate::environment::{R_LIBRARIES_VARIABLE, UNSENT_VARIABLE};
use crate::protocol::Launch;

const GUARD: &str = include_str!("packages.py");
/// The guard's directory in the job's `$TMPDIR`, and the file that it creates there when it refuses.
const GUARD_DIR: &str = ".tmp-python";
const REFUSED: &str = ".tmp-python-refused";

/// Writes the guard if the part needs it, and returns `launch` with the search paths of Python and R.
/// No process of the job may be running.
pub(super) fn prepare<'a>(
    launch: &'a Launch,
    workspace: &Workspace,
) -> io::Result<Cow<'a, Launch>> {
    let mut prepared = Cow::Borrowed(launch);
    if launch.env.contains_key(UNSENT_VARIABLE) {
        let dir = workspace.dir.scratch().join(GUARD_DIR);
        fs::create_dir(&dir)?;
        fs::File::create_new(dir.join("sitecustomize.py"))?.write_all(GUARD.as_bytes())?;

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
    Ok(prepared)
}

/// Returns whether the guard has refused an import. A shell or the program may have ignored that.
pub(super) fn has_refused(launch: &Launch, workspace: &Workspace) -> bool {
    let marker = || workspace.dir.scratch().join(REFUSED).symlink_metadata();
    launch.env.contains_key(UNSENT_VARIABLE) && marker().is_ok()
}
