//! Ownership of node directories, for machines that share a home directory.
//!
//! Each directory names its machine in a claim file, which is created atomically. The first machine
//! gets a network's default directory, such as `lab`, and each further one gets `lab@HOST`. A
//! stopped node on a local disk may pass to another machine, because that is how a moved home or a
//! recreated container looks. On a network file system it never does: its machine may only be
//! rebooting, and file locks may not reach it.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::iter::once;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_platform::files::Access;
use mesh30k_platform::mounts::network_file_system;
use serde::{Deserialize, Serialize};

use crate::exit::UsageError;
use crate::files::{read_if_present, replace};
use crate::machine::Machine;
use crate::node_dir::NodeDir;

const FILE: &str = "machine.json";
/// Maximum number of directories of one network for machines with the same host name.
const NAMESAKES_MAX: usize = 1_000;

/// A machine's claim to a node's directory.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) machine: Machine,
    /// Whether that machine sees the directory on a network file system. The file server itself
    /// does not.
    is_shared: bool,
    /// The invitation with which the node joined.
    invitation: Option<PublicKey>,
}

impl Claim {
    fn new(folder: &NodeDir, invitation: Option<PublicKey>) -> Self {
        Self {
            machine: Machine::this().clone(),
            is_shared: is_shared(folder),
            invitation,
        }
    }

    /// Reads the claim to a directory, if it has one.
    pub(crate) fn of(folder: &NodeDir) -> Result<Option<Self>> {
        let path = folder.path().join(FILE);
        // If the path is not a directory, the later attempt to create it reports the error.
        if !folder.path().is_dir() {
            return Ok(None);
        }
        let claim = read_if_present(&path)?
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose();
        claim.with_context(|| {
            format!(
                "{} is damaged; delete it, and run `{}` on its machine",
                path.display(),
                folder.start_command()
            )
        })
    }

    /// Returns whether another machine may take over the node.
    pub(crate) fn is_transferable(&self, folder: &NodeDir) -> bool {
        !self.is_shared && !is_shared(folder) && folder.holder().is_none()
    }

    /// Returns whether this machine repeats the `join` of a machine that it has replaced.
    fn is_inherited(&self, folder: &NodeDir, invitation: Option<PublicKey>) -> bool {
        // A node without a configuration may be joining at this moment.
        folder.config_file().exists()
            && self.invitation == invitation
            && !self.machine.coexists_with(Machine::this())
            && self.is_transferable(folder)
    }
}

fn is_shared(folder: &NodeDir) -> bool {
    matches!(network_file_system(folder.path()), Ok(Some(_)))
}

/// Returns the network's name for a directory such as `lab` or `lab@HOST`.
fn network_of(dir: &Path) -> Option<&str> {
    dir.file_name()?.to_str()?.split('@').next()
}

/// Returns every machine's claimed directory for the same network as the directory `any`.
fn claimed(any: &NodeDir) -> Result<Vec<(NodeDir, Claim)>> {
    let Some(parent) = any.path().parent().filter(|parent| parent.is_dir()) else {
        return Ok(Vec::new());
    };

    let mut claims = Vec::new();
    for entry in fs::read_dir(parent).with_context(|| format!("listing {}", parent.display()))? {
        let path = entry?.path();
        // The directory of a removed member has an extension.
        if network_of(&path) == network_of(any.path()) && path.extension().is_none() {
            let folder = NodeDir::at(&path)?;
            claims.extend(Claim::of(&folder)?.map(|claim| (folder, claim)));
        }
    }

    claims.sort_by(|(left, _), (right, _)| left.path().cmp(right.path()));
    Ok(claims)
}

/// Returns this machine's directory for the network, or the network's default directory `usual` if
/// this machine has claimed none.
pub(crate) fn own_or(usual: NodeDir) -> Result<NodeDir> {
    Ok(claimed(&usual)?
        .into_iter()
        .find(|(_, claim)| claim.machine.is_this())
        .map_or(usual, |(own, _)| own))
}

/// Returns the directory in which this machine joins, and claims a new one if it has none. The
/// finding says why that is not `usual`.
pub(crate) fn choose(
    usual: &NodeDir,
    invitation: Option<PublicKey>,
) -> Result<(NodeDir, Option<Finding>)> {
    let all = claimed(usual)?;
    let own = all.iter().find(|(_, claim)| claim.machine.is_this());
    if let Some((folder, _)) = own.or_else(|| {
        all.iter()
            .find(|(it, claim)| claim.is_inherited(it, invitation))
    }) {
        return Ok((folder.clone(), None));
    }

    if create(usual, invitation)?.machine.is_this() {
        return Ok((usual.clone(), None));
    }

    // Another machine has the usual directory, so name this one after the host.
    let host = &Machine::this().name;
    for name in
        once(host.to_string()).chain((2..=NAMESAKES_MAX).map(|number| format!("{host}-{number}")))
    {
        let mut path = usual.path().as_os_str().to_owned();
        path.push(format!("@{name}"));
        let folder = NodeDir::at(path.as_ref())?;
        if create(&folder, invitation)?.machine.is_this() {
            let finding = explain_new(&folder, &all);
            return Ok((folder, Some(finding)));
        }
    }
    bail!(
        "{NAMESAKES_MAX} machines named {host} have joined from this home directory; choose a \
         directory with --dir"
    )
}

/// Warns if one of the `others` is stopped, because it may be this machine's from before a change
/// of hardware.
fn explain_new(folder: &NodeDir, others: &[(NodeDir, Claim)]) -> Finding {
    let cause = format!(
        "the home directory is shared, so this machine's new node is in {}",
        folder.path().display()
    );
    let stopped = others
        .iter()
        .filter(|(other, _)| other.config_file().exists() && other.holder().is_none());
    match stopped.max_by_key(|(_, claim)| claim.machine.name == Machine::this().name) {
        None => Severity::Ok.of(Kind::Node, cause),
        Some((other, claim)) => Severity::Warn.of(Kind::Node, cause).with_remedy(format!(
            "if this machine replaces {}, run `{}` instead",
            claim.machine.name,
            other.start_command()
        )),
    }
}

/// Claims a directory unless it is already claimed. Returns the new or the existing claim.
fn create(folder: &NodeDir, invitation: Option<PublicKey>) -> Result<Claim> {
    if let Some(claim) = Claim::of(folder)? {
        return Ok(claim);
    }

    let dir = folder.path();
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.with_context(|| format!("creating directory {} failed", dir.display()))?;

    let claim = Claim::new(folder, invitation);
    let path = dir.join(FILE);
    match mesh30k_platform::files::create(
        &path,
        &serde_json::to_vec_pretty(&claim)?,
        Access::Shared,
    ) {
        Ok(()) => Ok(claim),

        // Another machine that shares the home directory created its claim first.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Claim::of(folder)?
            .with_context(|| format!("another machine is creating {}; try again", path.display())),
        Err(error) => Err(error).with_context(|| format!("writing {}", path.display())),
    }
}

/// Fails if the directory belongs to another machine and cannot pass to this one.
pub(crate) fn check(folder: &NodeDir) -> Result<()> {
    let foreign = Claim::of(folder)?
        .filter(|claim| !claim.machine.is_this() && !claim.is_transferable(folder));
    let Some(claim) = foreign else { return Ok(()) };
    bail!(UsageError(format!(
        "the node in {} belongs to another machine ({}); to add this machine, run \
         `mesh30k join TOKEN`. To move that node here, stop it and delete {}",
        folder.path().display(),
        claim.machine.name,
        folder.path().join(FILE).display()
    )))
}

/// Returns whether a service should start the node in `folder`. Every machine that shares a home
/// directory starts all services in it. A service therefore takes over another machine's node only
/// if that is the network's only node in this home directory.
pub(crate) fn is_served_here(folder: &NodeDir) -> Result<bool> {
    let foreign = Claim::of(folder)?.filter(|claim| !claim.machine.is_this());
    let Some(claim) = foreign else {
        return Ok(folder.config_file().exists());
    };
    Ok(claim.is_transferable(folder) && claimed(folder)?.len() <= 1)
}

/// Claims a directory for this machine, or fails like [`check`]. Returns a warning if the node last
/// ran on another machine.
pub(crate) fn take(folder: &NodeDir, invitation: Option<PublicKey>) -> Result<Option<Finding>> {
    let before = create(folder, invitation)?;
    check(folder)?;

    // A machine's identifiers can change, so update the stored ones.
    let claim = Claim::new(folder, invitation.or(before.invitation));
    if claim != before {
        replace(
            &folder.path().join(FILE),
            &serde_json::to_string_pretty(&claim)?,
        )?;
    }

    let cause = format!(
        "this node last ran on another machine ({}), and now belongs to this one",
        before.machine.name
    );
    let moved = Severity::Warn
        .of(Kind::Node, cause)
        .with_remedy("never start another copy of it");
    Ok((!before.machine.is_this()).then_some(moved))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const INVITATION: Option<PublicKey> = Some(PublicKey([1; 32]));

    /// Returns a home directory with the stopped node of another machine.
    fn foreign_node(is_shared: bool) -> (tempfile::TempDir, NodeDir) {
        let home = tempfile::tempdir().unwrap();
        let folder = NodeDir::at(&home.path().join("lab")).unwrap();
        let machine = json!({ "name": "elsewhere", "id": "other" });
        let claim = json!({ "machine": machine, "is_shared": is_shared, "invitation": INVITATION });
        fs::create_dir(folder.path()).unwrap();
        fs::write(folder.path().join(FILE), claim.to_string()).unwrap();
        fs::write(folder.config_file(), "").unwrap();
        (home, folder)
    }

    #[test]
    fn recreated_container_keeps_its_node() {
        let (_home, usual) = foreign_node(false);
        assert_eq!(choose(&usual, INVITATION).unwrap().0.path(), usual.path());
        assert!(take(&usual, INVITATION).unwrap().is_some());
        assert!(take(&usual, None).unwrap().is_none());
    }

    #[test]
    fn service_follows_a_moved_home_but_takes_no_node_from_a_shared_one() {
        let (_home, usual) = foreign_node(false);
        assert!(is_served_here(&usual).unwrap());
        let (own, _) = choose(&usual, None).unwrap();
        fs::write(own.config_file(), "").unwrap();
        assert!(is_served_here(&own).unwrap() && !is_served_here(&usual).unwrap());
    }

    #[test]
    fn running_node_is_never_taken_over() {
        let (_home, usual) = foreign_node(false);
        let _lock = mesh30k_home::config::datadir::lock(usual.path()).unwrap();
        assert!(take(&usual, None).is_err());
        assert_ne!(choose(&usual, INVITATION).unwrap().0.path(), usual.path());
    }

    #[test]
    fn stopped_node_on_a_network_file_system_stays_with_its_machine() {
        let (_home, usual) = foreign_node(true);
        assert!(take(&usual, None).is_err());
        let (own, finding) = choose(&usual, INVITATION).unwrap();
        assert_eq!(finding.unwrap().severity, Severity::Warn);
        assert_ne!(own.path(), usual.path());
        assert_eq!(own_or(usual).unwrap().path(), own.path());
    }
}
