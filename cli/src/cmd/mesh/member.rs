//! `mesh30k mesh member`: lists and removes the members of a private mesh.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use mesh30k_api::jobs::JobList;
use mesh30k_api::members::{MemberList, MemberRow, ledger_outage};
use mesh30k_api::pool::PoolUsage;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_client::ClientError;
use mesh30k_ledger::features::members::InvitedRole;
use mesh30k_ledger::operation::{Operation, RemoveMember};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::{count, from_now, grouped};
use serde::Serialize;

use crate::exit::{RefusedError, UsageError};
use crate::render::Output;
use crate::screen::pool::{PoolAnswer, machine_table};
use crate::seat_risk::Consent;
use crate::session::{NODE_KEY, OPERATOR_KEY, Session};
use crate::units::carbon;

/// Time to wait for a validator's seat to move, which completes its removal.
const HANDOVER_TIMEOUT_MS: u64 = 20_000;
/// Time to wait for the online members to confirm a removal.
const CONFIRM_TIMEOUT_MS: u64 = 6_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// List and remove the members of a private mesh.
#[derive(Subcommand)]
pub(crate) enum Member {
    /// List the members with their roles, resources, work and carbon, and the open invitations.
    ///
    /// RAN and ASKED count parts of tasks since the member joined.
    /// `mesh30k market carbon report` gives the source and the uncertainty of the emissions.
    #[command(after_help = "Example: mesh30k mesh member list")]
    List,
    /// Remove a member and disconnect it; an operator can remove any member, and a member can
    /// remove itself.
    #[command(after_help = "Example: mesh30k mesh member remove laptop")]
    Remove {
        /// Name or node number of the member.
        #[arg(value_name = "NODE")]
        member: String,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The output of `mesh member list --json`.
#[derive(Serialize)]
struct ListJson<'a> {
    #[serde(flatten)]
    list: &'a MemberList,
    pool: Option<&'a PoolUsage>,
}

/// Another member's jobs and API token on this machine.
struct LocalWork {
    jobs: usize,
    has_token: bool,
}

impl LocalWork {
    /// Fails unless the user is the node's owner.
    fn of(session: &Session, node: NodeId) -> Result<Self> {
        let owner = session.client()?.as_owner()?;
        let JobList { mut jobs, .. } = owner.call(routes::JOBS)?;
        jobs.retain(|job| job.person.node == node || job.person.submitter() == Some(node));
        let tokens = owner.call(routes::TOKENS)?;
        Ok(Self {
            jobs: jobs.len(),
            has_token: tokens.iter().any(|row| row.name.member() == Some(node)),
        })
    }
}

impl Member {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let (status, list) = list_of(session)?;
        match self {
            Self::List => Ok(listing(
                &status,
                &list,
                &session.client()?.call(routes::POOL),
            )),
            Self::Remove { member, consent } => remove(session, &list.members, &member, &consent),
        }
    }
}

/// Fetches the node's status and the member list. Fails on a public network.
pub(crate) fn list_of(session: &Session) -> Result<(Status, MemberList)> {
    let client = session.client()?;
    let status = client.status()?;
    if !status.kind.is_membership_closed() {
        bail!(UsageError(format!(
            "{} is a public network, which has no invitations or member list; list its nodes with \
             `mesh30k mesh nodes`, or create a private mesh with `mesh30k init NAME`",
            status.chain
        )));
    }
    Ok((status, client.call(routes::MEMBERS)?))
}

/// Fails at once if a transaction could not become final, instead of letting it time out.
pub(crate) fn ensure_ledger_is_live(members: &[MemberRow]) -> Result<(), RefusedError> {
    match ledger_outage(members) {
        Some(outage) => Err(RefusedError(outage)),
        None => Ok(()),
    }
}

fn listing(status: &Status, list: &MemberList, pool: &PoolAnswer) -> Output {
    let MemberList {
        members,
        invitations,
        ..
    } = list;
    let mut out = Output::new(&ListJson {
        list,
        pool: pool.as_ref().ok(),
    });

    let rows = members
        .iter()
        .map(|member| member_row(member, members.len()));
    out.table(
        &[
            "node",
            "name",
            "state",
            "roles",
            "ran",
            "asked",
            "est. CO2e caused",
        ],
        &[0, 4, 5, 6],
        rows.collect(),
    );
    out.lines(crate::screen::versions::sentence(
        &status.version,
        &status.peer_versions,
        members,
    ));

    match pool {
        Ok(pool) => {
            out.line("");
            out.lines(machine_table(pool, pool.machines.iter()));
        }
        Err(error) => out.note(format!("the members' resources are unknown: {error}")),
    }

    if !invitations.is_empty() {
        let rows = invitations.iter().map(|invitation| {
            let id = invitation.key.to_string().chars().take(8).collect();
            let role = match invitation.role {
                InvitedRole::Member => "member",
                InvitedRole::Operator => "operator",
                InvitedRole::Temporary => "temporary",
            };
            vec![
                id,
                role.to_owned(),
                invitation.uses_left.to_string(),
                from_now(status.clock, invitation.expires),
            ]
        });
        out.line("");
        out.table(
            &["invitation", "joins as", "uses left", "expires"],
            &[2],
            rows.collect(),
        );
    }
    out
}

fn member_row(member: &MemberRow, mesh_size: usize) -> Vec<String> {
    let state = match (member.is_self, member.is_online, member.is_reachable) {
        (true, ..) => "this machine",
        (_, false, _) => "offline",
        (_, true, true) => "online",
        (_, true, false) => "online, behind NAT",
    };

    let roles = [
        (member.is_operator, "operator"),
        (member.is_validator, "validator"),
        (member.must_stay && mesh_size > 1, "must stay"),
        (member.is_temporary, "temporary"),
        (member.is_leaving, "leaving"),
    ];
    let roles: Vec<&str> = roles
        .iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, role)| *role)
        .collect();

    let ran = &member.usage.hosted;
    let asked = &member.usage.requested;
    vec![
        member.node.to_string(),
        member.name.to_string(),
        state.to_owned(),
        roles.join(", "),
        grouped(ran.parts),
        grouped(asked.parts),
        carbon(asked.carbon_ug),
    ]
}

fn remove(
    session: &Session,
    members: &[MemberRow],
    text: &str,
    consent: &Consent,
) -> Result<Output> {
    let node = session.node(text)?;
    let Some(member) = members.iter().find(|member| member.node == node) else {
        bail!(UsageError(format!(
            "`{text}` is not a member; see `mesh30k mesh member list`"
        )));
    };

    let is_own = session
        .account(NODE_KEY)
        .is_ok_and(|own| own == member.account);
    let key = if is_own {
        NODE_KEY
    } else {
        session.operator_key(OPERATOR_KEY, "")?
    };

    ensure_ledger_is_live(members)?;
    consent.ask_to_remove(session, members, member)?;

    let name = &member.name;
    let client = session.client()?;
    let work_before = LocalWork::of(session, node);
    let began = monotonic();
    let executed = session.submit(key, Operation::RemoveMember(RemoveMember { node }));
    if matches!(executed, Ok(None)) {
        return Ok(Output::empty());
    }

    // A node that removes itself is disconnected and stops, possibly before it can confirm the
    // transaction.
    let is_gone = || match client.call(routes::MEMBERS) {
        Ok(list) => list.members.iter().all(|member| member.node != node),
        Err(error) => member.is_self && matches!(error, ClientError::Unreachable { .. }),
    };
    if !is_gone() {
        executed?;
    }

    while !is_gone() {
        if monotonic().since_ms(began) > HANDOVER_TIMEOUT_MS {
            bail!(
                "{name} is still a validator; it will be removed as soon as another member is \
                 online to take its seat"
            );
        }
        thread::sleep(POLL_INTERVAL);
    }

    // A node that has removed itself can no longer ask anyone.
    let unconfirmed = if member.is_self {
        members.to_vec()
    } else {
        await_confirmations(session)?
    };
    let unconfirmed: Vec<&str> = unconfirmed
        .iter()
        .filter(|it| it.node != node)
        .map(|it| it.name.as_str())
        .collect();

    let mut out =
        Output::new(&serde_json::json!({ "node": node, "name": name, "unconfirmed": unconfirmed }));
    out.line(format!("removed {name}"));
    if !member.is_self
        && let Ok(work) = work_before
    {
        report_ended(session, node, &work, &mut out);
    }

    if !unconfirmed.is_empty() {
        out.note(format!(
            "Not confirmed by {}. A member still serves {name} until it reaches one that has the \
             removal. If you distrust {name}, reconnect or stop those members, until \
             `mesh30k status` no longer names them.",
            unconfirmed.join(", ")
        ));
    }
    out.hint(if member.is_temporary {
        "Its token stays valid. To keep the machine out, run `mesh30k invite --revoke ID`."
    } else {
        "The machine keeps what it has already received. It needs a new invitation to join again."
    });
    Ok(out)
}

/// Waits briefly until the removed member's jobs and token on this machine are gone, and reports
/// them.
fn report_ended(session: &Session, node: NodeId, before: &LocalWork, out: &mut Output) {
    let began = monotonic();
    while !LocalWork::of(session, node).is_ok_and(|work| work.jobs == 0 && !work.has_token) {
        if monotonic().since_ms(began) > CONFIRM_TIMEOUT_MS {
            return out.note(
                "This node has not confirmed the end of its work here; see `mesh30k node jobs` and \
                 `mesh30k node token list`.",
            );
        }
        thread::sleep(POLL_INTERVAL);
    }

    if before.jobs > 0 {
        out.line(format!(
            "ended {} on this machine",
            count(before.jobs, "job")
        ));
    }
    if before.has_token {
        out.line("revoked its token, which cancels the tasks that it has submitted with --via");
    }
}

/// Waits briefly until the online members have the current member list. Returns all that have not
/// confirmed it.
fn await_confirmations(session: &Session) -> Result<Vec<MemberRow>> {
    let client = session.client()?;
    let began = monotonic();
    loop {
        let list = client.call(routes::MEMBERS);
        let MemberList {
            mut members,
            unconfirmed,
            ..
        } = list.context(
            "the member was removed, but the node did not say which members have the removal",
        )?;
        members.retain(|member| unconfirmed.contains(&member.node));
        if members.iter().all(|member| !member.is_online)
            || monotonic().since_ms(began) > CONFIRM_TIMEOUT_MS
        {
            return Ok(members);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
