//! The state of the virtual system in which one program runs.

use std::collections::BTreeMap;
use std::fs::File;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::job::{Job, OUTPUT_DIR, TEMP_DIR};

use super::descriptors::{Descriptor, Descriptors};
use super::fault::{Fault, Halt, Result};
use super::fs::{FileSystem, ROOT};
use super::fuel::{self, Fuel};
use super::node::{Content, Ino, Node};
use crate::error::SandboxError;

/// The files, descriptors, clock and random numbers of one program.
pub(crate) struct Wasi {
    pub(super) args: Vec<String>,
    /// The environment, as `NAME=VALUE`.
    pub(super) env: Vec<String>,
    pub(super) fs: FileSystem,
    pub(super) descriptors: Descriptors,
    pub(super) fuel: Fuel,
    pub(super) random: blake3::OutputReader,
    pub(super) slept_ns: u64,
    /// The nodes of stdout, stderr and the output directory.
    pub(super) outputs: [Ino; 3],
    setup_fuel: u64,
}

impl Wasi {
    /// Creates the system for a job. `trees` has one tree per mount. `host_files` has stdin and the
    /// files of the trees.
    pub(crate) fn new(
        job: &Job,
        trees: &[Tree],
        host_files: BTreeMap<Hash, File>,
    ) -> std::result::Result<Self, SandboxError> {
        if trees.len() != job.mounts.len() {
            return Err(SandboxError::Host(format!(
                "the job has {} mounts but {} trees",
                job.mounts.len(),
                trees.len()
            )));
        }

        let mut wasi = Self {
            args: job.args.clone(),
            env: job
                .env
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
            fs: FileSystem::new(host_files, job.limits.output_bytes),
            descriptors: Descriptors::default(),
            fuel: Fuel {
                limit: job.limits.fuel,
                left: job.limits.fuel,
            },
            random: blake3::Hasher::new_derive_key("mesh30k job random v1")
                .update(&job.hash().0)
                .finalize_xof(),
            slept_ns: 0,
            outputs: [0; 3],
            setup_fuel: 0,
        };

        match wasi.populate(job, trees) {
            Ok(()) => Ok(wasi),
            Err(Fault::Halt(Halt::Failed(error))) => Err(error),
            Err(other) => Err(SandboxError::Host(format!(
                "cannot create the file system: {other:?}"
            ))),
        }
    }

    /// Returns the fuel that preparing the mounts costs.
    pub(crate) const fn setup_fuel(&self) -> u64 {
        self.setup_fuel
    }

    fn populate(&mut self, job: &Job, trees: &[Tree]) -> Result {
        for (mount, tree) in job.mounts.iter().zip(trees) {
            self.fs
                .mount(mount.path.split('/'), &TreeEntry::Directory)?;
            for (path, entry) in tree.entries() {
                self.fs
                    .mount(mount.path.split('/').chain(path.split('/')), &entry)?;
                self.setup_fuel +=
                    fuel::HOST_FILE + fuel::PATH_BYTE * (mount.path.len() + path.len()) as u64;
            }
        }
        self.setup_fuel += fuel::NODE * self.fs.node_count();

        let mut add_writable = |path: &str| {
            self.fs.add(
                path.trim_start_matches('/'),
                Node::new(Content::Directory(BTreeMap::new()), Some(ROOT), true),
            )
        };
        let output_dir = add_writable(OUTPUT_DIR)?;
        add_writable(TEMP_DIR)?;

        // The extra reference keeps a standard stream after the program has closed it.
        let mut add_stream = |content, is_writable| {
            self.fs.add(
                "",
                Node {
                    open_count: 1,
                    ..Node::new(content, None, is_writable)
                },
            )
        };
        let stdin = add_stream(Content::Blob(job.stdin), false)?;
        let stdout = add_stream(Content::Bytes(Vec::new()), true)?;
        let stderr = add_stream(Content::Bytes(Vec::new()), true)?;
        self.outputs = [stdout, stderr, output_dir];

        // The descriptors are 0 to 2 for the streams, and 3 for the root directory.
        self.open(Descriptor {
            ino: stdin,
            can_read: true,
            ..Descriptor::default()
        })?;
        for ino in [stdout, stderr] {
            self.open(Descriptor {
                ino,
                can_write: true,
                is_stream: true,
                ..Descriptor::default()
            })?;
        }
        self.open(Descriptor {
            ino: ROOT,
            is_preopen: true,
            ..Descriptor::default()
        })
        .map(drop)
    }

    /// Adds a descriptor and returns its number.
    pub(super) fn open(&mut self, descriptor: Descriptor) -> Result<u64> {
        let node = self.fs.node_mut(descriptor.ino)?;
        let fd = self.descriptors.insert(descriptor)?;
        node.open_count += 1;
        Ok(fd)
    }
}
