//! Key figures: what a coordinator counts of its sector, by hour and day, and the targets they are held against.
//!
//! Only counts and sketches are kept, never shares, so that periods, sectors and successive coordinators add up exactly.

mod book;
mod counts;
mod event;
mod key_figure;
#[cfg(test)]
mod tests;
mod uptime;

pub use book::{Excerpt, FigureBook, Granularity, Window};
pub use counts::{Counts, Share};
pub use event::{DispatchedEvent, EventOutcome, FORETOLD_WITHIN_US, LastEvent};
pub use key_figure::{KeyFigure, Target};
pub use uptime::{Census, UptimeMeter};
