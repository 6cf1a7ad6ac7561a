//! The client that a new machine uses to apply for membership, before it has a node.

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::AdmitMember;
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::{Control, Keypair, PeerId, RequestError};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_runtime::request::call;

use super::token::InvitationToken;
use super::wire::{Apply, Check, Decision, Membership};
use crate::probe::network_name;

/// Timeout for checking whether nodes with other keys answer at the members' addresses.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one attempt to join.
#[derive(Debug)]
pub enum Admission {
    /// This machine is a member. The genesis matches the token.
    Admitted(Box<Genesis>),
    /// The mesh refuses the invitation for this reason. A retry cannot succeed.
    Refused(String),
    /// The invitation is valid, but these keys belong to a removed member. Apply with new keys.
    Removed,
    /// No member named in the token answered.
    Unreachable,
    /// Only nodes with other keys answer at the token's addresses.
    OtherMesh,
    /// A member answered, but cannot decide now, for this reason.
    Postponed(String),
}

/// A machine that applies for membership.
pub struct Applicant<'a> {
    pub token: &'a InvitationToken,
    /// The future node's transport key, which the application names.
    pub transport: Keypair,
    /// The application, signed with [`InvitationToken::secret_key`].
    pub admit: AdmitMember,
}

impl Applicant<'_> {
    /// Tries each member in the token once, the fastest first, and blocks until one admits this
    /// machine. Repeating an attempt never uses the invitation twice.
    ///
    /// # Errors
    /// Fails if a local resource, such as a file descriptor, is unavailable.
    pub fn apply(&self) -> io::Result<Admission> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;

        let admission = runtime.block_on(async {
            let mut config = mesh30k_p2p::Config::new(
                network_name(&self.token.context),
                self.transport.clone(),
                0,
            );
            config.is_membership_closed = true;
            config.wanted_peers = 0;
            let (control, _events) = mesh30k_p2p::spawn(config).map_err(io::Error::other)?;

            let admission = self.ask_all(&control).await;
            // Close the connections. Otherwise the members would reject the new node's first
            // connections as duplicates.
            control.shutdown().await;
            Ok(admission)
        });

        // Do not wait for a hung DNS resolver.
        runtime.shutdown_background();
        admission
    }

    async fn ask_all(&self, control: &Control) -> Admission {
        let mut checks = FuturesUnordered::new();
        for contact in &self.token.contacts {
            for address in &contact.addresses {
                // The command queue is far longer than a token's list of addresses.
                let _ = control.add_address(contact.peer, address.clone());
            }
            checks.push(async {
                call(control, contact.peer, Check)
                    .await
                    .map(|answer| (contact.peer, answer))
            });
        }

        let mut admission = Admission::Unreachable;
        // A member on another branch than the inviter's may have forked, so it is asked last.
        let mut on_other_branch = Vec::new();
        let mut incompatible = None;
        loop {
            let peer = match checks.next().await {
                Some(Ok((
                    peer,
                    Membership::Unknown { branch } | Membership::Member { branch, .. },
                ))) if branch != self.token.branch => {
                    on_other_branch.push(peer);
                    continue;
                }
                Some(Ok((peer, _))) => peer,
                Some(Err(RequestError::Incompatible(versions))) => {
                    incompatible = Some(versions);
                    continue;
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "a member in the token did not answer");
                    continue;
                }
                None => match on_other_branch.pop() {
                    Some(peer) => peer,
                    None => break,
                },
            };

            match self.ask(control, peer).await {
                // This member may not have the block with a new invitation yet, so ask the others
                // too.
                Ok(refused @ Admission::Refused(_)) => admission = refused,
                Ok(decided) => return decided,
                Err(_) if matches!(admission, Admission::Refused(_)) => {}
                Err(RequestError::Refused { reason }) => admission = Admission::Postponed(reason),
                Err(error) => admission = Admission::Postponed(error.to_string()),
            }
        }

        if let (Admission::Unreachable, Some(versions)) = (&admission, incompatible) {
            return Admission::Refused(format!("a member of the mesh {versions}"));
        }
        match admission {
            Admission::Unreachable if self.finds_only_strangers(control).await => {
                Admission::OtherMesh
            }
            admission => admission,
        }
    }

    /// Returns whether other nodes have taken the places of all members in the token.
    async fn finds_only_strangers(&self, control: &Control) -> bool {
        let contacts = &self.token.contacts;
        let dials = contacts
            .iter()
            .flat_map(|contact| &contact.addresses)
            .map(|address| control.dial(address.clone()));
        let _ = tokio::time::timeout(STRANGER_TIMEOUT, join_all(dials)).await;
        let guests = control.guests();
        guests.len() >= contacts.len()
            && guests
                .iter()
                .all(|node| contacts.iter().all(|contact| contact.peer != node.peer))
    }

    async fn ask(&self, control: &Control, peer: PeerId) -> Result<Admission, RequestError> {
        let request = Apply {
            admit: Box::new(self.admit.clone()),
            clock: TimeMs(wall_ms()),
        };

        match call(control, peer, request).await? {
            Decision::Admitted(genesis)
                if genesis.context() == self.token.context
                    && genesis.kind().is_membership_closed() =>
            {
                Ok(Admission::Admitted(genesis))
            }
            Decision::Admitted(_) => Ok(Admission::Refused(
                "the member belongs to another mesh".to_owned(),
            )),
            Decision::Refused(reason) => Ok(Admission::Refused(reason)),
            Decision::Removed => Ok(Admission::Removed),
        }
    }
}
