//! Abbreviated event ids.

use std::str::FromStr;

use anyhow::{Result, bail};
use mesh30k_arrival_core::event::EventId;
use mesh30k_client::ApiClient;

use super::list;
use crate::exit::RefusedError;

/// An event id, or its first digits.
#[derive(Clone)]
pub(crate) struct EventPrefix(String);

impl FromStr for EventPrefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid =
            (1..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_valid {
            return Err("use up to 32 hex digits; see `mesh30k event list`");
        }
        Ok(Self(text.to_ascii_lowercase()))
    }
}

impl EventPrefix {
    /// Returns the full id. An abbreviation must match exactly one of the events that the node has
    /// started.
    pub(crate) fn resolve(&self, client: &ApiClient) -> Result<EventId> {
        match self.0.parse::<EventId>() {
            Ok(id) => Ok(id),
            Err(_) => self.select(list::fetch(client)?.into_iter().map(|report| report.event)),
        }
    }

    fn select(&self, known: impl Iterator<Item = EventId>) -> Result<EventId> {
        let prefix = self.0.as_str();
        let matching: Vec<EventId> = known
            .filter(|id| id.to_string().starts_with(prefix))
            .collect();
        let problem = match matching.as_slice() {
            [id] => return Ok(*id),
            [] => format!("no event of this node starts with {prefix}; give the full ID"),
            several => format!(
                "{} events start with {prefix}; give more digits",
                several.len()
            ),
        };
        bail!(RefusedError(format!(
            "{problem}, or see `mesh30k event list`"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_must_match_exactly_one_event() {
        let known = [EventId([0xab; 16]), EventId([0xac; 16])];
        let select = |text: &str| {
            text.parse::<EventPrefix>()
                .ok()?
                .select(known.into_iter())
                .ok()
        };
        assert_eq!(
            ["AB", "a", "b", ""].map(select),
            [Some(known[0]), None, None, None]
        );
    }
}
