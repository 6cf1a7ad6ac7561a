//! Verifies a release against a signed list of checksums. Neither the server nor the connection is
//! trusted.

use anyhow::{Context as _, Result, ensure};
use mesh30k_ledger::types::TimeMs;
use mesh30k_terminal::from_now;
use minisign_verify::{PublicKey, Signature};
use semver::Version;
use sha2::{Digest as _, Sha256};

pub(super) const ARCHIVE: &str = "tar.xz";
pub(super) const PACKAGE: &str = "deb";
/// Prefix of the minisign signature's trusted comment. It is followed by the expiry time in Unix
/// seconds.
///
/// The expiry prevents a freeze attack, in which a server keeps serving an old release.
const EXPIRES: &str = "mesh30k release, expires:";

/// The latest release for one platform, taken from a verified checksum list.
pub(super) struct Release {
    /// The checksum list, in `sha256sum` format.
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
            "SHA256SUMS.minisig is not a signature; check the URL, and sign in if you are behind a \
             captive portal",
        )?;
        ensure!(
            keys.iter()
                .any(|key| key.verify(list.as_bytes(), &signature, false).is_ok()),
            "the release is not signed by a trusted key; try later, and contact the publisher if \
             this persists"
        );

        // The signature expires, so that a server cannot serve an old release for ever.
        let expires_s = signature
            .trusted_comment()
            .strip_prefix(EXPIRES)
            .and_then(|time| time.parse::<u64>().ok());
        let expires_s =
            expires_s.context("the signature is not for a mesh30k release; check the URL")?;
        let expires = TimeMs(expires_s.saturating_mul(1_000));
        ensure!(
            now < expires,
            "the release's signature expired {}, so the server may be withholding a newer one; \
             check your clock, or contact the publisher",
            from_now(now, expires)
        );

        let ending = format!("-{platform}.{ARCHIVE}");
        let version = list
            .lines()
            .filter_map(|line| {
                Version::parse(line.split_once("  mesh30k-")?.1.strip_suffix(&ending)?).ok()
            })
            .max();
        let version = version.with_context(|| {
            format!("the release has no binary for {platform}; build it from source")
        })?;

        Ok(Self {
            list,
            platform,
            version,
        })
    }

    pub(super) const fn version(&self) -> &Version {
        &self.version
    }

    pub(super) fn file_name(&self, extension: &str) -> String {
        format!("mesh30k-{}-{}.{extension}", self.version, self.platform)
    }

    /// Checks that `bytes` match the signed checksum for `name`.
    pub(super) fn verify_checksum(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let own = format!("{}  {name}", hex::encode(Sha256::digest(bytes)));
        ensure!(
            self.list.lines().any(|line| line == own),
            "{name} does not match its signed checksum; try again, and contact the publisher if \
             this persists"
        );
        Ok(())
    }
}
