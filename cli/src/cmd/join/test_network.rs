//! The transactions that `join` sends on a public test network: a claim from the faucet, and a
//! validator's application.

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_api::proposals::ProposalSimulation;
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::{FINAL_TIMEOUT, Wallet};
use mesh30k_home::config::{Config, datadir};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::operation::{ClaimFaucet, Operation};
use mesh30k_ledger::types::{AccountId, SpanMs};
use mesh30k_publisher::seat_token::SeatToken;
use mesh30k_terminal::sentence;

fn open(config: &Config) -> Result<(NodeIdentity, Wallet)> {
    let identity = NodeIdentity::load(&datadir::keys_of(&config.node.data_dir))?;
    let wallet = Wallet::open(
        ApiClient::new(&config.api.listen.to_string()),
        identity.account(),
    )?;
    Ok((identity, wallet))
}

/// Claims from the faucet if the node's account is empty. Returns a warning if that fails.
pub(super) fn fund(config: &Config, account: AccountId) -> Option<Finding> {
    let error = claim(config).err()?;
    let cause = format!("the faucet has not paid ({})", sentence(&error));
    let remedy = format!(
        "ask an operator to run `mesh30k wallet send 10 {account}`, or run `mesh30k wallet faucet` \
         later. Until then, your node can earn as a host, and tasks with --local are free"
    );
    Some(Severity::Warn.of(Kind::Balance, cause).with_remedy(remedy))
}

fn claim(config: &Config) -> Result<()> {
    let (_, wallet) = open(config)?;
    if wallet.row()?.balance_uftns.is_zero() {
        wallet.execute(Operation::ClaimFaucet(ClaimFaucet {}), FINAL_TIMEOUT)?;
    }
    Ok(())
}

/// Proposes the node as a validator, unless it is a validator or a candidate.
pub(super) fn apply_for_seat(config: &Config, token: &SeatToken) -> Finding {
    match propose(config, token) {
        Ok(outcome) => Severity::Ok.of(Kind::Validator, outcome),
        Err(error) => Severity::Warn
            .of(
                Kind::Validator,
                format!(
                    "this node has not applied for a seat ({})",
                    sentence(&error)
                ),
            )
            .with_remedy("correct that, and run the same command in another terminal"),
    }
}

fn propose(config: &Config, token: &SeatToken) -> Result<String> {
    let (identity, wallet) = open(config)?;
    let client = wallet.client();
    let node = client.status()?.node.context("it is not registered yet")?;

    let seats = client.validators()?;
    let key = identity.validator().public();
    let is_seated = seats.validators.iter().any(|row| row.validator_key == key);
    if is_seated
        || seats
            .candidate(node)
            .is_some_and(|row| row.validator_key == key)
    {
        return Ok(seats.describe(node));
    }

    let expires = token.expires;
    ensure!(
        wallet.now() < expires,
        "the token expired at {expires}, so the founder must print a new one"
    );

    let proposal = token.proposal(node, key);
    let effects = match client.simulate_proposal(proposal.kind.clone())? {
        ProposalSimulation::Succeeds(effects) => effects,
        ProposalSimulation::Fails { reason, .. } => bail!(reason),
    };
    let id = wallet
        .execute(Operation::Propose(proposal), FINAL_TIMEOUT)?
        .created
        .concat();

    let voting_ms = if effects.ends_early && effects.deciding_voter.is_some() {
        0
    } else {
        effects.rules.voting_ms
    };
    let wait = SpanMs(voting_ms.saturating_add(effects.rules.timelock_ms));
    let needs_partner =
        seats.validators.len() == 1 && seats.candidates.iter().all(|row| row.is_standby);
    let condition = if needs_partner {
        "it and a second candidate are"
    } else {
        "it is"
    };
    Ok(format!(
        "applied for a seat. The approval takes {wait} if the founder's node accepts the token. \
         This node then gets the seat once {condition} up and in sync; see `mesh30k gov show {id}`"
    ))
}
