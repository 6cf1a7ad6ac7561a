//! Layered configuration: defaults, file, environment variables and flags, in increasing
//! precedence.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use super::datadir::GENESIS_FILE;
use super::error::{ConfigError, Origin};
use super::schema::{self, Value};
use super::settings::{Config, NodeSettings, SECTIONS, keys};

/// Prefix of configuration environment variables. The section name follows it.
const PREFIX: &str = "MESH30K_";

/// A configuration builder. Each layer overrides the ones added before it.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    values: BTreeMap<&'static str, (Value, Origin)>,
    /// The directory of the configuration file, if one was added.
    dir: Option<PathBuf>,
}

impl Layers {
    /// Maximum size of a configuration file.
    pub const FILE_BYTES_MAX: u64 = 1 << 20;

    /// Creates a builder with only the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a configuration file.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read, is not valid TOML, or contains an unknown key or
    /// an invalid value.
    pub fn file(self, path: &Path) -> Result<Self, ConfigError> {
        self.text(path, &mesh30k_text::read(path, Self::FILE_BYTES_MAX)?)
    }

    /// Adds the contents of a configuration file. The file at `path` need not exist. Relative paths
    /// in `text` are relative to its directory.
    ///
    /// # Errors
    /// As for [`Self::file`].
    pub fn text(mut self, path: &Path, text: &str) -> Result<Self, ConfigError> {
        let origin = Origin::File(path.to_owned());
        self.dir = std::path::absolute(path)
            .ok()
            .and_then(|file| Some(file.parent()?.to_owned()));
        let table: toml::Table =
            text.parse()
                .map_err(|error: toml::de::Error| ConfigError::Syntax {
                    path: path.to_owned(),
                    message: error.to_string().trim_end().to_owned(),
                })?;

        for (section, content) in &table {
            let keys = match content.as_table() {
                Some(keys) if is_section(section) => keys,
                _ => return Err(unknown_section(&origin, section)),
            };
            for (name, value) in keys {
                let name = format!("{section}.{name}");
                let key = schema::find(&name).ok_or_else(|| schema::unknown(&origin, &name))?;
                self.values
                    .insert(key.name, (key.take_toml(&origin, value)?, origin.clone()));
            }
        }
        Ok(self)
    }

    /// Adds environment variables of the form `MESH30K_<SECTION>_<KEY>`. Variables that name no
    /// known section are ignored.
    ///
    /// # Errors
    /// [`ConfigError`] for an unknown key in a known section, or an invalid value.
    pub fn variables(
        mut self,
        all: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        for (variable, text) in all {
            let Some(name) = variable_key(&variable) else {
                continue;
            };
            let origin = Origin::Variable(variable);
            let key = schema::find(&name).ok_or_else(|| schema::unknown(&origin, &name))?;
            self.values
                .insert(key.name, (key.take_text(&origin, &text)?, origin));
        }
        Ok(self)
    }

    /// Sets the key `name` from the command-line flag `flag`.
    ///
    /// # Errors
    /// [`ConfigError`] for an unknown key or an invalid value.
    pub fn flag(mut self, flag: &str, name: &str, text: &str) -> Result<Self, ConfigError> {
        let origin = Origin::Flag(flag.to_owned());
        let key = schema::find(name).ok_or_else(|| schema::unknown(&origin, name))?;
        self.values
            .insert(key.name, (key.take_text(&origin, text)?, origin));
        Ok(self)
    }

    /// Resets the key `name` to its default.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.values.remove(name);
        self
    }

    /// Returns a configuration file with all explicitly set keys.
    ///
    /// # Errors
    /// As for [`super::compose`].
    pub fn to_text(&self) -> Result<String, ConfigError> {
        let settings: Vec<_> = self
            .values
            .iter()
            .map(|(name, (value, _))| (*name, value.clone()))
            .collect();
        super::compose(&settings)
    }

    /// Returns the source of a key's value.
    pub fn origin(&self, name: &str) -> Origin {
        self.values
            .get(name)
            .map_or(Origin::Default, |(_, origin)| origin.clone())
    }

    /// Builds the configuration.
    ///
    /// # Errors
    /// [`ConfigError::Refused`] if the two disk thresholds contradict each other, or a path is
    /// ambiguous.
    /// [`ConfigError::Assembly`] if the schema does not match the settings structs; a test guards
    /// against this.
    pub fn finish(self) -> Result<Config, ConfigError> {
        let mut table = toml::Table::new();
        for key in keys() {
            let value = match self.values.get(key.name) {
                Some((value, _)) => value.to_toml(),
                None => default_of(key.default)?,
            };
            let (section, name) = key.split();
            let entry = table
                .entry(section)
                .or_insert_with(|| toml::Value::Table(toml::Table::new()));
            if let Some(section) = entry.as_table_mut() {
                section.insert(name.to_owned(), value);
            }
        }

        let built = table.try_into();
        let mut config: Config = built.map_err(|error: toml::de::Error| ConfigError::Assembly {
            message: error.to_string(),
        })?;
        self.check_disk(&config.node)?;
        self.resolve_paths(&mut config)?;
        Ok(config)
    }

    /// Resolves every setting that holds a path, and fills in the default paths.
    fn resolve_paths(&self, config: &mut Config) -> Result<(), ConfigError> {
        let dir = self.dir.as_ref();
        for (name, path, default) in [
            ("node.data_dir", &mut config.node.data_dir, dir.cloned()),
            (
                "network.genesis",
                &mut config.network.genesis,
                dir.map(|dir| dir.join(GENESIS_FILE)),
            ),
        ] {
            *path = if path.as_os_str().is_empty() {
                default.unwrap_or_default()
            } else {
                self.resolve(name, &path.to_string_lossy())?
            };
        }

        let carbon = &mut config.carbon;
        let of_carbon = [
            ("carbon.key_file", &mut carbon.key_file),
            ("carbon.source", &mut carbon.source),
            ("carbon.forecast_source", &mut carbon.forecast_source),
            ("carbon.ca_file", &mut carbon.ca_file),
            ("carbon.disaster_source", &mut carbon.disaster_source),
        ];
        let of_jobs = config
            .native
            .paths
            .iter_mut()
            .map(|it| ("native.paths", it));
        for (name, path) in of_carbon.into_iter().chain(of_jobs) {
            if !path.is_empty() && !path.contains("://") {
                *path = self.resolve(name, path)?.display().to_string();
            }
        }
        Ok(())
    }

    /// Expands a leading `~` to the home directory. Makes any other path from the configuration
    /// file relative to that file's directory, so that a node follows its directory when the
    /// directory is moved or copied.
    fn resolve(&self, name: &str, written: &str) -> Result<PathBuf, ConfigError> {
        let origin = self.origin(name);
        let literal = match (&origin, &self.dir) {
            (Origin::File(_), Some(dir)) => dir.join(written),
            _ => PathBuf::from(written),
        };
        if !written.starts_with(['~', '$']) {
            return Ok(literal);
        }

        let reason = match (Path::new(written).strip_prefix("~"), env::home_dir()) {
            // The directory may hold the node's keys and ledger, which must not be left behind.
            _ if literal.exists() => format!(
                "it is ambiguous, because {} exists; write ./{written} for that, or an absolute \
                 path",
                literal.display()
            ),
            (Ok(rest), Some(home)) => return Ok(home.join(rest).components().collect()),
            (Ok(_), None) => "the home directory is unknown; write an absolute path".to_owned(),
            (Err(_), _) => "only ~/ is expanded; write that, or an absolute path".to_owned(),
        };
        Err(ConfigError::Refused {
            origin,
            key: name.to_owned(),
            value: written.to_owned(),
            reason,
        })
    }

    /// Checks that the disk threshold for resuming writes is above the read-only threshold.
    fn check_disk(&self, node: &NodeSettings) -> Result<(), ConfigError> {
        let lower = node.disk_read_only_mib;
        let upper = node.disk_resume_mib;
        if upper > lower {
            return Ok(());
        }

        // Report the error against the key that the user set.
        let key = ["node.disk_resume_mib", "node.disk_read_only_mib"]
            .into_iter()
            .find(|key| self.origin(key) != Origin::Default)
            .unwrap_or("node.disk_resume_mib");
        let value = if key == "node.disk_resume_mib" {
            upper
        } else {
            lower
        };

        let reason = format!(
            "node.disk_resume_mib ({upper} MiB) must be greater than node.disk_read_only_mib \
             ({lower} MiB)"
        );
        Err(ConfigError::Refused {
            origin: self.origin(key),
            key: key.to_owned(),
            value: value.to_string(),
            reason,
        })
    }
}

/// Parses a default value from the schema.
pub(super) fn default_of(text: &str) -> Result<toml::Value, ConfigError> {
    let parsed: Result<toml::Table, _> = format!("value = {text}").parse();
    let value = parsed.ok().and_then(|mut table| table.remove("value"));
    value.ok_or_else(|| ConfigError::Assembly {
        message: format!("default {text} is not valid TOML"),
    })
}

fn is_section(name: &str) -> bool {
    SECTIONS.iter().any(|section| section.name == name)
}

fn unknown_section(origin: &Origin, name: &str) -> ConfigError {
    // First check for a key written outside its section, which is the likeliest mistake. Then check
    // for a misspelt section name.
    let full_key = keys()
        .map(|key| key.name)
        .find(|key| key.split_once('.').is_some_and(|(_, short)| short == name));
    let nearest = full_key
        .map(str::to_owned)
        .or_else(|| super::nearest(name, SECTIONS.iter().map(|section| section.name)));
    ConfigError::UnknownKey {
        origin: origin.clone(),
        key: name.to_owned(),
        nearest,
    }
}

/// Maps a variable name to its key, e.g. `MESH30K_P2P_MAX_PEERS` to `p2p.max_peers`.
fn variable_key(variable: &str) -> Option<String> {
    let rest = variable.strip_prefix(PREFIX)?.to_ascii_lowercase();
    let (section, name) = rest.split_once('_')?;
    // `MESH30K_API_TOKEN` belongs to the CLI and is not a setting.
    (is_section(section) && rest != "api_token").then(|| format!("{section}.{name}"))
}
