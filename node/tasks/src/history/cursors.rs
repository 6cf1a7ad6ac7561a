//! Server-side cursors: keeps the rest of a list until its client asks for the next page.
//!
//! A cursor only saves work. Without it, the next page scans the history again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_runtime::supervise::spawn;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// Maximum number of cursors. A new one replaces the oldest.
const CURSORS_MAX: usize = 8;

/// The values `V` that wait for a request `K`. Clones share the same state.
pub(super) struct Cursors<K, V>(Arc<Mutex<VecDeque<Cursor<K, V>>>>);

struct Cursor<K, V> {
    request: K,
    rest: V,
    /// The task that removes this cursor after its lifetime.
    expiry: AbortHandle,
}

impl<K: PartialEq + Send + 'static, V: Send + 'static> Cursors<K, V> {
    /// Keeps `rest` for one `request`, in place of an earlier value.
    pub(super) fn keep(&self, request: K, rest: V, lifetime: Duration) {
        let mut cursors = self.0.lock();
        let earlier = cursors.iter().position(|it| it.request == request);
        let oldest = (cursors.len() >= CURSORS_MAX).then_some(0);
        if let Some(replaced) = earlier.or(oldest).and_then(|index| cursors.remove(index)) {
            replaced.expiry.abort();
        }

        let shared = Arc::clone(&self.0);
        let expiry = spawn("list-cursor", async move {
            tokio::time::sleep(lifetime).await;
            shared
                .lock()
                .retain(|it| it.expiry.id() != tokio::task::id());
        });
        cursors.push_back(Cursor {
            request,
            rest,
            expiry: expiry.abort_handle(),
        });
    }

    /// Removes and returns the value that waits for `request`.
    pub(super) fn take(&self, request: &K) -> Option<V> {
        let mut cursors = self.0.lock();
        let index = cursors.iter().position(|it| it.request == *request)?;
        let cursor = cursors.remove(index)?;
        cursor.expiry.abort();
        Some(cursor.rest)
    }
}

impl<K, V> Clone for Cursors<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K, V> Default for Cursors<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[tokio::test]
    async fn newest_value_serves_its_request_once() {
        let cursors = Cursors::default();
        cursors.keep("page 2", 1, HOUR);
        cursors.keep("page 2", 2, HOUR);
        assert_eq!(cursors.take(&"page 3"), None);
        assert_eq!(cursors.take(&"page 2"), Some(2));
        assert_eq!(cursors.take(&"page 2"), None);
    }

    #[tokio::test]
    async fn cursors_are_bounded_and_expire() {
        let cursors = Cursors::default();
        for request in 0..=CURSORS_MAX {
            cursors.keep(request, (), HOUR);
        }
        assert_eq!(cursors.take(&0), None);

        cursors.keep(1, (), Duration::ZERO);
        while cursors.0.lock().len() == CURSORS_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!([1, 2].map(|it| cursors.take(&it)), [None, Some(())]);
    }
}
