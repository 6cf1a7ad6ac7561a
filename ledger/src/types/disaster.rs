//! The kinds of emergency.

use super::named_enum;

named_enum! {
    /// The cause of an emergency. The list is closed, so that one oracle cannot fill a region's
    /// record with made-up kinds.
    #[allow(missing_docs, reason = "the names need no explanation")]
    pub enum Disaster("kind of emergency") {
        Earthquake = "earthquake",
        Flood = "flood",
        Fire = "fire",
        Storm = "storm",
        Drought = "drought",
        Heat = "heat",
        Other = "other",
    }
}
