//! Returns freed memory to the operating system.
//!
//! Importing a snapshot briefly needs several times the memory of an idle node. The glibc allocator
//! would keep it.

use std::time::Duration;

use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

const TRIM_EVERY: Duration = Duration::from_secs(30);

/// Starts a task that trims the heap until `stop` is cancelled.
pub(crate) fn trim_regularly(stop: &CancellationToken) {
    spawn_restarted("memory", stop.clone(), |stop| {
        Box::pin(async {
            while stop
                .run_until_cancelled(shared_tick::sleep(TRIM_EVERY))
                .await
                .is_some()
            {
                tokio::task::block_in_place(trim);
            }
        })
    });
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
fn trim() {
    // SAFETY: this is the signature in glibc's `malloc.h`. The function is thread-safe and accepts
    // any value.
    unsafe extern "C" {
        safe fn malloc_trim(keep_bytes: usize) -> std::ffi::c_int;
    }
    malloc_trim(0);
}

#[cfg(not(target_env = "gnu"))]
const fn trim() {}
