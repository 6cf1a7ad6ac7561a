//! `mesh30k dashboard`: logs in to a node's dashboard, or serves it from a process that holds
//! signing keys. See ADR 0057.

mod browser;
mod relay;
mod server;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::tokens::LoginAnswer;
use mesh30k_client::ApiClient;
use mesh30k_platform::control::protect_memory;
use mesh30k_terminal::count;
use serde_json::json;
use url::Url;

pub(crate) use self::server::Server;
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k dashboard\n  \
    mesh30k dashboard --url https://example.org/mesh/\n  \
    mesh30k dashboard --key operator --key alice --port 7500")]
pub(crate) struct Dashboard {
    /// Address of the dashboard behind a reverse proxy [default: the node's API address]
    #[arg(long, value_parser = page_url, conflicts_with = "key")]
    url: Option<String>,
    /// Keep running, and sign votes, freezes and events with this key; can be repeated.
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,
    /// With --key, the port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long, requires = "key")]
    port: Option<u16>,
    /// Do not open a browser.
    #[arg(long)]
    no_open: bool,
    /// Revoke all dashboard logins, their unfinished tasks and the plans that they have approved.
    #[arg(long, conflicts_with_all = ["url", "key"])]
    logout: bool,
}

/// Adds the trailing slash that the page's relative URLs need.
fn page_url(text: &str) -> Result<String, &'static str> {
    match Url::parse(text) {
        Ok(url) if is_page(&url) => Ok(format!("{}/", url.as_str().trim_end_matches('/'))),
        _ => Err("must be a URL like https://example.org/mesh/, without a query or fragment"),
    }
}

/// Returns whether relative URLs can be appended to `url`.
fn is_page(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https") && url.query().is_none() && url.fragment().is_none()
}

fn log_out(node: &ApiClient) -> Result<Output> {
    let answer = node.call(routes::REVOKE_LOGINS)?;
    let mut out = Output::new(&answer).with_line("all dashboard logins are revoked");
    match answer.cancelled_tasks {
        Some(0) => {}
        Some(tasks) => out.line(format!("cancelled {}", count(tasks, "unfinished task"))),
        None => out.note(
            "The node is starting. To end the tasks and plans of the logins, repeat this command \
             once it is ready.",
        ),
    }

    for (verb, number, noun, cause) in [
        ("cancelled", answer.plans.cancelled_runs, "run", "started"),
        (
            "stopped",
            answer.plans.stopped_schedules,
            "schedule",
            "activated",
        ),
        ("revoked", answer.plans.revoked_plans, "plan", "approved"),
    ] {
        if number > 0 {
            let counted = count(number, noun);
            out.line(format!("{verb} {counted} that a login had {cause}"));
        }
    }
    Ok(out)
}

impl Dashboard {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if !self.key.is_empty() {
            return self.serve(session);
        }
        let node = session.home_node()?;
        if self.logout {
            return log_out(&node);
        }
        let LoginAnswer { token, expires } = node.call(routes::LOG_IN)?;
        let url = format!(
            "{}#token={token}",
            self.url
                .clone()
                .unwrap_or_else(|| format!("{}/", node.base()))
        );
        let warning = format!(
            "Anyone with this URL can run tasks and plans as you until {expires}. To revoke it, \
             run `mesh30k dashboard --logout`."
        );
        Ok(self.show(&url, &warning))
    }

    fn serve(&self, session: &Session) -> Result<Output> {
        // This process may hold signing keys for days, and attached agents run as the same user.
        match protect_memory() {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                note(format_args!("warning: {error}"))
            }
            outcome => outcome.context("protecting this process's memory from other processes")?,
        }

        let port = self.port.unwrap_or(0);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
        let wallets = self
            .key
            .iter()
            .map(|name| Ok((name.clone(), session.operator_wallet(name)?)))
            .collect::<Result<_>>()?;
        let server = Server::new(
            listener,
            &session.client()?,
            wallets,
            &session.open_files()?,
        )?;

        let warning = format!(
            "Anyone with this URL can run tasks and plans as you, and sign as {}. Press Ctrl-C to \
             stop.",
            self.key.join(", ")
        );
        emit(self.show(server.url(), &warning))?;
        server.run()?;
        Ok(Output::empty())
    }

    fn show(&self, url: &str, warning: &str) -> Output {
        let mut out = Output::new(&json!({ "url": url }));
        out.line(url);
        out.hint(warning);
        // The browser gets the URL in a file. Attached agents could read a signing token from it
        // and use the keys.
        if !self.no_open && self.key.is_empty() {
            let url = url.to_owned();
            out.lazy_text(move |out| {
                if let Err(error) = browser::open(&url) {
                    out.hint(format_args!(
                        "Cannot start a browser ({error}). Open the URL yourself."
                    ));
                }
                Ok(())
            });
        }
        out
    }
}
