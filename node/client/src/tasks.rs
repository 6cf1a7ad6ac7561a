//! A task over several parts: escrow, dispatch, release, proof; the CLI and the testnet driver share it.

mod csv;
mod error;
mod unseal;

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use mesh30k_api::modules::builtin;
use mesh30k_api::reserve::ReserveAnswer;
use mesh30k_api::tasks::{DispatchAnswer, DispatchRequest, SkillRequest};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::{
    DeclarePurpose, Effect, EscrowCancel, EscrowOpen, EscrowRelease, Operation, PartReleased,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{AccountId, AgentId, Capabilities, EscrowId, Hash, HexError, NodeId, TxId, Uftns};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::{Skill, task_name};
use serde::{Serialize, Serializer};

use crate::wallet::{Wallet, WalletError};
use crate::{ApiClient, ClientError};

pub use csv::split_csv;
pub use error::{AnswerError, TaskError};
pub use unseal::unseal;

/// Parts that are dispatched at a time.
const DISPATCHES: usize = 4;
/// How long one part of a module may take, other agents' tries included.
const DISPATCH_TIMEOUT: Duration = Duration::from_secs(100);
/// How long an escrow or a release may take to be final.
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of a task receipt, at most.
const RECEIPT_BYTES_MAX: usize = 4_096;

/// What runs.
#[derive(Clone, Debug)]
pub enum Module {
    /// A module that ships with the node.
    Named(String),
    /// WebAssembly in binary form.
    Bytes(Vec<u8>),
    /// Whatever an attached agent of this skill does; with a name, one that is called so.
    Skill { skill: Skill, name: Option<AgentName> },
}

impl Module {
    /// The skill, if attached agents do it.
    #[must_use]
    pub const fn skill(&self) -> Option<Skill> {
        if let Self::Skill { skill, .. } = self { Some(*skill) } else { None }
    }

    /// The hash that the escrow names.
    ///
    /// # Errors
    /// When no module of that name ships with this program.
    pub fn hash(&self) -> Result<Hash, TaskError> {
        match self {
            Self::Named(name) => {
                let module = builtin(name).ok_or_else(|| TaskError::UnknownModule(name.clone()))?;
                Ok(Hash::of(module.wasm))
            }
            Self::Bytes(bytes) => Ok(Hash::of(bytes)),
            Self::Skill { skill, .. } => Ok(skill.module()),
        }
    }
}

/// A task to be done.
#[derive(Clone, Debug)]
pub struct TaskOrder {
    pub module: Module,
    /// On what, one input a part.
    pub inputs: Vec<Vec<u8>>,
    /// The most a worker is paid for one part.
    pub amount_per_part: Uftns,
    /// Held for the charges of one part; what the node advises, when nothing is said.
    pub reserve_per_part: Option<Uftns>,
    /// How long the escrow stays open, from now.
    pub deadline_ms: u64,
    /// Who is asked first; whom the node chooses when none is named.
    pub agent: Option<AgentId>,
    /// What it is for, said before anything is done; general research when nothing is said.
    pub purpose: Option<Purpose>,
}

impl TaskOrder {
    /// With at most 1 FTNS a part, the reserve that is advised, and an hour.
    #[must_use]
    pub const fn new(module: Module, inputs: Vec<Vec<u8>>) -> Self {
        Self {
            module,
            inputs,
            amount_per_part: Uftns::ftns(1),
            reserve_per_part: None,
            deadline_ms: 3_600_000,
            agent: None,
            purpose: None,
        }
    }

    /// The task's name, which receipts repeat. It says what is to be computed: the same module on the same inputs is the same task.
    ///
    /// # Errors
    /// When no module of its name ships with this program.
    pub fn task(&self) -> Result<Hash, TaskError> {
        Ok(task_name(&self.module.hash()?, &self.input_hashes()))
    }

    /// What `account` sets aside for the charges of one part.
    ///
    /// # Errors
    /// When the node can't be asked, or the module is unknown.
    pub fn reserve(&self, client: &ApiClient, account: &AccountId) -> Result<Uftns, TaskError> {
        if let Some(reserve) = self.reserve_per_part {
            return Ok(reserve);
        }
        let advised = advised_reserve(client, account, self.amount_per_part, &self.module.hash()?)?;
        let slow = self.module.skill().map_or(Uftns::ZERO, Skill::carbon_reserve);
        Ok(Uftns(advised.0.saturating_add(slow.0)))
    }

    fn input_hashes(&self) -> Vec<Hash> {
        self.inputs.iter().map(|input| Hash::of(input)).collect()
    }

    /// Its parts, as many as an escrow can have.
    fn parts(&self) -> Result<u32, TaskError> {
        let parts = u32::try_from(self.inputs.len()).ok();
        let fitting = parts.filter(|parts| (1..=mesh30k_ledger::features::escrow::MAX_PARTS).contains(parts));
        fitting.ok_or(TaskError::Parts(self.inputs.len()))
    }
}

/// A progress update from a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The money is locked.
    Opened { escrow: EscrowId },
    /// A part was done.
    Done { part: u32, of: u32 },
    /// A part was paid.
    Released { part: u32, of: u32 },
    /// A part can't be done, and the escrow was cancelled: what came of that.
    Cancelled { outcome: String },
    /// As [`Self::Cancelled`], but cancelling failed: what is locked stays so until the deadline.
    Kept { escrow: EscrowId, reason: String },
}

/// One part that was done and paid.
#[derive(Clone, Debug, Serialize)]
pub struct PartResult {
    pub part: u32,
    pub agent: AgentId,
    pub host: NodeId,
    /// What the module returned.
    #[serde(serialize_with = "as_hex")]
    pub output: Vec<u8>,
    /// Energy in millijoules.
    pub energy_mj: u64,
    /// How that was measured, in words.
    pub energy_method: String,
    /// Carbon in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Time it ran, microseconds.
    pub wall_us: u64,
    /// Tokens that are charged, of a language model.
    pub usage: Option<Usage>,
    /// What it cost in all.
    pub price_uftns: u64,
    /// The transaction that paid it.
    pub release: TxId,
}

/// A task that was done and paid.
#[derive(Clone, Debug, Serialize)]
pub struct TaskResult {
    pub escrow: EscrowId,
    /// Its parts in order.
    pub parts: Vec<PartResult>,
    /// What they cost in all.
    pub price_uftns: u64,
    /// Carbon of all, micrograms of CO2e.
    pub carbon_ug: u64,
    /// Energy of all, millijoules.
    pub energy_mj: u64,
    /// Payments whose proof was checked against the genesis, offline, and held.
    pub receipts_verified: u64,
}

fn as_hex<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(bytes))
}

/// Has a task done: opens the escrow, has every part done, pays each against its receipt and checks the proof of each
/// payment. When a part can't be done the others are paid and the escrow is cancelled.
///
/// # Errors
/// [`TaskError`]; after any other than [`TaskError::Part`] what was not released goes back to the opener at the escrow's deadline.
pub fn run(wallet: &Wallet, order: &TaskOrder, tell: &(dyn Fn(Progress) + Sync)) -> Result<TaskResult, TaskError> {
    let escrow = open(wallet, order)?;
    tell(Progress::Opened { escrow });
    let result = work(wallet, order, escrow, &(0..order.parts()?).collect::<Vec<_>>(), tell);
    if matches!(result, Err(TaskError::Part { .. })) {
        tell(match cancel(wallet, escrow) {
            Ok(outcome) => Progress::Cancelled { outcome },
            Err(error) => Progress::Kept { escrow, reason: error.to_string() },
        });
    }
    result
}

/// Cancels an escrow of the wallet's account: what of it is not paid comes back. Gives the ledger's sentence.
///
/// # Errors
/// When the node can't be asked, or the ledger refuses.
pub fn cancel(wallet: &Wallet, escrow: EscrowId) -> Result<String, WalletError> {
    let row = wallet.execute(Operation::EscrowCancel(EscrowCancel { escrow }), FINAL_TIMEOUT)?;
    Ok(row.outcome.unwrap_or_default())
}

/// Opens a task's escrow and says what the task is for; nothing of it is done yet.
///
/// # Errors
/// [`TaskError`].
pub fn open(wallet: &Wallet, order: &TaskOrder) -> Result<EscrowId, TaskError> {
    let module = order.module.hash()?;
    let reserve_per_part = order.reserve(wallet.client(), &wallet.account())?;
    let open = EscrowOpen {
        task: order.task()?,
        module,
        capability: order.module.skill().map_or(Capabilities::COMPUTE, Skill::capability),
        parts: order.parts()?,
        amount_per_part: order.amount_per_part,
        reserve_per_part,
        release_deadline: wallet.now().plus_ms(order.deadline_ms),
    };
    let row = wallet.execute(Operation::EscrowOpen(open), FINAL_TIMEOUT)?;
    let missing = TaskError::Answer { what: "escrow id", source: AnswerError::Missing };
    let id = row.created.first().ok_or(missing)?;
    let escrow = id.parse().map_err(|error: HexError| TaskError::Answer { what: "escrow id", source: error.into() })?;
    if let Some(purpose) = order.purpose {
        let declare = Operation::DeclarePurpose(DeclarePurpose { escrow, purpose });
        if let Err(error) = wallet.execute(declare, FINAL_TIMEOUT) {
            // No work has started yet. If cancelling fails too, the original error is the more useful one.
            let _ = cancel(wallet, escrow);
            return Err(error.into());
        }
    }
    Ok(escrow)
}

/// Has these parts of an open escrow done, pays each against its receipt and checks the proof of each payment.
///
/// # Errors
/// [`TaskError`]; what was not released goes back to the opener at the escrow's deadline.
pub fn work(
    wallet: &Wallet,
    order: &TaskOrder,
    escrow: EscrowId,
    parts: &[u32],
    tell: &(dyn Fn(Progress) + Sync),
) -> Result<TaskResult, TaskError> {
    let (answers, failed) = dispatch_all(wallet.client(), order, escrow, parts, tell);
    // Who worked is paid, even when another part failed.
    let result = pay(wallet, escrow, answers, tell)?;
    failed.map_or_else(|| unseal(wallet.client(), order, result), Err)
}

/// Pays parts that were done, each against its receipt, and checks the proof of each payment. Waits for no agent,
/// and leaves to [`unseal`] what is sealed.
///
/// # Errors
/// [`TaskError`].
pub fn pay(
    wallet: &Wallet,
    escrow: EscrowId,
    answers: Vec<(u32, DispatchAnswer)>,
    tell: &(dyn Fn(Progress) + Sync),
) -> Result<TaskResult, TaskError> {
    let releases = release_all(wallet, escrow, &answers)?;
    let genesis = wallet.client().genesis()?;
    let of = u32::try_from(answers.len()).unwrap_or(u32::MAX);
    let mut result =
        TaskResult { escrow, parts: Vec::new(), price_uftns: 0, carbon_ug: 0, energy_mj: 0, receipts_verified: 0 };
    for ((part, answer), release) in answers.into_iter().zip(releases) {
        wallet.wait_final(release, FINAL_TIMEOUT)?;
        let price_uftns = proven_price(wallet.client(), &genesis, release)?;
        result.receipts_verified += 1;
        result.price_uftns = result.price_uftns.saturating_add(price_uftns);
        result.carbon_ug = result.carbon_ug.saturating_add(answer.carbon_ug);
        result.energy_mj = result.energy_mj.saturating_add(answer.energy_mj);
        result.parts.push(PartResult {
            part,
            agent: answer.agent,
            host: answer.host,
            output: unhex("output", &answer.output_hex)?,
            energy_mj: answer.energy_mj,
            energy_method: answer.energy_method,
            carbon_ug: answer.carbon_ug,
            wall_us: answer.wall_us,
            usage: answer.usage,
            price_uftns,
            release,
        });
        let paid = u32::try_from(result.parts.len()).unwrap_or(u32::MAX);
        tell(Progress::Released { part: paid, of });
    }
    Ok(result)
}

/// Has these parts of an open escrow done and pays none: that stays with the opener, or with a claim of the host.
///
/// # Errors
/// [`TaskError`] of the first part that was not done, when none was.
pub fn work_unpaid(
    client: &ApiClient,
    order: &TaskOrder,
    escrow: EscrowId,
    parts: &[u32],
    tell: &(dyn Fn(Progress) + Sync),
) -> Result<Vec<(u32, DispatchAnswer)>, TaskError> {
    match dispatch_all(client, order, escrow, parts, tell) {
        (done, Some(error)) if done.is_empty() => Err(error),
        (done, _) => Ok(done),
    }
}

/// What an account should set aside beside the price of each part that runs this module, as a node advises.
///
/// # Errors
/// When the node can't be asked.
pub fn advised_reserve(
    client: &ApiClient,
    account: &AccountId,
    price: Uftns,
    module: &Hash,
) -> Result<Uftns, ClientError> {
    let path = format!("/v1/reserve?account={account}&price_uftns={}&module={module}", price.0);
    Ok(client.get::<ReserveAnswer>(&path)?.advised_uftns)
}

/// Has parts done, some at a time; takes up nothing new after the first that fails.
fn dispatch_all(
    client: &ApiClient,
    order: &TaskOrder,
    escrow: EscrowId,
    parts: &[u32],
    tell: &(dyn Fn(Progress) + Sync),
) -> (Vec<(u32, DispatchAnswer)>, Option<TaskError>) {
    let timeout = order.module.skill().map_or(DISPATCH_TIMEOUT, |_| Duration::from_millis(order.deadline_ms));
    let client = ApiClient::with_timeout(client.base(), timeout);
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let answers: Mutex<Vec<Option<Result<DispatchAnswer, ClientError>>>> = Mutex::new(Vec::new());
    answers.lock().unwrap_or_else(std::sync::PoisonError::into_inner).resize_with(parts.len(), || None);
    let of = u32::try_from(parts.len()).unwrap_or(u32::MAX);
    let inputs = order.input_hashes();
    thread::scope(|scope| {
        for _ in 0..DISPATCHES.min(parts.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(part) = parts.get(at).copied() else { return };
                    let answer = dispatch(&client, order, escrow, part, &inputs);
                    if answer.is_ok() {
                        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
                        tell(Progress::Done { part: u32::try_from(done).unwrap_or(u32::MAX), of });
                    } else {
                        // The others finish what they have begun and take nothing new.
                        next.store(parts.len(), Ordering::Relaxed);
                    }
                    let mut answers = answers.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    if let Some(place) = answers.get_mut(at) {
                        *place = Some(answer);
                    }
                }
            });
        }
    });
    let answers = answers.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut done = Vec::with_capacity(answers.len());
    let mut failed = None;
    for (part, answer) in parts.iter().copied().zip(answers) {
        match answer {
            Some(Ok(answer)) => done.push((part, answer)),
            Some(Err(source)) => failed = failed.or(Some(TaskError::Part { part, source })),
            None => {}
        }
    }
    (done, failed)
}

fn dispatch(
    client: &ApiClient,
    order: &TaskOrder,
    escrow: EscrowId,
    part: u32,
    inputs: &[Hash],
) -> Result<DispatchAnswer, ClientError> {
    let (module_hex, module_name, skill) = match &order.module {
        Module::Named(name) => (String::new(), name.clone(), None),
        Module::Bytes(bytes) => (hex::encode(bytes), String::new(), None),
        &Module::Skill { skill, name } => (String::new(), String::new(), Some(SkillRequest { skill, name })),
    };
    let input = order.inputs.get(usize::try_from(part).unwrap_or(usize::MAX));
    let (input_hex, inputs) = (input.map(hex::encode).unwrap_or_default(), inputs.to_vec());
    let request =
        DispatchRequest { escrow, part, module_hex, module_name, skill, input_hex, inputs, agent: order.agent };
    client.post("/v1/tasks/dispatch", &request)
}

/// Signs and sends one release a part, without waiting in between: their nonces follow each other.
fn release_all(wallet: &Wallet, escrow: EscrowId, answers: &[(u32, DispatchAnswer)]) -> Result<Vec<TxId>, TaskError> {
    let first = wallet.row()?.next_nonce;
    let mut releases = Vec::with_capacity(answers.len());
    for (nonce, (_, answer)) in (first..).zip(answers) {
        let bytes = unhex("task receipt", &answer.receipt_hex)?;
        let receipt: TaskReceipt = decode(&bytes, RECEIPT_BYTES_MAX)
            .map_err(|error| TaskError::Answer { what: "task receipt", source: error.into() })?;
        let signed = wallet.sign(nonce, Operation::EscrowRelease(EscrowRelease { escrow, receipt }));
        wallet.submit(&signed)?;
        releases.push(signed.id());
    }
    Ok(releases)
}

/// What a release cost, from its receipt, which is checked with nothing but the genesis.
fn proven_price(client: &ApiClient, genesis: &Genesis, release: TxId) -> Result<u64, TaskError> {
    let receipt = client.receipt(&release)?;
    receipt.verify(genesis).map_err(|source| TaskError::Receipt { release, source })?;
    match receipt.outcome {
        Outcome::Executed { effect: Effect::PartReleased(PartReleased { price, .. }), .. }
            if receipt.transaction.id() == release =>
        {
            Ok(price.total.0)
        }
        _ => Err(TaskError::Answer { what: "receipt of a release", source: AnswerError::Missing }),
    }
}

fn unhex(what: &'static str, text: &str) -> Result<Vec<u8>, TaskError> {
    hex::decode(text).map_err(|error| TaskError::Answer { what, source: error.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shipped_module_is_named_by_what_it_holds() {
        let named = Module::Named("hello".to_owned());
        let bytes = Module::Bytes(builtin("hello").unwrap().wasm.to_vec());
        assert_eq!(named.hash().unwrap(), bytes.hash().unwrap());
        assert!(matches!(Module::Named("nothing".to_owned()).hash(), Err(TaskError::UnknownModule(_))));
    }
}
