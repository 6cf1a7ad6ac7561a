//! Atomic counters of traffic, drops and rejections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self, n: usize) {
        self.0
            .fetch_add(u64::try_from(n).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Declares a struct of atomic counters, its snapshot type and the conversion between them.
macro_rules! counters {
    (
        $(#[$live_doc:meta])* $live:ident,
        $(#[$doc:meta])* $snapshot:ident { $($(#[$field_doc:meta])* $field:ident,)* }
    ) => {
        $(#[$live_doc])*
        #[derive(Debug, Default)]
        pub(crate) struct $live { $(pub(crate) $field: Count,)* }

        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $snapshot { $($(#[$field_doc])* pub $field: u64,)* }

        impl $live {
            fn snapshot(&self) -> $snapshot { $snapshot { $($field: self.$field.get(),)* } }
        }

        impl $snapshot {
            /// Returns the name and value of each counter, in declaration order.
            pub fn named(&self) -> Vec<(&'static str, u64)> { vec![$((stringify!($field), self.$field),)*] }
        }
    };
}

counters! {
    /// Atomic counters of one lane, summed over all peers.
    LiveLane,
    /// Counters of one lane, summed over all peers.
    LaneCounters {
        /// Number of frames received.
        frames_in,
        /// Number of frames queued for sending.
        frames_out,
        /// Number of body bytes received.
        bytes_in,
        /// Number of body bytes queued for sending.
        bytes_out,
        /// Number of outgoing one-way messages dropped. The causes are a full queue, an unreachable
        /// peer or a failed stream.
        notices_dropped,
        /// Number of outgoing requests that timed out, were refused or failed otherwise.
        requests_failed,
        /// Number of incoming one-way messages dropped because the inbox was full.
        inbox_dropped,
        /// Number of incoming requests answered with `Busy`.
        busy_answers,
        /// Number of outbound streams opened.
        streams_opened,
        /// Number of failed outbound streams.
        streams_lost,
        /// Number of inbound streams refused. The peer had too many open streams or was not
        /// identified in time.
        streams_refused,
        /// Number of responses dropped because the peer had not read the earlier ones.
        answers_dropped,
        /// Number of incoming frames from peers without access to the lane.
        not_admitted,
        /// Number of incoming messages that exceeded a rate limit.
        rate_limited,
    }
}

counters! {
    LiveNode,
    /// Node-wide counters that are not specific to a lane.
    NodeCounters {
        /// Number of bytes read from sockets, for all protocols. TCP/IP headers are not counted.
        wire_bytes_in,
        /// Number of bytes written to sockets, for all protocols. TCP/IP headers are not counted.
        wire_bytes_out,
        /// Number of writes to sockets. On an idle connection, each costs a packet and its
        /// acknowledgement.
        wire_writes,
        /// Number of times that a peer has connected and was accepted.
        peers_connected,
        /// Number of peers disconnected because their connection was no longer needed.
        idle_closed,
        /// Number of peers disconnected for being on another chain.
        foreign_chain,
        /// Number of peers disconnected for not completing the identify protocol.
        unidentified,
        /// Number of frames with an invalid length or an unknown kind.
        garbage_frames,
        /// Number of well-formed but unexpected frames.
        unexpected_frames,
        /// Number of streams that ended mid-frame while the connection stayed open.
        truncated_frames,
        /// Number of peers disconnected because they stopped reading or did not finish a frame.
        stalled,
        /// Number of misbehaviour reports from the application.
        misbehaviour,
        /// Number of temporary bans for repeated protocol violations.
        peers_refused,
        /// Number of duplicate connections closed.
        duplicates_closed,
        /// Number of connections closed after ping timeouts.
        ping_timeouts,
        /// Number of connections closed because a member of the private mesh was silent.
        silent_closed,
        /// Number of keepalives sent on idle connections of a private mesh.
        keepalives_sent,
        /// Number of connections closed because a guest's time was over, or the peer joined or left
        /// the private mesh.
        guests_closed,
        /// Number of failed dials.
        dial_failures,
        /// Number of dials for hole punching.
        hole_punches,
        /// Number of those dials that failed. They do not count as `dial_failures`.
        hole_punches_failed,
        /// Number of hole punching attempts that exceeded a rate limit or involved an unregistered
        /// peer.
        hole_punches_refused,
        /// Number of bulk connections established.
        bulk_opened,
        /// Number of bulk connections that have ended.
        bulk_closed,
        /// Number of streams of bulk lanes that used the main connection, for lack of a bulk
        /// connection.
        bulk_fallbacks,
        /// Number of inbound connections that failed or were denied.
        inbound_failures,
        /// Number of gossip messages delivered to the application.
        gossip_received,
        /// Number of gossip messages dropped because the application could not keep up.
        gossip_dropped,
        /// Number of gossip messages ignored because validation timed out.
        validations_missing,
        /// Number of late or duplicate validation results.
        validations_late,
        /// Number of gossip messages rejected by the application.
        gossip_rejected,
        /// Number of gossip messages that could not be published.
        publish_failures,
        /// Number of peer and listener events dropped because the application could not keep up.
        events_dropped,
    }
}

/// A snapshot of all counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Node-wide counters.
    pub node: NodeCounters,
    /// Maps each lane name to its counters. Unused lanes are omitted.
    pub lanes: BTreeMap<&'static str, LaneCounters>,
}

/// All atomic counters of a node.
#[derive(Debug, Default)]
pub(crate) struct Live {
    pub(crate) node: LiveNode,
    lanes: Mutex<BTreeMap<&'static str, Arc<LiveLane>>>,
}

impl Live {
    pub(crate) fn lane(&self, name: &'static str) -> Arc<LiveLane> {
        Arc::clone(self.lanes.lock().entry(name).or_default())
    }

    pub(crate) fn snapshot(&self) -> Counters {
        let lanes = self
            .lanes
            .lock()
            .iter()
            .map(|(name, live)| (*name, live.snapshot()))
            .collect();
        Counters {
            node: self.node.snapshot(),
            lanes,
        }
    }
}
