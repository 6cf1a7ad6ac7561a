//! Calls that are single requests: models and events.

use std::sync::Arc;

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::record::{Demand, Intent};
use mesh30k_plans_core::value::Value;

use super::message::{Bill, Report, Verdict};
use super::worker::Worker;
use crate::actions::event::{self, RequestError};
use crate::actions::{Kind, Output, answer_reuse_key, model};
use crate::services::blocking;

impl Worker {
    pub(super) async fn request(&self, call: Call) -> Report {
        let services = &self.context.services;
        let kind = Kind::of(&call.action);
        self.wait_for_reattach(|| self.has_servers(&call)).await;

        let key = self.reuse_key(&call).await;
        if let Some(key) = key {
            let context = Arc::clone(&self.context);
            if let Some(output) = blocking(move || context.reuse(key)).await {
                return Report::of([call], &Verdict::Reused(output), None);
            }
        }

        let quote = if kind == Some(Kind::Model) {
            model::quote(services, &call).await
        } else {
            Ok(Default::default())
        };
        let quote = match quote {
            Ok(quote) => quote,
            Err(failure) => return Report::of([call], &Verdict::Finished(Err(failure)), None),
        };

        let opened = self
            .open(
                std::slice::from_ref(&call),
                Intent::Request,
                Demand::Exactly(quote.price_max),
            )
            .await;
        let Some((batch, limit)) = opened else {
            return Report::of([call], &Verdict::Again, None);
        };

        let is_freeze = self.freeze_detector();
        let answer = match kind {
            Some(Kind::Model) => {
                let asking = model::ask(services, &call, quote, self.program.purpose);
                let answer = self.stop.run_until_cancelled(Box::pin(asking)).await;
                answer.map(|(value, output)| (value.map_err(RequestError::Known), output))
            }
            _ => Some((
                Box::pin(event::start(services, &call, &self.stop)).await,
                Output::default(),
            )),
        };

        // An interrupted answer has no bill, but its first tokens may have been paid.
        let Some((value, output)) = answer else {
            return Report::of(
                [call],
                &Verdict::Again,
                Some(Bill {
                    cost: limit,
                    ..Bill::free(batch)
                }),
            );
        };

        let sources = output.sources.clone();
        let bill = Some(Bill {
            cost: output.cost,
            carbon_ug: output.carbon_ug,
            sources,
            ..Bill::free(batch)
        });
        match value {
            Err(RequestError::Unknown(cause)) => Report::of([call], &Verdict::Unknown(cause), bill),
            Err(RequestError::Partial(failure)) => {
                Report::of([call], &Verdict::Partial(failure), bill)
            }
            Err(RequestError::Known(failure)) if is_freeze(&failure) => Report {
                freeze: Some(failure),
                ..Report::of([call], &Verdict::Again, bill)
            },
            Err(RequestError::Known(failure)) => {
                Report::of([call], &Verdict::Finished(Err(failure)), bill)
            }
            Ok(value) => {
                // If the model was replaced during the call, either file may have answered. Do not cache.
                let later_key = self.reuse_key(&call).await;
                let key = if key == later_key { key } else { None };
                let context = Arc::clone(&self.context);
                blocking(move || {
                    let outcome = context.persist_and_cache(key, Output { value, ..output });
                    Report::of([call], &Verdict::Finished(outcome), bill)
                })
                .await
            }
        }
    }

    /// Returns the key of a model's answer, for the files that its name stands for now.
    async fn reuse_key(&self, call: &Call) -> Option<Hash> {
        if Kind::of(&call.action) != Some(Kind::Model) {
            return None;
        }
        let gateway = &self.context.services.gateway;
        // Ignore a failed lookup here. `model::quote` reports it.
        let files = Box::pin(gateway.files_of(model::name(call))).await.ok()?;
        answer_reuse_key(call, &files)
    }

    /// For a model call, returns whether the model is served. For an event, returns whether all of
    /// this node's agents are attached.
    async fn has_servers(&self, call: &Call) -> bool {
        let services = &self.context.services;
        let is_model = Kind::of(&call.action) == Some(Kind::Model);
        match call.arguments.get("model") {
            _ if !is_model => services
                .attached
                .callable_rows()
                .iter()
                .all(|row| row.is_present),
            Some(Value::Text(name)) => {
                // The quote that follows reports a lookup that keeps failing.
                services
                    .gateway
                    .servers_of(name)
                    .await
                    .is_ok_and(|servers| !servers.is_empty())
            }
            _ => services
                .gateway
                .models()
                .list()
                .await
                .iter()
                .any(|row| row.model.may_chat()),
        }
    }
}
