//! `mesh30k dashboard`: the node's page, served by a process that holds keys. See ADR 0057.

mod order;
mod relay;
mod server;
mod signer;

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;

pub(crate) use self::server::Server;
use crate::joined::Joined;
use crate::output::{json, line, note};
use crate::session::{NODE_KEY, Session};

const OPERATOR_KEY: &str = "operator";

#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k dashboard\n  mesh30k dashboard --key operator --key alice --port 7500")]
pub(crate) struct Dashboard {
    /// A key that signs; may be given several times [default: operator, or else that of the joined node]
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,
    /// The port on 127.0.0.1 [default: any free one]
    #[arg(long)]
    port: Option<u16>,
}

impl Dashboard {
    pub(crate) fn run(mut self, session: &Session) -> Result<()> {
        // Keys lie here for days: out of core dumps, and of reach for the user's other programs, attached agents among them.
        #[cfg(target_os = "linux")]
        rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
            .context("closing this process's memory to others")?;
        let port = self.port.unwrap_or(0);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .with_context(|| format!("port {port} can't be used; name another with --port"))?;
        if self.key.is_empty() {
            let is_guest = session.public(OPERATOR_KEY).is_err() && Joined::find().is_some();
            self.key.push(if is_guest { NODE_KEY } else { OPERATOR_KEY }.to_owned());
        }
        let wallets = self.key.iter().map(|name| Ok((name.clone(), session.wallet(name)?))).collect::<Result<_>>()?;
        let server = Server::new(listener, &session.client()?, wallets)?;
        if session.wants_json() {
            json(&json!({"url": server.url()}))?;
        } else {
            line(server.url());
            note(format_args!("Whoever opens this address signs as {}, until Ctrl-C.", self.key.join(", ")));
        }
        server.run()
    }
}
