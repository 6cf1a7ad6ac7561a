//! `mesh30k invite`: creates or revokes an invitation to a private mesh.

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use mesh30k_api::members::{MemberList, MemberRow};
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_ledger::features::members::{InvitedRole, MAX_INVITATION_MS};
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::{CreateInvitation, Operation, RevokeInvitation};
use mesh30k_ledger::types::SpanMs;
use mesh30k_membership::private::{Contact, InvitationToken};
use mesh30k_membership::reachability::best_addresses;
use mesh30k_terminal::count;

use super::mesh::member::{ensure_ledger_is_live, list_of};
use super::network::checkpoint;
use crate::exit::UsageError;
use crate::render::Output;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::Span;

const HELP: &str = "Examples:
  mesh30k invite
  mesh30k invite --uses 10 --expires 7d
  mesh30k invite --temporary --expires 30d
  mesh30k invite --revoke 5e1f03c2

Prints the token on stdout. Anyone who has it can join, so send it privately.
On the other machine, pass it to the `join` command.";

/// Print a token with which another machine can join this private mesh.
#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Invite {
    /// Make the new member an operator, who can invite, remove and freeze.
    #[arg(long)]
    admin: bool,
    /// Admit temporary members, which never vote or become validators, and are removed after they
    /// leave.
    #[arg(long, conflicts_with = "admin")]
    temporary: bool,
    /// Number of machines that can join with the token [default: 1, or 100000 with --temporary]
    #[arg(long)]
    uses: Option<u32>,
    /// Time until the token expires, at most 30 days.
    #[arg(long, default_value = "24h", value_name = "DURATION")]
    expires: Span,
    /// Revoke an invitation, given its token or the id that `mesh member list` shows.
    #[arg(long, value_name = "ID", conflicts_with_all = ["admin", "temporary", "uses", "expires"])]
    revoke: Option<String>,
}

impl Invite {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if self.expires.ms > MAX_INVITATION_MS {
            bail!(UsageError(format!(
                "--expires is {}, but must be at most 30 days",
                SpanMs(self.expires.ms)
            )));
        }

        let (role, uses_default, as_role) = match (self.admin, self.temporary) {
            (true, _) => (InvitedRole::Operator, 1, " as an operator"),
            (_, true) => (
                InvitedRole::Temporary,
                InvitedRole::Temporary.uses_max(),
                " temporarily,",
            ),
            _ => (InvitedRole::Member, 1, ""),
        };
        let uses = self.uses.unwrap_or(uses_default);
        if !(1..=role.uses_max()).contains(&uses) {
            bail!(UsageError(format!(
                "--uses is {uses}, but must be between 1 and {}",
                role.uses_max()
            )));
        }

        let (status, list) = list_of(session)?;
        let operator = session.operator_key(OPERATOR_KEY, "")?;
        ensure_ledger_is_live(&list.members)?;

        if let Some(text) = &self.revoke {
            let key = invitation_key(text, &list)?;
            return session.done(
                operator,
                Operation::RevokeInvitation(RevokeInvitation { key }),
                "invitation revoked",
            );
        }

        let mut secret = [0; 16];
        getrandom::fill(&mut secret)
            .map_err(|error| anyhow!("cannot get random bytes: {error}"))?;
        let contacts = contacts(&status, &list.members);
        if contacts.is_empty() {
            bail!(
                "no member has an address at which a new machine could reach it; run \
                 `mesh30k doctor`"
            );
        }

        let key = InvitationToken::key_of(&secret).public();
        // The ledger measures the limit in block time, which may be behind this node's clock.
        let expires = session
            .now()?
            .plus_ms(self.expires.ms)
            .min(status.final_time.plus_ms(MAX_INVITATION_MS));
        let create = CreateInvitation {
            key,
            expires,
            uses,
            role,
        };
        if session
            .submit(operator, Operation::CreateInvitation(create))?
            .is_none()
        {
            return Ok(Output::empty());
        }

        let genesis = session.client()?.genesis()?;
        let (checkpoint, branch) = checkpoint::newest(session, &genesis)?;
        // The digest covers the invitations, so read it after this one is on the ledger.
        let current = session.client()?.call(routes::MEMBERS)?;
        let admission_digest = current
            .admission_digest
            .context("the node runs an older version; restart it")?;
        let token = InvitationToken {
            context: genesis.context(),
            secret,
            expires,
            is_temporary: self.temporary,
            checkpoint,
            branch: branch.id(),
            admission_digest,
            contacts,
        };

        let mut out = Output::new(
            &serde_json::json!({ "token": token.to_string(), "id": key, "expires": expires }),
        );
        out.line(&token);
        let machines = count(uses as usize, "machine");
        out.hint(format_args!(
            "This token admits {machines}{as_role} until {expires}. Run `mesh30k join TOKEN` there."
        ));
        Ok(out)
    }
}

/// Returns this node and other permanent members that are online, with the addresses that a new
/// machine may reach.
fn contacts(status: &Status, members: &[MemberRow]) -> Vec<Contact> {
    let own = best_addresses(status.addresses.clone(), InvitationToken::ADDRESSES_MAX);
    let mut online: Vec<&MemberRow> = members
        .iter()
        .filter(|it| it.is_online && !it.is_temporary)
        .collect();
    online.sort_by_key(|member| (!member.is_self, !member.is_validator));

    let contacts = online.into_iter().filter_map(|member| {
        let texts = if member.is_self {
            &own
        } else {
            &member.addresses
        };
        let addresses = texts
            .iter()
            .filter_map(|text| text.parse().ok())
            .take(InvitationToken::ADDRESSES_MAX);
        Some(Contact {
            name: member.name.clone(),
            is_operator: member.is_operator,
            peer: member.peer_id.parse().ok()?,
            addresses: addresses.collect(),
        })
    });

    let contacts = contacts.filter(|contact| !contact.addresses.is_empty());
    contacts.take(InvitationToken::CONTACTS_MAX).collect()
}

/// Resolves a token, or a prefix of an open invitation's public key.
fn invitation_key(text: &str, list: &MemberList) -> Result<PublicKey, UsageError> {
    if InvitationToken::is_meant(text) {
        let token = text
            .parse::<InvitationToken>()
            .map_err(|error| UsageError(error.to_string()))?;
        return Ok(token.secret_key().public());
    }

    let keys = list.invitations.iter().map(|invitation| invitation.key);
    match keys
        .filter(|key| !text.is_empty() && key.to_string().starts_with(text))
        .collect::<Vec<_>>()[..]
    {
        [key] => Ok(key),
        [] => Err(UsageError(format!(
            "no open invitation has the id `{text}`; see `mesh30k mesh member list`"
        ))),
        _ => Err(UsageError(format!(
            "several invitations start with `{text}`; give more of the id"
        ))),
    }
}
