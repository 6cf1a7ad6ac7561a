//! Admission control for tasks. A host uses only its own copy of the ledger to decide whether to accept a part.

use mesh30k_ledger::features::escrow::{Escrow, EscrowStatus};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_types::skill::task_name;

use super::bill::Bill;
use super::refusal::TaskRefusal;
use super::wire::{TaskModule, TaskRequest};

/// The host's state at the time of a request.
#[derive(Clone, Debug)]
pub(super) struct HostView {
    pub(super) host: NodeId,
    /// Whether the node's owner allows it to run tasks for other accounts.
    pub(super) is_enabled: bool,
    /// The escrow as of the host's last final block.
    pub(super) escrow: Option<Escrow>,
    /// Whether the escrow belongs to a market order. Such an escrow pays for a number of parts and accepts any input.
    pub(super) is_ordered: bool,
    /// Whether the escrow can pay only another account: the seller of its market order or the winner of its auction.
    pub(super) pays_another: bool,
    /// The escrow's deadline. Any remaining funds are refunded at this time.
    pub(super) deadline: TimeMs,
    /// The time of the host's last final block.
    pub(super) now: TimeMs,
    /// The agent as of the host's last final block.
    pub(super) agent: Option<AgentRecord>,
    /// The reason for the freeze, if the agent is frozen.
    pub(super) frozen: Option<String>,
}

/// The admission decision for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Run {
        /// The task id recorded in the escrow.
        task: Hash,
        /// The agent that signs the receipt.
        agent: AgentRecord,
    },
    /// The escrow is not in the host's final state yet. Check again after the next block.
    Wait,
    /// Refuse the request.
    Refuse(TaskRefusal),
}

/// Decides whether to admit a request. `module` is the hash of its module.
pub(super) fn admit(request: &TaskRequest, module: Hash, view: &HostView) -> Admission {
    match check(request, module, view) {
        Ok(admission) => admission,
        Err(refusal) => Admission::Refuse(refusal),
    }
}

fn check(request: &TaskRequest, module: Hash, view: &HostView) -> Result<Admission, TaskRefusal> {
    if !view.is_enabled {
        return Err(TaskRefusal::Disabled(view.host));
    }
    let agent = view.agent.filter(|agent| agent.node == view.host);
    let agent = agent.ok_or(TaskRefusal::NotHosted { agent: request.agent, host: view.host })?;
    if let Some(reason) = &view.frozen {
        return Err(TaskRefusal::Frozen { agent: agent.id, reason: reason.clone() });
    }
    let Some(escrow) = &view.escrow else { return Ok(Admission::Wait) };
    let closed = |status: &str| TaskRefusal::EscrowClosed { escrow: request.escrow, status: status.to_owned() };
    match escrow.status {
        EscrowStatus::Settled => return Err(closed("settled")),
        EscrowStatus::Refunded => return Err(closed("refunded")),
        EscrowStatus::Open if view.deadline <= view.now => return Err(closed("past its deadline")),
        EscrowStatus::Open => {}
    }
    if request.part >= escrow.parts {
        return Err(TaskRefusal::UnknownPart { escrow: request.escrow, part: request.part, parts: escrow.parts });
    }
    if escrow.is_released(request.part) {
        return Err(TaskRefusal::Released { escrow: request.escrow, part: request.part });
    }
    if module != escrow.module {
        return Err(TaskRefusal::OtherModule { found: module, expected: escrow.module });
    }
    if view.pays_another {
        return Err(TaskRefusal::OtherPayee(request.escrow));
    }
    if !pays_for(escrow, request, view.is_ordered) {
        return Err(TaskRefusal::OtherWork(request.escrow));
    }
    Ok(Admission::Run { task: escrow.task, agent })
}

/// Returns whether the escrow covers this request. The input must match the escrow, unless this is a module task for a
/// market order. For a skill call, the escrow must also match the skill and cover the price.
fn pays_for(escrow: &Escrow, request: &TaskRequest, is_ordered: bool) -> bool {
    let names_input = escrow.task == task_name(&escrow.module, &request.inputs)
        && request.inputs.get(request.part as usize) == Some(&Hash::of(&request.input));
    let TaskModule::Skill(call) = &request.module else { return names_input || is_ordered };
    names_input
        && escrow.capability == call.skill.capability()
        && call.price_uftns <= Bill::price_max_uftns(call.skill, escrow.amount_per_part.0, request.input.len())
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::pricing::ChargeTerms;
    use mesh30k_ledger::keys::PublicKey;
    use mesh30k_ledger::types::{AccountId, AgentClass, AgentId, Capabilities, ClusterId, SectorId, Uftns};
    use mesh30k_types::skill::Skill;

    use super::*;
    use crate::wire::SkillCall;

    const MODULE: Hash = Hash([7; 32]);

    fn escrow() -> Escrow {
        Escrow {
            opener: AccountId([1; 20]),
            task: task_name(&MODULE, &request(0).inputs),
            module: MODULE,
            parts: 9,
            capability: Capabilities::COMPUTE,
            amount_per_part: Uftns(10),
            reserve_per_part: Uftns(1),
            terms: ChargeTerms::default(),
            locked: Uftns(99),
            released: vec![0, 0],
            released_parts: 0,
            release_deadline: TimeMs(2_000),
            frozen_ms_at_open: 0,
            status: EscrowStatus::Open,
        }
    }

    fn view() -> HostView {
        let cluster = ClusterId { sector: SectorId(0), index: 0 };
        let agent = AgentRecord {
            id: AgentId(5),
            key: PublicKey([3; 32]),
            class: AgentClass::A,
            capabilities: Capabilities::COMPUTE,
            node: NodeId(4),
            cluster,
        };
        HostView {
            host: NodeId(4),
            is_enabled: true,
            escrow: Some(escrow()),
            is_ordered: false,
            pays_another: false,
            deadline: TimeMs(2_000),
            now: TimeMs(1_000),
            agent: Some(agent),
            frozen: None,
        }
    }

    fn request(part: u32) -> TaskRequest {
        TaskRequest {
            escrow: Hash([9; 32]),
            part,
            agent: AgentId(5),
            module: TaskModule::Builtin("hello".to_owned()),
            input: Vec::new(),
            inputs: vec![Hash::of(b""); 9],
        }
    }

    fn refusal(request: &TaskRequest, module: Hash, view: &HostView) -> TaskRefusal {
        match admit(request, module, view) {
            Admission::Refuse(refusal) => refusal,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn admits_work_covered_by_escrow() {
        let admitted = admit(&request(8), MODULE, &view());
        assert!(matches!(admitted, Admission::Run { task, agent } if task == escrow().task && agent.id == AgentId(5)));
    }

    #[test]
    fn waits_for_escrow_to_become_final() {
        assert_eq!(admit(&request(0), MODULE, &HostView { escrow: None, ..view() }), Admission::Wait);
    }

    #[test]
    fn refuses_work_that_would_not_be_paid() {
        assert!(matches!(refusal(&request(9), MODULE, &view()), TaskRefusal::UnknownPart { part: 9, parts: 9, .. }));
        let paid = Escrow { released: vec![0b1000, 0], ..escrow() };
        let paid = HostView { escrow: Some(paid), ..view() };
        assert!(matches!(refusal(&request(3), MODULE, &paid), TaskRefusal::Released { part: 3, .. }));
        assert!(matches!(admit(&request(2), MODULE, &paid), Admission::Run { .. }));
        assert!(matches!(refusal(&request(0), Hash([8; 32]), &view()), TaskRefusal::OtherModule { .. }));
        for (status, word) in [(EscrowStatus::Settled, "settled"), (EscrowStatus::Refunded, "refunded")] {
            let closed = HostView { escrow: Some(Escrow { status, ..escrow() }), ..view() };
            assert!(refusal(&request(0), MODULE, &closed).to_string().contains(word));
        }
        let late = HostView { now: TimeMs(2_000), ..view() };
        assert!(matches!(refusal(&request(0), MODULE, &late), TaskRefusal::EscrowClosed { .. }));
    }

    #[test]
    fn skill_call_must_match_escrow() {
        let task = task_name(&MODULE, &[Hash::of(b"paid")]);
        let view = HostView { escrow: Some(Escrow { task, capability: Capabilities::RUN, ..escrow() }), ..view() };
        let runs = |input: &[u8], named: &[u8], skill, price_uftns| {
            let module = TaskModule::Skill(SkillCall { skill, name: None, price_uftns });
            let request = TaskRequest { module, input: input.to_vec(), inputs: vec![Hash::of(named)], ..request(0) };
            matches!(admit(&request, MODULE, &view), Admission::Run { .. })
        };
        assert!(runs(b"paid", b"paid", Skill::Run, 10));
        assert!(!runs(b"free", b"paid", Skill::Run, 10) && !runs(b"free", b"free", Skill::Run, 10));
        assert!(!runs(b"paid", b"paid", Skill::Infer, 10) && !runs(b"paid", b"paid", Skill::Run, 11));
    }

    #[test]
    fn arbitrary_input_requires_order_at_its_seller() {
        let other = TaskRequest { input: b"free".to_vec(), ..request(0) };
        let named = TaskRequest { inputs: vec![Hash::of(b"free"); 9], ..other.clone() };
        for request in [other, named] {
            assert_eq!(refusal(&request, MODULE, &view()), TaskRefusal::OtherWork(request.escrow));
            let seller = HostView { is_ordered: true, ..view() };
            assert!(matches!(admit(&request, MODULE, &seller), Admission::Run { .. }));
            let bystander = HostView { pays_another: true, ..seller };
            assert_eq!(refusal(&request, MODULE, &bystander), TaskRefusal::OtherPayee(request.escrow));
        }
    }

    #[test]
    fn admits_only_local_unfrozen_agents() {
        let elsewhere = HostView { host: NodeId(6), ..view() };
        assert!(matches!(refusal(&request(0), MODULE, &elsewhere), TaskRefusal::NotHosted { host: NodeId(6), .. }));
        let unknown = HostView { agent: None, ..view() };
        assert!(matches!(refusal(&request(0), MODULE, &unknown), TaskRefusal::NotHosted { .. }));
        let frozen = HostView { frozen: Some("drill".to_owned()), ..view() };
        assert!(refusal(&request(0), MODULE, &frozen).to_string().contains("drill"));
        let off = HostView { is_enabled: false, ..view() };
        assert_eq!(refusal(&request(0), MODULE, &off), TaskRefusal::Disabled(NodeId(4)));
    }
}
