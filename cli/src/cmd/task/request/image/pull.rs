//! Brings the layers of an image into the node.
//!
//! The node's blob store has the only copy of a layer. Small records in the user's cache map each
//! image and layer to its blobs, so that nothing is downloaded again while the node still has it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::ValueEnum as _;
use flate2::bufread::MultiGzDecoder;
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::blob_ref;
use mesh30k_native::remove_tree;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::native::LAYERS_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Platform;
use super::oci::{Configuration, Defaults, Descriptor, Digest, Document, Index, Manifest, Target};
use super::skopeo::{self, Reference};
use crate::files::{cache_folder, read_json, replace};
use crate::output::note;

const ARCHIVE_ENDINGS: [&str; 3] = [".tar", ".tar.gz", ".tgz"];
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// Maximum size of a manifest, a configuration or a record, in bytes. Registries have the same
/// limit for manifests.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of builds in an index whose configuration is downloaded to learn their platform.
const CANDIDATES_MAX: usize = 16;

/// An image's layers as blobs in the node, and its default settings.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    /// The lowest layer comes first.
    pub(super) layers: Vec<BlobRef>,
    pub(super) defaults: Defaults,
}

struct Puller<'a> {
    client: &'a ApiClient,
    platform: Platform,
    /// Holds the records.
    dir: PathBuf,
}

/// The directory of the user's only running pull. It is removed at the end, or else by the next
/// pull.
struct WorkDir {
    path: PathBuf,
    _lock: File,
}

/// Stores an image unless the node has it. Also returns its name pinned to a digest, because a tag
/// can move.
pub(super) fn store(
    client: &ApiClient,
    name: &str,
    platform: Platform,
) -> Result<(String, Stored)> {
    let puller = Puller {
        client,
        platform,
        dir: cache_folder("images")?,
    };
    let is_archive =
        name.starts_with(['.', '/']) || ARCHIVE_ENDINGS.iter().any(|ending| name.ends_with(ending));
    let stored = if is_archive {
        puller
            .store_archive(Path::new(name))
            .map(|stored| (name.to_owned(), stored))
    } else {
        Reference::parse(name).and_then(|reference| puller.store_from_registry(&reference))
    };
    stored.with_context(|| format!("cannot use the image {name}"))
}

impl Puller<'_> {
    fn store_from_registry(&self, reference: &Reference) -> Result<(String, Stored)> {
        // A tag may have moved, so it must be resolved at the registry. A digest needs no request.
        let (digest, document) = match reference.digest() {
            Some(digest) => (digest, None),
            None => reference
                .manifest()
                .map(|bytes| (Digest::of(&bytes), Some(bytes)))?,
        };
        let pinned = reference.at(digest);
        let stored = self.store_once(&format!("image-{}", digest.0), |work| {
            let document = match document {
                Some(bytes) => bytes,
                None => pinned.manifest()?,
            };
            self.download(&pinned, &document, work)
        })?;
        Ok((pinned.name(), stored))
    }

    fn store_archive(&self, path: &Path) -> Result<Stored> {
        ensure!(
            path.metadata()?.is_file(),
            "it is not a regular file; name a .tar file from `docker save`"
        );

        let content = blob_ref(path)?;
        self.store_once(&format!("archive-{}", content.hash), |work| {
            note(format_args!("reading {}", path.display()));
            // skopeo takes no colon in a path, and some versions read no compressed archive.
            let plain = work.path.join("image.tar");
            let mut file = BufReader::new(File::open(path)?);
            if file.fill_buf()?.starts_with(GZIP_MAGIC) {
                io::copy(&mut MultiGzDecoder::new(file), &mut File::create(&plain)?)
                    .context("cannot decompress it")?;
            } else {
                symlink(path.canonicalize()?, &plain)?;
            }

            skopeo::copy_archive(
                transport_of(&plain)?,
                &plain,
                self.platform,
                &work.path,
                &work.layout(),
            )?;

            ensure!(
                blob_ref(path)? == content,
                "the file has changed meanwhile; try again"
            );
            self.upload(work, &BTreeMap::new())
        })
    }

    /// Calls `pull` unless the node has all layers of the record `key`.
    fn store_once(
        &self,
        key: &str,
        pull: impl FnOnce(&WorkDir) -> Result<Stored>,
    ) -> Result<Stored> {
        let key = format!("{key}-{}", self.platform.architecture());
        if let Some(stored) = self.find(&key)? {
            return Ok(stored);
        }
        let work = WorkDir::lock(&self.dir)?;
        // Another command may have pulled it while this one waited.
        if let Some(stored) = self.find(&key)? {
            return Ok(stored);
        }
        let stored = pull(&work)?;
        self.write_record(&key, &stored)?;
        Ok(stored)
    }

    fn find(&self, key: &str) -> Result<Option<Stored>> {
        let Some(stored) = self.read_record::<Stored>(key) else {
            return Ok(None);
        };
        Ok(self
            .client
            .missing_blobs(stored.layers.clone())?
            .is_empty()
            .then_some(stored))
    }

    fn download(&self, pinned: &Reference, document: &[u8], work: &WorkDir) -> Result<Stored> {
        let (build, manifest, configuration) = match parse(document)? {
            Document::Manifest(manifest) => {
                (pinned.clone(), manifest, parse(&pinned.configuration()?)?)
            }
            Document::Index(index) => {
                let (build, configuration) = self.select(pinned, index)?;
                let manifest: Manifest = parse(&build.manifest()?)?;
                (build, manifest, configuration)
            }
        };
        self.check(&manifest, &configuration)?;

        let cached = self.cached_layers(&manifest)?;
        let missing: Vec<_> = manifest
            .layers
            .iter()
            .filter(|layer| !cached.contains_key(&layer.digest))
            .collect();
        let missing_mib = missing
            .iter()
            .map(|layer| layer.size)
            .fold(0, u64::saturating_add)
            .div_ceil(1 << 20);
        note(format_args!(
            "pulling {} of {} layers ({missing_mib} MiB)",
            missing.len(),
            manifest.layers.len()
        ));
        // skopeo skips a blob whose file exists, so a sparse file stands in for each layer that the
        // node has.
        fs::create_dir_all(work.blobs())?;
        for (digest, blob) in &cached {
            File::create(work.blob(*digest))?.set_len(blob.size)?;
        }
        build.copy(self.platform, &work.path, &work.layout())?;
        self.upload(work, &cached)
    }

    /// Returns the layers that the node has.
    fn cached_layers(&self, manifest: &Manifest) -> Result<BTreeMap<Digest, BlobRef>> {
        let recorded =
            |layer: &Descriptor| Some((layer.digest, self.read_record(&layer_key(layer.digest))?));
        let mut cached: BTreeMap<Digest, BlobRef> =
            manifest.layers.iter().filter_map(recorded).collect();
        let evicted = self
            .client
            .missing_blobs(cached.values().copied().collect())?;
        cached.retain(|_, blob| !evicted.contains(blob));
        Ok(cached)
    }

    /// Stores the layers of the image that skopeo has written, except for those in `cached`.
    fn upload(&self, work: &WorkDir, cached: &BTreeMap<Digest, BlobRef>) -> Result<Stored> {
        let index: Index = read_json(
            &work.layout().join("index.json"),
            DOCUMENT_BYTES_MAX,
            "an image index",
        )?;
        let written = index
            .manifests
            .first()
            .context("skopeo has written no image")?;
        let manifest: Manifest = read_json(
            &work.blob(written.digest),
            DOCUMENT_BYTES_MAX,
            "an image manifest",
        )?;
        let configuration: Configuration = read_json(
            &work.blob(manifest.config.digest),
            DOCUMENT_BYTES_MAX,
            "an image configuration",
        )?;
        self.check(&manifest, &configuration)?;

        let mut layers = Vec::new();
        for layer in &manifest.layers {
            let blob = match cached.get(&layer.digest) {
                Some(blob) => *blob,
                None => self.client.put_blob_file(&work.blob(layer.digest))?,
            };
            self.write_record(&layer_key(layer.digest), &blob)?;
            layers.push(blob);
        }

        Ok(Stored {
            layers,
            defaults: configuration.config.unwrap_or_default(),
        })
    }

    /// Chooses the build that runs on every host of the platform, because any of them may get the
    /// job.
    fn select(&self, image: &Reference, index: Index) -> Result<(Reference, Configuration)> {
        let mut others = Vec::new();
        let candidates = index.candidates(self.platform.architecture());
        for digest in candidates.into_iter().take(CANDIDATES_MAX) {
            let build = image.at(digest);
            let configuration: Configuration = parse(&build.configuration()?)?;
            if suits(&configuration.target, self.platform) && configuration.target.is_baseline() {
                return Ok((build, configuration));
            }
            others.push((digest, configuration.target));
        }

        let stated = index.manifests.into_iter();
        others.extend(stated.filter_map(|build| Some((build.digest, build.platform?))));
        if let Some((digest, target)) = others.iter().find(|(_, it)| suits(it, self.platform)) {
            bail!(
                "it is built for {target}, which not every processor can run; if your hosts can, \
                 name that build as {}",
                image.at(*digest).name()
            );
        }
        Err(self.wrong_platform(&Vec::from_iter(others.iter().map(|(_, target)| target))))
    }

    fn check(&self, manifest: &Manifest, configuration: &Configuration) -> Result<()> {
        if !suits(&configuration.target, self.platform) {
            return Err(self.wrong_platform(&[&configuration.target]));
        }
        match manifest.layers.len() {
            0 => bail!("it has no layers; use another image"),
            1..=LAYERS_MAX => Ok(()),
            count => {
                bail!("it has {count} layers, but the limit is {LAYERS_MAX}; merge some of them")
            }
        }
    }

    fn wrong_platform(&self, targets: &[&Target]) -> anyhow::Error {
        // The attestations in an index have the platform `unknown/unknown`.
        let names: BTreeSet<_> = targets
            .iter()
            .filter(|it| it.os != "unknown")
            .map(ToString::to_string)
            .collect();
        let names = if names.is_empty() {
            "no platform".to_owned()
        } else {
            Vec::from_iter(names).join(", ")
        };

        let usable = Platform::value_variants()
            .iter()
            .find(|other| targets.iter().any(|it| suits(it, **other)));
        let advice = match usable {
            Some(other) => format!(
                "if your hosts have that processor, add --platform linux/{}",
                other.architecture()
            ),
            None => "use another image".to_owned(),
        };

        anyhow!(
            "it is built for {names}, and not for linux/{}; {advice}",
            self.platform.architecture()
        )
    }

    /// Returns `None` for a missing or damaged record, which only causes another download.
    fn read_record<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        read_json(&self.dir.join(key), DOCUMENT_BYTES_MAX, "a record").ok()
    }

    fn write_record(&self, key: &str, value: &impl Serialize) -> Result<()> {
        replace(&self.dir.join(key), &serde_json::to_string(value)?)
    }
}

impl WorkDir {
    fn lock(dir: &Path) -> Result<Self> {
        let lock = File::create(dir.join("lock"))?;
        if lock.try_lock().is_err() {
            note("waiting for another command that is pulling an image");
            lock.lock()?;
        }
        let path = dir.join("pull");
        remove_tree(&path)?;
        // The image may be private.
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self { path, _lock: lock })
    }

    fn layout(&self) -> PathBuf {
        self.path.join("layout")
    }

    fn blobs(&self) -> PathBuf {
        self.layout().join("blobs/sha256")
    }

    fn blob(&self, digest: Digest) -> PathBuf {
        self.blobs().join(digest.0.to_string())
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        drop(remove_tree(&self.path));
    }
}

fn suits(target: &Target, platform: Platform) -> bool {
    target.is_linux_on(platform.architecture())
}

fn layer_key(digest: Digest) -> String {
    format!("layer-{}", digest.0)
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .context("it is not an image in the OCI format, or in Docker's schema 2")
}

/// Returns skopeo's name for the format of an archive. Since Docker 25, `docker save` writes both
/// formats at once.
fn transport_of(archive: &Path) -> Result<&'static str> {
    const ADVICE: &str = "create it with `docker save`, and not with `docker export`";
    let mut archive = tar::Archive::new(File::open(archive)?);
    let mut transport = None;
    for entry in archive.entries_with_seek()? {
        let Ok(entry) = entry else {
            bail!("it is not a tar file, or it is damaged; {ADVICE}")
        };
        let name = entry.path_bytes();
        match name.strip_prefix(b"./").unwrap_or(&*name) {
            b"manifest.json" => return Ok("docker-archive"),
            b"oci-layout" => transport = Some("oci-archive"),
            _ => {}
        }
    }
    transport.with_context(|| format!("it holds neither manifest.json nor oci-layout; {ADVICE}"))
}
