//! The data sets that this machine's owner offers to native jobs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use futures::future::join_all;
use mesh30k_api::data_sets::{AddedDataSet, DATA_SETS_MAX, DataSet};
use mesh30k_home::config::running::data_home;
use mesh30k_native::{DataDirError, HostLink, JobView, Runner};
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::{DirName, HostDir};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::services::blocking;

const FILE: &str = "data_sets.json";
/// How long a file system may take to answer. It is shorter than a requester waits for an offer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(crate) struct DataSets {
    locations: Mutex<BTreeMap<DirName, Location>>,
    /// The path of the file that stores the data sets. Its lock serialises the changes.
    file: tokio::sync::Mutex<PathBuf>,
    /// Limits the blocking probes to one thread per data set, because a network file system can
    /// hang. All other paths share the key `None`.
    probes: KeyedBudget<Option<DirName>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Location {
    /// The canonical path.
    dir: PathBuf,
    /// The mount point of `dir`. It changes if the file system is unmounted, which reveals that.
    mount_point: PathBuf,
}

impl Location {
    /// Fails unless `dir` is a directory with content. Blocks.
    fn of(dir: &Path) -> io::Result<Self> {
        let dir = dir.canonicalize()?;
        fs::read_dir(&dir)?
            .next()
            .ok_or_else(|| io::Error::other("the directory is empty; mount or fill it first"))??;
        let device = dir.metadata()?.dev();
        let on_device = dir
            .ancestors()
            .take_while(|parent| parent.metadata().is_ok_and(|it| it.dev() == device));
        let mount_point = on_device.last().unwrap_or(&dir).to_owned();
        Ok(Self { dir, mount_point })
    }
}

/// Returns the data sets of the stopped node whose directory of tasks is `dir`.
pub fn stored_data_sets(dir: &Path) -> Result<Vec<DataSet>, FileError> {
    Ok(DataSets::open(dir)?.list())
}

/// Removes a data set from the stopped node whose directory of tasks is `dir`.
pub fn remove_stored_data_set(dir: &Path, name: &DirName) -> Result<(), FileError> {
    let file = dir.join(FILE);
    let mut locations: BTreeMap<DirName, Location> = private_file::load(&file)?;
    locations.remove(name);
    private_file::save(&file, &locations)
}

impl DataSets {
    pub(crate) fn open(dir: &Path) -> Result<Self, FileError> {
        let file = dir.join(FILE);
        let locations = Mutex::new(private_file::load(&file)?);
        Ok(Self {
            locations,
            file: file.into(),
            probes: KeyedBudget::without_total(1),
        })
    }

    pub(crate) fn list(&self) -> Vec<DataSet> {
        self.locations
            .lock()
            .iter()
            .map(|(name, location)| DataSet {
                name: name.clone(),
                dir: location.dir.clone(),
            })
            .collect()
    }

    /// Offers a directory, if jobs may and can read it.
    pub(crate) async fn add(
        &self,
        runner: &Runner,
        DataSet { name, dir }: DataSet,
    ) -> Result<AddedDataSet, Failure> {
        let view = runner.view().await?;
        let wanted = HostDir {
            name: name.clone(),
            destination: name.to_string(),
        };

        let check = move || -> Result<_, DataDirError> {
            let location = Location::of(&dir)?;
            let wallets = data_home()
                .ok()
                .map(|home| home.canonicalize().unwrap_or(home));
            let hidden = view.check_data_set(&location.dir, wallets.as_slice())?;
            Ok((
                HostLink::read_only(wanted, &location.dir)?,
                location,
                hidden,
            ))
        };
        let (link, location, hidden) = blocking(check)
            .await
            .map_err(|error| Failure::invalid(error.to_string()))?;

        runner.try_data_set(link).await?;
        self.change(
            |locations| match locations.insert(name.clone(), location.clone()) {
                Some(old) if old.dir != location.dir => Err(Failure::invalid(format!(
                    "{name} already names {}; run `mesh30k node data remove {name}` first",
                    old.dir.display()
                ))),
                _ if locations.len() > DATA_SETS_MAX => Err(Failure::invalid(format!(
                    "the node has {DATA_SETS_MAX} data sets, which is the limit; remove one"
                ))),
                _ => Ok(AddedDataSet {
                    name,
                    dir: location.dir,
                    hidden: hidden
                        .iter()
                        .map(|path| path.display().to_string())
                        .collect(),
                }),
            },
        )
        .await
    }

    pub(crate) async fn remove(&self, name: DirName) -> Result<DataSet, Failure> {
        self.change(|locations| match locations.remove(&name) {
            Some(location) => Ok(DataSet {
                name,
                dir: location.dir,
            }),
            None => Err(Failure::not_found(format!(
                "this node has no data set {name}; see `mesh30k node data list`"
            ))),
        })
        .await
    }

    async fn change<T>(
        &self,
        edit: impl FnOnce(&mut BTreeMap<DirName, Location>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let file = self.file.lock().await;
        let mut locations = self.locations.lock().clone();
        let changed = edit(&mut locations)?;
        let path = file.clone();
        let saved =
            blocking(move || private_file::save(&path, &locations).map(|()| locations)).await;
        *self.locations.lock() = saved.map_err(|error| Failure::internal(error.to_string()))?;
        Ok(changed)
    }

    /// Checks that the owner offers each data set, whether or not its directory is available.
    pub(crate) fn check_offered(&self, wanted: &[HostDir]) -> Result<(), Failure> {
        wanted
            .iter()
            .try_for_each(|dir| self.location(&dir.name).map(drop))
    }

    /// Returns a link to each data set. The refusal is `Declined` if one is not here.
    pub(crate) async fn links(&self, wanted: &[HostDir]) -> Result<Vec<HostLink>, Failure> {
        let mut links = Vec::new();
        for dir in wanted {
            links.push(Box::pin(self.link(dir.clone())).await?);
        }
        Ok(links)
    }

    /// Returns the data sets that jobs can use now.
    pub(crate) async fn present(&self) -> Vec<DirName> {
        let probes = self
            .list()
            .into_iter()
            .map(|DataSet { name, .. }| async move {
                let link = self
                    .link(HostDir {
                        name: name.clone(),
                        destination: String::new(),
                    })
                    .await;
                link.is_ok().then_some(name)
            });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Returns for each path whether every job finds it.
    pub(crate) async fn find(
        &self,
        view: JobView,
        paths: Vec<String>,
    ) -> Result<Vec<bool>, Failure> {
        self.probe(None, move || {
            paths
                .iter()
                .map(|path| view.finds(Path::new(path)))
                .collect()
        })
        .await
    }

    fn location(&self, name: &DirName) -> Result<Location, Failure> {
        self.locations.lock().get(name).cloned().ok_or_else(|| {
            Failure::declined(format!(
                "the host has no data set {name}; see `mesh30k node data list`, or offer it on a \
                 host with `mesh30k node data add {name} DIR`"
            ))
        })
    }

    async fn link(&self, wanted: HostDir) -> Result<HostLink, Failure> {
        let name = wanted.name.clone();
        let location = self.location(&name)?;
        // Comparing the canonical path also detects a directory that was replaced by a symbolic
        // link.
        let link = move || {
            HostLink::read_only(
                wanted,
                &Location::of(&location.dir)
                    .ok()
                    .filter(|now| *now == location)?
                    .dir,
            )
            .ok()
        };

        self.probe(Some(name.clone()), link).await?.ok_or_else(|| {
            Failure::declined(format!(
                "the directory of the data set {name} is missing, empty or unmounted; the host's \
                 owner can restore it, or add it again"
            ))
        })
    }

    /// Runs `read` in a thread, and fails if the file system does not answer in time.
    pub(crate) async fn probe<T: Send + 'static>(
        &self,
        key: Option<DirName>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let probe = async {
            let permit = self.probes.of(key).acquire(1).await;
            blocking(move || (read(), permit)).await.0
        };
        let answer = timeout(PROBE_TIMEOUT, probe).await;
        answer.map_err(|_| {
            Failure::unavailable("the file system with the host's data does not answer")
        })
    }
}
