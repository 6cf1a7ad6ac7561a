//! Finds llama.cpp on this machine, or installs its official release for the user.
//!
//! The official Linux builds contain CPU kernels for each generation of vector instructions, and
//! choose one when they start. The build of conda-forge uses no AVX.

use std::env::consts::{ARCH, OS};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use flate2::read::GzDecoder;
use mesh30k_home::config::running::data_home;
use mesh30k_models::serving::Llama;
use mesh30k_native::environment::own_glibc_minor;
use serde::Deserialize;

use super::download::Download;
use super::hub::{Hub, HubFile, is_checksum, variable};
use crate::output::note;

/// The version that the tests use.
const TAG: &str = "b9222";
const RELEASES_URL: &str = "https://api.github.com/repos/ggml-org/llama.cpp/releases/tags";
/// Environment variable with the URL of a mirror of GitHub's release description.
const URL_VARIABLE: &str = "MESH30K_LLAMA_RELEASE_URL";
/// The folder in the user's data directory. A network's name cannot contain a dot, so no network's
/// directory has this name.
const FOLDER: &str = "llama.cpp";
const ADVICE: &str = "install llama.cpp yourself, so that llama-server is in PATH";

/// The official archive for this machine.
pub(super) struct Release {
    site: Hub,
    pub(super) archive: HubFile,
}

/// GitHub's description of a release.
#[derive(Deserialize)]
struct Description {
    assets: Vec<Asset>,
}

#[derive(Deserialize)]
struct Asset {
    name: String,
    size: u64,
    /// `sha256:` and the checksum.
    digest: Option<String>,
    browser_download_url: String,
}

/// Returns the server in `PATH`, or else the one that [`install`] has installed.
pub(super) fn find() -> Option<PathBuf> {
    Llama::in_path().or_else(installed)
}

/// Downloads the release unless that was done before, and returns the path of its server.
pub(super) fn install() -> Result<PathBuf> {
    if let Some(program) = installed() {
        return Ok(program);
    }

    let Release { site, archive } = Release::look_up()?;
    let download = Download::complete(&site, &archive)?;
    let program = unpack(download.path(), &data_home()?.join(FOLDER))?;
    download.remove()?;
    note(format_args!("Installed {}.", program.display()));
    Ok(program)
}

fn installed() -> Option<PathBuf> {
    let folder = data_home().ok()?.join(FOLDER).join(top_folder());
    Some(folder.join(Llama::PROGRAM)).filter(|program| program.is_file())
}

/// Returns the name of the folder that holds all files of an archive.
fn top_folder() -> String {
    format!("llama-{TAG}")
}

impl Release {
    /// Asks GitHub for the archive's address, size and checksum.
    pub(super) fn look_up() -> Result<Self> {
        let name = archive_name(OS, ARCH, own_glibc_minor())?;
        let url = variable(URL_VARIABLE).unwrap_or_else(|| format!("{RELEASES_URL}/{TAG}"));
        // GitHub limits the requests from each address.
        let site = Hub::anonymous(&url, format!("try again later, or {ADVICE}"))?;

        let description: Description = site
            .get(&url, 0)?
            .body_mut()
            .read_json()
            .with_context(|| format!("{url} does not describe a release; {ADVICE}"))?;
        let archive = description
            .archive(&name)
            .with_context(|| format!("{url} lists no {name} with a SHA-256 checksum; {ADVICE}"))?;
        Ok(Self { site, archive })
    }
}

impl Description {
    /// Returns the file called `name`, unless it is missing or cannot be verified.
    fn archive(self, name: &str) -> Option<HubFile> {
        let asset = self.assets.into_iter().find(|asset| asset.name == name)?;
        let sha256 = asset.digest?.strip_prefix("sha256:")?.to_ascii_lowercase();
        is_checksum(&sha256).then_some(HubFile {
            source: asset.name,
            url: asset.browser_download_url,
            bytes: asset.size,
            sha256,
        })
    }
}

/// Returns the archive's name for a platform, as llama.cpp's release workflow names it. Fails if
/// there is none that runs with glibc 2.`glibc_minor`.
fn archive_name(os: &str, arch: &str, glibc_minor: Option<u8>) -> Result<String> {
    // The workflow builds for x86-64 on Ubuntu 22.04, and for ARM64 on Ubuntu 24.04.
    let (platform, needed_minor) = match (os, arch) {
        ("linux", "x86_64") => ("ubuntu-x64", 34),
        ("linux", "aarch64") => ("ubuntu-arm64", 38),
        ("macos", "x86_64") => ("macos-x64", 0),
        ("macos", "aarch64") => ("macos-arm64", 0),
        _ => bail!("llama.cpp has no release for {os} on {arch}; {ADVICE}"),
    };

    if let Some(own_minor) = glibc_minor.filter(|minor| *minor < needed_minor) {
        bail!(
            "the release of llama.cpp needs glibc 2.{needed_minor}, but this machine has \
             2.{own_minor}; build llama.cpp or install it from conda-forge, so that llama-server is \
             in PATH, or use Ollama"
        );
    }
    Ok(format!("llama-{TAG}-bin-{platform}.tar.gz"))
}

/// Unpacks a verified archive into `parent`, and returns the path of its server. A failure leaves
/// nothing that [`installed`] would find.
fn unpack(archive: &Path, parent: &Path) -> Result<PathBuf> {
    let failure = || format!("cannot unpack llama.cpp into {}", parent.display());
    fs::create_dir_all(parent).with_context(failure)?;
    let staging = tempfile::tempdir_in(parent).with_context(failure)?;
    tar::Archive::new(GzDecoder::new(File::open(archive)?))
        .unpack(staging.path())
        .with_context(failure)?;

    let staged = staging.path().join(top_folder());
    check_runs(&staged)?;

    let folder = parent.join(top_folder());
    match fs::rename(&staged, &folder) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
            bail!(
                "{} is incomplete; delete it, and try again",
                folder.display()
            )
        }
        renamed => renamed.with_context(failure)?,
    }
    Ok(folder.join(Llama::PROGRAM))
}

/// Starts the server in `folder` once. The builds need system libraries that a machine may lack.
fn check_runs(folder: &Path) -> Result<()> {
    // llama.cpp also loads libraries from its working directory.
    let output = Command::new(folder.join(Llama::PROGRAM))
        .arg("--version")
        .current_dir(folder)
        .output()
        .with_context(|| format!("the release of llama.cpp cannot start here; {ADVICE}"))?;

    let stderr = String::from_utf8_lossy(&output.stderr);
    // The user cannot install a newer version of a system library, only a missing one.
    let remedy = if stderr.contains("cannot open shared object file") {
        "install the library that it lacks, or "
    } else {
        ""
    };
    ensure!(
        output.status.success(),
        "the release of llama.cpp does not run here ({}): {}; {remedy}{ADVICE}",
        output.status,
        stderr.lines().next().unwrap_or("it printed nothing")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use serde_json::json;

    use super::*;

    #[test]
    fn archive_needs_a_published_checksum() {
        let found = |digest: Option<String>| {
            let asset =
                json!({ "name": "a", "size": 1, "digest": digest, "browser_download_url": "u" });
            let description: Description =
                serde_json::from_value(json!({ "assets": [asset] })).unwrap();
            description.archive("a").map(|file| file.sha256)
        };
        let checksum = "ab".repeat(32);

        assert_eq!(found(None), None);
        assert_eq!(found(Some("sha256:../../.profile".to_owned())), None);
        assert_eq!(found(Some(format!("blake3:{checksum}"))), None);
        assert_eq!(found(Some(format!("sha256:{checksum}"))), Some(checksum));
    }

    #[test]
    fn archive_for_a_newer_glibc_is_not_offered() {
        let debian_12 = Some(36);
        let refusal = archive_name("linux", "aarch64", debian_12).unwrap_err();
        assert!(refusal.to_string().contains("needs glibc 2.38"));
        archive_name("linux", "x86_64", Some(31)).unwrap_err();

        for (arch, glibc_minor, platform) in [
            ("x86_64", debian_12, "x64"),
            ("aarch64", Some(38), "arm64"),
            ("aarch64", None, "arm64"),
        ] {
            assert_eq!(
                archive_name("linux", arch, glibc_minor).unwrap(),
                format!("llama-{TAG}-bin-ubuntu-{platform}.tar.gz")
            );
        }
    }

    #[test]
    fn server_that_does_not_run_is_not_installed() {
        let home = tempfile::tempdir().unwrap();
        let archive = home.path().join("archive");
        let script = b"#!/bin/sh\nexit 127\n";
        let mut header = tar::Header::new_gnu();
        header.set_size(script.len() as u64);
        header.set_mode(0o755);
        let file = GzEncoder::new(File::create(&archive).unwrap(), Compression::fast());
        let mut builder = tar::Builder::new(file);
        let path = Path::new(&top_folder()).join(Llama::PROGRAM);
        builder.append_data(&mut header, path, &script[..]).unwrap();
        builder.into_inner().unwrap().finish().unwrap();

        let parent = home.path().join(FOLDER);
        let error = unpack(&archive, &parent).unwrap_err().to_string();
        assert!(error.contains("the release of llama.cpp"), "{error}");
        assert!(!error.contains("the library"), "{error}");
        assert_eq!(fs::read_dir(parent).unwrap().count(), 0);
    }
}
