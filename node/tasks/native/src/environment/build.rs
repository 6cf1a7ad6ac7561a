//! Installs the packages of a lock. All downloads come first, because later steps run code from the
//! packages.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_types::failure::Failure;

use super::cache::{self, PREFIX};
use super::lock::{Lock, PipLock};
use super::owner::Manager;
use super::session::{Session, require_success};
use crate::protocol::InputTree;
use crate::runner::DIFFERENCE_FILE;

/// Maximum duration of one call of a tool. It allows 4 GiB of packages at 5 Mbit/s.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(2 * 3_600);
/// The directory for a Python that the host lacks, relative to the prefix.
const BASE_PYTHON: &str = ".python";

/// Copies the wheels that the requester has sent to where the requirements file names them.
pub(super) async fn copy_wheels(
    session: &Session,
    pip: &PipLock,
    sent: &InputTree,
    quota_bytes: u64,
) -> Result<(), Failure> {
    let blobs: BTreeMap<_, _> = sent.listing.files().collect();
    let mut left_bytes = quota_bytes;
    for wheel in pip.wheels.iter().filter(|wheel| wheel.is_sent) {
        let (blob, path) = blobs
            .get(wheel.name.as_str())
            .and_then(|blob| Some((blob, sent.files.get(&blob.hash)?)))
            .ok_or_else(|| Failure::invalid(format!("the wheel of {} is missing", wheel.name)))?;
        left_bytes = left_bytes.checked_sub(blob.size).ok_or_else(|| {
            Failure::declined(format!(
                "its wheels are larger than native.environments_mib, which is {}; use fewer \
                 packages, or raise that setting on the host",
                quota_bytes >> 20
            ))
        })?;

        let copy = session.dir.join(wheel.file_name());
        tokio::fs::copy(path, copy).await?;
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

    if let Some(PipLock { python, .. }) = &lock.pip {
        // Jobs cannot write bytecode, so each part would compile its imports again. As in pip, a
        // file that does not compile is not an error. `env` follows the untrusted path inside the
        // confinement.
        let interpreter = format!("{prefix}/bin/python");
        let libraries = format!("{prefix}/lib/python{python}/site-packages");
        session
            .offline(
                "/usr/bin/env".into(),
                &[&interpreter, "-m", "compileall", "-qq", &libraries],
            )
            .await?;
    }
    Ok(())
}

/// Creates a virtual environment and installs the wheels. uv runs the environment's interpreter, so
/// that must not come from a peer's conda packages.
async fn install_wheels(session: &Session, pip: &PipLock, prefix: &str) -> Result<(), Failure> {
    let (python, patch) = base_python(session, pip, prefix).await?;
    session
        .download(
            Manager::Uv,
            &[
                "venv",
                "--no-project",
                "--allow-existing",
                "--python",
                &python,
                prefix,
            ],
        )
        .await?;

    if let Some(wanted) = pip.python_patch.filter(|wanted| *wanted != patch) {
        let version = pip.python;
        let difference = format!(
            "the job has Python {version}.{patch}, but your environment was created with \
             {version}.{wanted}"
        );
        let name = format!("{prefix}/{DIFFERENCE_FILE}");
        session.write(&name, &difference).await?;
    }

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

/// Returns the path of a Python that is recent enough for the wheels, and its patch release.
async fn base_python(
    session: &Session,
    pip: &PipLock,
    prefix: &str,
) -> Result<(String, u8), Failure> {
    let version = pip.python;
    let patch_min = pip.python_patch_min;
    let python_dir = format!("{prefix}/{BASE_PYTHON}");
    let python = session
        .trusted_python(&version.to_string(), &python_dir)
        .await?;
    let patch = patch_release(session, &python).await?;
    // A Python that was just installed from conda-forge has the latest patch release.
    if patch >= patch_min || python.starts_with(&python_dir) {
        return Ok((python, patch));
    }

    let range = format!(">={version}.{patch_min},<{version}.999");
    let python = session.trusted_python(&range, &python_dir).await?;
    let patch = patch_release(session, &python).await?;
    Ok((python, patch))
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
