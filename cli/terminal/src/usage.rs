//! The error for wrong use of a command.

/// An error for arguments that parse but are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

impl UsageError {
    /// Parses an argument whose type depends on another argument, so that clap cannot parse it.
    /// `what` names it.
    pub fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(
        what: &str,
        text: &str,
    ) -> Result<T, Self> {
        text.parse()
            .map_err(|error| Self(format!("invalid {what} `{text}`: {error}")))
    }
}
