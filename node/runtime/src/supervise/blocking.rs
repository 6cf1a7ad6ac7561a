//! Named tasks on Tokio's blocking thread pool. Their work and results are type-erased, so that
//! Tokio's code is compiled once.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use tokio::task::{JoinError, JoinHandle};

use super::meter;
use super::task::{Label, OnPanic};

type AnyOutput = Box<dyn Any + Send>;

/// The future result of [`spawn_blocking`]. The work continues if this is dropped.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

/// Like [`spawn`](super::spawn), but runs blocking code on the blocking thread pool.
pub fn spawn_blocking<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BlockingTask {
        handle: spawn_erased(name, Box::new(|| Box::new(work()))),
        output: PhantomData,
    }
}

fn spawn_erased(
    name: &'static str,
    work: Box<dyn FnOnce() -> AnyOutput + Send>,
) -> JoinHandle<AnyOutput> {
    let meter = meter::current();
    tokio::task::spawn_blocking(move || {
        let _entered = Label {
            name,
            then: OnPanic::Propagate,
        }
        .enter();
        meter::measure(meter.as_deref(), work)
    })
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(self.handle.poll_unpin(context))?;
        match output.downcast() {
            Ok(output) => Poll::Ready(Ok(*output)),
            Err(_) => unreachable!("`spawn_blocking` boxes a `T`"),
        }
    }
}
