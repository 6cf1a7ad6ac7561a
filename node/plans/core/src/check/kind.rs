//! The types that the checker infers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::types::Type;
use crate::value::Value;

/// The size charged for each node of a type or a constant, in addition to its text.
pub(super) const PART_BYTES: usize = 32;
/// Maximum size of a name's inferred type. A larger one becomes [`Kind::Any`], because each step
/// could double its size.
const KIND_BYTES_MAX: usize = 4 << 10;

/// What is known about a value before the run. Any value may also be null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Any,
    Bool,
    Number,
    Size,
    Duration,
    Text,
    Directory,
    /// A text or a directory.
    Content,
    List(Box<Self>),
    /// Clones share the fields, because even a map with one field takes over 600 bytes.
    Record(Arc<BTreeMap<String, Self>>),
}

impl Kind {
    pub(super) fn record(fields: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self::Record(Arc::new(fields.into_iter().collect()))
    }

    pub(super) fn of_type(declared: &Type) -> Self {
        match declared {
            Type::Any | Type::Map(_) => Self::Any,
            Type::Bool => Self::Bool,
            Type::Number | Type::Integer { .. } => Self::Number,
            Type::Size => Self::Size,
            Type::Duration => Self::Duration,
            Type::Text | Type::Choice(_) => Self::Text,
            Type::Directory => Self::Directory,
            Type::List(item) => Self::of_type(item).list(),
            Type::Record(fields) => Self::record(
                fields
                    .iter()
                    .map(|(name, it)| (name.clone(), Self::of_type(it))),
            ),
        }
    }

    /// Returns the type of the values that match a JSON Schema.
    pub(super) fn of_schema(schema: &Value) -> Self {
        let Value::Record(schema) = schema else {
            return Self::Any;
        };
        let Some(Value::Text(name)) = schema.get("type") else {
            return Self::Any;
        };

        // With one of these keywords, `items` and `properties` do not describe the whole value.
        let open = [
            "additionalProperties",
            "patternProperties",
            "prefixItems",
            "allOf",
            "anyOf",
            "oneOf",
            "if",
            "$ref",
        ];
        let is_simple = open
            .iter()
            .all(|key| schema.get(*key).is_none_or(|it| *it == Value::Bool(false)));

        match (&**name, schema.get("properties")) {
            ("boolean", _) => Self::Bool,
            ("number" | "integer", _) => Self::Number,
            ("string", _) => Self::Text,
            ("array", _) => match schema.get("items") {
                Some(items) if is_simple => Self::of_schema(items).list(),
                _ => Self::Any.list(),
            },
            ("object", Some(Value::Record(fields))) if is_simple => Self::record(
                fields
                    .iter()
                    .map(|(name, field)| (name.clone(), Self::of_schema(field))),
            ),
            _ => Self::Any,
        }
    }

    pub(super) fn list(self) -> Self {
        Self::List(Box::new(self))
    }

    /// Returns a type that covers both.
    pub(super) fn or(self, other: Self) -> Self {
        match (self, other) {
            (left, right) if left == right => left,
            (Self::List(left), Self::List(right)) => left.or(*right).list(),
            (Self::Text | Self::Content, Self::Text | Self::Content) => Self::Content,
            _ => Self::Any,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        PART_BYTES
            + match self {
                Self::List(item) => item.bytes(),
                Self::Record(fields) => fields
                    .iter()
                    .map(|(name, field)| name.len() + field.bytes())
                    .sum(),
                _ => 0,
            }
    }

    pub(super) fn bounded(self) -> Self {
        if self.bytes() > KIND_BYTES_MAX {
            Self::Any
        } else {
            self
        }
    }

    pub(super) const fn is_numeric(&self) -> bool {
        matches!(self, Self::Any | Self::Number | Self::Size | Self::Duration)
    }

    /// Returns whether a value of this type may be acceptable for a parameter.
    pub(super) fn fits(&self, wanted: &Type) -> bool {
        match (self, wanted) {
            (Self::Any, _)
            | (_, Type::Any)
            | (Self::Bool, Type::Bool)
            | (Self::Number, Type::Number | Type::Integer { .. } | Type::Size | Type::Duration)
            | (Self::Size, Type::Size | Type::Number | Type::Integer { .. })
            | (Self::Duration, Type::Duration | Type::Number | Type::Integer { .. })
            | (Self::Text, Type::Choice(_))
            | (Self::Directory | Self::Content, Type::Directory)
            | (Self::Record(_), Type::Record(_)) => true,
            (Self::Directory, _) => false,
            (Self::List(item), Type::Text) => item.fits(wanted),
            (Self::Record(fields), Type::Text) => fields.values().all(|field| field.fits(wanted)),
            (_, Type::Text) => true,
            (Self::List(item), Type::List(wanted)) => item.fits(wanted),
            (Self::Record(fields), Type::Map(wanted)) => {
                fields.values().all(|field| field.fits(wanted))
            }
            _ => false,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Any => "any value",
            Self::Bool => "a boolean",
            Self::Number => "a number",
            Self::Size => "a size",
            Self::Duration => "a duration",
            Self::Text => "a text",
            Self::Directory => "a directory",
            Self::Content => "the content of a file",
            Self::List(item) if **item == Self::Directory => "a list of directories",
            Self::List(item) if **item == Self::Text => "a list of texts",
            Self::List(item) if **item == Self::Bool => "a list of booleans",
            Self::List(_) => "a list",
            Self::Record(_) => "a record",
        })
    }
}
