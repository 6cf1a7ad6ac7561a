//! Checks the paths that a plan uses, and copies its inputs into the blob store. Everything here
//! blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::Diagnostic;
use mesh30k_plans_core::expression::Expression;
use mesh30k_plans_core::program::{Body, Program, Step};
use mesh30k_plans_core::value::Value;
use mesh30k_platform::files::confined::ConfinedDir;
use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX, Tree, TreeEntry};
use mesh30k_types::failure::Failure;

use crate::folder::{self, Entry, Folder};
use crate::services::Services;

const WASM_MAGIC: [u8; 4] = *b"\0asm";
/// Maximum number of mistakes that one check reports.
const ERRORS_MAX: usize = 20;

/// Where a plan's inputs are.
#[derive(Clone, Copy)]
pub(super) enum Place<'a> {
    Folder(&'a Folder),
    /// The files of a request, whose folder does not exist yet.
    Files(&'a BTreeMap<String, String>),
}

/// The content of a plan's inputs at one time.
pub(super) struct Snapshot {
    pub(super) inputs: BTreeMap<String, Value>,
    pub(super) leases: Vec<BlobLease>,
    bytes: u64,
}

/// Returns the mistakes that show without reading whole files: missing inputs, programs that are
/// not WebAssembly, and paths that cannot be written.
pub(super) fn inspect(program: &Program, source: &str, place: Place<'_>) -> Vec<Diagnostic> {
    let programs = programs(program);
    let reads = reads(program).filter_map(|(step, path)| {
        let message = match place.is_wasm(path) {
            Err(failure) => failure.to_string(),
            Ok(None) if step.constant("default").is_none() => {
                format!("{path:?} does not exist in the plan's folder")
            }
            Ok(Some(false)) if programs.contains(path) => {
                format!(
                    "{path:?} is not a WebAssembly module; compile the program for wasm32-wasip1"
                )
            }
            Ok(_) => return None,
        };
        Some(diagnostic(source, step, path, message))
    });

    let writes = calls(program, "file.write").filter_map(|step| {
        let (Place::Folder(folder), path) = (place, written_path(step)?) else {
            return None;
        };
        let checked = if step.constant("path").is_some() {
            folder.entry(path).map(drop)
        } else {
            Ok(())
        };
        Some(diagnostic(
            source,
            step,
            path,
            checked
                .and_then(|()| folder.check_writable(path))
                .err()?
                .to_string(),
        ))
    });

    reads.chain(writes).take(ERRORS_MAX).collect()
}

impl Snapshot {
    /// Stores every file and directory that the plan reads.
    pub(super) fn take(
        services: &Services,
        folder: &Folder,
        program: &Program,
    ) -> Result<Self, Failure> {
        let mut snapshot = Self {
            inputs: BTreeMap::new(),
            leases: Vec::new(),
            bytes: 0,
        };

        for path in reads(program)
            .map(|(_, path)| path)
            .collect::<BTreeSet<_>>()
        {
            let value = match folder.entry(path)? {
                None => Ok(Value::Null),
                Some(Entry::File(file)) => snapshot.file(services, file).map(Value::File),
                Some(Entry::Directory(open)) => snapshot
                    .directory(services, &open, path)
                    .map(Value::Directory),
            };
            let value = value.map_err(|failure| {
                failure.context(format_args!("cannot store the input {path:?}"))
            })?;
            snapshot.inputs.insert(path.to_owned(), value);
        }
        Ok(snapshot)
    }

    fn directory(
        &mut self,
        services: &Services,
        open: &ConfinedDir,
        path: &str,
    ) -> Result<BlobRef, Failure> {
        let mut entries = BTreeMap::new();
        folder::walk(open, path, &mut |name, file| {
            let is_executable = file.metadata()?.mode() & 0o100 != 0;
            entries.insert(
                name.to_owned(),
                TreeEntry::of_file(self.file(services, file)?, is_executable),
            );
            Ok(())
        })?;

        let listing = Tree::new(entries)
            .map_err(|error| Failure::invalid(error.to_string()))?
            .to_bytes();
        if listing.len() > TREE_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "its listing has {} bytes, but the limit is {TREE_BYTES_MAX}",
                listing.len()
            )));
        }
        Ok(self.retain(services.blobs.put(services.mesh.me(), &listing)?))
    }

    fn file(&mut self, services: &Services, file: File) -> Result<BlobRef, Failure> {
        let size = file.metadata()?.len();
        self.bytes = self.bytes.saturating_add(size);
        let bytes = self.bytes;
        let (_, quota) = services.blobs.usage();
        if bytes > quota {
            return Err(Failure::invalid(format!(
                "the inputs have {bytes} bytes, but the quota is {quota}; raise `blobs.quota_mib`"
            )));
        }
        Ok(self.retain(store(services, &file, size)?))
    }

    fn retain(&mut self, lease: BlobLease) -> BlobRef {
        let blob = lease.blob();
        self.leases.push(lease);
        blob
    }
}

/// Stores the first `size` bytes of a file. It is hashed first, so that an unchanged file is not
/// copied again.
fn store(services: &Services, mut file: &File, size: u64) -> io::Result<BlobLease> {
    let blobs = &services.blobs;
    let me = services.mesh.me();
    let hash = Hash(
        *blake3::Hasher::new()
            .update_reader(file.take(size))?
            .finalize()
            .as_bytes(),
    );
    if let Some(lease) = blobs.get(me, &BlobRef { hash, size }) {
        return Ok(lease);
    }
    let (temporary, mut copy) = services.temp_file(size)?;
    file.rewind()?;
    io::copy(&mut file.take(size), &mut copy)?;
    blobs.import(me, temporary.path()).map_err(io::Error::other)
}

impl Place<'_> {
    /// Returns whether `path` is a WebAssembly module, or `None` if it does not exist.
    fn is_wasm(self, path: &str) -> Result<Option<bool>, Failure> {
        Ok(match self {
            Self::Folder(folder) => folder.entry(path)?.map(|entry| {
                let mut start = [0; 4];
                matches!(entry, Entry::File(file) if file.read_exact_at(&mut start, 0).is_ok())
                    && start == WASM_MAGIC
            }),
            Self::Files(files) => {
                let is_below = |name: &String| {
                    name.strip_prefix(path)
                        .is_some_and(|rest| rest.starts_with('/'))
                };
                match files.get(path) {
                    Some(text) => Some(text.as_bytes().starts_with(&WASM_MAGIC)),
                    None if files.keys().any(is_below) => Some(false),
                    None => None,
                }
            }
        })
    }
}

fn calls<'a>(program: &'a Program, action: &'a str) -> impl Iterator<Item = &'a Step> {
    program
        .all_steps()
        .into_iter()
        .filter(move |step| step.action().is_some_and(|it| it.name == action))
}

fn argument<'a>(step: &'a Step, name: &str) -> Option<&'a Expression> {
    if let Body::Call { arguments, .. } = &step.body {
        arguments.get(name)
    } else {
        None
    }
}

fn text(expression: &Expression) -> Option<&str> {
    if let Expression::Constant(Value::Text(text)) = expression {
        Some(text)
    } else {
        None
    }
}

fn reads(program: &Program) -> impl Iterator<Item = (&Step, &str)> {
    calls(program, "file.read").filter_map(|step| Some((step, text(argument(step, "path")?)?)))
}

/// Returns the paths of the programs that the plan runs.
fn programs(program: &Program) -> BTreeSet<&str> {
    let name = |step| {
        if let Some(Expression::Name(name)) = argument(step, "program") {
            Some(name)
        } else {
            None
        }
    };
    let names: BTreeSet<&String> = calls(program, "wasm.run").filter_map(name).collect();
    reads(program)
        .filter(|(step, _)| names.contains(&step.name))
        .map(|(_, path)| path)
        .collect()
}

/// Returns the path of a `file.write`, or the constant start of a computed path.
fn written_path(step: &Step) -> Option<&str> {
    match argument(step, "path")? {
        Expression::Template(parts) => text(parts.first()?),
        other => text(other),
    }
}

/// Points at `path` in a step, or else at the step's line.
fn diagnostic(source: &str, step: &Step, path: &str, message: String) -> Diagnostic {
    let line_start = source
        .split_inclusive('\n')
        .take(step.line.saturating_sub(1) as usize)
        .map(str::len)
        .sum();

    let rest = source.get(line_start..).unwrap_or_default();
    let (offset, length) = match rest.find(&format!("\"{path}")) {
        Some(offset) => (offset + 1, path.len()),
        None => (0, rest.lines().next().map_or(0, str::len)),
    };
    let start = line_start + offset;
    let end = line_start + offset + length;

    let before = source.get(..start).unwrap_or_default();
    let line = before.split('\n').count();
    let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
    Diagnostic {
        message,
        help: None,
        line: line as u32,
        column: column as u32,
        start,
        end,
    }
}
