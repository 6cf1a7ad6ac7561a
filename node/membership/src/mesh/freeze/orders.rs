//! Collects the operators' signatures of open orders, from the API and from gossip.
//!
//! Signatures have their own topic, because nodes of release 0.1 penalise a peer that sends an
//! incomplete command. They are kept in memory only: every node gossips them again.

use std::collections::BTreeMap;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_ledger::features::freeze::FreezeCommand;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_membership_core::freeze::orders::{Added, OrderSignature, closes_at};
use mesh30k_p2p::ValidationResult;
use mesh30k_runtime::inbound::gossip_verdict;
use mesh30k_runtime::lanes;

use super::{FreezeError, FreezeHandle, FreezeState};

impl FreezeHandle {
    /// Returns the operators, and the open orders that [`Self::sign_order`] would accept.
    pub fn open_orders(&self) -> Result<(Operators, Vec<SignedTransaction>), StateError> {
        let now = self.0.transport.now().to_ms();
        let state = self.0.orders.lock();
        let mut orders = BTreeMap::new();
        for held in state.open.signatures(now) {
            if state.check_nonce(held.scope, &held.order, now).is_ok() {
                orders.insert(held.id, state.open.with_all_signatures(held));
            }
        }
        let operators = state.rules()?.operators.clone();
        Ok((operators, orders.into_values().collect()))
    }

    /// Adds a client's signature to its order, and returns the order with all known signatures.
    ///
    /// # Errors
    /// Returns [`FreezeError`], and the signature then has no effect.
    pub fn sign_order(&self, signed: &SignedTransaction) -> Result<SignedTransaction, FreezeError> {
        let mut state = self.0.orders.lock();
        let new = self.verify_signature(&state, signed)?;
        if let Some(complete) = state.held.get(&new.id) {
            return Ok(complete.signed.clone());
        }
        state.check_nonce(new.scope, &new.order, self.0.transport.now().to_ms())?;

        let added = self.add_signature(&mut state, &new)?;
        drop(state);
        match added {
            Added::Complete(command) => self.submit(command.clone()).map(|_| command),
            Added::Open(order) | Added::Known(order) => {
                self.gossip_signature(&new);
                Ok(order)
            }
        }
    }

    /// Applies a gossiped signature. The validation result determines whether it is relayed.
    pub fn on_order_gossip(&self, data: &[u8]) -> ValidationResult {
        let signed = match SignedTransaction::from_bytes(data) {
            Ok(signed) => signed,
            Err(error) => return gossip_verdict(&error),
        };
        match self.apply_signature(&signed, data) {
            Ok(verdict) => verdict,
            Err(error) => error.verdict(),
        }
    }

    /// Gossips the held signatures again, for nodes that have started or reconnected since.
    pub(super) fn resend_signatures(&self) {
        let now = self.0.transport.now().to_ms();
        let held: Vec<_> = self.0.orders.lock().open.signatures(now).cloned().collect();
        for signature in &held {
            self.gossip_signature(signature);
        }
    }

    fn apply_signature(
        &self,
        signed: &SignedTransaction,
        data: &[u8],
    ) -> Result<ValidationResult, FreezeError> {
        let mut state = self.0.orders.lock();
        let new = self.verify_signature(&state, signed)?;
        // Only the canonical form is relayed, so nobody can vary a signature to repeat it.
        if new.to_signed().to_bytes() != data || new.order.nonce < state.free_nonce(new.scope)? {
            return Ok(ValidationResult::Ignore);
        }

        let added = self.add_signature(&mut state, &new)?;
        drop(state);
        match added {
            Added::Known(_) => Ok(ValidationResult::Ignore),
            Added::Open(_) => Ok(ValidationResult::Accept),
            Added::Complete(command) => {
                self.apply_command(command.clone(), self.0.transport.now().to_ms())?;
                self.gossip(&command);
                Ok(ValidationResult::Accept)
            }
        }
    }

    fn verify_signature(
        &self,
        state: &FreezeState,
        signed: &SignedTransaction,
    ) -> Result<OrderSignature, FreezeError> {
        let [signature] = signed.signatures[..] else {
            return Err(FreezeError::NotOneSignature);
        };
        let rules = state.rules()?;
        let any_operator = Operators {
            threshold: 1,
            keys: rules.operators.keys.clone(),
        };
        let now = self.0.transport.now().to_ms();
        let FreezeCommand { id, scope, .. } =
            self.verify(&any_operator, &rules.bars, signed, now)?;
        Ok(OrderSignature {
            order: signed.tx.clone(),
            id,
            scope,
            signature,
        })
    }

    fn add_signature(
        &self,
        state: &mut FreezeState,
        new: &OrderSignature,
    ) -> Result<Added, FreezeError> {
        let threshold = state.rules()?.operators.threshold;
        let now = self.0.transport.now().to_ms();
        let added = state.open.add(new.clone(), threshold, now)?;
        if let Added::Open(order) = &added {
            let reason = format!(
                "operator {} signed; it has {} of {threshold} signatures, and is open until {}",
                new.signature.key,
                order.signatures.len(),
                closes_at(&new.order)
            );
            let change = format_args!("{} ordered", new.order.op.name());
            let journal = self.0.transport.journal();
            journal.warn(ChangeKind::Freeze, new.scope, change, reason);
        }
        Ok(added)
    }

    fn gossip_signature(&self, signature: &OrderSignature) {
        let bytes = signature.to_signed().to_bytes();
        self.0.transport.publish_bytes(lanes::TOPIC_ORDER, bytes);
    }
}
