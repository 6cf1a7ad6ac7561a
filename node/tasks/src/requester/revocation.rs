//! Ends the tasks of a submitter whose right was withdrawn.
//!
//! A task needs its token for as long as it waits or runs, and a member's token needs the
//! membership. The rotation of a token and the expiry of a login end no task. Finished parts keep
//! their results, which the node's owner can read.

use std::time::Duration;

use mesh30k_home::tokens::TokenId;
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::shared_tick;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::users::right::Refusal;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::failure::Failure;

use super::error::TaskError;
use super::task::Task;
use super::tasks::Tasks;
use crate::services::blocking;

const SWEEP_EVERY: Duration = Duration::from_secs(2);

impl Task {
    /// Returns whether the token that submitted the task was revoked. An attached agent's spending
    /// limit is a token without a name. It does not count, because revoking it only renews it.
    pub(super) fn is_token_revoked(&self) -> bool {
        let tokens = &self.0.context.services.tokens;
        match self.submitter().payer() {
            Payer::Token(token) => {
                self.submission().token_name.is_some() && tokens.row(token).is_none()
            }
            Payer::NodeAccount => false,
        }
    }
}

impl Tasks {
    /// Cancels the unfinished tasks of revoked tokens, and returns their ids.
    pub(crate) async fn cancel_of_revoked_tokens(&self) -> Result<Vec<Hash>, TaskError> {
        self.revoke("its token was revoked", Task::is_token_revoked)
            .await
    }

    /// Cancels the unfinished tasks that dashboard logins have submitted or retried, and
    /// returns their ids.
    pub(crate) async fn cancel_of_logins(&self) -> Result<Vec<Hash>, TaskError> {
        self.revoke("the dashboard logins were revoked", |task| {
            task.submitter() == Caller::Login || task.0.task.record().is_retried_by_login()
        })
        .await
    }

    /// Revokes the tokens of removed members and cancels the tasks of revoked tokens, until the
    /// node stops. That includes the tokens that were revoked while it was not running.
    pub(crate) async fn sweep_tokens(&self) {
        let services = &self.context().services;
        let mut timer = shared_tick::interval(SWEEP_EVERY);
        // A node may have 100,000 tasks, so it looks at them only when its tokens have changed.
        let mut swept: Option<Vec<TokenId>> = None;
        while !services.shutdown.is_cancelled() {
            self.revoke_tokens_of_removed_members().await;

            let tokens = Some(services.tokens.ids());
            if tokens != swept {
                match self.cancel_of_revoked_tokens().await {
                    Ok(_) => swept = tokens,
                    Err(error) => {
                        tracing::error!(rate_limited = true, %error, "cannot cancel the tasks of a revoked token")
                    }
                }
            }

            services.shutdown.run_until_cancelled(timer.tick()).await;
        }
    }

    async fn revoke_tokens_of_removed_members(&self) {
        let services = &self.context().services;
        for name in services.tokens.rows().into_iter().map(|row| row.name) {
            let right = name.member().map(|member| services.check_member(member));
            let Some(Err(Refusal::Withdrawn(reason))) = right else {
                continue;
            };

            let tokens = services.tokens.clone();
            match blocking(move || tokens.revoke(name)).await {
                Ok(()) => tracing::info!(token = %name, %reason, "revoked a member's token"),
                Err(error) => {
                    tracing::error!(rate_limited = true, token = %name, %error, "cannot revoke the token of a removed member")
                }
            }
        }
    }

    async fn revoke(
        &self,
        reason: &str,
        is_affected: fn(&Task) -> bool,
    ) -> Result<Vec<Hash>, TaskError> {
        let mut tasks = self.list();
        tasks.retain(is_affected);
        if tasks.is_empty() {
            return Ok(Vec::new());
        }

        let reason = Failure::forbidden(reason);
        self.cancel(Event::Revoked { reason }, move || Ok(tasks))
            .await
    }
}
