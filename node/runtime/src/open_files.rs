//! The process's limit on open file descriptors (`RLIMIT_NOFILE`).

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Soft limits to try, highest first. Where the hard limit is unlimited, macOS still accepts only
/// the second.
const WANTED: [u64; 2] = [1 << 20, 10_240];

/// Returns the number of file descriptors that the process may have open.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit to the hard limit. The usual soft limit of 1,024 is too low for a node's
/// peers, database and API clients. If the system refuses, the limit stays as it is.
pub fn raise_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    for wanted in WANTED.map(|wanted| wanted.min(maximum.unwrap_or(u64::MAX))) {
        if wanted <= limit()
            || setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: Some(wanted),
                    maximum,
                },
            )
            .is_ok()
        {
            return;
        }
    }
}
