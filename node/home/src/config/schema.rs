//! The configuration schema: validation of the values of keys.

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::types::{AccountId, MemberName, Region, Zone};

use super::addresses::{check_address, check_host, check_loopback, check_origin};
use super::declaration::{Key, Kind};
use super::error::{ConfigError, Origin};
use super::invalid_text::InvalidText;
use super::settings::{ClassShares, NativeSettings, keys};

/// Maximum length of a string value, in bytes.
const MAX_TEXT_BYTES: usize = 4_096;
/// Maximum number of entries in a list.
const MAX_LIST: usize = 64;

/// A configuration value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Integer(i64),
    Text(String),
    /// A list of strings.
    List(Vec<String>),
}

impl Kind {
    const fn is_list(self) -> bool {
        matches!(
            self,
            Self::Addresses
                | Self::Hosts
                | Self::Origins
                | Self::Zones
                | Self::Requesters
                | Self::Paths
        )
    }
}

fn is_requester(text: &str) -> bool {
    text != NativeSettings::NONE
        && (text.parse::<MemberName>().is_ok() || text.parse::<AccountId>().is_ok())
}

pub(super) fn find(name: &str) -> Option<&'static Key> {
    keys().find(|key| key.name == name)
}

/// Builds the error for an unknown key, with a spelling suggestion.
pub(super) fn unknown(origin: &Origin, name: &str) -> ConfigError {
    let nearest = super::nearest(name, keys().map(|key| key.name));
    ConfigError::UnknownKey {
        origin: origin.clone(),
        key: name.to_owned(),
        nearest,
    }
}

impl Key {
    /// Returns the section and the name within it.
    pub(super) fn split(&self) -> (&'static str, &'static str) {
        self.name.split_once('.').unwrap_or(("", self.name))
    }

    /// Describes the valid values.
    pub(super) fn expects(&self) -> String {
        match self.kind {
            Kind::Bool => "true or false".to_owned(),
            Kind::Integer(min, max) if max == i64::MAX => {
                format!("a whole number of at least {min}")
            }
            Kind::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Kind::Text => "a string".to_owned(),
            Kind::Choice(choices) => format!("one of {}", choices.join(", ")),
            Kind::Region => "a country code of two capital letters".to_owned(),
            Kind::Loopback => "a loopback address with a port".to_owned(),
            Kind::Socket => "an IP address with a port, like 0.0.0.0:7480".to_owned(),
            Kind::Addresses => "a list of addresses like /ip4/192.0.2.1/tcp/7430".to_owned(),
            Kind::Hosts => "a list of host names like mesh.example.org".to_owned(),
            Kind::Origins => "a list of origins like https://mesh.example.org".to_owned(),
            Kind::Shares => "shares like A=10,B=8,C=5".to_owned(),
            Kind::Checkpoint => "HEIGHT:BLOCK:EPOCH:VALIDATORS".to_owned(),
            Kind::Source => "a path or an https:// or http:// URL".to_owned(),
            Kind::Url => "a URL like https://example.org/testnet/".to_owned(),
            Kind::Zone => "an Electricity Maps zone like US-CAL-CISO".to_owned(),
            Kind::Requesters => "a list of member names or accounts, or of the word all".to_owned(),
            Kind::Paths => "a list of absolute paths".to_owned(),
            Kind::Zones => "a list of zones like US-CAL-CISO".to_owned(),
        }
    }

    /// Converts and validates a value from a TOML file.
    pub(super) fn take_toml(
        &self,
        origin: &Origin,
        value: &toml::Value,
    ) -> Result<Value, ConfigError> {
        let parsed = match value {
            toml::Value::Boolean(value) => Value::Bool(*value),
            toml::Value::Integer(value) => Value::Integer(*value),
            toml::Value::String(text) => Value::Text(text.clone()),
            toml::Value::Array(items) => {
                let texts: Option<Vec<_>> = items
                    .iter()
                    .map(|item| item.as_str().map(str::to_owned))
                    .collect();
                Value::List(
                    texts
                        .ok_or_else(|| self.wrong_type(origin, "a list with non-string entries"))?,
                )
            }
            other => return Err(self.wrong_type(origin, &format!("a {}", other.type_str()))),
        };
        self.check(origin, parsed)
    }

    /// Parses and validates a value from a variable or flag. Lists are comma-separated.
    pub(super) fn take_text(&self, origin: &Origin, text: &str) -> Result<Value, ConfigError> {
        let given = || format!("{text:?}");
        let parsed = match self.kind {
            Kind::Bool => Value::Bool(
                text.parse()
                    .map_err(|_| self.wrong_type(origin, &given()))?,
            ),
            Kind::Integer(..) => Value::Integer(
                text.parse()
                    .map_err(|_| self.wrong_type(origin, &given()))?,
            ),
            Kind::Requesters if text == NativeSettings::NONE => Value::List(Vec::new()),
            kind if kind.is_list() => Value::List(
                text.split(',')
                    .map(str::trim)
                    .filter(|item| !item.is_empty())
                    .map(str::to_owned)
                    .collect(),
            ),
            _ => Value::Text(text.to_owned()),
        };
        self.check(origin, parsed)
    }

    /// Returns `value` if it is valid for this key.
    pub(super) fn check(&self, origin: &Origin, value: Value) -> Result<Value, ConfigError> {
        match (self.kind, &value) {
            (Kind::Bool, Value::Bool(_)) => {}
            (Kind::Integer(min, max), Value::Integer(number)) => {
                if !(min..=max).contains(number) {
                    let key = self.name.to_owned();
                    let unit = self.unit;
                    return Err(ConfigError::OutOfRange {
                        origin: origin.clone(),
                        key,
                        value: *number,
                        min,
                        max,
                        unit,
                    });
                }
            }
            (kind, Value::List(items)) if kind.is_list() => {
                if items.len() > MAX_LIST {
                    let reason = format!("a list can have at most {MAX_LIST} entries");
                    return Err(self.refused(origin, &items.len().to_string(), reason));
                }
                for item in items {
                    self.check_text(item)
                        .map_err(|reason| self.refused(origin, item, reason.to_string()))?;
                }
            }
            (kind, found) if kind.is_list() || matches!(kind, Kind::Bool | Kind::Integer(..)) => {
                return Err(self.wrong_type(origin, found.describe()));
            }
            (_, Value::Text(text)) => {
                self.check_text(text)
                    .map_err(|reason| self.refused(origin, text, reason.to_string()))?;
            }
            (_, found) => return Err(self.wrong_type(origin, found.describe())),
        }
        Ok(value)
    }

    /// Validates a string value or list entry.
    fn check_text(&self, text: &str) -> Result<(), InvalidText> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(InvalidText::TooLong {
                limit: MAX_TEXT_BYTES,
            });
        }

        let unexpected = || InvalidText::Unexpected {
            expected: self.expects(),
            nearest: None,
        };
        match self.kind {
            Kind::Choice(choices) if !choices.contains(&text) => {
                let nearest = super::nearest(text, choices.iter().copied());
                Err(InvalidText::Unexpected {
                    expected: self.expects(),
                    nearest,
                })
            }
            Kind::Region => text.parse::<Region>().map(drop).map_err(InvalidText::from),
            Kind::Loopback => check_loopback(text),
            Kind::Socket if !text.is_empty() && text.parse::<std::net::SocketAddr>().is_err() => {
                Err(unexpected())
            }
            Kind::Source
                if text
                    .split_once("://")
                    .is_some_and(|(scheme, _)| !matches!(scheme, "https" | "http")) =>
            {
                Err(unexpected())
            }
            Kind::Url if !text.is_empty() && !is_base_url(text) => Err(unexpected()),
            Kind::Requesters if !is_requester(text) => Err(unexpected()),
            Kind::Paths if !text.starts_with('/') && !text.starts_with("~/") => Err(unexpected()),
            Kind::Zone if text.is_empty() => Ok(()),
            Kind::Zone | Kind::Zones => text.parse::<Zone>().map(drop).map_err(InvalidText::from),
            Kind::Checkpoint if !text.is_empty() => text
                .parse::<Checkpoint>()
                .map(drop)
                .map_err(InvalidText::from),
            Kind::Addresses => check_address(text),
            Kind::Hosts => check_host(text),
            Kind::Origins => check_origin(text),
            Kind::Shares => text
                .parse::<ClassShares>()
                .map(drop)
                .map_err(InvalidText::from),
            _ => Ok(()),
        }
    }

    fn wrong_type(&self, origin: &Origin, found: &str) -> ConfigError {
        ConfigError::WrongType {
            origin: origin.clone(),
            key: self.name.to_owned(),
            expected: self.expects(),
            found: found.to_owned(),
        }
    }

    fn refused(&self, origin: &Origin, value: &str, reason: String) -> ConfigError {
        let value = value.chars().take(200).collect();
        ConfigError::Refused {
            origin: origin.clone(),
            key: self.name.to_owned(),
            value,
            reason,
        }
    }
}

fn is_base_url(text: &str) -> bool {
    !text.contains(['?', '#', ' '])
        && url::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

impl Value {
    fn describe(&self) -> &'static str {
        match self {
            Self::Bool(_) => "a boolean",
            Self::Integer(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
        }
    }

    /// Converts to a TOML value.
    pub(super) fn to_toml(&self) -> toml::Value {
        match self {
            Self::Bool(value) => toml::Value::Boolean(*value),
            Self::Integer(value) => toml::Value::Integer(*value),
            Self::Text(text) => toml::Value::String(text.clone()),
            Self::List(items) => {
                toml::Value::Array(items.iter().cloned().map(toml::Value::String).collect())
            }
        }
    }
}
