//! `mesh30k dashboard`: serves the node's dashboard from a process that holds signing keys. See ADR 0057.

mod order;
mod relay;
mod server;
mod signer;

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;

pub(crate) use self::server::Server;
use crate::joined::JoinedNode;
use crate::output::{json, line, note};
use crate::session::{NODE_KEY, Session};

const OPERATOR_KEY: &str = "operator";

#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k dashboard\n  mesh30k dashboard --key operator --key alice --port 7500")]
pub(crate) struct Dashboard {
    /// Key to sign with; can be repeated [default: operator, or else the joined node's key]
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,
    /// Port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long)]
    port: Option<u16>,
}

impl Dashboard {
    pub(crate) fn run(mut self, session: &Session) -> Result<()> {
        // This process may hold signing keys for days, so mark it as non-dumpable. This disables core dumps and stops
        // the user's other processes, such as attached agents, from reading its memory.
        #[cfg(target_os = "linux")]
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
            .context("protecting this process's memory from other processes")?;
        let port = self.port.unwrap_or(0);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        if self.key.is_empty() {
            let use_node_key = session.public(OPERATOR_KEY).is_err() && JoinedNode::find().is_some();
            self.key.push(if use_node_key { NODE_KEY } else { OPERATOR_KEY }.to_owned());
        }
        let wallets = self.key.iter().map(|name| Ok((name.clone(), session.wallet(name)?))).collect::<Result<_>>()?;
        let server = Server::new(listener, &session.client()?, wallets)?;
        if session.wants_json() {
            json(&json!({"url": server.url()}))?;
        } else {
            line(server.url());
            note(format_args!("Anyone with this URL can sign as {}. Press Ctrl-C to stop.", self.key.join(", ")));
        }
        server.run()
    }
}
