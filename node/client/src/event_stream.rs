//! Blocking reader for the node's server-sent events.

use std::io::{ErrorKind, Read};
use std::iter;

use mesh30k_models_core::sse::{Event, EventParser, EventTooLarge};

use crate::BODY_BYTES_MAX;

const CHUNK_BYTES: usize = 8 << 10;

/// Yields each event as soon as it has arrived. Ends when the connection closes or breaks.
pub(crate) fn read_events(
    mut body: impl Read,
) -> impl Iterator<Item = Result<Event, EventTooLarge>> {
    let mut parser = EventParser::new(BODY_BYTES_MAX as usize);
    let mut chunk = vec![0; CHUNK_BYTES];
    let batches = iter::from_fn(move || match body.read(&mut chunk) {
        Err(error) if error.kind() == ErrorKind::Interrupted => Some(Vec::new()),
        Ok(0) | Err(_) => None,
        Ok(count) => Some(parser.feed(&chunk[..count])),
    });
    batches.flatten()
}
