//! Shared handle to the latest disk space reading.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;

use super::{DiskLimits, DiskReading, DiskState};

struct Inner {
    path: PathBuf,
    limits: DiskLimits,
    seen: watch::Sender<(DiskState, DiskReading)>,
}

/// The latest disk space reading for the data directory. Clones share the same state.
#[derive(Clone)]
pub struct DiskHandle(Arc<Inner>);

impl DiskHandle {
    /// Creates a handle that reports the disk as writable until the first reading.
    pub fn new(path: PathBuf, limits: DiskLimits) -> Self {
        Self(Arc::new(Inner {
            path,
            limits,
            seen: watch::Sender::default(),
        }))
    }

    /// Publishes a new state and reading.
    pub fn show(&self, state: DiskState, reading: DiskReading) {
        self.0
            .seen
            .send_if_modified(|seen| std::mem::replace(seen, (state, reading)) != (state, reading));
    }

    /// Returns the latest state and reading.
    pub fn seen(&self) -> (DiskState, DiskReading) {
        *self.0.seen.borrow()
    }

    /// Returns true if the node must not write new data.
    pub fn is_read_only(&self) -> bool {
        self.seen().0 == DiskState::ReadOnly
    }

    /// Returns whether `bytes` more would leave the high watermark free. Returns true until the
    /// first reading.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let (_, reading) = self.seen();
        reading == DiskReading::default()
            || reading.free_bytes >= self.0.limits.resume_bytes.saturating_add(bytes)
    }

    /// Returns an error message with advice if the node is read-only, and `None` otherwise.
    pub fn refusal(&self) -> Option<String> {
        self.is_read_only().then(|| self.sentence())
    }

    /// Waits until the node may write.
    pub async fn writable(&self) {
        // The sender lives as long as this handle.
        let _ = self
            .0
            .seen
            .subscribe()
            .wait_for(|(state, _)| *state != DiskState::ReadOnly)
            .await;
    }

    /// Returns the free-space thresholds.
    pub fn limits(&self) -> DiskLimits {
        self.0.limits
    }

    /// Returns the monitored directory.
    pub fn path(&self) -> &std::path::Path {
        &self.0.path
    }

    /// Returns a human-readable description of the state.
    pub fn sentence(&self) -> String {
        let (
            state,
            DiskReading {
                free_bytes,
                total_bytes,
            },
        ) = self.seen();
        let DiskLimits {
            read_only_bytes,
            resume_bytes,
        } = self.0.limits;

        let path = self.0.path.display();
        let free = mib(free_bytes);
        let total = mib(total_bytes);
        let has = format!("the disk of {path} has {free} MiB free of {total}");

        match state {
            DiskState::Writable => format!("{has}: enough free space"),
            DiskState::Low => format!(
                "{has}: this node becomes read-only below {} MiB",
                mib(read_only_bytes)
            ),
            DiskState::ReadOnly => format!(
                "{has}: this node is read-only until {} MiB are free (node.disk_resume_mib); free \
                 up disk space and the node resumes automatically",
                mib(resume_bytes)
            ),
        }
    }
}

const fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_only_message_has_details_and_waiter_wakes() {
        let limits = DiskLimits {
            read_only_bytes: 256 << 20,
            resume_bytes: 384 << 20,
        };
        let disk = DiskHandle::new(PathBuf::from("/data/x"), limits);
        disk.writable().await;
        assert_eq!(disk.refusal(), None);
        disk.show(
            DiskState::ReadOnly,
            DiskReading {
                free_bytes: 7 << 20,
                total_bytes: 1 << 30,
            },
        );
        let sentence = disk.refusal().unwrap();
        for part in [
            "/data/x",
            " 7 MiB free",
            "1024",
            "384 MiB",
            "node.disk_resume_mib",
        ] {
            assert!(sentence.contains(part), "{sentence}");
        }
        let waiting = disk.clone();
        let shown = disk.clone();
        let waiter = crate::supervise::spawn("waiter", async move { waiting.writable().await });
        tokio::task::yield_now().await;
        assert!(!waiter.is_finished());
        shown.show(
            DiskState::Low,
            DiskReading {
                free_bytes: 390 << 20,
                total_bytes: 1 << 30,
            },
        );
        waiter.await.unwrap();
    }

    #[test]
    fn room_ends_at_the_high_watermark() {
        let disk = DiskHandle::new(
            PathBuf::new(),
            DiskLimits {
                read_only_bytes: 256,
                resume_bytes: 384,
            },
        );
        assert!(disk.has_room_for(17));
        disk.show(
            DiskState::Writable,
            DiskReading {
                free_bytes: 400,
                total_bytes: 1_000,
            },
        );
        assert!(disk.has_room_for(16) && !disk.has_room_for(17));
    }
}
