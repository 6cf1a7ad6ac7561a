//! A quorum that a user asks for with `--min`: a count such as `7`, or a share such as `90%`.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many parts or agents must take part. In JSON it is a string, such as `"7"` or `"90%"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub enum Minimum {
    /// At least 1.
    Count(u32),
    /// From 1 to 100.
    Percent(u8),
}

/// A text that is not a [`Minimum`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a minimum; use a count of at least 1, such as 7, or a whole percentage from 1% \
     to 100%"
)]
pub struct InvalidMinimum(String);

impl Minimum {
    /// Everyone must take part.
    pub const ALL: Self = Self::Percent(100);

    /// Returns how many of `total` are needed. A share is rounded up, and a count may exceed
    /// `total`.
    pub fn of(self, total: u32) -> u32 {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => {
                let needed = u64::from(total)
                    .saturating_mul(percent.into())
                    .div_ceil(100);
                u32::try_from(needed).unwrap_or(u32::MAX)
            }
        }
    }
}

impl FromStr for Minimum {
    type Err = InvalidMinimum;

    fn from_str(text: &str) -> Result<Self, InvalidMinimum> {
        let parsed = match text.strip_suffix('%') {
            Some(percent) => percent.parse().map(Self::Percent),
            None => text.parse().map(Self::Count),
        };
        match parsed {
            Ok(minimum @ (Self::Count(1..) | Self::Percent(1..=100))) => Ok(minimum),
            _ => Err(InvalidMinimum(text.to_owned())),
        }
    }
}

impl fmt::Display for Minimum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(formatter, "{count}"),
            Self::Percent(percent) => write!(formatter, "{percent}%"),
        }
    }
}

impl TryFrom<String> for Minimum {
    type Error = InvalidMinimum;

    fn try_from(text: String) -> Result<Self, InvalidMinimum> {
        text.parse()
    }
}

impl From<Minimum> for String {
    fn from(minimum: Minimum) -> Self {
        minimum.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_rounded_up() {
        for (text, total, needed) in [
            ("90%", 8, 8),
            ("90%", 10, 9),
            ("1%", 3, 1),
            ("100%", 0, 0),
            ("7", 3, 7),
        ] {
            let minimum: Minimum = text.parse().unwrap();
            assert_eq!(minimum.of(total), needed, "{text} of {total}");
            assert_eq!(minimum.to_string(), text);
        }
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for text in ["", "%", "0", "0%", "101%", "-1", "0.9", "all"] {
            assert!(text.parse::<Minimum>().is_err(), "{text}");
        }
    }
}
