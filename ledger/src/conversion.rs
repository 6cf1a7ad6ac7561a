//! Offline conversion of the state, for a migration that changes the format of its records.
//!
//! A conversion happens between two blocks, and depends only on the state. So all nodes that have
//! stopped at one block get the same state root. No certificate covers that root until the next
//! block names it as its parent's.

use std::sync::Arc;

use crate::codec::encode;
use crate::features::carbon::credits;
use crate::features::dividends;
use crate::features::escrow::{Escrow, release};
use crate::features::pricing::Price;
use crate::movement::{Movement, Reason};
use crate::records::Tip;
use crate::state::{ChangeSet, Overlay, StateError, StateRead, keyspace};
use crate::types::{AccountId, EscrowId, Uftns};
use crate::working::{ExecError, WorkingState};
use crate::{query, smt};

/// What becomes of locked funds whose record a conversion deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// The funds return to their owner.
    Refund { to: AccountId, amount: Uftns },
    /// The funds pay for a part that `escrow` has released.
    Work {
        escrow: EscrowId,
        worker: AccountId,
        price: Price,
        /// The carbon credits that the escrow's opener earns, in micrograms.
        credits_ug: u64,
    },
}

/// The result of [`convert`].
#[derive(Debug, Clone)]
pub struct Conversion {
    /// All entries to write, including the tree nodes and the tip.
    pub changes: ChangeSet,
    /// The changes of balances that the settlements have caused.
    pub movements: Vec<Movement>,
    /// The tip and the domain roots from before the conversion. On top of the converted state, they
    /// prove the operators and the members under the last certificate, as a recovery must.
    pub certified_roots: ChangeSet,
}

/// Converts `state`: replaces the `rewritten` records, and then pays out the `settlements`.
///
/// `rewritten` must leave every record in today's format. It must not change the domains of
/// governance and topology, or [`Conversion::certified_roots`] would prove nothing.
///
/// # Errors
/// Fails if a record cannot be read, or if a settlement exceeds the locked funds.
pub fn convert(
    state: &dyn StateRead,
    rewritten: ChangeSet,
    settlements: &[Settlement],
) -> Result<Conversion, StateError> {
    let mut readable = Overlay::new(state);
    readable.push(Arc::new(rewritten.clone()));
    let mut working = WorkingState::after_tip(&readable)?;
    settle(&mut working, settlements).map_err(|stop| stop.into_state_error(keyspace::GLOBALS))?;
    let movements = working.movements.take();

    let mut changes = rewritten;
    changes.extend(working.into_changes());
    let tip = Tip {
        state_root: smt::update(state, &mut changes)?,
        ..query::tip(state)?
    };
    changes.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));

    let mut certified_roots = ChangeSet::new();
    for key in [keyspace::TIP, keyspace::DOMAIN_ROOTS] {
        certified_roots.insert(key.to_vec(), state.get(key)?);
    }
    Ok(Conversion {
        changes,
        movements,
        certified_roots,
    })
}

fn settle(working: &mut WorkingState<'_>, settlements: &[Settlement]) -> Result<(), ExecError> {
    for settlement in settlements {
        match *settlement {
            Settlement::Refund { to, amount } => working.unlock(&to, amount, Reason::Refund)?,
            Settlement::Work {
                escrow,
                worker,
                price,
                credits_ug,
            } => {
                let escrow: Escrow = working.must_read(&Escrow::key(&escrow))?;
                // The release has already counted the run.
                release::pay_price(working, &escrow, &worker, &price, 0)?;
                if credits_ug > 0 {
                    credits::issue(working, &escrow.opener, credits_ug)?;
                }
            }
        }
    }
    working.commit();

    // As at the end of a block, so that the new balances earn no dividend for the past.
    dividends::settle(working)?;
    working.commit();
    Ok(())
}
