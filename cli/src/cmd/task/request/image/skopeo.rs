//! Calls skopeo, which knows the registries' protocol, the user's logins and the formats of
//! archives.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

use super::Platform;
use super::oci::Digest;

/// An image in a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    repository: String,
    version: Version,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Version {
    Tag(String),
    Digest(Digest),
}

impl Reference {
    /// Parses `[REGISTRY/]NAME[:TAG][@DIGEST]`. As for Docker, a digest overrides the tag.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let text = text.strip_prefix("docker://").unwrap_or(text);
        if text.contains("://") {
            bail!(
                "use a name in a registry, such as python:3.13, or a .tar file from `docker save`"
            );
        }

        let (name, digest) = text
            .split_once('@')
            .map_or((text, None), |(name, digest)| (name, Some(digest)));
        // A colon before a slash belongs to the registry's port.
        let (repository, tag) = name
            .rsplit_once(':')
            .filter(|(_, tag)| !tag.contains('/'))
            .unwrap_or((name, "latest"));

        let version = match digest {
            Some(digest) => Version::Digest(digest.parse()?),
            None => Version::Tag(tag.to_owned()),
        };
        Ok(Self {
            repository: repository.to_owned(),
            version,
        })
    }

    pub(super) const fn digest(&self) -> Option<Digest> {
        match self.version {
            Version::Tag(_) => None,
            Version::Digest(digest) => Some(digest),
        }
    }

    /// Returns the image with this digest in the same repository.
    pub(super) fn at(&self, digest: Digest) -> Self {
        Self {
            repository: self.repository.clone(),
            version: Version::Digest(digest),
        }
    }

    pub(super) fn name(&self) -> String {
        match &self.version {
            Version::Tag(tag) => format!("{}:{tag}", self.repository),
            Version::Digest(digest) => format!("{}@{digest}", self.repository),
        }
    }

    /// Returns the image's manifest or index.
    pub(super) fn manifest(&self) -> Result<Vec<u8>> {
        let bytes = self.inspect(
            &[],
            "check the name, and for a private image run `docker login` or `skopeo login`",
        )?;
        let found = Digest::of(&bytes);
        if let Some(wanted) = self.digest().filter(|wanted| *wanted != found) {
            bail!(
                "the registry has sent a manifest with the digest {found} instead of {wanted}; \
                 tell its operator"
            );
        }
        Ok(bytes)
    }

    pub(super) fn configuration(&self) -> Result<Vec<u8>> {
        self.inspect(&["--config"], "try again")
    }

    /// Downloads the image into an OCI layout, and verifies its digests. It skips the blobs that
    /// the layout has.
    pub(super) fn copy(&self, platform: Platform, work_dir: &Path, layout: &Path) -> Result<()> {
        let mut command = copy_command(platform, work_dir);
        command
            .args(self.is_on_loopback().then_some("--src-tls-verify=false"))
            .arg("--retry-times=1");
        command
            .arg(format!("docker://{}", self.name()))
            .arg(format!("oci:{}", layout.display()));
        run(command, "try again").map(drop)
    }

    fn inspect(&self, options: &[&str], advice: &str) -> Result<Vec<u8>> {
        let mut command = Command::new("skopeo");
        command
            .args(["inspect", "--raw"])
            .args(options)
            .args(self.is_on_loopback().then_some("--tls-verify=false"));
        command.arg(format!("docker://{}", self.name()));
        run(command, advice)
    }

    /// Like Docker, we let a registry on this machine use plain HTTP.
    fn is_on_loopback(&self) -> bool {
        let Some((registry, _)) = self.repository.split_once('/') else {
            return false;
        };
        registry.split(':').next() == Some("localhost")
            || registry
                .parse::<SocketAddr>()
                .is_ok_and(|address| address.ip().is_loopback())
    }
}

/// Converts an archive to an OCI layout. `transport` is skopeo's name for its format.
pub(super) fn copy_archive(
    transport: &str,
    archive: &Path,
    platform: Platform,
    work_dir: &Path,
    layout: &Path,
) -> Result<()> {
    let mut command = copy_command(platform, work_dir);
    command
        .arg(format!("{transport}:{}", archive.display()))
        .arg(format!("oci:{}", layout.display()));
    run(command, "save exactly one image in the archive").map(drop)
}

fn copy_command(platform: Platform, work_dir: &Path) -> Command {
    let mut command = Command::new("skopeo");
    command
        .args([
            "--override-os",
            "linux",
            "--override-arch",
            platform.architecture(),
            "--tmpdir",
        ])
        .arg(work_dir);
    // Hosts cannot read zstd, and the layout cannot hold signatures. skopeo still checks them
    // against the user's policy.
    command.args([
        "copy",
        "--quiet",
        "--remove-signatures",
        "--dest-compress-format",
        "gzip",
    ]);
    command
}

/// Returns the stdout of a command that succeeds.
fn run(mut command: Command, advice: &str) -> Result<Vec<u8>> {
    let output = match command.stdin(Stdio::null()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!(
                "skopeo is not on your PATH; install the package skopeo on this machine (hosts do \
                 not need it)"
            )
        }
        output => output.context("cannot run skopeo")?,
    };
    if output.status.success() {
        return Ok(output.stdout);
    }

    // Its last line has the form `time="..." level=fatal msg="..."`.
    let stderr = String::from_utf8_lossy(&output.stderr);
    let quoted = stderr
        .rsplit_once("level=fatal msg=")
        .and_then(|(_, rest)| serde_json::from_str::<String>(rest).ok());
    match quoted.as_deref().unwrap_or(&stderr).trim() {
        "" => bail!("skopeo ended with {}", output.status),
        cause => bail!("skopeo: {}; {advice}", cause.replace('\n', " ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_docker_reads_them() {
        let digest = Digest::of(b"");
        let name = |text: &str| Reference::parse(text).unwrap().name();
        assert_eq!(name("python"), "python:latest");
        assert_eq!(name("docker://lab.org:5000/a/b"), "lab.org:5000/a/b:latest");
        assert_eq!(name("lab.org:5000/a:1.2"), "lab.org:5000/a:1.2");
        assert_eq!(
            name(&format!("python:3.13@{digest}")),
            format!("python@{digest}")
        );
        assert!(
            Reference::parse("library://a").is_err() && Reference::parse("a@sha256:../b").is_err()
        );
    }

    #[test]
    fn only_loopback_may_skip_tls() {
        let skips = |text| Reference::parse(text).unwrap().is_on_loopback();
        assert_eq!(
            ["localhost/a", "localhost:5000/a", "127.0.0.1:5000/a"].map(skips),
            [true; 3]
        );
        assert_eq!(
            [
                "localhost",
                "localhost.org/a",
                "127.0.0.1.org:5000/a",
                "10.0.0.1:5000/a"
            ]
            .map(skips),
            [false; 4]
        );
    }
}
