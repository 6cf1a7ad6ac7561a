//! Membership of a private mesh: admission by invitation, the choice of validators, and removal.
//!
//! 1. An operator records an invitation's public key on the ledger, and hands out its secret in an
//!    [`InvitationToken`].
//! 2. The new machine signs its application with that secret. As an [`Applicant`], it sends the
//!    application to any member named in the token, on the only lane that is open to guests.
//! 3. That member submits the application to the ledger, which orders competing uses of one
//!    invitation. It then returns the genesis, which the applicant checks against the hash in the
//!    token.
//! 4. The new node starts and syncs like any other. The leader makes it a validator when the mesh
//!    needs one.
//!
//! A removed node receives no more blocks, so it cannot read of its removal on the ledger. It asks
//! the members instead.
//!
//! A temporary member removes itself when it stops. If it vanishes, the leader removes it.
//!
//! See docs/guides/private-mesh.md and docs/adr/0069-private-meshes.md.

mod applicant;
mod catch_up;
mod relay;
mod removal;
mod seating;
mod server;
mod split_brain;
mod temporary;
mod token;
mod wire;

use mesh30k_chain::LedgerHandle;
use mesh30k_p2p::{AcceptError, Control};
use mesh30k_runtime::lanes;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

pub use self::applicant::{Admission, Applicant};
pub use self::catch_up::catch_up;
pub use self::relay::only_relay;
pub use self::removal::RemovalWatch;
pub use self::seating::candidates;
pub(crate) use self::server::can_vote;
pub use self::temporary::{LeaveError, leave_if_temporary};
pub use self::token::{Contact, InvitationToken, TokenError};

/// Starts the admission server, the choice of validators and the check for this node's removal.
/// On a public network, nothing starts.
///
/// # Errors
/// Fails if the admission lane already has a handler.
pub fn start(
    ledger: &LedgerHandle,
    control: &Control,
    stop: &CancellationToken,
) -> Result<RemovalWatch, AcceptError> {
    let removal = RemovalWatch::default();
    if !ledger.reader().genesis().kind().is_membership_closed() {
        return Ok(removal);
    }

    let inbox = control.accept(lanes::ADMISSION)?;
    let state = (
        ledger.clone(),
        control.clone(),
        inbox,
        removal.clone(),
        stop.clone(),
    );
    spawn_restarted(
        "private-mesh",
        state,
        |(ledger, control, inbox, removal, stop)| {
            Box::pin(async {
                let planner = seating::SharedPlanner::default();
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = server::serve(inbox, ledger, &planner) => {}
                    () = seating::run(ledger, control, &planner) => {}
                    () = split_brain::watch(ledger, control) => {}
                    () = temporary::evict_absent(ledger, control) => {}
                    () = removal.run(ledger, control) => {}
                }
            })
        },
    );
    Ok(removal)
}
