//! Instants and timers of the virtual clock.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use openraft::Instant;

use crate::executor::{Run, try_with_run, with_run};

/// The clock's reading when a run begins. It leaves room to subtract timeouts.
const START: Duration = Duration::from_secs(1_000_000);

/// A reading of the virtual clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(Duration);

impl Instant for SimInstant {
    fn now() -> Self {
        Self(START + with_run(|run| run.elapsed))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A future that is ready once the clock has reached its deadline.
#[derive(Debug)]
pub struct Sleep {
    /// Measured from the beginning of the run.
    deadline: Duration,
    id: u64,
}

impl Sleep {
    pub(crate) fn until(deadline: SimInstant) -> Self {
        Self {
            deadline: deadline - SimInstant(START),
            id: with_run(Run::next_id),
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        with_run(|run| {
            if run.elapsed >= self.deadline {
                return Poll::Ready(());
            }
            let waker = context.waker().clone();
            run.timers.insert((self.deadline, self.id), waker);
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        try_with_run(|run| run.timers.remove(&(self.deadline, self.id)));
    }
}

/// The error of a [`Timeout`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct TimedOut;

/// A future with a deadline. A result that is ready at the deadline still counts.
pub struct Timeout<F> {
    deadline: Sleep,
    future: Pin<Box<F>>,
}

impl<F> Timeout<F> {
    pub(crate) fn new(deadline: Sleep, future: F) -> Self {
        Self {
            deadline,
            future: Box::pin(future),
        }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.poll_unpin(context) {
            return Poll::Ready(Ok(output));
        }
        self.deadline.poll_unpin(context).map(|()| Err(TimedOut))
    }
}
