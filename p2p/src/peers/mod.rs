//! What a node knows about its peers: their identities, addresses, classes and connections, and
//! which of them it keeps dialling.

pub(crate) mod activity;
pub(crate) mod address;
pub(crate) mod address_book;
pub(crate) mod address_prefix;
pub(crate) mod connection_plan;
pub(crate) mod directory;
pub(crate) mod identity;
pub(crate) mod redial;
pub(crate) mod remote;
pub(crate) mod round_trip;
pub(crate) mod table;
pub(crate) mod topology;
