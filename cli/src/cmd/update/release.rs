//! What a signed list of checksums vouches for. The server and the way from it are trusted with nothing.

use anyhow::{Context as _, Result, ensure};
use mesh30k_ledger::types::TimeMs;
use minisign_verify::{PublicKey, Signature};
use semver::Version;
use sha2::{Digest as _, Sha256};

use crate::output::from_now;

pub(super) const ARCHIVE: &str = "tar.gz";
pub(super) const PACKAGE: &str = "deb";
/// The signature's trusted comment, before a time in Unix seconds. Without an end, an old list could pass for the newest for ever.
const EXPIRES: &str = "mesh30k release, expires:";

/// The newest version for one platform, by a list that is signed and fresh.
pub(super) struct Release {
    /// As `sha256sum` writes it.
    list: String,
    platform: String,
    version: Version,
}

impl Release {
    pub(super) fn verify(
        list: String,
        signature: &str,
        keys: &[PublicKey],
        platform: String,
        now: TimeMs,
    ) -> Result<Self> {
        let signature = Signature::decode(signature).ok().context(
            "SHA256SUMS.minisig is no signature; check the address, and sign in if this network has a captive portal",
        )?;
        ensure!(
            keys.iter().any(|key| key.verify(list.as_bytes(), &signature, false).is_ok()),
            "the release is not signed by a key this program trusts; try later, and tell the publisher if it stays so"
        );
        let expires_s = signature.trusted_comment().strip_prefix(EXPIRES).and_then(|time| time.parse::<u64>().ok());
        let expires_s = expires_s.context("the signature was not made for a release of mesh30k; check the address")?;
        let expires = TimeMs(expires_s.saturating_mul(1_000));
        ensure!(
            now < expires,
            "the release's signature expired {}, so a newer one may be withheld; check the clock, or ask the publisher",
            from_now(now, expires)
        );
        let ending = format!("-{platform}.{ARCHIVE}");
        let version_in = |line: &str| Version::parse(line.split_once("  mesh30k-")?.1.strip_suffix(&ending)?).ok();
        let version = list.lines().filter_map(version_in).max();
        let version =
            version.with_context(|| format!("the release has no program for {platform}; build its source"))?;
        Ok(Self { list, platform, version })
    }

    pub(super) const fn version(&self) -> &Version {
        &self.version
    }

    pub(super) fn file_name(&self, extension: &str) -> String {
        format!("mesh30k-{}-{}.{extension}", self.version, self.platform)
    }

    /// Refuses other bytes than were signed under this name.
    pub(super) fn admit(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let own = format!("{}  {name}", hex::encode(Sha256::digest(bytes)));
        ensure!(
            self.list.lines().any(|line| line == own),
            "{name} is not the file that was signed; try again, and tell the publisher if it stays so"
        );
        Ok(())
    }
}
