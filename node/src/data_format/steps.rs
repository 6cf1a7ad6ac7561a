//! The migration steps. The first one turns format 1 into format 2, and so on.
//!
//! To change a stored format, append a step. That also raises the format version. Never change or
//! remove a step that has been released. `docs/internals/releasing.md` has the rules.

use super::format_1a;
use super::migration::Step;

pub(super) const STEPS: &[Step] = &[format_1a::STEP];
