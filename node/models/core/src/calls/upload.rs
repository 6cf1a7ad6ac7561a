//! Chunked upload of a large request to its host.
//!
//! One large message would block all other calls to the host, and the pings of its connection,
//! while it passes a slow uplink. The requester therefore sends one piece at a time, and sizes each
//! to take about a second.

use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::json::parsed_bytes;

/// Maximum size of a request, in bytes. The Anthropic API has the same limit.
pub const REQUEST_BYTES_MAX: usize = 32 << 20;
/// A request up to this size travels in the message that opens its call.
pub const INLINE_BYTES_MAX: usize = 128 << 10;
/// Size of the first piece of a larger request.
pub const FIRST_PIECE_BYTES: usize = 64 << 10;
const PIECE_BYTES_MIN: usize = 16 << 10;
const PIECE_BYTES_MAX: usize = 1 << 20;
const PIECE_TIME_MS: usize = 1_000;
/// A piece is at most this many times larger than the last, which may have passed in a burst.
const GROWTH_MAX: usize = 4;
/// The slowest accepted upload, 200 kbit/s.
const BYTES_PER_MS_MIN: u64 = 25;
/// Maximum memory of a request's parsed JSON, without its text. It admits about 90,000 objects or a
/// million numbers.
const PARSED_BYTES_MAX: usize = 64 << 20;

/// A request that its host is receiving.
#[derive(Debug)]
pub struct Upload {
    total_bytes: usize,
    received_bytes: usize,
    body: Vec<u8>,
}

impl Upload {
    /// Begins a request of `total_bytes`, which starts with `first`.
    ///
    /// # Errors
    /// Fails if the request is too large, or shorter than `first`.
    pub fn new(total_bytes: usize, first: &[u8]) -> Result<Self, Failure> {
        check_length(total_bytes)?;
        let mut upload = Self {
            total_bytes,
            received_bytes: 0,
            body: Vec::new(),
        };
        upload.add(0, first)?;
        Ok(upload)
    }

    /// Appends a piece. A repeated piece changes nothing, because its response may have been lost.
    ///
    /// # Errors
    /// Fails if the piece leaves a hole, or exceeds the announced size.
    pub fn add(&mut self, offset: usize, piece: &[u8]) -> Result<(), Failure> {
        let end = offset.saturating_add(piece.len());
        if end <= self.received_bytes {
            return Ok(());
        }
        if offset != self.received_bytes || end > self.total_bytes {
            return Err(Failure::invalid(format!(
                "the bytes {offset} to {end} do not continue a request that has {} of {} bytes",
                self.received_bytes, self.total_bytes
            )));
        }
        self.body
            .reserve_exact(self.total_bytes.saturating_sub(offset));
        self.body.extend_from_slice(piece);
        self.received_bytes = end;
        Ok(())
    }

    pub const fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    pub const fn is_complete(&self) -> bool {
        self.received_bytes == self.total_bytes
    }

    /// Removes the request, if it is complete.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        self.is_complete().then(|| std::mem::take(&mut self.body))
    }
}

/// Returns what a request of `bytes` takes from a memory budget. A small one takes nothing, so that
/// large ones cannot lock it out. The limits on the number of calls bound its memory.
pub const fn large_request_bytes(bytes: usize) -> usize {
    if bytes > INLINE_BYTES_MAX { bytes } else { 0 }
}

/// Returns the size of the piece after one of `sent_bytes`, whose round trip `took` this long.
pub fn next_piece_bytes(sent_bytes: usize, took: Duration) -> usize {
    let took_ms = usize::try_from(took.as_millis()).unwrap_or(usize::MAX);
    let fitting = sent_bytes
        .saturating_mul(PIECE_TIME_MS)
        .checked_div(took_ms)
        .unwrap_or(usize::MAX);
    fitting
        .min(sent_bytes.saturating_mul(GROWTH_MAX))
        .clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

/// Returns the time that `bytes` take on the slowest accepted uplink.
pub const fn transfer_time_max(bytes: usize) -> Duration {
    Duration::from_millis((bytes as u64).div_ceil(BYTES_PER_MS_MIN))
}

/// Checks the size of a request, and the memory that parsing it would take.
///
/// # Errors
/// Fails if either exceeds its limit.
pub fn check_request_size(body: &[u8]) -> Result<(), Failure> {
    check_length(body.len())?;
    // Anything else is at most one JSON value.
    if !matches!(body.trim_ascii_start().first(), Some(b'{' | b'[')) {
        return Ok(());
    }
    let bytes = parsed_bytes(body)
        .map_err(|error| Failure::invalid(format!("the request is invalid: {error}")))?;
    if bytes > PARSED_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "the request's JSON values need about {bytes} bytes of memory, but the limit is \
             {PARSED_BYTES_MAX}; send fewer messages or inputs"
        )));
    }
    Ok(())
}

fn check_length(bytes: usize) -> Result<(), Failure> {
    if bytes > REQUEST_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "the request has {bytes} bytes, but the limit is {REQUEST_BYTES_MAX}; shorten it, or \
             use smaller images"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_pieces_are_ignored() {
        let mut upload = Upload::new(6, b"ab").unwrap();
        upload.add(2, b"cd").unwrap();
        upload.add(2, b"cd").unwrap();
        assert_eq!(upload.take(), None);
        upload.add(4, b"ef").unwrap();
        assert_eq!(upload.take().unwrap(), b"abcdef");
        upload.add(4, b"ef").unwrap();
    }

    #[test]
    fn upload_never_exceeds_its_announced_size() {
        Upload::new(REQUEST_BYTES_MAX + 1, b"").unwrap_err();
        Upload::new(1, b"ab").unwrap_err();
        let mut upload = Upload::new(4, b"ab").unwrap();
        for (offset, piece) in [(2, "cde"), (3, "d"), (1, "bc"), (usize::MAX, "c")] {
            upload.add(offset, piece.as_bytes()).unwrap_err();
        }
    }

    #[test]
    fn pieces_take_about_a_second_on_any_uplink() {
        for bytes_per_ms in [25, 125, 1_000, 100_000] {
            let took = |bytes: usize| Duration::from_millis(50 + bytes as u64 / bytes_per_ms);
            let mut bytes = FIRST_PIECE_BYTES;
            for _ in 0..5 {
                bytes = next_piece_bytes(bytes, took(bytes));
                assert!(
                    took(bytes).as_millis() <= 1_100,
                    "{bytes} bytes at {bytes_per_ms} per ms"
                );
            }
            assert!(
                bytes == PIECE_BYTES_MAX || took(bytes).as_millis() >= 900,
                "{bytes} bytes"
            );
        }
    }

    #[test]
    fn large_text_passes_and_tiny_objects_do_not() {
        let image = format!(r#"{{"url":"{}"}}"#, "A".repeat(REQUEST_BYTES_MAX - 10));
        check_request_size(image.as_bytes()).unwrap();
        check_request_size(format!("{image} ").as_bytes()).unwrap_err();
        check_request_size(format!(" [{}0]", "{},".repeat(100_000)).as_bytes()).unwrap_err();
        check_request_size(format!("--boundary{}", "{".repeat(100_000)).as_bytes()).unwrap();
    }
}
