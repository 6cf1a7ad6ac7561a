//! A pool that several people share: queues, fair shares, and machines that come and go.

mod fair_share;
mod listing;
mod shared_home;
