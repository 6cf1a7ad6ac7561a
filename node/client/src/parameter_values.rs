//! Parses ledger parameter values as people write them: `3d`, `100FTNS` or `33.4%`.
//!
//! A parameter's name ends with its unit, which selects the syntax. A number without a unit is
//! always accepted, and counts in the unit of the name.

use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::parameters::{Parameter, ParameterError};
use mesh30k_ledger::types::{Uftns, decimal};
use mesh30k_text::duration_us;

/// Number of decimal places of a percentage that are whole parts per million.
const PERCENT_PLACES: u8 = 4;

#[derive(Clone, Copy)]
enum Unit {
    Milliseconds,
    Uftns,
    Ppm,
    Count,
}

impl Unit {
    fn of(name: &str) -> Self {
        let unit = |word| match word {
            "ms" => Some(Self::Milliseconds),
            "uftns" => Some(Self::Uftns),
            "ppm" => Some(Self::Ppm),
            _ => None,
        };
        name.split('_').find_map(unit).unwrap_or(Self::Count)
    }

    fn parse(self, text: &str) -> Option<u64> {
        text.parse().ok().or_else(|| match self {
            Self::Milliseconds => {
                u64::try_from(duration_us(text).filter(|us| us % 1_000 == 0)? / 1_000).ok()
            }
            Self::Uftns => Some(text.strip_suffix("FTNS")?.parse::<Uftns>().ok()?.0),
            Self::Ppm => decimal(text.strip_suffix('%')?.trim_end(), PERCENT_PLACES).ok(),
            Self::Count => None,
        })
    }

    const fn syntax(self) -> &'static str {
        match self {
            Self::Milliseconds => "a duration such as 3d or 90s, or a whole number of milliseconds",
            Self::Uftns => "an amount such as 100FTNS or 0.5FTNS, or a whole number of uFTNS",
            Self::Ppm => "a percentage such as 33.4%, or a whole number of parts per million",
            Self::Count => "a whole number",
        }
    }
}

/// An invalid value of a parameter or metric.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error("`{text}` is not a value for {name}; use {syntax}")]
    Syntax {
        text: String,
        name: String,
        syntax: &'static str,
    },
    #[error("{parameter} must be from {min} to {max}, not {value}")]
    OutOfRange {
        parameter: Parameter,
        value: String,
        min: String,
        max: String,
    },
    #[error("`{text}` is not of the form NAME=VALUE")]
    NotAssignment { text: String },
    #[error(transparent)]
    Name(#[from] ParameterError),
}

/// Parses a value of the parameter or metric called `name`, without checking its range.
pub fn in_unit_of(name: &str, text: &str) -> Result<u64, ValueError> {
    let unit = Unit::of(name);
    unit.parse(text.trim()).ok_or_else(|| ValueError::Syntax {
        text: text.to_owned(),
        name: name.to_owned(),
        syntax: unit.syntax(),
    })
}

/// Parses a value, and checks that it is within the parameter's bounds.
pub fn value(parameter: Parameter, text: &str) -> Result<u64, ValueError> {
    let value = in_unit_of(parameter.name(), text)?;
    let (min, max) = parameter.bounds();
    if parameter.allows(value) {
        return Ok(value);
    }
    let [value, min, max] = [value, min, max].map(|value| parameter.format_value(value));
    Err(ValueError::OutOfRange {
        parameter,
        value,
        min,
        max,
    })
}

/// Parses `NAME=VALUE`.
pub fn change(text: &str) -> Result<ParameterChange, ValueError> {
    let (name, given) = text
        .split_once('=')
        .ok_or_else(|| ValueError::NotAssignment {
            text: text.to_owned(),
        })?;
    let parameter = name.trim().parse::<Parameter>()?;
    Ok(ParameterChange {
        parameter,
        value: value(parameter, given)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_units_and_plain_numbers() {
        for (text, value) in [
            ("voting_ms=3d", 259_200_000),
            ("voting_ms=1 h 30 min", 5_400_000),
            ("voting_ms=259200", 259_200),
            ("proposal_deposit_uftns=100FTNS", 100_000_000),
            ("carbon_price_uftns_per_g=0.5 FTNS", 500_000),
            ("quorum_ppm=33.4%", 334_000),
            ("arrival_p_ppm=99.9999 %", 999_999),
            ("cluster_size=40", 40),
        ] {
            assert_eq!(change(text).unwrap().value, value, "{text}");
        }
    }

    #[test]
    fn errors_name_the_syntax_or_the_range() {
        for (text, advice) in [
            ("voting_ms", "NAME=VALUE"),
            ("voting=3d", "gov info parameters"),
            ("voting_ms=3", "must be from 1 s to 30 d, not 3 ms"),
            ("voting_ms=100FTNS", "such as 3d"),
            ("hold_margin_ms=0.5ms", "whole number of milliseconds"),
            ("proposal_deposit_uftns=1.5", "such as 100FTNS"),
            ("quorum_ppm=0.334", "such as 33.4%"),
            ("quorum_ppm=33.44444%", "such as 33.4%"),
            ("cluster_size=-1", "use a whole number"),
        ] {
            let error = change(text).unwrap_err().to_string();
            assert!(error.contains(advice), "{text}: {error}");
        }
    }
}
