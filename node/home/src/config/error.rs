//! Configuration errors. Each names the file, variable or flag that caused it.

use std::fmt;
use std::path::PathBuf;

/// The source of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A configuration file.
    File(PathBuf),
    /// An environment variable.
    Variable(String),
    /// A command-line flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("built-in default"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// An invalid or unreadable configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read, is too large, or is not text.
    #[error(transparent)]
    Read(#[from] mesh30k_text::ReadError),
    /// The file is not valid TOML.
    #[error("configuration file {path} is not valid TOML: {message}")]
    Syntax { path: PathBuf, message: String },
    /// The key is unknown.
    #[error("{origin}: unknown key {key}{}", hint(nearest.as_deref()))]
    UnknownKey {
        origin: Origin,
        key: String,
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// The value has the wrong type.
    #[error("{origin}: {key} must be {expected}, not {found}")]
    WrongType {
        origin: Origin,
        key: String,
        expected: String,
        found: String,
    },
    /// The number is out of range.
    #[error(
        "{origin}: {key} = {value} is out of range: {min} to {max}{}",
        unit_suffix(unit)
    )]
    OutOfRange {
        origin: Origin,
        key: String,
        value: i64,
        min: i64,
        max: i64,
        /// Unit of the value and its bounds. May be empty.
        unit: &'static str,
    },
    /// The value is invalid for this key.
    #[error("{origin}: {key} = {value:?} is invalid: {reason}")]
    Refused {
        origin: Origin,
        key: String,
        value: String,
        reason: String,
    },
    /// The schema does not match the settings structs. This is a bug.
    #[error("internal error while building the configuration: {message}")]
    Assembly { message: String },
}

fn hint(nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("; did you mean {nearest}?"),
        None => "; `mesh30k node config --explain` lists all keys".to_owned(),
    }
}

fn unit_suffix(unit: &str) -> String {
    if unit.is_empty() {
        String::new()
    } else {
        format!(" ({unit})")
    }
}
