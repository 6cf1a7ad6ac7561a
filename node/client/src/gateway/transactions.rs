//! Sends transactions through gateways, and takes only a receipt as the sign of finality.

use std::thread;

use mesh30k_api::routes::{self, Request};
use mesh30k_api::transactions::TransactionRow;
use mesh30k_api::wait::Wait;
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::TxId;

use super::{ATTEMPTS, Fault, GatewayError, LightClient, RETRY_PAUSE, StateAge, decode, no_answer};
use crate::ClientError;
use crate::attempt::has_used_nonce;
use crate::clock::wall_ms;

/// The status of a transaction that a gateway calls final, without a receipt.
pub const UNPROVED: &str = "unproved";
/// Time for which one gateway may hold a poll, before all are asked for a receipt.
const LONG_POLL_MS: u64 = 2_000;

impl LightClient {
    /// Sends a transaction to all gateways, so that no single one can withhold it.
    ///
    /// # Errors
    /// Never returns [`ClientError::Refused`]: a gateway that refuses may still pass it on.
    pub(super) fn submit(
        &self,
        request: &Request,
        id: TxId,
    ) -> Result<TransactionRow, ClientError> {
        *self.sent.lock() = Some(id);
        let mut attempts = 1;
        loop {
            let mut faults = Vec::new();
            for reply in self.pool.ask_all(request) {
                match decode::<TransactionRow>(reply.body) {
                    Ok(_) => return Ok(TransactionRow::pending(id, "accepted")),
                    Err(fault) => faults.push((reply.gateway.base().to_owned(), fault)),
                }
            }

            if attempts == ATTEMPTS || !faults.iter().any(|(_, fault)| fault.may_pass()) {
                for (gateway, fault) in &faults {
                    // Status 409 only says that another transaction has this nonce.
                    if let Fault::Refused(problem) = fault
                        && problem.status != 409
                    {
                        self.warn(format!(
                            "{gateway} refused a transaction: {}",
                            problem.detail
                        ));
                    }
                }
                return Err(no_answer(faults).into());
            }
            attempts += 1;
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Returns a transaction's proven result, or else a status other than `final`. Waits for at
    /// least `wait` until it is final.
    pub(super) fn transaction(&self, id: TxId, wait: Wait) -> Result<TransactionRow, ClientError> {
        let began_ms = wall_ms();
        let wait_ms = if wait.wait_ms == 0 { 0 } else { LONG_POLL_MS };
        let poll = Wait { wait_ms };
        let request = routes::TRANSACTION.at(&id).query(&poll).into_request()?;

        loop {
            let claimed: TransactionRow = self.ask(&request, poll.duration(), |_, row| Ok(row))?;
            if let Some(receipt) = self.find_receipt(id, &claimed)? {
                let Header { height, time, .. } = receipt.finality.header;
                if *self.sent.lock() == Some(id) {
                    let age_ms = wall_ms().saturating_sub(time.0);
                    self.assurance.lock().state = Some(StateAge { height, age_ms });
                }
                return Ok(TransactionRow::of_outcome(id, height, &receipt.outcome));
            }

            if wall_ms().saturating_sub(began_ms) >= wait.wait_ms {
                let status = match claimed.status.as_str() {
                    status @ ("unknown" | "accepted" | "ordered") => status,
                    _ => UNPROVED,
                };
                return Ok(TransactionRow::pending(id, status));
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Returns the receipt that settles a transaction, if a gateway has one.
    fn find_receipt(
        &self,
        id: TxId,
        claimed: &TransactionRow,
    ) -> Result<Option<Receipt>, ClientError> {
        if claimed.status == "final" {
            return match self.receipt(id) {
                Ok(receipt) => Ok(has_used_nonce(&receipt.outcome).then_some(receipt)),
                Err(ClientError::Gateway(GatewayError::NoAnswer { .. })) => Ok(None),
                Err(error) => Err(error),
            };
        }

        // The claim is probably true, so a gateway that is down must not delay it for long.
        for reply in self.pool.ask_all(&routes::RECEIPT.at(&id).into_request()?) {
            let gateway = reply.gateway.base().to_owned();
            match self.examine(reply, |gateway, receipt| {
                self.check_receipt(gateway, id, receipt)
            }) {
                Ok(receipt) if has_used_nonce(&receipt.outcome) => {
                    self.pool.prefer(&gateway);
                    return Ok(Some(receipt));
                }
                Err(Fault::Stop(error)) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }
}
