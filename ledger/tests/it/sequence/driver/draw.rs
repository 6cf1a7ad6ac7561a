//! Random operation generator. Most operations are valid and some are not.

use super::Draft;
use super::client::{Client, Task, latest, one};
use crate::common::{agents, id_of, key, operator};
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt, TaskReport};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    BatchTransfer, EscrowCancel, EscrowOpen, EscrowRelease, Freeze, Operation, RegisterHost, Thaw,
    Transfer, TransferItem,
};
use mesh30k_ledger::types::{
    AccountId, Capabilities, Hash, NodeId, Purpose, Scope, SectorId, TimeMs, Uftns,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// The maximum number of agents that the clients register.
const AGENTS_MAX: u16 = 400;

impl Client {
    pub fn draw(&mut self, rng: &mut ChaCha8Rng, now: TimeMs) -> Draft {
        self.now = now;
        // A timelock lasts only a few blocks.
        if let Some(award) = self.queued.take().filter(|_| rng.random_ratio(1, 4)) {
            return self.cancel_award(rng, award);
        }
        loop {
            let draft = match rng.random_range(0..285) {
                0..30 => Some(self.pay(rng)),
                30..38 => Some(self.pay_many(rng)),
                38..50 => Some(self.open_escrow(rng)),
                50..64 => self.release(rng),
                64..66 => self.register(rng),
                66..68 => Some(self.propose(rng)),
                68..74 => self.vote(rng),
                74..75 => self.freeze(rng),
                75..76 => self.thaw(rng),
                76..80 => Some(self.bond(rng)),
                80..83 => self.unbond(rng),
                83..86 => Some(self.report(rng)),
                86..89 => Some(self.move_credits(rng)),
                89..92 => Some(self.retire(rng)),
                92..93 => self.offend(rng),
                93..121 => self.release(rng),
                121..129 => self.spend_mandate(rng),
                129..141 => self.open_on_market(rng),
                141..142 => self.accuse(rng),
                142..146 => self.cancel(rng),
                146..148 => Some(self.signal(rng)),
                148..160 => self.publish(rng),
                160..162 => self.unlist(rng),
                162..184 => self.buy(rng),
                184..198 => self.rate(rng),
                198..212 => Some(self.endorse(rng)),
                212..213 => self.award.map(|terms| self.cancel_award(rng, terms.id())),
                213..219 => self.rotate(rng),
                219..220 => Some(self.anchor(rng)),
                // Freezes last only seconds, so pick `thaw` often enough to hit an active freeze.
                220..238 => self.thaw(rng),
                238..239 => Some(self.move_node(rng)),
                239..240 => Some(self.signal_version(rng)),
                240..244 => Some(self.declare(rng)),
                244..261 => self.attest(rng),
                _ => self.govern(rng),
            };
            if let Some(draft) = draft {
                return draft;
            }
        }
    }

    fn receiver(&self, rng: &mut ChaCha8Rng) -> AccountId {
        if rng.random_ratio(1, 50) {
            return AccountId(rng.random());
        }
        id_of(&self.random_sender(rng))
    }

    fn pay(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = Transfer {
            to: self.receiver(rng),
            amount: amount(rng),
            memo: String::new(),
        };
        Draft {
            from: self.random_sender(rng),
            op: Operation::Transfer(op),
        }
    }

    fn pay_many(&self, rng: &mut ChaCha8Rng) -> Draft {
        let count = rng.random_range(0..12);
        let transfers = (0..count)
            .map(|_| TransferItem {
                to: self.receiver(rng),
                amount: small(rng),
            })
            .collect();
        Draft {
            from: self.random_sender(rng),
            op: Operation::BatchTransfer(BatchTransfer { transfers }),
        }
    }

    pub fn escrow_terms(&self, rng: &mut ChaCha8Rng) -> EscrowOpen {
        // The reserve usually covers the charges.
        let reserve_per_part = if rng.random_ratio(1, 10) {
            small(rng)
        } else {
            Uftns(rng.random_range(9_000..20_000))
        };
        let longest_ms = if rng.random_ratio(1, 4) {
            300_000
        } else {
            60_000
        };
        EscrowOpen {
            task: Hash(rng.random()),
            module: Hash::of(b"module"),
            capability: Capabilities::COMPUTE,
            parts: rng.random_range(0..12),
            amount_per_part: small(rng),
            reserve_per_part,
            release_deadline: self.now.plus_ms(rng.random_range(0..longest_ms)),
            mandate: None,
            listing: None,
            purpose: Purpose::ALL[rng.random_range(0..9)],
        }
    }

    fn open_escrow(&self, rng: &mut ChaCha8Rng) -> Draft {
        Draft {
            from: self.random_sender(rng),
            op: Operation::EscrowOpen(self.escrow_terms(rng)),
        }
    }

    /// Opens an escrow that names a listing.
    fn open_on_market(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let offer = latest(&self.listings, rng)?;
        if !matches!(offer.item, Item::Program(_) | Item::Agent(_)) && !rng.random_ratio(1, 10) {
            return None;
        }
        let terms = self.escrow_terms(rng);
        let module = offer
            .item
            .content()
            .map_or(terms.module, |content| content.hash);
        let op = EscrowOpen {
            module,
            listing: Some(offer.id),
            parts: rng.random_range(1..5),
            ..terms
        };
        let opener = id_of(&self.well_off(rng));
        self.draft(rng, &opener, Operation::EscrowOpen(op))
    }

    fn cancel(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let task = one(&self.tasks, rng)?;
        let from = self.mover(rng, &task)?;
        Some(Draft {
            from,
            op: Operation::EscrowCancel(EscrowCancel { escrow: task.id }),
        })
    }

    fn release(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (task, receipt) = self.receipt(rng)?;
        let op = EscrowRelease {
            escrow: task.id,
            receipt,
            deficit_ug: 0,
            extra_ug: 0,
        };
        Some(Draft {
            from: self.mover(rng, &task)?,
            op: Operation::EscrowRelease(op),
        })
    }

    /// Returns the escrow's opener or manager, or sometimes another account.
    pub fn mover(&self, rng: &mut ChaCha8Rng, task: &Task) -> Option<SecretKey> {
        match rng.random_range(0..20) {
            0 => Some(self.random_sender(rng)),
            1..10 => self.signer(&task.opener),
            _ => self.signer(&task.manager),
        }
    }

    /// Returns a known task and a receipt for one of its parts.
    pub fn receipt(&self, rng: &mut ChaCha8Rng) -> Option<(Task, TaskReceipt)> {
        let task = one(&self.tasks, rng)?;
        let mut agent = one(&self.agents, rng)?;
        let host = task.host.filter(|_| rng.random_ratio(9, 10));
        let node = host
            .and_then(|host| (1..=4).find(|n| id_of(&key(*n)) == host))
            .map(|n| NodeId(n.into()));
        if let Some(own) = self.agents.iter().find(|agent| Some(agent.node) == node) {
            agent = own.clone();
        }
        // Some footprints cost more than the reserve.
        let tokens_max = if rng.random_ratio(1, 20) { 15_000 } else { 600 };
        let part = rng.random_range(0..task.parts.max(1));
        let report = TaskReport {
            task: task.task,
            part,
            module: task.module,
            input: Hash::ZERO,
            output: Hash::ZERO,
            // The number of runs varies, because it must move no money.
            runs: 1 + part % 3,
            exit_code: i32::from(rng.random_ratio(1, 20)),
            fuel: rng.random_range(0..30_000_000),
            tokens: rng.random_range(0..tokens_max),
            price: Uftns(rng.random_range(0..=task.amount + task.amount / 16)),
            wall_us: 1,
            peak_memory_bytes: 1,
            // The host's own readings are random, because they must move no money.
            energy_mj: rng.random(),
            energy_method: EnergyMethod::Tdp,
            intensity_mg_per_kwh: {
                let intensity = rng.random_range(0..2_050_000);
                rng.random::<bool>().then_some(intensity)
            },
            model: None,
            host: agent.node,
            agent: agent.id,
        };
        Some((
            task,
            report.sign(&self.context, &self.host_key(agent.node), &agent.key),
        ))
    }

    fn register(&mut self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let count = rng.random_range(1..4_u16);
        if self.keys_used + count > AGENTS_MAX {
            return None;
        }
        let node = NodeId(rng.random_range(1..=4));
        let batch = agents(self.keys_used..self.keys_used + count);
        self.keys_used += count;
        Some(Draft {
            from: key(node.0 as u8),
            op: Operation::RegisterHost(RegisterHost {
                node: None,
                agents: batch,
            }),
        })
    }

    fn freeze(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let scope = if rng.random_ratio(1, 4) {
            Scope::Global
        } else {
            Scope::Sector(SectorId(rng.random_range(0..3)))
        };
        let until = self.now.plus_ms(rng.random_range(0..3_000));
        let op = Operation::Freeze(Freeze {
            scope,
            reason: "drill".into(),
            until,
        });
        Some(Draft {
            from: if rng.random_ratio(1, 9) {
                self.random_sender(rng)
            } else {
                operator()
            },
            op,
        })
    }

    fn thaw(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let scope = one(&self.frozen, rng)?;
        Some(Draft {
            from: operator(),
            op: Operation::Thaw(Thaw {
                scope,
                reason: "over".into(),
            }),
        })
    }
}

/// Returns an amount that is usually affordable, but sometimes zero, large or `u64::MAX`.
pub fn amount(rng: &mut ChaCha8Rng) -> Uftns {
    Uftns(match rng.random_range(0..20) {
        0 => 0,
        1 => u64::MAX,
        2..6 => rng.random_range(0..300_000_000),
        _ => rng.random_range(1..100_000),
    })
}

pub fn small(rng: &mut ChaCha8Rng) -> Uftns {
    Uftns(rng.random_range(0..20_000))
}
