//! Host key selection: a host signs with the key registered for it on the ledger.

use std::sync::Arc;

use mesh30k_home::keys::host_keys::ActiveHostKey;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

use crate::LedgerReader;

/// Returns a handle to the host signing key of node `me`. The handle follows key rotations on the
/// ledger until `stop` is cancelled.
pub fn follow_host_key(
    ledger: &LedgerReader,
    me: NodeId,
    identity: Arc<NodeIdentity>,
    stop: CancellationToken,
) -> ActiveHostKey {
    let key = ActiveHostKey::from(identity.host_keys().newest().host());
    let ledger = ledger.clone();
    let finals = ledger.finals();
    let mut current = None;
    let active_key = key.clone();

    let mut refresh = move || {
        let public = ledger
            .roster()
            .nodes
            .get(&me)
            .map(|node| node.record.host_key);
        let Some(public) = public.filter(|public| current != Some(*public)) else {
            return;
        };
        current = Some(public);
        if !active_key.take(identity.host_keys(), &public) {
            tracing::error!(%public, "the host key recorded in the ledger is missing from this \
                node's key directory; a new key will be registered");
        }
    };

    refresh();
    spawn_restarted(
        "host-key",
        (refresh, finals, stop),
        |(refresh, finals, stop)| {
            Box::pin(async move {
                while let Some(Ok(())) = stop.run_until_cancelled(finals.changed()).await {
                    refresh();
                }
            })
        },
    );
    key
}
