//! The networks that this user reaches through gateways, without a node.
//!
//! Each has a directory with its signed network file, the URLs of its gateways, and what the light
//! client has verified. No file holds a secret.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_client::ApiClient;
use mesh30k_client::gateway::GATEWAYS_MAX;
use mesh30k_home::config::NetworkFile;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::ChainId;
use mesh30k_platform::files::{Access, if_present, replace};
use mesh30k_publisher::mirrors;
use serde::{Deserialize, Serialize};

use crate::files::read_json;

/// The parent of the networks' directories. No network's name contains a dot.
const NETWORKS_DIR: &str = "networks.d";
const GATEWAYS_FILE: &str = "gateways.json";
const GATEWAYS_BYTES_MAX: u64 = 64 << 10;

/// A network from `mesh30k network add`.
#[derive(Clone)]
pub(crate) struct AddedNetwork {
    pub(crate) name: ChainId,
    pub(crate) file: NetworkFile,
    pub(crate) gateways: Gateways,
    pub(crate) dir: PathBuf,
}

/// The base URLs of a network's gateways.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Gateways {
    /// Those that the user has named, the newest first.
    named: Vec<String>,
    /// The default public ports of the validators.
    validators: Vec<String>,
}

impl AddedNetwork {
    /// Returns a network that has no gateway, and is not saved yet.
    pub(crate) fn new(name: ChainId, file: NetworkFile) -> Result<Self> {
        Ok(Self {
            dir: dir_of(name)?,
            name,
            file,
            gateways: Gateways::default(),
        })
    }

    /// Lists the names of the added networks. A user without a home directory has none.
    pub(crate) fn names() -> Result<Vec<ChainId>> {
        let Ok(home) = data_home() else {
            return Ok(Vec::new());
        };
        let parent = home.join(NETWORKS_DIR);
        let entries = if_present(fs::read_dir(&parent))
            .with_context(|| format!("cannot read {}", parent.display()))?;

        let mut names = Vec::new();
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            if entry.path().join(GATEWAYS_FILE).exists() {
                names.extend(ChainId::new(&entry.file_name().to_string_lossy()).ok());
            }
        }
        names.sort_by(|a, b| a.as_str().cmp(b.as_str()));
        Ok(names)
    }

    pub(crate) fn load(name: ChainId) -> Result<Self> {
        let dir = dir_of(name)?;
        Self::read(name, &dir).with_context(|| {
            format!(
                "the network {name} in {} is damaged; run `mesh30k network remove {name}`, and \
                 add it again",
                dir.display()
            )
        })
    }

    fn read(name: ChainId, dir: &Path) -> Result<Self> {
        Ok(Self {
            name,
            file: NetworkFile::read(&dir.join(NETWORK_FILE))?,
            gateways: read_json(
                &dir.join(GATEWAYS_FILE),
                GATEWAYS_BYTES_MAX,
                "a list of gateways",
            )?,
            dir: dir.to_owned(),
        })
    }

    /// Writes the network. The list of gateways comes last, because it marks the network as added.
    pub(crate) fn save(&self) -> Result<()> {
        let gateways = serde_json::to_string_pretty(&self.gateways)?;
        fs::create_dir_all(&self.dir)?;
        for (name, text) in [
            (NETWORK_FILE, self.file.to_json()),
            (GATEWAYS_FILE, gateways),
        ] {
            let path = self.dir.join(name);
            replace(&path, text.as_bytes(), Access::Owner)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    /// Deletes a network's directory, even a damaged one.
    pub(crate) fn remove(name: ChainId) -> Result<()> {
        let dir = dir_of(name)?;
        if_present(fs::remove_dir_all(&dir))
            .with_context(|| format!("cannot delete {}", dir.display()))?;
        Ok(())
    }

    /// Returns a light client of the network.
    pub(crate) fn client(&self) -> Result<ApiClient> {
        Ok(ApiClient::through_gateways(
            &self.gateways.urls(),
            self.file.genesis().clone(),
            self.file.description().checkpoint,
            &self.dir,
        )?)
    }
}

impl Gateways {
    /// Returns the URLs without duplicates, the user's first.
    pub(crate) fn urls(&self) -> Vec<String> {
        let mut urls: Vec<String> = Vec::new();
        for url in self.named.iter().chain(&self.validators) {
            if !urls.contains(url) && urls.len() < GATEWAYS_MAX {
                urls.push(url.clone());
            }
        }
        urls
    }

    /// Makes `url` the first gateway.
    pub(crate) fn add(&mut self, url: &str) {
        self.named.retain(|known| known != url);
        self.named.insert(0, url.to_owned());
        self.named.truncate(GATEWAYS_MAX);
    }

    /// Derives the validators' gateways from their multiaddresses.
    pub(crate) fn set_validators(&mut self, addresses: &[String]) {
        let files = addresses.iter().filter_map(|it| mirrors::url_of(it));
        self.validators = files
            .map(|url| {
                url.trim_end_matches(NETWORK_FILE)
                    .trim_end_matches('/')
                    .to_owned()
            })
            .collect();
    }
}

fn dir_of(name: ChainId) -> Result<PathBuf> {
    Ok(data_home()?.join(NETWORKS_DIR).join(name.as_str()))
}
