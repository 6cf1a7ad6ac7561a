//! Flow control for fuel. It lets a host run a job only as far as it has been paid for.

use tokio::sync::watch;

/// After this much fuel, a program's next function entry or loop iteration compares its fuel with
/// its grant.
pub const FUEL_SLICE: u64 = 10_000_000;
/// The fuel between two progress reports of a worker.
pub(crate) const PROGRESS_FUEL: u64 = 200_000_000;

/// The fuel that one run has been granted and has used. Clones share the same state.
///
/// A program pauses when it has used more than its grant, usually at most [`FUEL_SLICE`] more, and
/// resumes when the grant is raised. Pauses do not affect its output or fuel.
///
/// The grant is not a strict bound. An operation such as `memory.fill` is charged as a whole, and a
/// chain of returns passes no fuel check, so [`Self::used`] can jump further and a program can end
/// above its grant. The sandbox stops a run whose CPU time is out of proportion to the fuel that it
/// has reported.
#[derive(Debug, Clone)]
pub struct FuelMeter(watch::Sender<Reading>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    granted: u64,
    used: u64,
    is_waiting: bool,
}

impl Reading {
    const fn is_paused(&self) -> bool {
        self.is_waiting && self.used > self.granted
    }
}

impl FuelMeter {
    /// Creates a meter that grants `granted` fuel.
    pub fn new(granted: u64) -> Self {
        Self(watch::Sender::new(Reading {
            granted,
            used: 0,
            is_waiting: false,
        }))
    }

    /// Creates a meter that never pauses. The job's fuel limit still applies.
    pub fn unlimited() -> Self {
        Self::new(u64::MAX)
    }

    /// Raises the grant to `total`. A lower value has no effect.
    pub fn grant(&self, total: u64) {
        self.0
            .send_modify(|reading| reading.granted = reading.granted.max(total));
    }

    /// Returns the fuel used so far. It is exact while the program is paused and after it has
    /// ended.
    pub fn used(&self) -> u64 {
        self.0.borrow().used
    }

    /// Returns whether the program waits for a grant of at least [`Self::used`].
    pub fn is_paused(&self) -> bool {
        self.0.borrow().is_paused()
    }

    /// Waits until the program is paused. If it never pauses again, this never returns.
    pub async fn paused(&self) {
        // The channel cannot close, because `self` is a sender.
        drop(self.0.subscribe().wait_for(Reading::is_paused).await);
    }

    pub(crate) fn granted(&self) -> u64 {
        self.0.borrow().granted
    }

    pub(crate) fn record(&self, used: u64) {
        self.0
            .send_modify(|reading| reading.used = reading.used.max(used));
    }

    /// Reports the program as paused until the grant covers the fuel used.
    pub(crate) async fn wait_for_grant(&self) {
        struct Waiting<'a>(&'a FuelMeter);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.0.send_modify(|reading| reading.is_waiting = false);
            }
        }
        let _waiting = Waiting(self);
        self.0.send_modify(|reading| reading.is_waiting = true);
        drop(
            self.0
                .subscribe()
                .wait_for(|reading| !reading.is_paused())
                .await,
        );
    }
}
