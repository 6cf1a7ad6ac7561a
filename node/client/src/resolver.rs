//! Name resolution that skips the lookup for an IP address.
//!
//! To enforce a timeout, ureq starts a thread for the lookup of every request, even on a kept-alive
//! connection. An agent sends a request for every token of an answer.

use std::net::SocketAddr;

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

#[derive(Debug)]
pub(crate) struct LiteralFirst;

impl Resolver for LiteralFirst {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let is_literal = uri
            .authority()
            .is_some_and(|authority| authority.as_str().parse::<SocketAddr>().is_ok());
        DefaultResolver::default().resolve(
            uri,
            config,
            if is_literal {
                NextTimeout::default()
            } else {
                timeout
            },
        )
    }
}
