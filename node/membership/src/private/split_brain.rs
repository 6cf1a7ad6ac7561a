//! Split-brain detection for the sides of a fork that have removed each other.
//!
//! Such sides no longer connect, so the fork choice rule never runs. The member that recovered the
//! mesh therefore keeps asking the machines that were removed before they followed it. A removed
//! machine can lie, so its answer causes only one warning, which the owner can dismiss.

use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_chain::recovery::member_recovery::UnseenMember;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Multiaddr};
use mesh30k_runtime::request::call;
use mesh30k_runtime::{losses, roster, shared_tick};

use super::server::was_removed;
use super::wire::{Check, Membership};

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until the future is dropped.
pub(super) async fn watch(ledger: &LedgerHandle, control: &Control) {
    loop {
        let unseen = ledger.trust().branch().unseen();
        join_all(
            unseen
                .into_iter()
                .map(|(node, member)| check(ledger, control, node, member)),
        )
        .await;
        shared_tick::sleep(POLL_INTERVAL).await;
    }
}

async fn check(ledger: &LedgerHandle, control: &Control, node: NodeId, member: UnseenMember) {
    let UnseenMember {
        name,
        transport_key,
        addresses,
    } = member;
    let Some(peer) = roster::peer_of(&transport_key) else {
        return;
    };
    if was_removed(ledger, &peer) != Ok(true) {
        return;
    }

    let mut dials = Vec::new();
    for text in addresses {
        let address = text
            .parse::<Multiaddr>()
            .ok()
            .and_then(|address| address.with_p2p(peer).ok());
        dials.extend(address.map(|address| control.dial(address)));
    }
    // Failures are expected, because the machine is usually lost.
    join_all(dials).await;

    if let Ok(Membership::Removed { .. }) = call(control, peer, Check).await {
        let loss = format!(
            "the removed member {name} says that it has removed this machine, so the mesh may have \
             split in two. Keep one side, and join the other side's machines to it with new tokens \
             and new directories"
        );
        tokio::task::block_in_place(|| {
            losses::record(ledger.disk().path(), &loss);
            ledger.trust().branch().forget_unseen(node);
        });
    }
}
