//! Users' text: reading it, suggesting a name for a misspelt one, and printing it in commands.
//!
//! - [`read`], [`read_from`] and [`decode`] turn a file that a person saved into a string. Every
//!   read has a limit. The encoding is UTF-8, or UTF-16 if a byte order mark says so.
//! - [`nearest`] finds the valid name that a misspelt one stands for. [`with_nearest`] adds it
//!   to an error from serde.
//! - [`duration_us`] parses a duration such as `1h30m`.
//! - [`CommandLine`] is a command that we suggest. Pasted into a shell, it passes each value as one
//!   word, and runs none of them.
//!
//! ```
//! use mesh30k_text::{CommandLine, decode, nearest};
//!
//! assert_eq!(decode(b"\xff\xfeh\0i\0")?, "hi");
//! assert_eq!(nearest("file.wirte", ["file.read", "file.write"]), Some("file.write"));
//!
//! let command = CommandLine::new("mesh30k plan run").path("my plan.plan");
//! assert_eq!(command.to_string(), "mesh30k plan run 'my plan.plan'");
//! # Ok::<(), mesh30k_text::NotText>(())
//! ```

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod command_line;
mod duration;
mod read;
mod spelling;

pub use self::command_line::CommandLine;
pub use self::duration::duration_us;
pub use self::read::{NotText, ReadError, decode, preview, read, read_from};
pub use self::spelling::{nearest, with_nearest};
