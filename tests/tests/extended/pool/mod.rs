//! A pool that several people share: queues, fair shares, and machines that come and go.

mod fair_share;
mod freeze;
mod listing;
mod owner;
mod people;
mod queue;
mod results;
mod rolling_restart;
mod secrets;
mod shared_home;
mod storage;
mod temporary;
mod usage;
mod withdrawals;
