//! Plans on real nodes.

mod approval;
mod drafts;
mod events;
mod guides;
mod images;
mod runs;
mod simulation;
mod tools;
