//! Random operation generator. Most operations are valid and some are not.

use super::Draft;
use super::client::{Agent, Client, Task, one};
use crate::common::{agents, id_of, key, operator};
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReceipt, TaskReport, carbon_ug};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    BatchTransfer, EscrowCancel, EscrowOpen, EscrowRelease, Freeze, Operation, RegisterHost, Thaw, Transfer,
    TransferItem,
};
use mesh30k_ledger::types::{AccountId, Capabilities, Hash, NodeId, Scope, SectorId, TimeMs, Uftns};
use rand::Rng;
use rand_chacha::ChaCha8Rng;

/// The maximum number of agents that the clients register.
const AGENTS_MAX: u16 = 400;

impl Client {
    pub fn draw(&mut self, rng: &mut ChaCha8Rng, now: TimeMs) -> Draft {
        self.now = now;
        loop {
            let draft = match rng.random_range(0..306) {
                0..30 => Some(self.pay(rng)),
                30..38 => Some(self.pay_many(rng)),
                38..50 => Some(self.open_escrow(rng)),
                50..64 => self.release(rng),
                64..66 => self.register(rng),
                66..68 => Some(self.propose(rng)),
                68..74 => self.vote(rng),
                74..75 => self.freeze(rng),
                75..76 => self.thaw(rng),
                76..80 => Some(self.plan(rng)),
                80..81 => self.unplan(rng),
                81..85 => Some(self.bond(rng)),
                85..88 => self.unbond(rng),
                88..91 => Some(self.report(rng)),
                91..93 => Some(self.claim_saving(rng)),
                93..96 => self.attest(rng),
                96..98 => Some(self.move_credits(rng)),
                98..99 => Some(self.retire(rng)),
                99..100 => self.offend(rng),
                100..106 | 159..169 | 240..246 => self.release(rng),
                106..112 | 153..159 => self.spend_mandate(rng),
                150..153 => self.delegate(rng),
                236..237 => self.accuse(rng),
                237..240 => self.cancel(rng),
                112..115 => Some(self.open_auction(rng)),
                115..121 | 276..282 => self.seal(rng),
                121..127 => self.unseal(rng),
                127..128 => self.declare(rng),
                128..129 | 195..200 => self.reclassify(rng),
                129..130 | 194..195 => Some(self.signal(rng)),
                130..132 => Some(self.contribute(rng)),
                132..136 => self.acknowledge(rng),
                136..138 => Some(self.publish(rng)),
                138..142 => self.buy(rng),
                142..144 => self.rate(rng),
                144..150 => self.rotate(rng),
                169..170 => Some(self.anchor(rng)),
                170..174 => Some(self.offer_quota(rng)),
                174..178 => self.take_quota(rng),
                178..179 => self.withdraw_quota(rng),
                179..187 => self.reserve_quota(rng),
                187..190 => self.declare_for_quota(rng),
                190..194 => self.draw_quota(rng),
                200..206 => self.offer(rng),
                206..208 => self.change_offer(rng),
                208..210 => self.review_offer(rng),
                210..219 => self.order(rng),
                219..226 => self.deliver(rng),
                226..230 => self.rate_order(rng),
                // Freezes last only seconds, so pick `thaw` often enough to hit an active freeze.
                230..236 => self.thaw(rng),
                246..249 => self.collect(rng),
                249..250 => Some(if rng.random() { self.declare_hardware(rng) } else { self.move_node(rng) }),
                250..251 => self.cancel(rng),
                255..256 => Some(self.signal_version(rng)),
                256..262 => self.declare_or_attest(rng),
                262..276 => self.serve(rng),
                282..306 => self.govern(rng),
                _ => self.review_offer(rng),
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
        let op = Transfer { to: self.receiver(rng), amount: amount(rng), memo: String::new() };
        Draft { from: self.random_sender(rng), op: Operation::Transfer(op) }
    }

    fn pay_many(&self, rng: &mut ChaCha8Rng) -> Draft {
        let count = rng.random_range(0..12);
        let transfers = (0..count).map(|_| TransferItem { to: self.receiver(rng), amount: small(rng) }).collect();
        Draft { from: self.random_sender(rng), op: Operation::BatchTransfer(BatchTransfer { transfers }) }
    }

    fn open_escrow(&self, rng: &mut ChaCha8Rng) -> Draft {
        let rich = rng.random_ratio(1, 4);
        let longest_ms = if rich { 300_000 } else { 60_000 };
        let op = EscrowOpen {
            task: Hash(rng.random()),
            module: one(&self.contents, rng).filter(|_| rng.random_ratio(1, 2)).unwrap_or(Hash::of(b"module")),
            capability: Capabilities::COMPUTE,
            parts: rng.random_range(0..20),
            amount_per_part: small(rng),
            reserve_per_part: reserve(rng),
            release_deadline: self.now.plus_ms(rng.random_range(0..longest_ms)),
            mandate: None,
        };
        let from = if rich { self.well_off(rng) } else { self.random_sender(rng) };
        Draft { from, op: Operation::EscrowOpen(op) }
    }

    fn cancel(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let task = one(&self.tasks, rng)?;
        let from = self.mover(rng, &task)?;
        Some(Draft { from, op: Operation::EscrowCancel(EscrowCancel { escrow: task.id }) })
    }

    fn release(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (task, receipt) = self.receipt(rng)?;
        let op = EscrowRelease { escrow: task.id, receipt };
        Some(Draft { from: self.mover(rng, &task)?, op: Operation::EscrowRelease(op) })
    }

    /// Returns the escrow's opener or manager, or sometimes a stranger.
    pub fn mover(&self, rng: &mut ChaCha8Rng, task: &Task) -> Option<SecretKey> {
        match rng.random_range(0..20) {
            0 => Some(self.random_sender(rng)),
            1..10 => self.signer(&task.opener),
            _ => self.signer(&task.manager),
        }
    }

    /// Returns a known task and a receipt for one of its parts.
    pub fn receipt(&self, rng: &mut ChaCha8Rng) -> Option<(Task, TaskReceipt)> {
        let (task, agent) = (one(&self.tasks, rng)?, one(&self.agents, rng)?);
        // Some footprints cost more than the reserve.
        let energy_max_mj = if rng.random_ratio(1, 20) { 4_000_000 } else { 200_000 };
        let energy = (rng.random_range(0..energy_max_mj), rng.random_range(0..500_001));
        let report = self.report_of(rng, &task, &agent, energy);
        let receipt = report.sign(&self.context, &self.host_key(agent.node), &agent.key);
        Some((task, receipt))
    }

    /// Returns a random task report with the given energy (mJ) and renewable share (ppm).
    pub fn report_of(
        &self,
        rng: &mut ChaCha8Rng,
        task: &Task,
        agent: &Agent,
        (energy_mj, renewable_ppm): (u64, u32),
    ) -> TaskReport {
        let intensity = 380_000;
        TaskReport {
            task: task.task,
            part: rng.random_range(0..task.parts.max(1)),
            module: task.module,
            input: Hash::ZERO,
            output: Hash::ZERO,
            exit_code: i32::from(rng.random_ratio(1, 20)),
            fuel: rng.random_range(0..30_000_000),
            price: Uftns(rng.random_range(0..=task.amount + task.amount / 16)),
            wall_us: 1,
            peak_memory_bytes: 1,
            energy_mj,
            energy_method: EnergyMethod::Fuel,
            intensity_mg_per_kwh: intensity,
            renewable_ppm,
            carbon_ug: carbon_ug(energy_mj, intensity, renewable_ppm).unwrap(),
            host: agent.node,
            agent: agent.id,
        }
    }

    fn register(&mut self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let count = rng.random_range(1..4_u16);
        if self.keys_used + count > AGENTS_MAX {
            return None;
        }
        let node = NodeId(rng.random_range(1..=4));
        let batch = agents(self.keys_used..self.keys_used + count);
        self.keys_used += count;
        Some(Draft { from: key(node.0 as u8), op: Operation::RegisterHost(RegisterHost { node: None, agents: batch }) })
    }

    fn freeze(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let scope =
            if rng.random_ratio(1, 4) { Scope::Global } else { Scope::Sector(SectorId(rng.random_range(0..3))) };
        let until = self.now.plus_ms(rng.random_range(0..3_000));
        let op = Operation::Freeze(Freeze { scope, reason: "drill".into(), until });
        Some(Draft { from: if rng.random_ratio(1, 9) { self.random_sender(rng) } else { operator() }, op })
    }

    fn thaw(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let scope = one(&self.frozen, rng)?;
        Some(Draft { from: operator(), op: Operation::Thaw(Thaw { scope, reason: "over".into() }) })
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

/// Returns a reserve that usually covers the charges of a cheap part.
pub fn reserve(rng: &mut ChaCha8Rng) -> Uftns {
    if rng.random_ratio(1, 10) { small(rng) } else { Uftns(rng.random_range(9_000..20_000)) }
}

pub fn small(rng: &mut ChaCha8Rng) -> Uftns {
    Uftns(rng.random_range(0..20_000))
}
