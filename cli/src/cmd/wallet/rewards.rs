//! `mesh30k wallet rewards`: an account's dividends.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_terminal::utc;

use crate::render::Output;
use crate::session::Session;

pub(super) fn show(session: &Session, account: &str) -> Result<Output> {
    let account = session.account(account)?;
    let answer = session
        .client()?
        .call(routes::ACCOUNT_REWARDS.at(&account))?;
    let mut out = Output::new(&answer);
    let dividends = answer.dividends;
    out.line(format!(
        "dividends due: {}, paid with the account's next transaction",
        dividends.due
    ));
    out.line(format!(
        "next dividend: about {} at {}",
        dividends.estimate,
        utc(dividends.quarter_ends)
    ));
    Ok(out)
}
