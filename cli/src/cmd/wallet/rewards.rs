//! `mesh30k wallet balance --rewards`: an account's dividends, validator rewards and hub pay.

use anyhow::Result;
use mesh30k_api::rewards::RewardsAnswer;

use crate::output::{json, line};
use crate::session::Session;
use crate::units::utc;

pub(super) fn show(session: &Session, account: &str) -> Result<()> {
    let account = session.account(account)?;
    let answer: RewardsAnswer = session.client()?.get(&format!("/v1/accounts/{account}/rewards"))?;
    if session.wants_json() {
        return json(&answer);
    }
    let RewardsAnswer { validator, hub_pay, dividends } = answer;
    line(format!("dividends due:     {}, paid with the account's next transaction", dividends.due));
    line(format!("next dividend:     about {} at {}", dividends.estimate, utc(dividends.quarter_ends)));
    line(format!("validator rewards: {} paid, {} pending", validator.paid, validator.pending));
    line(format!("hub pay:           {hub_pay} paid"));
    Ok(())
}
