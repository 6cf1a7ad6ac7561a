//! Handling of gossip messages from coordinators.

use mesh30k_membership_core::registry::RegistryError;
use mesh30k_p2p::ValidationResult;
use mesh30k_runtime::supervise;
use mesh30k_types::wire::WireError;

use super::handle::SectorHandle;
use super::members;
use super::replica::{ApplyDeltaError, Trust};
use crate::control::{DecodeError, SectorGossip};

impl SectorHandle {
    /// Handles a gossip message. The validation result determines whether it is relayed.
    ///
    /// If the message reveals a gap, the missing updates are fetched in the background.
    pub(crate) fn on_gossip(&self, data: &[u8]) -> ValidationResult {
        let (word, signer) = match self.post().decode_gossip(data) {
            Ok(opened) => opened,
            Err(DecodeError::Wire(WireError::Expired { .. } | WireError::UnknownVersion { .. })) => {
                return ValidationResult::Ignore;
            }
            Err(error) => {
                tracing::debug!(%error, "rejected sector gossip message");
                return ValidationResult::Reject;
            }
        };
        let (sector, coordinator) = (word.sector(), word.claim().coordinator);
        if !members::voters(&self.roster(), sector).contains(&coordinator.node) {
            // Ignore instead of rejecting, because the local ledger may be behind.
            return ValidationResult::Ignore;
        }
        if self.post().host_key(coordinator.node) != Some(signer) {
            return ValidationResult::Reject;
        }
        if !self.on_claim(sector, word.claim()) {
            return ValidationResult::Ignore;
        }
        match word {
            SectorGossip::Leads { .. } => ValidationResult::Accept,
            SectorGossip::Summary { summary, health, .. } => {
                let is_ahead = summary.version > self.version(sector);
                let accepted = self.on_summary(coordinator, summary);
                if accepted {
                    self.on_health(sector, health);
                }
                if accepted && is_ahead && self.kept().contains(&sector) {
                    self.refresh_soon(sector);
                }
                relay_if(accepted)
            }
            SectorGossip::Delta { delta, .. } => {
                // A voter already gets this update directly from its Raft group.
                if self.voter_state(sector).is_none() {
                    self.on_delta(delta);
                }
                ValidationResult::Accept
            }
        }
    }

    fn on_delta(&self, delta: mesh30k_membership_core::lead::SectorDelta) {
        let sector = delta.sector;
        let host_key = |host| self.post().host_key(host);
        let trust = Trust::Checked { context: self.post().context(), host_key: &host_key };
        match self.follow(delta, trust, self.now()) {
            Ok(_) => {}
            Err(ApplyDeltaError::Registry(RegistryError::Gap { .. })) => self.refresh_soon(sector),
            Err(error) => tracing::debug!(%error, %sector, "failed to apply gossiped sector update"),
        }
    }

    /// Refreshes a sector's replica in the background.
    pub fn refresh_soon(&self, sector: mesh30k_ledger::types::SectorId) {
        let handle = self.clone();
        supervise::spawn("sector-news", async move { handle.refresh(sector).await });
    }
}

const fn relay_if(is_news: bool) -> ValidationResult {
    if is_news { ValidationResult::Accept } else { ValidationResult::Ignore }
}
