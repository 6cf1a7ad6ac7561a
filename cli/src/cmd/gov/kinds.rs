//! `mesh30k gov appoint | dismiss | import-credits | roles`: proposals for roles and credit imports.

use mesh30k_ledger::features::governance::{CreditImport, ElectedRole, ProposalKind, RoleChange};
use mesh30k_ledger::types::CarbonMass;

use crate::output::{json, line, or_dash, table};
use crate::session::{NODE_KEY, Session};
use crate::units::utc;
use anyhow::Result;
use clap::Args;

/// Arguments of `mesh30k gov appoint` and `mesh30k gov dismiss`.
#[derive(Args)]
pub(crate) struct RoleArgs {
    /// Role: oracle, reviewer or guardian.
    role: ElectedRole,
    /// An address (ftns1...), node:N, a key name or a member name.
    account: String,
    /// One-line title of the proposal [default: a description of the change]
    #[arg(long)]
    title: Option<String>,
    /// Key that submits the proposal and pays the deposit.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Arguments of `mesh30k gov import-credits`.
#[derive(Args)]
pub(crate) struct ImportArgs {
    /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
    amount: CarbonMass,
    /// Recipient: an address (ftns1...), node:N, a key name or a member name.
    to: String,
    /// Name of the external carbon registry and the credits' serial numbers, at most 200 bytes.
    #[arg(long)]
    source: String,
    /// One-line title of the proposal [default: a description of the change]
    #[arg(long)]
    title: Option<String>,
    /// Key that submits the proposal and pays the deposit.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

pub(super) fn role(session: &Session, args: RoleArgs, appointed: bool) -> Result<()> {
    let RoleArgs { role, account: named, title, key } = args;
    let account = session.account(&named)?;
    let verb = if appointed { "appoint" } else { "dismiss" };
    let title = title.unwrap_or_else(|| format!("{verb} {named} as {role}"));
    super::open(session, title, ProposalKind::Role(RoleChange { role, account, appointed }), &key)
}

pub(super) fn import_credits(session: &Session, args: ImportArgs) -> Result<()> {
    let ImportArgs { amount, to: named, source, title, key } = args;
    let to = session.account(&named)?;
    let title = title.unwrap_or_else(|| format!("import {amount} of carbon credits for {named}"));
    super::open(session, title, ProposalKind::CreditImport(CreditImport { to, amount_ug: amount.0, source }), &key)
}

pub(super) fn roles(session: &Session) -> Result<()> {
    let rows = session.client()?.roles()?;
    if session.wants_json() {
        return json(&rows);
    }
    if rows.is_empty() {
        line("No account holds a role.");
        return Ok(());
    }
    let cells = rows
        .into_iter()
        .map(|row| vec![row.role.to_string(), row.account.to_string(), or_dash(row.node), utc(row.until)])
        .collect();
    table(&["role", "account", "node", "until"], &[2], cells);
    Ok(())
}
