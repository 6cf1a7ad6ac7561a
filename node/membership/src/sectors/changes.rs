//! Notifications that sector state has changed.

use tokio::sync::watch;

/// Wakes the tasks that wait for sector state.
#[derive(Default)]
pub(crate) struct Changes {
    count: watch::Sender<u64>,
    /// Wakes the long polls that this node serves as a hub.
    feeds: watch::Sender<()>,
}

impl Changes {
    /// Subscribes to changes of topology, leases and leadership.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.count.subscribe()
    }

    /// Like [`Self::subscribe`], but also reports changes of the live hosts and of the quarantine.
    pub(super) fn subscribe_to_feeds(&self) -> watch::Receiver<()> {
        self.feeds.subscribe()
    }

    pub(super) fn notify(&self) {
        self.count
            .send_modify(|count| *count = count.wrapping_add(1));
        self.notify_feeds();
    }

    pub(super) fn notify_feeds(&self) {
        self.feeds.send_replace(());
    }
}
