//! Agents outside the node: programs, models and people that ask it for work.
//!
//! An [`Offer`] waits at a [`Worker`] until its program takes it, which begins a lease. The program renews the lease while it works and
//! ends it with a result. Whatever is written under a lease that is over is refused, so every offer has one outcome.

mod name;
mod offer;
mod skill;
#[cfg(test)]
mod tests;
mod track_record;
mod usage;
mod worker;

pub use name::{AgentName, NAME_BYTES_MAX, NameError};
pub use offer::{Done, EventTarget, LeaseId, OUTPUT_BYTES_MAX, Offer, OfferKind, WorkError};
pub use skill::{Skill, SkillError, task_name};
pub use track_record::TrackRecord;
pub use usage::Usage;
pub use worker::Worker;
