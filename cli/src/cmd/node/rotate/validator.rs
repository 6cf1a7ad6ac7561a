//! `mesh30k node rotate validator`: replaces the key with which a running validator votes.
//!
//! The command stores the next key and submits it. The node does the rest, as
//! [`mesh30k_chain::key_rotation`] describes. A repeated command resumes with the same key.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use mesh30k_api::status::Status;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet, WalletError};
use mesh30k_home::keys::identity::{NodeIdentity, create_next_validator_key, next_validator_key};
use mesh30k_ledger::operation::{Operation, RotateKey};
use mesh30k_ledger::types::{AccountId, SpanMs};
use mesh30k_runtime::clock::monotonic;
use serde_json::json;

use crate::exit::RefusedError;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Time to wait for the epoch of the new key. It covers several readiness checks.
const WAIT_MS: u64 = 120_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn rotate(client: &ApiClient, identity: &NodeIdentity, keys: &Path) -> Result<Output> {
    let wallet = Wallet::open(client.clone(), identity.account())?;
    let status = client.status()?;
    let seats = client.validators()?;
    check(&status, &seats, wallet.account())?;

    // The key is on disk before the ledger can learn of it.
    let is_resumed = next_validator_key(keys)?.is_some();
    let next = create_next_validator_key(keys)?;
    let key = next.public();

    let is_approved = seats.validators.iter().any(|row| row.validator_key == key)
        || seats.candidates.iter().any(|row| row.validator_key == key);
    if !is_approved {
        Session::announce_signer(&wallet, NODE_KEY)?;
        let context = client.genesis()?.context();
        let op = RotateKey::for_validator_key(&context, &wallet.account(), &next);
        match wallet.execute(Operation::RotateKey(op), FINAL_TIMEOUT) {
            // A private mesh has no candidates, and rejects the key that it has approved already.
            Err(WalletError::Rejected { .. })
                if is_resumed && status.kind.is_membership_closed() => {}
            executed => drop(executed?),
        }
    }

    note("The node votes with its old key until the validators have seated the new one.");
    await_promotion(keys)?;
    ensure!(
        NodeIdentity::load(keys)?.validator().public() == key,
        "the node has discarded the new key, because it was restored or repaired; see \
         `mesh30k status`"
    );

    let mut out = Output::new(&json!({ "validator_key": key }));
    out.line("replaced the validator key; the old key can no longer vote");
    out.line(format!("  validator key  {key}"));
    out.hint("Take a new backup with `mesh30k node backup`.");
    Ok(out)
}

/// Refuses a rotation that could cost the network a validator.
fn check(status: &Status, seats: &ValidatorsAnswer, account: AccountId) -> Result<()> {
    // An older node would not start to vote with the new key.
    ensure!(
        status.version == VERSION,
        RefusedError(format!(
            "the node runs version {}, but this command is version {VERSION}; restart the node",
            status.version
        ))
    );

    let own = seats.validators.iter().find(|row| row.account == account);
    let refusal = "this node is not a validator, or is leaving, so it has no key to rotate";
    ensure!(
        own.is_some_and(|row| !seats.is_leaving(row.node)),
        RefusedError(refusal.into())
    );

    let refusal = "the validators are changing; try again in a few seconds";
    ensure!(seats.next.is_none(), RefusedError(refusal.into()));

    let refusal = "the network has two validators, and any change would leave only one; add a \
        validator first";
    ensure!(seats.validators.len() != 2, RefusedError(refusal.into()));
    Ok(())
}

fn await_promotion(keys: &Path) -> Result<()> {
    let began = monotonic();
    while next_validator_key(keys)?.is_some() {
        if monotonic().since_ms(began) > WAIT_MS {
            bail!(
                "the new key has no seat after {}, so the old key is still valid. The node finishes \
                 the rotation by itself; `mesh30k gov info validators` shows the validators",
                SpanMs(WAIT_MS)
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
