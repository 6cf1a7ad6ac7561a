//! Detects whether the systemd unit of a release, `mesh30k.service`, runs a node now or will at the
//! next boot.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mesh30k_platform::process::cgroups;
use rustix::process::geteuid;

use super::manager::run;
use crate::node_dir::NodeDir;

const SYSTEM_COMMAND: &str = "sudo systemctl";
const USER_COMMAND: &str = "systemctl --user";

/// A packaged unit with which a second service would compete for a node's directory.
pub(super) struct PackagedUnit {
    /// The command that controls the unit.
    pub(super) systemctl: &'static str,
    is_running: bool,
}

impl PackagedUnit {
    /// Returns the unit that runs the node in `folder`, or else one that is enabled for it.
    pub(super) fn of(folder: &NodeDir) -> Option<Self> {
        // A system without cgroups has no systemd.
        let running = folder
            .holder()
            .and_then(|pid| systemctl_of(&cgroups(pid).ok()?));
        let systemctl = running.or_else(|| systemctl_of_enabled(folder.path()))?;
        Some(Self {
            systemctl,
            is_running: running.is_some(),
        })
    }

    /// Says what the unit does, as a phrase without a subject.
    pub(super) const fn state(&self) -> &'static str {
        if self.is_running {
            "runs this node"
        } else {
            "is enabled, and can start this node at the next boot"
        }
    }
}

/// Returns the command that controls the packaged unit, if one of `cgroups` belongs to it. The
/// input has the format of `/proc/PID/cgroup`.
fn systemctl_of(cgroups: &str) -> Option<&'static str> {
    let cgroup = cgroups
        .lines()
        .find(|line| line.split('/').any(|name| name == "mesh30k.service"))?;
    Some(if cgroup.contains("/user@") {
        USER_COMMAND
    } else {
        SYSTEM_COMMAND
    })
}

/// Returns the command that controls an enabled packaged unit that can start the node in `dir`.
///
/// Without `--dir`, the unit starts its user's most recently started node, which can be any of that
/// user's nodes.
fn systemctl_of_enabled(dir: &Path) -> Option<&'static str> {
    let owner = fs::metadata(dir).ok()?.uid();
    let managers = [
        ("--user", geteuid().as_raw(), USER_COMMAND),
        ("--system", 0, SYSTEM_COMMAND),
    ];

    managers
        .into_iter()
        .find_map(|(scope, manager_uid, systemctl)| {
            // Ignore errors, because many machines lack the user or the system manager. `install`
            // reports a missing manager if it needs that one.
            let shown = run(
                "systemctl",
                &[
                    scope,
                    "show",
                    "--property=UnitFileState,User,ExecStart",
                    "mesh30k",
                ],
            )
            .ok()?;

            let property = |name: &str| {
                shown
                    .lines()
                    .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            };

            let uid = match property("User") {
                None | Some("") => manager_uid,
                Some(user) => uid_of(user)?,
            };
            let is_enabled = property("UnitFileState")? == "enabled";
            (is_enabled && uid == owner && can_select(property("ExecStart")?, dir))
                .then_some(systemctl)
        })
}

/// Resolves a user's name or number.
fn uid_of(user: &str) -> Option<u32> {
    user.parse()
        .ok()
        .or_else(|| run("id", &["-u", "--", user]).ok()?.trim().parse().ok())
}

/// Returns whether a unit's `ExecStart` can start the node in `dir`, that is, unless its `--dir`
/// names another directory. `systemctl show` does not quote arguments, so every space is tried as
/// the end of the path.
fn can_select(exec_start: &str, dir: &Path) -> bool {
    let Some((_, rest)) = exec_start.split_once(" --dir") else {
        return true;
    };
    let rest = rest.trim_start_matches([' ', '=']);
    rest.match_indices(' ').any(|(end, _)| {
        Path::new(&rest[..end])
            .canonicalize()
            .is_ok_and(|named| named == dir)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_unit_is_recognised_by_its_cgroup() {
        let apps = "0::/user.slice/user-1000.slice/user@1000.service/app.slice";
        assert_eq!(
            systemctl_of("0::/mesh30k.service/mesh30k-node\n"),
            Some("sudo systemctl")
        );
        assert_eq!(
            systemctl_of(&format!("{apps}/mesh30k.service\n")),
            Some("systemctl --user")
        );
        assert_eq!(
            systemctl_of(&format!("{apps}/mesh30k-lab-faea03c0.service\n")),
            None
        );
    }
}
