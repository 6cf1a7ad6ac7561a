//! Confinement with bubblewrap: new namespaces of every kind, and a root directory that holds only what is exposed.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Seek as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use mesh30k_types::output::Exit;
use rustix::fs::{MemfdFlags, memfd_create};

use super::exposure::{Exposure, Rule};
use super::inputs::SharedFile;
use super::seccomp::Filter;
use super::user::UserSwitch;
use crate::part_dir::PartDir;
use crate::protocol::Launch;
use crate::view::{self, STANDARD_PATH, SYSTEM_DIRS};

pub(super) const WORK_DIR: &str = "/job";
pub(super) const TEMP_DIR: &str = "/tmp";
/// A job with its own user appears as `nobody`, whom `/etc/passwd` knows.
const NOBODY: &str = "65534";

/// The files through which we talk to one `bwrap` process. It closes them before it starts the program.
pub(super) struct Bubblewrap {
    /// Options in a file keep the job's variables out of `bwrap`'s command line and away from its dynamic linker.
    options: File,
    _filter: File,
    /// `bwrap` reads one byte from this once it has built the sandbox.
    gate: File,
    status: File,
}

#[derive(Default)]
struct Options(Vec<u8>);

impl Options {
    fn add(&mut self, name: &str, values: &[&dyn AsRef<OsStr>]) {
        for word in [OsStr::new(name)].into_iter().chain(values.iter().map(|value| value.as_ref())) {
            self.0.extend_from_slice(word.as_bytes());
            self.0.push(0);
        }
    }

    fn add_mounts(
        &mut self,
        launch: &Launch,
        exposure: &Exposure,
        shared_files: &[SharedFile<'_>],
        mut switch: Option<&mut UserSwitch>,
    ) {
        let mut source = |path: &Path| match &mut switch {
            Some(switch) if !SYSTEM_DIRS.map(Path::new).contains(&path) => switch.stage(path),
            _ => path.to_owned(),
        };
        let dir = PartDir(source(&launch.dir));
        self.add("--bind", &[&dir.temp(), &TEMP_DIR]);
        self.add("--symlink", &[&TEMP_DIR, &"/var/tmp"]);
        self.add("--dev", &[&"/dev"]);
        self.add("--bind", &[&dir.shared_memory(), &"/dev/shm"]);
        for device in &launch.access.devices {
            self.add("--dev-bind", &[&device.0, &device.0]);
        }
        let mut in_memory = vec![Path::new("/dev"), Path::new("/")];
        for (path, rule) in &exposure.0 {
            match rule {
                Rule::Read => self.add("--ro-bind", &[&source(path), path]),
                Rule::Write => self.add("--bind", &[&source(path), path]),
                Rule::Link(target) => self.add("--symlink", &[target, path]),
                Rule::Hide if path.is_dir() => {
                    self.add("--tmpfs", &[path]);
                    in_memory.push(path);
                }
                Rule::Hide => self.add("--ro-bind", &[&"/dev/null", path]),
            }
        }
        self.add("--proc", &[&"/proc"]);
        self.add("--bind", &[&dir.work(), &WORK_DIR]);
        for file in shared_files {
            self.add("--ro-bind", &[&source(file.source), &Path::new(WORK_DIR).join(file.name)]);
        }
        // A writable tmpfs would hold memory that we do not measure.
        for path in in_memory {
            self.add("--remount-ro", &[&path]);
        }
    }
}

impl Bubblewrap {
    pub(super) fn new(
        launch: &Launch,
        env: &BTreeMap<&str, OsString>,
        exposure: &Exposure,
        shared_files: &[SharedFile<'_>],
        switch: Option<&mut UserSwitch>,
    ) -> io::Result<Self> {
        let filter = inheritable(&Filter::inside_bubblewrap()?.to_bytes())?;
        let gate = inheritable(&[0])?;
        let status = inheritable(&[])?;
        let mut options = Options::default();
        // The helper's session has no terminal. With `--new-session`, the job would leave its low-priority autogroup.
        for flag in ["--unshare-all", "--unshare-user", "--die-with-parent"] {
            options.add(flag, &[]);
        }
        options.add("--cap-drop", &[&"ALL"]);
        if launch.access.has_network {
            options.add("--share-net", &[]);
        }
        if switch.is_some() {
            options.add("--uid", &[&NOBODY]);
            options.add("--gid", &[&NOBODY]);
        }
        for (name, file) in [("--seccomp", &filter), ("--block-fd", &gate), ("--json-status-fd", &status)] {
            options.add(name, &[&file.as_raw_fd().to_string()]);
        }
        options.add_mounts(launch, exposure, shared_files, switch);
        options.add("--chdir", &[&launch.work_dir.as_deref().unwrap_or(Path::new(WORK_DIR))]);
        for (name, value) in env {
            options.add("--setenv", &[name, value]);
        }
        Ok(Self { options: inheritable(&options.0)?, _filter: filter, gate, status })
    }

    pub(super) fn command(&self, args: &[String]) -> io::Result<Command> {
        let inherited = std::env::var("PATH");
        let search_paths = [STANDARD_PATH].into_iter().chain(inherited.as_deref());
        let program = search_paths.flat_map(|dirs| view::executables("bwrap", dirs)).find(|path| path.is_absolute());
        let program = program.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "bwrap is not installed"))?;
        let mut command = Command::new(program);
        command.env_clear().current_dir("/");
        command.arg("--args").arg(self.options.as_raw_fd().to_string()).arg("--").args(args);
        Ok(command)
    }

    /// Translates the exit code of `bwrap` into the program's exit. Returns `None` if it could not build the sandbox.
    pub(super) fn exit(mut self, code: u8) -> io::Result<Option<Exit>> {
        if self.gate.stream_position()? == 0 {
            return Ok(None);
        }
        self.status.rewind()?;
        let has_started = io::read_to_string(self.status)?.contains("\"exit-code\"");
        Ok(Some(match code {
            _ if !has_started => Exit::Code(126),
            // Like a shell, `bwrap` reports a signal as 128 plus its number.
            129..=159 => Exit::Signal(code - 128),
            _ => Exit::Code(code),
        }))
    }
}

fn inheritable(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create(c"bwrap", MemfdFlags::empty())?);
    file.write_all_at(content, 0)?;
    Ok(file)
}
