//! Concurrent peer requests. Each request yields exactly one result, even if its task panics or is
//! aborted.

use std::collections::HashMap;

use mesh30k_runtime::supervise;
use tokio::task::{Id, JoinSet};

/// A set of concurrent requests.
pub(super) struct Requests<A> {
    tasks: JoinSet<A>,
    /// Maps each task to the result to report if the task panics or is aborted.
    failures: HashMap<Id, A>,
}

impl<A: Send + 'static> Requests<A> {
    pub(crate) fn new() -> Self {
        Self {
            tasks: JoinSet::new(),
            failures: HashMap::new(),
        }
    }

    /// Spawns a request. `failure` is its result if the task panics or is aborted.
    pub(crate) fn start(&mut self, failure: A, request: impl Future<Output = A> + Send + 'static) {
        let task = self.tasks.spawn(supervise::named("sync-request", request));
        self.failures.insert(task.id(), failure);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Returns the result of the next request to complete, or `None` if none is running. This
    /// method is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<A> {
        match self.tasks.join_next_with_id().await? {
            Ok((id, answer)) => {
                self.failures.remove(&id);
                Some(answer)
            }
            Err(error) => {
                tracing::error!(%error, "peer request task failed; treating the request as failed \
                    (this is a bug)");
                self.failures.remove(&error.id())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test]
    async fn each_request_yields_one_result_despite_panics() {
        let mut requests = Requests::new();
        for n in 0..30 {
            requests.start((n, "failed"), async move {
                tokio::task::yield_now().await;
                match n % 3 {
                    0 => panic!("a defect"),
                    1 => std::future::pending().await,
                    _ => (n, "answered"),
                }
            });
        }
        let mut heard = BTreeSet::new();
        while heard.len() < 20 {
            assert!(
                heard.insert(requests.next().await.unwrap()),
                "heard of twice"
            );
        }
        requests.tasks.abort_all();
        while let Some(answer) = requests.next().await {
            assert!(heard.insert(answer), "heard of twice");
        }
        assert_eq!(
            heard,
            (0..30)
                .map(|n| (n, if n % 3 == 2 { "answered" } else { "failed" }))
                .collect()
        );
        assert!(requests.is_empty() && requests.failures.is_empty());
    }
}
