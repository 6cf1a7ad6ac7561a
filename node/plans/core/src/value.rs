//! The values that steps take and return.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;

use mesh30k_text::decode;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::json::parse_untrusted;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub use crate::value_error::ValueError;

/// Maximum size of an output that is kept in the journal instead of the blob store, in bytes.
pub const INLINE_BYTES_MAX: usize = 2 << 10;
/// Maximum size of a text that an expression reads or builds, in bytes. Larger files can only be
/// passed to actions.
pub const TEXT_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a value's JSON text, and of all files in a value that is converted to JSON, in
/// bytes.
pub const JSON_BYTES_MAX: u64 = 64 << 20;
/// Maximum nesting of lists and records.
pub const DEPTH_MAX: usize = 32;

/// The fields of a record, or the arguments of a call.
pub type Fields = BTreeMap<String, Value>;

/// A JSON value that can also hold files. Clones are cheap.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Value {
    /// The result of a skipped step.
    Null,
    /// A value that only the run will know. It occurs only in simulations.
    Unknown,
    Bool(bool),
    /// A finite number. Sizes are in bytes and durations in milliseconds.
    Number(f64),
    Text(Arc<str>),
    /// Bytes in the blob store. To a plan, this is the same type as [`Self::Text`].
    File(BlobRef),
    /// A directory tree in the blob store.
    Directory(BlobRef),
    List(Arc<[Self]>),
    Record(Arc<Fields>),
}

/// Reads files for expressions that need their text.
pub trait Contents: Send + Sync {
    /// Returns the bytes of a blob of at most [`TEXT_BYTES_MAX`] bytes.
    fn read(&self, blob: BlobRef) -> Result<Vec<u8>, ValueError>;
}

/// The form of a value in a journal. Every variant is tagged, so that data cannot pose as a
/// reference to a blob.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stored {
    Null,
    Unknown,
    Bool(bool),
    /// The bits of the number. Decimal notation does not always read back exactly.
    Number(u64),
    Text(String),
    File(BlobRef),
    Directory(BlobRef),
    List(Vec<Value>),
    Record(Fields),
}

impl Value {
    /// Returns a copy of a text as a value.
    pub fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    /// Returns a record. Of several fields with one name, the last wins.
    pub fn record<'a>(fields: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Record(Arc::new(
            fields
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        ))
    }

    /// Parses JSON.
    ///
    /// # Errors
    /// Fails if the text is not JSON, or is nested more than [`DEPTH_MAX`] levels deep.
    pub fn parse_json(text: &str) -> Result<Self, ValueError> {
        let json = parse_untrusted(text.as_bytes()).map_err(|error| ValueError::NotJson {
            syntax: error.to_string(),
            excerpt: format!("{text:.80}"),
        })?;
        Self::from_json(json, DEPTH_MAX).ok_or(ValueError::JsonTooDeep)
    }

    fn from_json(json: Json, depth_left: usize) -> Option<Self> {
        let inner = |json| Self::from_json(json, depth_left.checked_sub(1)?);
        Some(match json {
            Json::Null => Self::Null,
            Json::Bool(truth) => Self::Bool(truth),
            Json::Number(number) => Self::Number(number.as_f64()?),
            Json::String(text) => Self::text(&text),
            Json::Array(items) => Self::List(items.into_iter().map(inner).collect::<Option<_>>()?),
            Json::Object(fields) => Self::Record(Arc::new(
                fields
                    .into_iter()
                    .map(|(name, json)| Some((name, inner(json)?)))
                    .collect::<Option<_>>()?,
            )),
        })
    }

    /// Returns the value as JSON. A file becomes a string.
    ///
    /// # Errors
    /// As for [`Self::to_text`], and if the value's files together exceed [`JSON_BYTES_MAX`].
    pub fn to_json(&self, contents: &dyn Contents) -> Result<Json, ValueError> {
        match self.file_bytes() {
            ..=JSON_BYTES_MAX => self.json(contents),
            bytes => Err(ValueError::JsonTooLarge { bytes }),
        }
    }

    /// Returns the total size of the files in the value, without those in directories.
    pub fn file_bytes(&self) -> u64 {
        let mut bytes = 0_u64;
        self.for_each_leaf(&mut |leaf| {
            bytes = bytes.saturating_add(if let Self::File(it) = leaf {
                it.size
            } else {
                0
            })
        });
        bytes
    }

    fn json(&self, contents: &dyn Contents) -> Result<Json, ValueError> {
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(truth) => Json::Bool(*truth),
            Self::Number(number) if number.fract() == 0.0 && number.abs() < 1e18 => {
                Json::from(*number as i64)
            }
            Self::Number(number) => Json::from(*number),
            Self::Text(_) | Self::File(_) => Json::from(&*self.to_text(contents)?),
            Self::Unknown | Self::Directory(_) => {
                return Err(ValueError::NotText { kind: self.kind() });
            }
            Self::List(items) => items
                .iter()
                .map(|item| item.json(contents))
                .collect::<Result<_, _>>()?,
            Self::Record(fields) => {
                let field =
                    |(name, value): (&String, &Self)| Ok((name.clone(), value.json(contents)?));
                Json::Object(
                    fields
                        .iter()
                        .map(field)
                        .collect::<Result<_, ValueError>>()?,
                )
            }
        })
    }

    /// Returns a text or a file's content, decoded as a user's file is, and any other value as JSON.
    ///
    /// # Errors
    /// Fails for a directory, an unknown value, a file that is not text or exceeds
    /// [`TEXT_BYTES_MAX`], and JSON that exceeds [`JSON_BYTES_MAX`].
    pub fn to_text(&self, contents: &dyn Contents) -> Result<Arc<str>, ValueError> {
        match self {
            // A small file is kept as a text, with any byte order mark.
            Self::Text(text) => match decode(text.as_bytes()) {
                Ok(decoded) if decoded.len() < text.len() => Ok(decoded.into()),
                _ => Ok(Arc::clone(text)),
            },
            Self::File(blob) if blob.size > TEXT_BYTES_MAX as u64 => {
                Err(ValueError::FileTooLarge { bytes: blob.size })
            }
            Self::File(blob) => decode(&contents.read(*blob)?)
                .map(Arc::from)
                .map_err(|_| ValueError::NotUtf8),
            other => {
                let json = other.to_json(contents)?;
                // Escapes can make a text six times as long, so it is measured before it is built.
                let mut counter = ByteCounter(0);
                match write!(counter, "{json}") {
                    Ok(()) if counter.0 <= JSON_BYTES_MAX => Ok(json.to_string().into()),
                    _ => Err(ValueError::JsonTooLarge { bytes: counter.0 }),
                }
            }
        }
    }

    /// Returns the hash and size of a text or a file, which do not depend on where its bytes are
    /// kept.
    pub fn content(&self) -> Option<BlobRef> {
        match self {
            Self::Text(text) => Some(BlobRef::of(text.as_bytes())),
            Self::File(blob) => Some(*blob),
            _ => None,
        }
    }

    /// Calls `visit` for each value in this one that is not a list or a record.
    pub fn for_each_leaf(&self, visit: &mut impl FnMut(&Self)) {
        match self {
            Self::List(items) => {
                for item in items.iter() {
                    item.for_each_leaf(visit);
                }
            }
            Self::Record(fields) => {
                for field in fields.values() {
                    field.for_each_leaf(visit);
                }
            }
            leaf => visit(leaf),
        }
    }

    /// Returns whether no part of the value is [`Self::Unknown`].
    pub fn is_known(&self) -> bool {
        let mut is_known = true;
        self.for_each_leaf(&mut |leaf| is_known &= *leaf != Self::Unknown);
        is_known
    }

    /// Returns the kind of the value for error messages, such as `a list`.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Unknown => "an unknown value",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) | Self::File(_) => "a text",
            Self::Directory(_) => "a directory",
            Self::List(_) => "a list",
            Self::Record(_) => "a record",
        }
    }
}

/// Counts the bytes of a text without storing it.
struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = self.0.saturating_add(text.len() as u64);
        Ok(())
    }
}

impl From<Stored> for Value {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Null => Self::Null,
            Stored::Unknown => Self::Unknown,
            Stored::Bool(truth) => Self::Bool(truth),
            Stored::Number(bits) => Self::Number(f64::from_bits(bits)),
            Stored::Text(text) => Self::text(&text),
            Stored::File(blob) => Self::File(blob),
            Stored::Directory(blob) => Self::Directory(blob),
            Stored::List(items) => Self::List(items.into()),
            Stored::Record(fields) => Self::Record(Arc::new(fields)),
        }
    }
}

impl From<Value> for Stored {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Unknown => Self::Unknown,
            Value::Bool(truth) => Self::Bool(truth),
            Value::Number(number) => Self::Number(number.to_bits()),
            Value::Text(text) => Self::Text(text.to_string()),
            Value::File(blob) => Self::File(blob),
            Value::Directory(blob) => Self::Directory(blob),
            Value::List(items) => Self::List(items.to_vec()),
            Value::Record(fields) => Self::Record(Arc::unwrap_or_clone(fields)),
        }
    }
}
