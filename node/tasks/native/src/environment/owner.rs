//! The owner's package managers and their configuration: mirrors, proxies, CA certificates and
//! credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use mesh30k_types::failure::Failure;

/// Name prefixes of the variables that a download inherits, compared case-insensitively.
const INHERITED: [&str; 17] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "UV_INDEX",
    "UV_DEFAULT_INDEX",
    "UV_EXTRA_INDEX_URL",
    "UV_HTTP_",
    "UV_NATIVE_TLS",
    "UV_SYSTEM_CERTS",
    "UV_INSECURE_HOST",
    "CONDA_CHANNEL",
    "CONDA_SSL_",
    "CONDA_OVERRIDE_",
    "MAMBA_CHANNEL",
    "MAMBA_SSL_",
    "MAMBA_REMOTE_",
];
/// The variables that name a file for the tools, each with the file's usual places relative to the
/// home directory.
const FILES: [(&str, &[&str]); 11] = [
    (
        "CONDARC",
        &[
            ".condarc",
            ".config/conda/.condarc",
            "/etc/conda/.condarc",
            "/etc/conda/condarc",
        ],
    ),
    ("MAMBARC", &[".mambarc"]),
    ("UV_CONFIG_FILE", &[".config/uv/uv.toml", "/etc/uv/uv.toml"]),
    ("NETRC", &[]),
    ("SSL_CERT_FILE", &[]),
    ("SSL_CERT_DIR", &[]),
    ("SSL_CLIENT_CERT", &[]),
    ("CURL_CA_BUNDLE", &[]),
    ("REQUESTS_CA_BUNDLE", &[]),
    ("CONDA_SSL_VERIFY", &[]),
    ("MAMBA_SSL_VERIFY", &[]),
];

/// A package manager.
#[derive(Clone, Copy, Debug)]
pub(super) enum Manager {
    Micromamba,
    Uv,
}

/// The variables with which the owner has started the node.
pub(super) struct Owner {
    pub(super) variables: BTreeMap<String, String>,
}

/// What a download needs from the owner. It may contain credentials.
#[derive(Clone, Default)]
pub(super) struct Configuration {
    pub(super) env: BTreeMap<String, String>,
    pub(super) files: Vec<PathBuf>,
}

impl Manager {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Micromamba => "micromamba",
            Self::Uv => "uv",
        }
    }

    const fn website(self) -> &'static str {
        match self {
            Self::Micromamba => "https://mamba.readthedocs.io",
            Self::Uv => "https://docs.astral.sh/uv",
        }
    }
}

impl Owner {
    pub(super) fn of_process() -> Self {
        let texts = env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self {
            variables: texts.collect(),
        }
    }

    /// Returns the path of a tool. It searches each time, so that the owner can install one without
    /// a restart.
    pub(super) async fn find(self: &Arc<Self>, manager: Manager) -> Result<PathBuf, Failure> {
        let owner = Arc::clone(self);
        let name = manager.name();
        let path = tokio::task::spawn_blocking(move || owner.search(name))
            .await
            .map_err(io::Error::other)?;
        path.ok_or_else(|| {
            let website = manager.website();
            Failure::declined(format!(
                "the environment needs {name}, which is not on the node's PATH; see {website}"
            ))
        })
    }

    fn search(&self, name: &str) -> Option<PathBuf> {
        let on_path = self
            .variables
            .get("PATH")
            .into_iter()
            .flat_map(env::split_paths);
        // Both installers use this directory, which a service rarely has on its PATH.
        let dirs = on_path
            .chain(self.in_home(".local/bin"))
            .filter(|dir| dir.is_absolute());
        let candidates = dirs
            .flat_map(|dir| behind_shims(&dir))
            .map(|dir| dir.join(name));
        candidates
            .filter(|path| path.is_file())
            .find_map(|path| path.canonicalize().ok())
    }

    pub(super) fn configuration(&self) -> Configuration {
        let mut env = self.variables.clone();
        env.retain(|name, _| {
            INHERITED
                .iter()
                .any(|start| name.to_ascii_uppercase().starts_with(start))
        });
        if let Some(index) = self.variables.get("PIP_INDEX_URL") {
            env.entry("UV_INDEX_URL".to_owned())
                .or_insert_with(|| index.clone());
        }

        let mut files = Vec::new();
        for (name, places) in FILES {
            let named = self.variables.get(name).map(PathBuf::from);
            let mut candidates = named
                .into_iter()
                .chain(places.iter().filter_map(|place| self.in_home(place)));
            if let Some(path) = candidates.find_map(|path| path.canonicalize().ok()) {
                env.insert(name.to_owned(), path.display().to_string());
                files.push(path);
            }
        }
        Configuration { env, files }
    }

    /// Like [`Self::configuration`], but uv has all of the owner's settings and Pythons, and also
    /// reads a project's settings. A lock file records some of them, such as the index.
    pub(super) fn project_configuration(&self) -> Configuration {
        let Configuration { mut env, mut files } = self.configuration();
        // With this variable, uv would read no other file.
        env.remove("UV_CONFIG_FILE");
        let mut settings = self.variables.clone();
        settings.retain(|name, _| name.starts_with("UV_"));
        for name in [
            "UV_FROZEN",
            "UV_LOCKED",
            "UV_SYSTEM_PYTHON",
            "UV_PROJECT_ENVIRONMENT",
        ] {
            settings.remove(name);
        }
        env.extend(settings);

        let config_home = self.base_dir("XDG_CONFIG_HOME", ".config");
        let data_home = self.base_dir("XDG_DATA_HOME", ".local/share");
        let pythons = env
            .get("UV_PYTHON_INSTALL_DIR")
            .map_or_else(|| data_home.join("uv/python"), PathBuf::from);
        files.extend([config_home.join("uv"), pythons.clone()]);
        let places = [
            ("XDG_CONFIG_HOME", config_home),
            ("UV_PYTHON_INSTALL_DIR", pythons),
        ];
        env.extend(places.map(|(name, path)| (name.to_owned(), path.display().to_string())));
        Configuration { env, files }
    }

    /// Returns an XDG base directory. `default` is relative to the home directory.
    fn base_dir(&self, variable: &str, default: &str) -> PathBuf {
        let named = self.variables.get(variable).map(PathBuf::from);
        named
            .filter(|dir| dir.is_absolute())
            .or_else(|| self.in_home(default))
            .unwrap_or_else(|| Path::new("/").join(default))
    }

    fn in_home(&self, path: &str) -> Option<PathBuf> {
        self.variables
            .get("HOME")
            .map(|home| Path::new(home).join(path))
    }
}

/// Replaces pyenv's shims with the directories of its Pythons. A shim needs the owner's home, which
/// a tool cannot see.
fn behind_shims(dir: &Path) -> Vec<PathBuf> {
    if !dir.ends_with("shims") {
        return vec![dir.to_owned()];
    }
    let versions = fs::read_dir(dir.with_file_name("versions"))
        .into_iter()
        .flatten()
        .flatten();
    versions.map(|version| version.path().join("bin")).collect()
}

/// Removes the user, the password, the query and a conda token (`/t/TOKEN`) from each URL in
/// `text`.
pub fn without_credentials(text: &str) -> String {
    text.split_inclusive(char::is_whitespace)
        .map(word_without_credentials)
        .collect()
}

fn word_without_credentials(word: &str) -> String {
    let (url, space) = word.split_at(word.trim_end().len());
    let Some((scheme, address)) = url.split_once("://") else {
        return word.to_owned();
    };

    let address = address.rsplit_once('@').map_or(address, |(_, rest)| rest);
    let address = address.split_once('?').map_or(address, |(start, _)| start);
    let Some((server, secret)) = address.split_once("/t/") else {
        return format!("{scheme}://{address}{space}");
    };
    let path = secret.trim_start_matches(|letter| letter != '/');
    format!("{scheme}://{server}{path}{space}")
}
