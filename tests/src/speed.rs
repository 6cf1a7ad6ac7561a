//! Time limits that tolerate machine stalls. A [stall witness](mesh30k_testnet::witness) detects
//! the stalls.
//!
//! An attempt passes if it meets its limit. An attempt that exceeds the limit fails the test,
//! unless a witness process woke late during the attempt. In that case the attempt is *void* (not
//! counted), and the test repeats it.
//!
//! Only soak tests have such limits.

use std::sync::mpsc::{TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_runtime::clock::wall_us;
use mesh30k_testnet::witness::{REPEATS_MAX, Witness, is_stall};

use crate::program::program;

/// The interval at which the witness processes wake during an attempt, in microseconds.
const TICK_US: i64 = 5_000;

/// The result of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The attempt met the time limit.
    Met,
    /// The attempt exceeded the time limit while the machine ran normally.
    Missed,
    /// The attempt exceeded the time limit while the machine stalled, so it must be repeated.
    Void,
    /// The machine stalled again and the retry limit is reached, so the result is inconclusive.
    NotJudged,
}

impl Attempt {
    /// Classifies an attempt that took `took`. `voids` is the number of earlier attempts that were
    /// discarded because of a stall.
    pub fn judge(took: Duration, bound: Duration, witness_late_us: i64, voids: usize) -> Self {
        if took <= bound {
            Self::Met
        } else if !is_stall(witness_late_us) {
            Self::Missed
        } else if voids < REPEATS_MAX {
            Self::Void
        } else {
            Self::NotJudged
        }
    }
}

/// Asserts that the duration that `action` returns is at most `bound`. Repeats `action` if the
/// machine stalled.
///
/// # Panics
/// Also panics if the machine stalled in every attempt.
#[track_caller]
pub fn assert_within(what: &str, bound: Duration, mut action: impl FnMut() -> Duration) {
    let mut witness = Witness::per_cpu(&program()).expect("the stall witnesses start");
    for voids in 0.. {
        let (took, late_us) = watch(&mut witness, &mut action);
        let facts = format!(
            "{what} took {took:.0?}, the bound is {bound:?}; a stall witness woke {late_us} us late"
        );
        match Attempt::judge(took, bound, late_us, voids) {
            Attempt::Met => return,
            Attempt::Missed => panic!("too slow: {facts}"),
            Attempt::Void => eprintln!("TIMING VOID, repeating: {facts}"),
            Attempt::NotJudged => {
                panic!("the machine stalled in every attempt; retry when it is idle: {facts}")
            }
        }
    }
}

/// Runs `action` while watching for stalls. Returns its result and the largest wake-up delay of a
/// witness process, in microseconds.
fn watch<T>(witness: &mut Witness, action: impl FnOnce() -> T) -> (T, i64) {
    let mut at_us = wall_us();
    thread::scope(|scope| {
        // Dropping the sender stops the watcher, even if `action` panics.
        let (running, stop) = sync_channel::<()>(0);
        let watcher = scope.spawn(move || {
            let mut worst_us = 0;
            loop {
                at_us += TICK_US;
                worst_us = witness
                    .worst_delay_us(at_us)
                    .expect("the stall witnesses answer")
                    .max(worst_us);
                if stop.try_recv() == Err(TryRecvError::Disconnected) {
                    return worst_us;
                }
            }
        });
        let result = action();
        drop(running);
        (
            result,
            watcher.join().expect("the watcher thread does not panic"),
        )
    })
}
