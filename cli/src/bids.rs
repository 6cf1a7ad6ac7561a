//! Local storage for sealed auction bids that have not been revealed yet.
//!
//! Each bid and its salt are stored in one file in the `bids` directory next to the bidder's key. Without that file the
//! bidder cannot reveal the bid and forfeits its bond, so the file is synced to disk before the bid is submitted.

use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_files::Access;
use mesh30k_ledger::operation::{OpenBid, SealBid, sealed_bid};
use mesh30k_ledger::types::{AccountId, Hash, Uftns};
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;
/// Maximum size of a bid file.
const FILE_BYTES_MAX: u64 = 4_096;
/// File name suffix of a bid file.
const SUFFIX: &str = "bid.json";
/// Maximum number of files that [`BidStore::list`] reads.
const FILES_MAX: usize = 10_000;

/// A sealed auction bid, with the price and salt needed to reveal it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredBid {
    version: u32,
    pub(crate) auction: Hash,
    pub(crate) bidder: AccountId,
    /// Price for the whole task.
    pub(crate) price: Uftns,
    /// Carbon footprint that the bidder expects, in micrograms.
    pub(crate) carbon_ug: u64,
    salt: Hash,
}

impl StoredBid {
    /// Creates a bid with a random salt from the operating system.
    pub(crate) fn new(auction: Hash, bidder: AccountId, price: Uftns, carbon_ug: u64) -> Result<Self> {
        let mut salt = [0_u8; 32];
        getrandom::fill(&mut salt).map_err(|error| anyhow!("cannot generate a random salt for the bid: {error}"))?;
        Ok(Self { version: VERSION, auction, bidder, price, carbon_ug, salt: Hash(salt) })
    }

    /// Returns the operation that commits to this bid.
    pub(crate) fn seal(&self) -> SealBid {
        let sealed = sealed_bid(&self.auction, &self.bidder, self.price, self.carbon_ug, &self.salt);
        SealBid { auction: self.auction, sealed }
    }

    /// Returns the operation that reveals this bid.
    pub(crate) const fn open(&self) -> OpenBid {
        OpenBid { auction: self.auction, price: self.price, carbon_ug: self.carbon_ug, salt: self.salt }
    }
}

/// The directory that stores the bids of all keys in one keystore.
#[derive(Clone, Debug)]
pub(crate) struct BidStore {
    dir: PathBuf,
}

impl BidStore {
    /// Returns the bid store inside the key directory `keys`. The store's directory is created with the first bid.
    pub(crate) fn beside(keys: &Path) -> Self {
        Self { dir: keys.join("bids") }
    }

    /// Returns the path of an account's bid on an auction. The file may not exist.
    pub(crate) fn path(&self, auction: &Hash, bidder: &AccountId) -> PathBuf {
        self.dir.join(format!("{auction}-{bidder}.{SUFFIX}"))
    }

    /// Stores a bid durably. Fails rather than overwriting an existing bid.
    pub(crate) fn keep(&self, bid: &StoredBid) -> Result<()> {
        let path = self.path(&bid.auction, &bid.bidder);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        made.with_context(|| format!("creating directory {}", self.dir.display()))?;
        let text = serde_json::to_string_pretty(bid)? + "\n";
        let written = mesh30k_files::create(&path, text.as_bytes(), Access::Owner);
        written.with_context(|| format!("creating {}", path.display()))
    }

    /// Loads an account's bid on an auction, if it is stored here.
    pub(crate) fn find(&self, auction: &Hash, bidder: &AccountId) -> Result<Option<StoredBid>> {
        let path = self.path(auction, bidder);
        let Some(bid) = read(&path)? else { return Ok(None) };
        if bid.version != VERSION || bid.auction != *auction || bid.bidder != *bidder {
            bail!(
                "{} does not match its file name: it has a different auction, bidder or format version",
                path.display()
            );
        }
        Ok(Some(bid))
    }

    /// Deletes a bid that has been revealed or was never accepted.
    pub(crate) fn forget(&self, bid: &StoredBid) -> Result<()> {
        let path = self.path(&bid.auction, &bid.bidder);
        fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))
    }

    /// Lists all stored bids by file name. Returns an empty list if the directory does not exist.
    pub(crate) fn list(&self) -> Result<Vec<StoredBid>> {
        let reading = || format!("reading directory {}", self.dir.display());
        let entries = match fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error).with_context(reading),
        };
        let mut paths = Vec::new();
        for entry in entries {
            let path = entry.with_context(reading)?.path();
            if path.to_str().is_some_and(|path| path.ends_with(SUFFIX)) {
                paths.push(path);
            }
            if paths.len() > FILES_MAX {
                bail!("{} contains more than {FILES_MAX} bids; move the old ones elsewhere", self.dir.display());
            }
        }
        paths.sort();
        Ok(paths.iter().map(|path| read(path)).collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
    }
}

fn read(path: &Path) -> Result<Option<StoredBid>> {
    let reading = || format!("reading {}", path.display());
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(reading),
    };
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).with_context(reading)?;
    let bid = serde_json::from_str(&text);
    Ok(Some(bid.with_context(|| format!("{} is damaged; restore it from a backup", path.display()))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    const AUCTION: Hash = Hash([7; 32]);
    const BIDDER: AccountId = AccountId([9; 20]);

    fn bid() -> StoredBid {
        StoredBid::new(AUCTION, BIDDER, Uftns(500_000), 2_000_000).unwrap()
    }

    #[test]
    fn stored_bid_round_trips_and_is_private() {
        let home = tempfile::tempdir().unwrap();
        let folder = BidStore::beside(home.path());
        assert_eq!((folder.find(&AUCTION, &BIDDER).unwrap(), folder.list().unwrap()), (None, Vec::new()));
        let bid = bid();
        folder.keep(&bid).unwrap();
        let found = folder.find(&AUCTION, &BIDDER).unwrap().unwrap();
        assert_eq!((&found, folder.list().unwrap()), (&bid, vec![bid.clone()]));
        let OpenBid { auction, price, carbon_ug, salt } = found.open();
        assert_eq!(bid.seal().sealed, sealed_bid(&auction, &BIDDER, price, carbon_ug, &salt));
        let path = folder.path(&AUCTION, &BIDDER);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        folder.forget(&found).unwrap();
        assert_eq!(folder.find(&AUCTION, &BIDDER).unwrap(), None);
    }

    #[test]
    fn rejects_overwritten_misnamed_and_damaged_bids() {
        let home = tempfile::tempdir().unwrap();
        let folder = BidStore::beside(home.path());
        folder.keep(&bid()).unwrap();
        assert!(folder.keep(&bid()).is_err(), "salts differ, so the first would be lost");
        let other = folder.path(&Hash([8; 32]), &BIDDER);
        fs::copy(folder.path(&AUCTION, &BIDDER), &other).unwrap();
        assert!(folder.find(&Hash([8; 32]), &BIDDER).is_err());
        fs::write(&other, "{}").unwrap();
        let damaged = folder.find(&Hash([8; 32]), &BIDDER).unwrap_err();
        assert!(format!("{damaged:#}").contains("damaged"), "{damaged:#}");
    }

    #[test]
    fn equal_bids_have_different_commitments() {
        assert_ne!(bid().seal().sealed, bid().seal().sealed);
    }
}
