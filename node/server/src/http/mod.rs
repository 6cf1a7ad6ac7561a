//! HTTP infrastructure that all routes share: connections, checks of hosts and origins, request
//! extractors, limits and errors.

pub(crate) mod bearer;
pub(crate) mod connections;
pub(crate) mod cors;
pub(crate) mod extract;
pub(crate) mod hosts;
pub(crate) mod problem;
pub(crate) mod public;
pub(crate) mod shares;
