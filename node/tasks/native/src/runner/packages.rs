//! Lets a person add Python packages to an interactive job, as with `%pip install`.
//!
//! The job's environment is shared and read-only. So pip installs into a virtual environment in the
//! job's `$TMPDIR`, which sees the shared packages, and comes before them in the search path.

use std::path::Path;

use crate::protocol::Launch;

/// Creates that environment, and prints its directory of packages.
const SETUP: &str = include_str!("packages.py");
/// Takes the environment's prefix, [`SETUP`], whether the job has the network, and the command.
const WRAPPER: &str = r#"_own=$TMPDIR/.tmp-packages
if [ -x "$1/bin/python" ] && _site=$("$1/bin/python" -I -c "$2" "$_own" "$3" </dev/null 3>&-); then
    export PIP_PYTHON="$_own" PATH="$PATH:$_own/bin" PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}$_site"
fi
shift 3
exec "$@"
"#;

/// Wraps the command of a job whose environment is at `prefix`. The setup runs in confinement.
pub(super) fn allow_additions(prefix: &Path, launch: &mut Launch) {
    let prefix = prefix.display().to_string();
    let network = if launch.access.has_network {
        "online"
    } else {
        "offline"
    };
    let wrapper = ["/bin/sh", "-c", WRAPPER, "mesh30k", &prefix, SETUP, network];
    launch.args.splice(..0, wrapper.map(str::to_owned));
}
