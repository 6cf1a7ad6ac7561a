//! Confinement with bubblewrap: new namespaces of every kind, and a root directory that holds only
//! what is exposed.
//!
//! `bwrap` only builds the namespaces, because some distributions allow no other program to create
//! a user namespace. The helper then forks the sandbox's init process into them, and `bwrap` exits.
//! So the node's binary and its libraries never have to be visible inside.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use mesh30k_types::connectivity::{rank_address, rank_name};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{getgid, getuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, move_into_link_name_space, set_capabilities,
};

use super::exposure::{Exposure, Rule};
use super::{image, interface};
use crate::linux::limits::pids::PidCounter;
use crate::linux::user::UserSwitch;
use crate::linux::{processes, sys};
use crate::part_dir::PartDir;
use crate::protocol::{ImageUse, Launch};
use crate::view::{self, STANDARD_PATH, SYSTEM_DIRS};

/// Every job finds its working directory here, even if it starts at another path.
pub(crate) const WORK_DIR: &str = "/job";
pub(crate) const HOME_DIR: &str = "/mesh30k-home";
/// The job's `$TMPDIR`. It is not `/tmp`, because people write results there too.
pub(crate) const SCRATCH_DIR: &str = "/mesh30k-scratch";
pub(crate) const TEMP_DIR: &str = "/tmp";
/// Both paths are mounts of the same directory. Neither is a link, so a working directory below
/// them keeps its path.
pub(crate) const TEMP_DIRS: [&str; 2] = [TEMP_DIR, "/var/tmp"];
/// A job with its own user appears as `nobody`, whom `/etc/passwd` knows.
const NOBODY: &str = "65534";
const DEVICES: [&str; 6] = [
    "/dev/null",
    "/dev/zero",
    "/dev/full",
    "/dev/random",
    "/dev/urandom",
    "/dev/tty",
];
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
    ("/dev/ptmx", "pts/ptmx"),
];
/// A command that prints a line once the namespaces are complete, and keeps them alive until its
/// stdin closes.
const PLACEHOLDER: [&str; 3] = ["/bin/sh", "-c", "echo; read -r line"];
const PROC_FLAGS: libc::c_ulong = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;

/// A `bwrap` process whose namespaces wait for the init process. Dropping it ends that process.
pub(crate) struct Bubblewrap(Child);

#[derive(Default)]
struct Options {
    words: Vec<u8>,
    /// The files that the options name by their descriptors.
    files: Vec<File>,
}

impl Options {
    fn add(&mut self, name: &str, values: &[&dyn AsRef<OsStr>]) {
        for word in [OsStr::new(name)]
            .into_iter()
            .chain(values.iter().map(|value| value.as_ref()))
        {
            self.words.extend_from_slice(word.as_bytes());
            self.words.push(0);
        }
    }

    /// Gives the job its host name, the names of the other ranks, and a user whom `sshd` accepts.
    fn add_names(&mut self, launch: &Launch, has_own_user: bool) -> io::Result<()> {
        if let Some(ranks) = launch.connectivity.ranks {
            self.add("--hostname", &[&rank_name(launch.rank)]);
            let lines = (0..ranks.count)
                .map(|rank| format!("{} {}\n", rank_address(rank), rank_name(rank)));
            self.prepend("/etc/hosts", &lines.collect::<String>())?;
        }

        let ids = if has_own_user {
            format!("{NOBODY}:{NOBODY}")
        } else {
            format!("{}:{}", getuid().as_raw(), getgid().as_raw())
        };
        let shell = if launch.image.is_none() && Path::new("/bin/bash").exists() {
            "/bin/bash"
        } else {
            "/bin/sh"
        };
        self.prepend(
            "/etc/passwd",
            &format!("mesh30k:*:{ids}::{HOME_DIR}:{shell}\n"),
        )
    }

    /// Mounts a copy of the host's file at `path`, with `lines` prepended.
    fn prepend(&mut self, path: &str, lines: &str) -> io::Result<()> {
        let file = inheritable_file(&[lines.as_bytes(), &fs::read(path)?].concat())?;
        self.add("--ro-bind-data", &[&file.as_raw_fd().to_string(), &path]);
        self.files.push(file);
        Ok(())
    }

    fn add_mounts(
        &mut self,
        launch: &Launch,
        exposure: &Exposure,
        work_dir: &Path,
        mut switch: Option<&mut UserSwitch>,
    ) {
        let mut source = |path: &Path| match &mut switch {
            Some(switch) if !SYSTEM_DIRS.map(Path::new).contains(&path) => switch.stage(path),
            _ => path.to_owned(),
        };

        let dir = PartDir(source(&launch.dir));
        self.add("--bind", &[&dir.home(), &HOME_DIR]);
        self.add("--bind", &[&dir.scratch(), &SCRATCH_DIR]);
        for temp_dir in TEMP_DIRS {
            self.add("--bind", &[&dir.temp(), &temp_dir]);
        }

        // To create `/dev` itself, `bwrap` would nest two user namespaces, and init could not mount
        // in the job's own.
        self.add("--tmpfs", &[&"/dev"]);
        for device in DEVICES {
            self.add("--dev-bind-try", &[&device, &device]);
        }
        for (link, target) in DEVICE_LINKS {
            self.add("--symlink", &[&target, &link]);
        }
        self.add("--dir", &[&"/dev/pts"]);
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

        for link in launch.data_sets() {
            self.add("--ro-bind", &[&source(&link.target), &link.mount_point()]);
        }

        match &launch.image {
            Some(ImageUse::Run { root, .. }) => {
                self.add("--ro-bind", &[&source(root), &image::SOURCE_DIR]);
                self.add("--dir", &[&image::NEW_ROOT_DIR]);
            }
            Some(ImageUse::Unpack { root, .. }) => {
                self.add("--bind", &[&source(root), &image::SOURCE_DIR])
            }
            None => {}
        }

        self.add("--proc", &[&"/proc"]);
        self.add("--bind", &[&dir.work(), &WORK_DIR]);
        self.add("--dir", &[&work_dir]);

        // A writable tmpfs would hold memory that we do not measure.
        for path in in_memory {
            self.add("--remount-ro", &[&path]);
        }
    }
}

impl Bubblewrap {
    /// Starts `bwrap`, and waits until it has built the namespaces.
    pub(crate) fn start(launch: &Launch, exposure: &Exposure, work_dir: &Path) -> io::Result<Self> {
        let mut switch = UserSwitch::of(launch);
        let mut options = Options::default();

        for flag in [
            "--unshare-all",
            "--unshare-user",
            "--die-with-parent",
            "--as-pid-1",
        ] {
            options.add(flag, &[]);
        }
        options.add("--cap-drop", &[&"ALL"]);
        if !launch.has_own_network() {
            options.add("--share-net", &[]);
        }
        if switch.is_some() {
            options.add("--uid", &[&NOBODY]);
            options.add("--gid", &[&NOBODY]);
        }

        options.add_mounts(launch, exposure, work_dir, switch.as_mut());
        if !launch.connectivity.is_none() {
            options.add_names(launch, switch.is_some())?;
        }
        let file = inheritable_file(&options.words)?;

        let inherited = std::env::var("PATH");
        let search_paths = [STANDARD_PATH].into_iter().chain(inherited.as_deref());
        let program = search_paths
            .flat_map(|dirs| view::executables("bwrap", dirs))
            .find(|path| path.is_absolute());
        let program =
            program.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "bwrap is not installed"))?;

        let mut command = Command::new(program);
        command
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .arg("--args")
            .arg(file.as_raw_fd().to_string())
            .arg("--")
            .args(PLACEHOLDER);
        if let Some(switch) = switch {
            #[expect(unsafe_code, reason = "it runs code between `fork` and `exec`")]
            // SAFETY: `apply` makes system calls and allocates. The C library resets the lock of
            // `malloc` in the child.
            unsafe {
                command.pre_exec(move || switch.apply());
            }
        }

        // The placeholder writes a byte once it runs inside the namespaces.
        let mut child = command.spawn()?;
        let stdout = child.stdout.as_mut().ok_or(ErrorKind::BrokenPipe)?;
        if stdout.read(&mut [0])? > 0 {
            return Ok(Self(child));
        }

        // A security module can deny `bwrap` even the error message.
        let output = child.wait_with_output()?;
        Err(io::Error::other(
            match String::from_utf8_lossy(&output.stderr).trim() {
                "" => format!("bwrap ended with {}", output.status),
                message => message.to_owned(),
            },
        ))
    }

    /// Runs in the helper's child. Enters the namespaces, and returns in the first process of a new
    /// PID namespace. The result is that namespace's PID counter.
    pub(crate) fn enter(&self, launch: &Launch, work_dir: &Path) -> io::Result<Option<PidCounter>> {
        if let Some(switch) = UserSwitch::of(launch) {
            switch.change_user()?;
        }

        let placeholder = processes::children(self.0.id().cast_signed())
            .pop()
            .ok_or(ErrorKind::NotFound)?;
        let kinds = ["user", "mnt", "ipc", "uts"]
            .into_iter()
            .chain(launch.has_own_network().then_some("net"));

        // Open all namespaces first, because entering the mount namespace changes `/proc`.
        let namespaces = kinds.map(|kind| File::open(format!("/proc/{placeholder}/ns/{kind}")));
        for namespace in namespaces.collect::<io::Result<Vec<_>>>()? {
            move_into_link_name_space(namespace.as_fd(), None)?;
        }
        if launch.has_router() && (launch.connectivity.ranks.is_some() || launch.access.has_network)
        {
            interface::create(launch)?;
        }

        // Ignore a failure: without a cgroup namespace, the job merely sees the name of its cgroup.
        drop(sys::unshare(libc::CLONE_NEWCGROUP));

        // Only a child enters the new PID namespace, so fork and let the parent exit.
        sys::unshare(libc::CLONE_NEWPID)?;
        #[expect(unsafe_code, reason = "it forks")]
        // SAFETY: The helper's child has only one thread.
        let child = unsafe { sys::fork() }?;
        if child.is_some() {
            sys::exit(0);
        }

        sys::mount("proc", "/proc", c"proc", PROC_FLAGS, "")?;
        let counter = PidCounter::open();
        mount_kernel_files(!launch.access.devices.is_empty())?;
        if work_dir != Path::new(WORK_DIR) {
            sys::bind(Path::new(WORK_DIR), work_dir)?;
        }
        if let Some(ImageUse::Run { drivers, .. }) = &launch.image {
            image::change_root(launch, drivers, work_dir)?;
        }

        sys::drop_bounding_set()?;
        disable_capabilities()?;
        Ok(counter)
    }
}

impl Drop for Bubblewrap {
    fn drop(&mut self) {
        // This closes its stdin first. If it fails, the process is reaped with the sandbox.
        drop(self.0.wait());
    }
}

fn inheritable_file(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create(c"bwrap", MemfdFlags::empty())?);
    file.write_all_at(content, 0)?;
    Ok(file)
}

/// Mounts `/dev/pts`, and makes `/proc` read-only. For a job with GPUs, only `/proc/sys` is.
fn mount_kernel_files(has_gpus: bool) -> io::Result<()> {
    let terminals = libc::MS_NOSUID | libc::MS_NOEXEC | libc::MS_RDONLY;
    sys::mount(
        "devpts",
        "/dev/pts",
        c"devpts",
        terminals,
        "newinstance,ptmxmode=0666,mode=620",
    )?;

    // A job could otherwise lower its OOM score. But CUDA does not start unless it can write the
    // names of its threads.
    let closed = if has_gpus { "/proc/sys" } else { "/proc" };
    sys::mount(closed, closed, c"", libc::MS_BIND, "")?;
    sys::mount(
        "none",
        closed,
        c"",
        PROC_FLAGS | libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY,
        "",
    )
}

/// Clears the effective capabilities. Init keeps its permitted ones, because a job's process cannot
/// inspect or reschedule a process that has more of them.
fn disable_capabilities() -> io::Result<()> {
    Ok(set_capabilities(
        None,
        CapabilitySets {
            effective: CapabilitySet::empty(),
            ..capabilities(None)?
        },
    )?)
}

/// Runs in init. Returns whether its network namespace has sockets that could occupy an address of
/// the next part.
///
/// TCP sockets linger after their process, and so do Unix sockets that wait in each other's queues.
pub(crate) fn has_lingering_sockets() -> io::Result<bool> {
    let mut counts = fs::read_to_string("/proc/self/net/sockstat")?;
    if counts.starts_with("sockets: used 0\n") && counts.contains(" tw 0 ") {
        return Ok(false);
    }

    // A netlink socket is freed a few milliseconds after its last use, but has no address.
    counts.extend(processes::read("/proc/self/net/sockstat6"));
    let has_tcp = ["TCP: inuse", "TCP6: inuse"]
        .iter()
        .any(|label| processes::field(&counts, label) > Some(0));
    let has_unix = fs::read_to_string("/proc/self/net/unix")?
        .lines()
        .nth(1)
        .is_some();
    Ok(has_tcp || has_unix || !counts.contains(" tw 0 "))
}
