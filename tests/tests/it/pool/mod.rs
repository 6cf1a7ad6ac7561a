//! A pool that several people share: queues, fair shares, and machines that come and go.

mod shared_home;
