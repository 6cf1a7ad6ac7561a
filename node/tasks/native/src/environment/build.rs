//! Installs the packages of a lock. All downloads come first, because later steps run code from the
//! packages.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::bytecode;
use super::cache::{self, PREFIX};
use super::lock::{Changes, Lock, PipLock};
use super::owner::Manager;
use super::session::{Session, require_success, system_program};
use crate::protocol::InputTree;

/// Maximum duration of one call of a tool. It allows 4 GiB of packages at 5 Mbit/s.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(2 * 3_600);
/// The directory for a Python that the host lacks, relative to the prefix.
const BASE_PYTHON: &str = ".python";
/// Applies [`Changes`] to a prefix. It takes that, and the four names of the format.
const APPLY_CHANGES: &str = r#"cd "$1"
tar -xmf "../$2" --no-same-owner
xargs -0r rm -f -- <"$3"
xargs -0r sed -i "s|$5|$PWD|g" -- <"$4"
rm "$3" "$4""#;

/// Copies the wheels and the changes that the requester has sent to where the tools look for them.
pub(super) async fn copy_sent(
    session: &Session,
    lock: &Lock,
    sent: &InputTree,
    quota_bytes: u64,
) -> Result<(), Failure> {
    let blobs: BTreeMap<_, _> = sent.listing.files().collect();
    let wheels = lock.pip.iter().flat_map(|pip| &pip.wheels);
    let mut files: Vec<_> = wheels
        .filter(|wheel| wheel.is_sent)
        .map(|wheel| (wheel.name.as_str(), wheel.file_name()))
        .collect();
    if let Some(hash) = lock.changes {
        // uv checks the wheels. The lock file is the cache key, so it must decide this content too.
        if blobs.get(Changes::NAME).map(|blob| blob.hash) != Some(hash) {
            return Err(Failure::invalid(
                "the changes to the conda packages do not match the lock file",
            ));
        }
        files.push((Changes::NAME, Changes::NAME.to_owned()));
    }

    let mut left_bytes = quota_bytes;
    for (name, file_name) in files {
        let (blob, path) = blobs
            .get(name)
            .and_then(|blob| Some((blob, sent.files.get(&blob.hash)?)))
            .ok_or_else(|| Failure::invalid(format!("the wheel of {name} is missing")))?;
        left_bytes = left_bytes.checked_sub(blob.size).ok_or_else(|| {
            Failure::declined(format!(
                "its wheels are larger than native.environments_mib, which is {}; use fewer \
                 packages, or raise that setting on the host",
                quota_bytes >> 20
            ))
        })?;

        tokio::fs::copy(path, session.dir.join(file_name)).await?;
    }
    Ok(())
}

pub(super) async fn install(session: &Session, lock: &Lock) -> Result<(), Failure> {
    // Without a slash, micromamba treats the prefix as the name of an environment.
    let prefix = format!("./{PREFIX}");
    if let Some(pip) = &lock.pip {
        install_wheels(session, pip, &prefix).await?;
    }
    if !lock.conda.is_empty() {
        install_conda(session, lock, &prefix).await?;
    }
    if lock.changes.is_some() {
        apply_changes(session, &prefix).await?;
    }

    if let Some(pip) = &lock.pip {
        bytecode::compile_in_build(session, pip.python).await?;
    }
    Ok(())
}

/// Creates a virtual environment and installs the wheels. uv runs the environment's interpreter, so
/// that must not come from a peer's conda packages.
async fn install_wheels(session: &Session, pip: &PipLock, prefix: &str) -> Result<(), Failure> {
    let python = base_python(session, pip, prefix).await?;
    let mut args = vec!["venv", "--no-project", "--allow-existing"];
    args.extend(pip.has_system_packages.then_some("--system-site-packages"));
    args.extend(["--python", &python, prefix]);
    session.download(Manager::Uv, &args).await?;

    session
        .write("requirements.txt", &pip.requirements_file())
        .await?;
    let mut args = vec![
        "pip",
        "install",
        "--python",
        prefix,
        "--requirement",
        "requirements.txt",
    ];
    args.extend([
        "--require-hashes",
        "--no-deps",
        "--only-binary=:all:",
        "--no-compile-bytecode",
    ]);
    session.download(Manager::Uv, &args).await
}

/// Returns the path of a Python with the requester's patch release, or else of one that is recent
/// enough for the wheels.
async fn base_python(session: &Session, pip: &PipLock, prefix: &str) -> Result<String, Failure> {
    let version = pip.python;
    let patch_min = pip.python_patch_min;
    let python_dir = format!("{prefix}/{BASE_PYTHON}");
    // Only the system's Python has the system's packages.
    let wanted = pip.python_patch.filter(|_| !pip.has_system_packages);

    let mut suitable = None;
    if let Some(python) = system_program(&format!("python{version}")) {
        let python = python.display().to_string();
        let patch = patch_release(session, &python).await?;
        if wanted == Some(patch) {
            return Ok(python);
        }
        suitable = (patch >= patch_min).then_some(python);
    }

    if let Some(patch) = wanted {
        let exact = format!("{version}.{patch}");
        match session.trusted_python(&exact, &python_dir).await {
            Ok(python) => return Ok(python),
            Err(failure) => {
                tracing::debug!(%failure, exact, "using another patch release of Python");
                cache::remove(session.dir.join(&python_dir)).await?;
            }
        }
    }

    if let Some(python) = suitable {
        return Ok(python);
    }
    let range = format!(">={version}.{patch_min},<{version}.999");
    session.trusted_python(&range, &python_dir).await
}

/// The archive comes from a peer, so it is unpacked in confinement.
async fn apply_changes(session: &Session, prefix: &str) -> Result<(), Failure> {
    let args = [
        "-ec",
        APPLY_CHANGES,
        "sh",
        prefix,
        Changes::NAME,
        Changes::DELETED,
        Changes::RELOCATED,
        Changes::PLACEHOLDER,
    ];
    let output = session.offline("/bin/sh".into(), &args).await?;
    if output.exit == Exit::Code(0) {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "cannot apply your changes to the conda packages: {:.300}",
        String::from_utf8_lossy(&output.stderr)
            .escape_debug()
            .to_string()
    )))
}

async fn patch_release(session: &Session, python: &str) -> Result<u8, Failure> {
    let script = "import sys; print(sys.version_info.micro)";
    let output = session
        .offline("/usr/bin/env".into(), &[python, "-c", script])
        .await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    printed.trim().parse().map_err(|_| {
        Failure::failed(format!(
            "{python} does not start on the host: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    })
}

async fn install_conda(session: &Session, lock: &Lock, prefix: &str) -> Result<(), Failure> {
    let prefix_dir = session.dir.join(PREFIX);
    if let Some(PipLock { python, .. }) = &lock.pip {
        // Conda's Python replaces that of the virtual environment, and finds the wheels at the same
        // path.
        let versioned = format!("bin/python{python}");
        for name in [
            BASE_PYTHON,
            "pyvenv.cfg",
            "lib64",
            "bin/python",
            "bin/python3",
            &versioned,
        ] {
            cache::remove(prefix_dir.join(name)).await?;
        }
    }

    tokio::fs::create_dir_all(prefix_dir.join("conda-meta")).await?;
    session
        .write(&format!("{PREFIX}/conda-meta/history"), "")
        .await?;
    session.write("explicit.txt", &lock.explicit_file()).await?;

    // micromamba reads the `.condarc` of its prefix, and a wheel may have put one into the real
    // prefix.
    let download = [
        "create",
        "--yes",
        "--download-only",
        "--prefix",
        "./home/unused",
        "--file",
        "explicit.txt",
    ];
    session.download(Manager::Micromamba, &download).await?;

    let micromamba = session.owner.find(Manager::Micromamba).await?;
    let link = [
        "install",
        "--yes",
        "--offline",
        "--prefix",
        prefix,
        "--file",
        "explicit.txt",
    ];
    require_success(
        Manager::Micromamba,
        &session.offline(micromamba, &link).await?,
    )
}
