//! The messages of one call to its host, and their retries during a network gap.

use mesh30k_models_core::calls::{
    FIRST_PIECE_BYTES, INLINE_BYTES_MAX, next_piece_bytes, transfer_time_max,
};
use mesh30k_runtime::request::Request;
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::{Instant, sleep};

use super::super::link::{LinkError, RETRY_PAUSE};
use super::{Attempt, Session};
use crate::calls::listed_file;
use crate::calls::wire::{Batch, ModelRequest, Open, Piece, READ_TIME, Read, Refusable, Start};
use crate::calls::{Fallback, GAP_MAX};

impl Attempt<'_> {
    /// Gets one batch. The first read also opens the call.
    pub(super) async fn read(&self, index: u64) -> Result<Batch, Failure> {
        let read = Read {
            id: self.id,
            index,
            tokens_max: self.reservation.covered.completion_tokens,
        };
        if index == 0 {
            self.open(read).await
        } else {
            self.ask(read).await
        }
    }

    /// Sends the request, and makes the first read. `Start` is not repeated, because the host
    /// may have started the call.
    async fn open(&self, read: Read) -> Result<Batch, Failure> {
        let Session { shared, call, .. } = self.session;
        let is_inline = call.body.len() <= INLINE_BYTES_MAX;
        let services = &shared.context.services;
        let shares_names = services.kind().is_membership_closed();
        let token = match call.caller.payer() {
            Payer::NodeAccount => None,
            Payer::Token(token) => services.tokens.row(token).map(|row| row.name),
        };

        let open = Open {
            terms: self.server.terms,
            name: self.server.name,
            endpoint: call.endpoint,
            caller: call.caller.kind(),
            token,
            purpose: self.session.purpose(),
            listed: shares_names
                .then(|| listed_file(&shared.catalog, self.server.name))
                .transpose()?,
            body: if is_inline {
                call.body.to_vec()
            } else {
                Vec::new()
            },
            body_bytes: call.body.len() as u32,
        };

        let first_batch = shared
            .link
            .send(self.server.host, Start { open, read })
            .await?;
        if is_inline {
            return first_batch.ok_or_else(|| LinkError::malformed().into());
        }

        self.upload(&call.body).await?;
        self.ask(read).await
    }

    async fn upload(&self, body: &[u8]) -> Result<(), Failure> {
        // An honest host gives up after the same time.
        let limit = GAP_MAX + transfer_time_max(body.len());
        let begun = Instant::now();
        let mut rest = body;
        let mut piece_bytes = FIRST_PIECE_BYTES;

        while !rest.is_empty() {
            if begun.elapsed() >= limit {
                let reason = format!(
                    "the request's {} bytes were not sent in {} s",
                    body.len(),
                    limit.as_secs()
                );
                return Err(Failure::failed(reason));
            }

            let offset = (body.len() - rest.len()) as u32;
            let (piece, after) = rest.split_at(piece_bytes.min(rest.len()));
            let started = Instant::now();
            self.ask(Piece {
                id: self.id,
                offset,
                piece: piece.to_vec(),
            })
            .await?;
            piece_bytes = next_piece_bytes(piece.len(), started.elapsed());
            rest = after;
        }
        Ok(())
    }

    /// Sends a message to the host. During a network gap it retries, unless the call can fail over
    /// to another server.
    async fn ask<T>(
        &self,
        request: impl Request<ModelRequest, Answer = Refusable<T>> + Clone,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        let mut must_stay = self.meter.is_some();

        loop {
            let sent = self
                .session
                .shared
                .link
                .send(self.server.host, request.clone());
            let error = match sent.await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let is_transient = matches!(
                error,
                LinkError::Unreachable(_)
                    | LinkError::Refused(Failure {
                        code: FailureCode::Busy,
                        ..
                    })
            );
            if !is_transient || started.elapsed() >= GAP_MAX {
                return Err(error.into());
            }

            // Retry only after a timeout, which suggests a network gap. A quick error means that
            // the host has probably stopped and lost the call.
            must_stay =
                must_stay || (started.elapsed() >= READ_TIME && !self.has_other_server().await);
            if !must_stay {
                return Err(error.into());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether there is another model, or a server of this one that the call has not tried.
    /// The lookup fails if none is reachable.
    async fn has_other_server(&self) -> bool {
        if self.session.call.fallback == Fallback::Remaining {
            return true;
        }
        let servers = Box::pin(self.session.shared.directory.servers(self.address, true)).await;
        servers.is_ok_and(|servers| {
            servers
                .iter()
                .any(|server| !self.tried.contains(&server.terms.agent))
        })
    }
}
