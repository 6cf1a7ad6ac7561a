//! This machine's time zone.

use std::fs;

/// Returns the name of the local time zone, such as `Europe/Berlin`.
pub(crate) fn time_zone() -> Option<String> {
    let linked = || Some(fs::read_link("/etc/localtime").ok()?.to_str()?.to_owned());
    let text = std::env::var("TZ").ok().or_else(linked)?;
    text.trim_start_matches(':')
        .rsplit("zoneinfo/")
        .next()
        .map(str::to_owned)
}
