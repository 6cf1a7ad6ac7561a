//! `mesh30k node update`: replaces this binary with the latest signed release.

mod release;
mod swap;

use std::cmp::Ordering;
use std::env::consts::{ARCH, OS};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use mesh30k_client::fetch::{fetch, fetch_text};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_text::CommandLine;
use minisign_verify::PublicKey;
use semver::Version;
use serde::Serialize;

use self::release::{ARCHIVE, PACKAGE, Release};
use self::swap::Swap;
pub(crate) use self::swap::version_to_report;
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;

/// URL of the latest release, set at build time.
const BUILT_IN_URL: Option<&str> = option_env!("MESH30K_RELEASE_URL");
/// Trusted release signing keys, separated by spaces and set at build time. A signature from any
/// one of them is enough.
const BUILT_IN_KEYS: Option<&str> = option_env!("MESH30K_RELEASE_KEYS");
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Binaries in this directory belong to the package manager.
const PACKAGED: &str = "/usr/bin";
const LIST_BYTES_MAX: u64 = 1 << 16;
const DOWNLOAD_BYTES_MAX: u64 = 1 << 27;
/// Download timeout, long enough for 20 MB at 100 kbit/s.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(30);

const HELP: &str = "Examples:
  mesh30k node update
  mesh30k node update --check --from https://example.org/mirror

A running node keeps using the old version until it is restarted.";

/// Update this program to the latest signed release.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Update {
    /// Only check whether a newer release exists.
    #[arg(long)]
    check: bool,
    /// URL of the release [default: the URL set at build time]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Trust this minisign public key instead of the built-in keys; can be repeated.
    #[arg(long, value_name = "KEY")]
    public_key: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case", tag = "state")]
enum Outcome {
    Current,
    Available,
    Downloaded { path: PathBuf },
    Installed { path: PathBuf },
}

impl Update {
    pub(crate) fn run(self) -> Result<Output> {
        let url = self.url()?;
        let keys = self.keys()?;

        let list = fetch_text(&format!("{url}/SHA256SUMS"), LIST_BYTES_MAX)?;
        let signature = fetch_text(&format!("{url}/SHA256SUMS.minisig"), LIST_BYTES_MAX)?;
        let release = Release::verify(
            list,
            &signature,
            &keys,
            format!("{ARCH}-{OS}"),
            TimeMs(wall_ms()),
        )?;

        let newest = release.version();
        let outcome = match newest.cmp_precedence(&Version::parse(VERSION)?) {
            Ordering::Less => bail!(
                "{url} offers {newest}, older than the installed {VERSION}; try later, or use \
                 another URL with --from"
            ),
            Ordering::Equal => Outcome::Current,
            Ordering::Greater if self.check => Outcome::Available,
            Ordering::Greater => install(url, &release)?,
        };

        let text = outcome.text(newest);
        let newest = newest.to_string();
        let mut out = Output::lazy(move || {
            let outcome = serde_json::to_value(&outcome)?;
            Ok(serde_json::json!({ "version": VERSION, "newest": newest, "outcome": outcome }))
        });
        out.lines(text.lines());
        Ok(out)
    }

    fn url(&self) -> Result<&str, UsageError> {
        let none = "this build has no release URL; pass one with --from, or build the new version \
            from source";
        let url = self
            .from
            .as_deref()
            .or(BUILT_IN_URL)
            .filter(|url| !url.is_empty());
        url.map(|url| url.trim_end_matches('/'))
            .ok_or_else(|| UsageError(none.into()))
    }

    fn keys(&self) -> Result<Vec<PublicKey>, UsageError> {
        let mut keys: Vec<&str> = self.public_key.iter().map(String::as_str).collect();
        if keys.is_empty() {
            keys.extend(BUILT_IN_KEYS.unwrap_or_default().split_whitespace());
        }
        if keys.is_empty() {
            let none = "this build has no release key; pass the publisher's key with --public-key";
            return Err(UsageError(none.into()));
        }

        keys.into_iter()
            .map(|key| {
                PublicKey::from_base64(key).map_err(|_| {
                    UsageError(format!(
                        "`{key}` is not a public key; pass the second line of minisign.pub"
                    ))
                })
            })
            .collect()
    }
}

impl Outcome {
    fn text(&self, newest: &Version) -> String {
        match self {
            Self::Current => format!("{VERSION} is the newest release."),
            Self::Available => {
                format!(
                    "{newest} is available (installed: {VERSION}). Run `mesh30k node update` to \
                     install it."
                )
            }
            Self::Downloaded { path } => format!(
                "Downloaded and verified the package for {newest}. Install it, then restart the \
                 node:\n  {}",
                CommandLine::new("sudo dpkg --install").path(path)
            ),
            Self::Installed { path } => format!(
                "Verified and installed {newest}: {}\n\
                 A running node stays at {VERSION} until it is restarted.",
                path.display()
            ),
        }
    }
}

fn install(url: &str, release: &Release) -> Result<Outcome> {
    let program = std::env::current_exe()
        .and_then(std::fs::canonicalize)
        .context("locating this program's executable")?;
    if program.parent() == Some(Path::new(PACKAGED)) {
        // Root will install this package, so the node's process must not be able to alter it. Save
        // it to a fresh file outside the node's data directory.
        let path = Path::new(".").join(release.file_name(PACKAGE));
        let package = download(url, release, PACKAGE)?;
        std::fs::remove_file(&path).ok();
        File::create_new(&path)
            .and_then(|mut file| file.write_all(&package))
            .map_err(|error| {
                anyhow!(
                    "cannot write {} ({error}); run this command in a directory that you own",
                    path.display()
                )
            })?;
        return Ok(Outcome::Downloaded { path });
    }

    Swap::begin(&program)?.complete(&download(url, release, ARCHIVE)?, release.version())?;
    Ok(Outcome::Installed { path: program })
}

fn download(url: &str, release: &Release, extension: &str) -> Result<Vec<u8>> {
    let name = release.file_name(extension);
    note(format_args!("Fetching {name}"));
    let bytes = fetch(
        &format!("{url}/{name}"),
        DOWNLOAD_BYTES_MAX,
        DOWNLOAD_TIMEOUT,
    )?;
    release.verify_checksum(&name, &bytes)?;
    Ok(bytes)
}
