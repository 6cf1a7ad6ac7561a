//! The requester's output checks. They run on the requester's node after payment, so the host never
//! learns of them.

use std::sync::Arc;

use axum::http::StatusCode;
use mesh30k_agents::RequesterChecks;
use mesh30k_models_core::checks::Output;
use parking_lot::Mutex;
use serde_json::Value;

use super::request::MESH_FIELD;
use super::{Gateway, OpenAiError, Reply, Request, Summary};

/// A copy of a reply's texts, which grows while the reply is read.
#[derive(Clone)]
pub(super) struct Tap(Arc<Mutex<Option<Output>>>);

impl Tap {
    pub(super) fn new(output: Output) -> Self {
        Self(Arc::new(Mutex::new(Some(output))))
    }

    pub(super) fn feed(&self, bytes: &[u8]) {
        if let Some(output) = self.0.lock().as_mut() {
            output.feed(bytes);
        }
    }

    fn take(self) -> Option<Output> {
        self.0.lock().take()
    }
}

impl Gateway {
    /// Returns the request's checks, if it has any.
    pub(crate) async fn checks_of(
        &self,
        request: &Request,
    ) -> Result<Option<RequesterChecks>, OpenAiError> {
        let Some(checks) = request.option("checks")? else {
            return Ok(None);
        };
        let compiled = self
            .models
            .attached()
            .compile_checks(checks, request.caller)
            .await;
        compiled.map(Some).map_err(|failure| {
            OpenAiError::invalid(&format!("{MESH_FIELD}.checks"), failure.detail)
        })
    }

    /// Applies the requester's checks to `reply` once it is complete. If any check can block, this
    /// waits for the whole reply, so that the client sees no event before the verdict.
    pub(crate) async fn check(
        &self,
        requested: RequesterChecks,
        mut reply: Reply,
    ) -> Result<Reply, OpenAiError> {
        let attached = self.models.attached().clone();
        let tap = reply.tap();
        let can_block = requested.checks.can_block();

        reply.on_end(move |mut summary: Summary| async move {
            let output = tap
                .take()
                .ok_or_else(|| OpenAiError::failed("the answer was checked twice"))?;
            let verdict = attached.check(&requested.checks, output, &[]).await;
            // Naming `requested` makes the closure capture all of it, including its memory permit,
            // and not only the field `checks`.
            drop(requested);

            if let Some(reason) = verdict.blocked {
                let cost = summary
                    .bill
                    .filter(|bill| !bill.cost_uftns.is_zero())
                    .map(|bill| format!("; the answer cost {}", bill.cost_uftns))
                    .unwrap_or_default();
                return Err(OpenAiError::new(
                    StatusCode::UNPROCESSABLE_ENTITY,
                    "output_blocked",
                    reason + &cost,
                ));
            }

            // The requester's flags follow those of the model's owner.
            let owners = summary
                .notes
                .get("flags")
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
                .cloned();
            let flags: Vec<Value> = owners
                .chain(verdict.flags.into_iter().map(Value::from))
                .collect();
            if !flags.is_empty() {
                summary.note("flags", flags);
            }
            Ok(summary)
        });

        if can_block {
            reply.finish().await?;
        }
        Ok(reply)
    }
}
