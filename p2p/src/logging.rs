//! Helpers for the debug log: the `peer` span, and the formatting of reasons.

use std::error::Error;

use libp2p::PeerId;
use tracing::Span;

/// Maximum number of logged characters of a text that a peer can influence.
const LOGGED_CHARS_MAX: usize = 400;

/// Returns the span for decisions about a peer.
pub fn peer_span(peer: &PeerId) -> Span {
    tracing::debug_span!("peer", %peer)
}

/// Truncates a text that a peer can influence. Log the result without `%`, so that it is escaped.
pub(crate) fn bounded(text: &str) -> String {
    text.chars().take(LOGGED_CHARS_MAX).collect()
}

/// Formats an error with its causes. Without them, libp2p reports every ban and limit as
/// "connection denied".
pub(crate) fn with_causes(mut error: &dyn Error) -> String {
    let mut text = error.to_string();
    while let Some(cause) = error.source() {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        error = cause;
    }
    bounded(&text)
}

#[cfg(test)]
mod tests {
    use libp2p::swarm::{ConnectionDenied, ListenError};

    use super::*;
    use crate::admission::inbound_limits::NoSlot;

    #[test]
    fn denied_connection_names_its_cause() {
        let error = ListenError::Denied {
            cause: ConnectionDenied::new(NoSlot::Total),
        };
        assert!(with_causes(&error).ends_with("connection denied: connection limit reached"));
    }
}
