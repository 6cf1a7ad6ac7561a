//! Decides what becomes of each changed record of the state. The result depends on nothing else, so
//! all nodes with one state agree on it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use borsh::BorshDeserialize;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::conversion::Settlement;
use mesh30k_ledger::features::escrow::{CLOSED_ESCROW_MS, EscrowStatus};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Due;
use mesh30k_ledger::state::{ChangeSet, Entry, StateRead};
use mesh30k_ledger::types::{Hash, ProposalId, SpanMs, TimeMs, Uftns};

use super::keys;
use super::records::{
    LockStatus, LockedPayment, OldDue, OldEscrow, OldFaucetPeriod, OldGlobals, Schedule,
};

/// The lane of the due queue in which old records are deleted.
const CLEANUP_LANE: u8 = 5;
/// The length of the prefix, the lane and the time in a key of the due queue.
const DUE_PLACE_BYTES: usize = 11;

/// The changes that turn a state of layout 1a into one of format 2.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) rewritten: ChangeSet,
    pub(super) settlements: Vec<Settlement>,
    /// Sentences for the owner about the settlements.
    pub(super) notices: Vec<String>,
    /// The proposal of each stream, by the id of its schedule.
    streams: BTreeMap<Hash, ProposalId>,
}

impl Plan {
    pub(super) fn of(state: &dyn StateRead) -> io::Result<Self> {
        let now = query::tip(state).map_err(io::Error::other)?.time;
        let mut plan = Self::default();

        for (key, value) in records(state, keys::GLOBALS)? {
            let globals = borsh::from_slice::<OldGlobals>(&value)?.convert();
            plan.put(key, encode(&globals));
        }
        for (key, value) in records(state, keys::FAUCET_PERIOD)? {
            // Count the day's claims as ordinary ones, which keeps the access fund whole.
            let OldFaucetPeriod { period, paid } = borsh::from_slice(&value)?;
            plan.put(key, encode(&(period, paid, paid)));
        }

        for (key, value) in records(state, keys::ESCROWS)? {
            plan.convert_escrow(key, borsh::from_slice(&value)?, now)?;
        }
        plan.settle_locked_payments(state)?;

        // The due queue refers to the schedules, so they come first.
        for (key, value) in records(state, keys::SCHEDULES)? {
            plan.convert_schedule(key, borsh::from_slice(&value)?)?;
        }
        for (key, _) in records(state, keys::DUE)? {
            plan.convert_due(key)?;
        }
        Ok(plan)
    }

    fn convert_escrow(&mut self, key: Vec<u8>, escrow: OldEscrow, now: TimeMs) -> io::Result<()> {
        // The end of a closed escrow's last lock would have scheduled its deletion.
        if escrow.locked_parts > 0 && escrow.status != EscrowStatus::Open {
            let at = now.plus_ms(CLOSED_ESCROW_MS).0.to_be_bytes();
            let action = encode(&Due::DeleteEscrow(id_in(&key, keys::ESCROWS)?));
            self.put(
                [keys::DUE, &[CLEANUP_LANE], &at, &action].concat(),
                Vec::new(),
            );
        }
        self.put(key, encode(&escrow.convert()));
        Ok(())
    }

    /// Pays each locked payment to its host, even if the key of its output is not published yet. A
    /// host gave that key to the requester at once, and had an hour to publish it, which it no
    /// longer can.
    fn settle_locked_payments(&mut self, state: &dyn StateRead) -> io::Result<()> {
        let mut paid = Uftns::ZERO;
        for (key, value) in records(state, keys::LOCKED_PAYMENTS)? {
            let payment: LockedPayment = borsh::from_slice(&value)?;
            self.rewritten.insert(key, None);
            if !matches!(payment.status, LockStatus::Refunded) {
                paid = paid.saturating_add(payment.price.base);
                self.settlements.push(Settlement::Work {
                    escrow: payment.escrow,
                    worker: payment.worker,
                    price: payment.price,
                    credits_ug: payment.credits_ug,
                });
            }
        }

        for index in keys::LOCK_INDEXES {
            let entries = records(state, index)?;
            self.rewritten
                .extend(entries.into_iter().map(|(key, _)| (key, None)));
        }

        if !paid.is_zero() {
            self.notices.push(format!(
                "Payments for work are no longer locked, so hosts have received {paid} early."
            ));
        }
        Ok(())
    }

    /// Keeps a stream from the treasury, and refunds any other schedule.
    fn convert_schedule(&mut self, key: Vec<u8>, schedule: Schedule) -> io::Result<()> {
        let id: Hash = id_in(&key, keys::SCHEDULES)?;
        self.rewritten.insert(key, None);
        let Schedule {
            from,
            to,
            amount,
            left,
            next_at,
            every_ms,
            memo,
        } = schedule;

        let Some(from) = from else {
            let number = memo
                .strip_prefix("proposal ")
                .and_then(|it| it.parse().ok());
            let proposal = ProposalId(number.ok_or_else(|| malformed("a stream has no proposal"))?);
            self.streams.insert(id, proposal);
            self.put(
                [keys::SCHEDULES, &proposal.0.to_be_bytes()].concat(),
                encode(&(to, amount, left, next_at, every_ms)),
            );
            return Ok(());
        };

        let locked = Uftns(amount.0.saturating_mul(left.into()));
        self.settlements.push(Settlement::Refund {
            to: from,
            amount: locked,
        });
        self.notices.push(format!(
            "Payment schedules no longer exist, so {from} got {locked} back. It had scheduled \
             {left} x {amount} to {to}, every {} from {next_at}.",
            SpanMs(every_ms)
        ));
        Ok(())
    }

    fn convert_due(&mut self, key: Vec<u8>) -> io::Result<()> {
        let (place, action) = key
            .split_at_checked(DUE_PLACE_BYTES)
            .ok_or_else(|| malformed("a key of the due queue is too short"))?;
        let converted = match borsh::from_slice(action)? {
            OldDue::Payment(id) => self.streams.get(&id).copied().map(Due::Instalment),
            OldDue::LockEnds(_) => None,
            OldDue::DeleteEscrow(id) => Some(Due::DeleteEscrow(id)),
            OldDue::DeleteMandate(id) => Some(Due::DeleteMandate(id)),
            // The other actions keep their encoding.
            _ => return Ok(()),
        };

        if let Some(due) = converted {
            self.put([place, &encode(&due)].concat(), Vec::new());
        }
        // An action's new key may be the old key of another.
        self.rewritten.entry(key).or_insert(None);
        Ok(())
    }

    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.rewritten.insert(key, Some(value));
    }
}

fn records(state: &dyn StateRead, prefix: &[u8]) -> io::Result<Vec<Entry>> {
    state
        .scan(prefix, &[], usize::MAX)
        .map_err(io::Error::other)
}

fn id_in<T: BorshDeserialize>(key: &[u8], prefix: &[u8]) -> io::Result<T> {
    borsh::from_slice(key.strip_prefix(prefix).unwrap_or_default())
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}
