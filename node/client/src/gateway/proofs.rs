//! Fetches proofs of states, blocks and transactions, and checks them against the verified chain.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::blocks::BlockName;
use mesh30k_api::problem::Problem;
use mesh30k_api::routes::{self, Request};
use mesh30k_api::views::{ChangesQuery, Question, ViewError};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::types::{Height, TimeMs, TxId};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_ledger::witness::Witness;
use mesh30k_membership_core::freeze::HALTED_AFTER_MS;
use serde_json::Value;

use super::pool::fetch;
use super::trust::{Distrust, Verified};
use super::{Fault, GatewayError, LightClient, StateAge, as_refusal, decode};
use crate::clock::wall_ms;
use crate::{ApiClient, ChainHead, ClientError};

/// Time for which the records of a witness answer further questions. A command reads the same
/// account several times before it signs.
const REUSE_MS: u64 = 500;
pub(super) const LISTS: &str = "the completeness of lists";

/// The newest state that a process has verified.
#[derive(Clone)]
pub(super) struct Latest {
    height: Height,
    time: TimeMs,
    witness: Arc<Witness>,
    /// The end of the witness's reuse, by this machine's clock.
    reuse_until_ms: u64,
    pub(super) operators: Operators,
}

/// An answer that was computed from a witness.
struct Proven {
    after: Latest,
    /// The state may prove that the object does not exist.
    answer: Result<Value, ViewError>,
    has_scanned: bool,
}

impl Latest {
    fn age_ms(&self) -> u64 {
        wall_ms().saturating_sub(self.time.0)
    }

    /// Answers another question, if it reads only records that the witness has.
    fn reuse(self, question: &Question) -> Option<Proven> {
        if wall_ms() >= self.reuse_until_ms {
            return None;
        }
        let state = self.witness.open().ok()?;
        let answer = question.answer(&state);
        if state.has_scanned() || matches!(answer, Err(ViewError::State(_))) {
            return None;
        }
        Some(Proven {
            after: self,
            answer,
            has_scanned: false,
        })
    }
}

impl LightClient {
    /// Returns the newest verified block. The time is this machine's, unless a block is later,
    /// because a gateway with a false clock could make a signature valid for longer.
    pub(crate) fn head(&self) -> Result<ChainHead, ClientError> {
        let latest = self.latest()?;
        let now = TimeMs(wall_ms()).max(latest.time);
        Ok(ChainHead {
            context: self.anchor.context,
            height: latest.height,
            time: latest.time,
            clock: now,
            mesh_time: now,
            is_halted: latest.age_ms() >= HALTED_AFTER_MS,
        })
    }

    /// Returns the newest state that this process has verified, and fetches one if it has none.
    pub(super) fn latest(&self) -> Result<Latest, ClientError> {
        let known = self.latest.lock().clone();
        match known {
            Some(latest) => Ok(latest),
            None => Ok(self.fetch_proven(&Question::Operators {})?.after),
        }
    }

    /// Answers a question from proven records.
    pub(super) fn prove(&self, question: &Question) -> Result<Value, ClientError> {
        let latest = self.latest.lock().clone();
        let proven = match latest.and_then(|latest| latest.reuse(question)) {
            Some(proven) => proven,
            None => self.fetch_proven(question)?,
        };
        if proven.has_scanned {
            self.mark_unproved(LISTS);
        }
        proven.answer.map_err(|error| {
            ClientError::Refused(match error {
                ViewError::NotFound(detail) => Problem::not_found(detail),
                other => Problem::bad_request(other.to_string()),
            })
        })
    }

    fn fetch_proven(&self, question: &Question) -> Result<Proven, ClientError> {
        let request = routes::WITNESS.with(question).into_request()?;
        let check = |gateway: &ApiClient, witness| self.check_witness(gateway, question, witness);
        let mut proven = self.ask(&request, Duration::ZERO, check)?;

        // An old block means that the chain has halted, or that this gateway withholds the newer
        // ones. The other gateways can tell, so ask them once for each old block.
        let known_height = self.latest.lock().as_ref().map(|latest| latest.height);
        if proven.after.age_ms() >= HALTED_AFTER_MS && known_height != Some(proven.after.height) {
            for reply in self.pool.ask_all(&request) {
                let gateway = reply.gateway.base().to_owned();
                match self.examine(reply, check) {
                    Ok(newer) if newer.after.height > proven.after.height => {
                        self.pool.prefer(&gateway);
                        proven = newer;
                    }
                    Err(Fault::Stop(error)) => return Err(error),
                    Ok(_) | Err(_) => {}
                }
            }
        }

        self.note_age(proven.after.height, proven.after.age_ms());
        *self.latest.lock() = Some(proven.after.clone());
        Ok(proven)
    }

    fn check_witness(
        &self,
        gateway: &ApiClient,
        question: &Question,
        witness: Witness,
    ) -> Result<Proven, Fault> {
        let Witness {
            header,
            commitment,
            certificate,
            ..
        } = &witness;
        let state = witness.open().map_err(Fault::invalid)?;
        let operators = query::operators(&state).map_err(Fault::invalid)?;

        self.trust(gateway, |verified| {
            verified.accept_block(&self.anchor, header, commitment, certificate)?;
            verified.check_is_newest(&self.anchor, header.height)?;
            verified.set_operators(header.height, operators.clone());
            verified.gateway = Some(gateway.base().to_owned());
            Ok(())
        })?;

        // The records are certified now, so the view never runs on bytes that a gateway made up.
        let answer = match question.answer(&state) {
            Err(ViewError::State(error)) => return Err(Fault::invalid(error)),
            answer => answer,
        };
        Ok(Proven {
            after: Latest {
                height: header.height,
                time: header.time,
                witness: Arc::new(witness),
                reuse_until_ms: wall_ms().saturating_add(REUSE_MS),
                operators,
            },
            answer,
            has_scanned: state.has_scanned(),
        })
    }

    /// Returns the receipt of a final transaction, from any gateway that has one.
    pub(super) fn receipt(&self, id: TxId) -> Result<Receipt, ClientError> {
        let request = routes::RECEIPT.at(&id).into_request()?;
        self.ask(&request, Duration::ZERO, |gateway, receipt| {
            self.check_receipt(gateway, id, receipt)
        })
    }

    pub(super) fn check_receipt(
        &self,
        gateway: &ApiClient,
        id: TxId,
        mut receipt: Receipt,
    ) -> Result<Receipt, Fault> {
        if receipt.id() != id {
            return Err(Fault::invalid("the receipt is for another transaction"));
        }
        receipt
            .verify_inclusion(&self.anchor.context)
            .map_err(Fault::invalid)?;
        self.check_finality(gateway, &mut receipt.finality, Age::Any)?;
        Ok(receipt)
    }

    /// Returns the proof that a block is final.
    pub(super) fn finality(&self, name: BlockName) -> Result<FinalityProof, ClientError> {
        let request = routes::BLOCK_PROOF.at(&name).into_request()?;
        let checked = self.ask(
            &request,
            Duration::ZERO,
            |gateway, mut proof: FinalityProof| {
                let age = match name {
                    BlockName::Latest => Age::Newest,
                    BlockName::At(height) if height == proof.header.height => Age::Any,
                    BlockName::At(_) => {
                        return Err(Fault::invalid("the proof is for another block"));
                    }
                };
                self.check_finality(gateway, &mut proof, age)?;
                Ok(proof)
            },
        );
        checked.map_err(as_refusal)
    }

    /// Returns the answer to `request`, which asks for a proof of `key`.
    pub(super) fn state_receipt(
        &self,
        request: &Request,
        key: &[u8],
    ) -> Result<StateReceipt, ClientError> {
        self.ask(
            request,
            Duration::ZERO,
            |gateway, mut proof: StateReceipt| {
                if proof.key != key {
                    return Err(Fault::invalid("the proof is for another key"));
                }
                let root = proof.finality.commitment.state_root;
                let path = proof.state_proof.verify(&root, key, proof.value.as_deref());
                path.map_err(Fault::invalid)?;
                self.check_finality(gateway, &mut proof.finality, Age::Newest)?;
                Ok(proof)
            },
        )
    }

    /// Checks a proof against the verified chain, and replaces its changes with the verified ones.
    fn check_finality(
        &self,
        gateway: &ApiClient,
        proof: &mut FinalityProof,
        age: Age,
    ) -> Result<(), Fault> {
        let FinalityProof {
            header,
            commitment,
            certificate,
            ..
        } = &*proof;
        let changes = self.trust(gateway, |verified| {
            verified.accept_block(&self.anchor, header, commitment, certificate)?;
            if age == Age::Newest {
                verified.check_is_newest(&self.anchor, header.height)?;
            }
            Ok(verified.changes_for(&self.anchor, certificate).to_vec())
        })?;

        // The block may be newer than the last witness.
        if let Some(latest) = &mut *self.latest.lock() {
            latest.reuse_until_ms = 0;
        }
        if age == Age::Newest {
            self.note_age(header.height, wall_ms().saturating_sub(header.time.0));
        }
        proof.validator_set_changes = changes;
        Ok(())
    }

    /// Runs `accept` on the verified chain. If its certificate does not fit the known validators,
    /// first follows the changes that `gateway` has.
    fn trust<T>(
        &self,
        gateway: &ApiClient,
        accept: impl Fn(&mut Verified) -> Result<T, Distrust>,
    ) -> Result<T, Fault> {
        let mut accepted = self.memory.update(&accept).map_err(Fault::Stop)?;
        if matches!(accepted, Err(Distrust::NotFinal(_))) {
            self.follow_changes(gateway)?;
            accepted = self.memory.update(&accept).map_err(Fault::Stop)?;
        }
        Ok(accepted?)
    }

    /// Every page must bring a valid change, so a gateway cannot keep the client in this loop.
    fn follow_changes(&self, gateway: &ApiClient) -> Result<(), Fault> {
        let mut place = self.memory.read().map_err(Fault::Stop)?.place();
        loop {
            let (epoch, round) = place;
            let request = routes::VALIDATOR_CHANGES
                .query(&ChangesQuery { epoch, round })
                .into_request()
                .map_err(|error| Fault::Stop(error.into()))?;
            let page: Vec<ValidatorSetChange> = decode(fetch(gateway, &request, Duration::ZERO))?;

            let followed = self.memory.update(|verified| {
                for change in page {
                    verified.follow(&self.anchor, change)?;
                }
                Ok::<_, Distrust>(verified.place())
            });
            let reached = followed.map_err(Fault::Stop)??;
            if reached == place {
                return Ok(());
            }
            place = reached;
        }
    }

    /// Keeps the highest age, so that a fresh answer cannot hide an old one.
    fn note_age(&self, height: Height, age_ms: u64) {
        let state = &mut self.assurance.lock().state;
        if state.is_none_or(|known| known.age_ms < age_ms) {
            *state = Some(StateAge { height, age_ms });
        }
    }
}

/// Which blocks may back an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    Any,
    Newest,
}

impl From<Distrust> for Fault {
    fn from(distrust: Distrust) -> Self {
        match distrust {
            Distrust::Fork(fork) => Self::Stop(GatewayError::Fork(fork).into()),
            Distrust::Older { .. } => Self::Older(distrust.to_string()),
            other => {
                let causes = std::iter::successors(Some(&other as &dyn Error), |&it| it.source());
                let reasons: Vec<String> = causes.map(ToString::to_string).collect();
                Self::Invalid(reasons.join(": "))
            }
        }
    }
}
