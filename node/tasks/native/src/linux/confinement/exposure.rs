//! Decides which of the host's paths a job sees. Both kinds of confinement enforce the same
//! decision.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::time::ClockId;

use crate::enforcement::Confinement;
use crate::linux::sys;
use crate::protocol::{Access, Launch};
use crate::view::{SYSTEM_DIRS, is_visible};

/// Where administrators keep secrets among the system's files, and how many levels deep we look for
/// them.
const SCANNED_DIRS: [(&str, u32); 4] = [
    ("/etc", 8),
    ("/usr/local/etc", 8),
    ("/usr/local", 2),
    ("/opt", 3),
];
pub(crate) const SCAN_LIFETIME: Duration = Duration::from_secs(30);
/// GPU runtimes find their devices here.
const GPU_DIRS: [&str; 5] = [
    "/sys/bus",
    "/sys/class",
    "/sys/dev",
    "/sys/devices",
    "/sys/module",
];

/// The treatment of a path and its descendants.
#[derive(PartialEq, Eq)]
pub(crate) enum Rule {
    Read,
    Write,
    Hide,
    /// The path is another name for this one.
    Link(PathBuf),
}

/// The rules of one job, with parents first. Each differs from the rule that it would inherit.
pub(crate) struct Exposure(pub(super) BTreeMap<PathBuf, Rule>);

impl Exposure {
    pub(crate) fn of(
        access: &Access,
        confinement: Confinement,
        own_user: Option<u32>,
        secrets: &mut Secrets,
    ) -> io::Result<Self> {
        let has_own_user = own_user.is_some();
        let mut rules = BTreeMap::new();

        secrets.refresh(sys::time(ClockId::Monotonic));
        let restricted = secrets.restricted.iter().filter(|_| !has_own_user);
        for path in secrets
            .special
            .iter()
            .chain(restricted)
            .filter(|path| path.exists())
        {
            if !access
                .readable
                .iter()
                .chain(&access.writable)
                .any(|granted| path.starts_with(&**granted))
            {
                rules.insert(path.clone(), Rule::Hide);
            }
        }

        let gpu_dirs = GPU_DIRS.into_iter().filter(|_| !access.devices.is_empty());
        // This is often a link into /run.
        let resolver = access.has_network.then_some("/etc/resolv.conf");
        let system = SYSTEM_DIRS
            .into_iter()
            .chain(gpu_dirs)
            .chain(resolver)
            .map(Path::new);
        for path in system
            .chain(access.readable.iter().map(|path| &**path))
            .filter(|path| path.exists())
        {
            grant(&mut rules, path, Rule::Read)?;
        }

        for dir in access.private.iter().filter(|dir| dir.is_dir()) {
            // bubblewrap cannot mount below a directory that the job's user cannot enter, so it
            // hides that one.
            let is_closed = |parent: &&Path| {
                is_visible(confinement, access, parent)
                    && parent
                        .metadata()
                        .is_ok_and(|metadata| metadata.mode() & libc::S_IXOTH == 0)
            };
            let closed_parent = dir
                .ancestors()
                .filter(|_| has_own_user)
                .filter(is_closed)
                .last();
            rules.insert(closed_parent.unwrap_or(dir).canonicalize()?, Rule::Hide);
        }

        for path in &access.writable {
            grant(&mut rules, path, Rule::Write)?;
        }
        Ok(Self::simplified(rules))
    }

    /// Adds a link from each data set's host path to its mount point, unless the job sees that path
    /// anyway.
    pub(crate) fn with_data_set_links(mut self, launch: &Launch) -> Self {
        if launch.confinement == Confinement::Bubblewrap {
            for link in launch.data_sets() {
                let rule = Rule::Link(link.mount_point());
                self.0.entry(link.target.to_path_buf()).or_insert(rule);
            }
        }
        Self::simplified(self.0)
    }

    fn simplified(rules: BTreeMap<PathBuf, Rule>) -> Self {
        let mut needed = BTreeMap::new();
        for (path, rule) in rules {
            let is_needed = match path.ancestors().find_map(|parent| needed.get(parent)) {
                None | Some(Rule::Hide) => rule != Rule::Hide,
                Some(Rule::Read) => matches!(rule, Rule::Hide | Rule::Write),
                Some(Rule::Write) => rule == Rule::Hide,
                Some(Rule::Link(_)) => false,
            };
            if is_needed {
                needed.insert(path, rule);
            }
        }
        Self(needed)
    }

    pub(crate) fn paths(&self, wanted: Rule) -> impl Iterator<Item = &Path> {
        self.0
            .iter()
            .filter(move |(_, rule)| **rule == wanted)
            .map(|(path, _)| path.as_path())
    }
}

fn grant(rules: &mut BTreeMap<PathBuf, Rule>, path: &Path, rule: Rule) -> io::Result<()> {
    let real = path.canonicalize()?;
    if real != path {
        rules.insert(path.to_owned(), Rule::Link(real.clone()));
    }
    rules.insert(real, rule);
    Ok(())
}

/// The entries of the system's directories that jobs must not use.
#[derive(Default)]
pub(crate) struct Secrets {
    /// What the node's user can read, but not every user.
    restricted: Vec<PathBuf>,
    /// Sockets and FIFOs, which work even on a read-only mount.
    special: Vec<PathBuf>,
    expires_at: Duration,
}

impl Secrets {
    fn refresh(&mut self, now: Duration) {
        if now < self.expires_at {
            return;
        }
        *self = Self {
            expires_at: now + SCAN_LIFETIME,
            ..Self::default()
        };
        for (dir, levels) in SCANNED_DIRS {
            if let Ok(dir) = fs::canonicalize(dir) {
                self.scan(&dir, levels);
            }
        }
    }

    /// Skips what it cannot read, because a job cannot read that either.
    fn scan(&mut self, dir: &Path, levels: u32) {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink()))
        {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            let path = entry.path();

            let access = if metadata.is_dir() {
                rustix::fs::Access::EXEC_OK
            } else {
                rustix::fs::Access::READ_OK
            };
            // The flags of `access` equal the permission bits for other users.
            let is_public = metadata.mode() & access.bits() != 0;

            if !metadata.is_dir() && !metadata.is_file() {
                self.special.push(path);
            } else if !is_public && rustix::fs::access(&path, access).is_ok() {
                self.restricted.push(path);
            } else if metadata.is_dir() && levels > 1 {
                self.scan(&path, levels - 1);
            }
        }
    }
}
