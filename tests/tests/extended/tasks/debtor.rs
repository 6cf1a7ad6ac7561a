//! A modified node orders paid work on the task lane, and never pays.

use mesh30k_agents_core::CallChain;
use mesh30k_api::agents::AttachedRow;
use mesh30k_home::config::datadir::keys_of;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{Hash, Purpose, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tasks_core::order::{AgentCall, RunId, Work};
use mesh30k_tasks_core::run::{Command, Commands, Session, Status, Watch};
use mesh30k_tasks_wire::{Delivery, OrderPayment, RunOrder, SumRequest};
use mesh30k_testnet::layout::NodeLayout;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::CallerKind;

use crate::private::modified_member::{Impostor, assert_refused, decoded};

const HOST: u32 = 1;
const DEBTOR: u32 = 2;
/// A new account's credit of 0.1 FTNS covers three of the five calls.
const PRICE: Uftns = Uftns(30_000);
const CALLS: u32 = 5;
const CALLS_ON_CREDIT: usize = 3;
const INPUT: &[u8] = b"free";
/// It supersedes every session of the real node.
const SESSION: Session = Session(u64::MAX);

/// Node 2 must not have bought anything from node 1. It stays down afterwards.
pub(super) fn modified_node_gets_only_its_credit(mesh: &mut TestMesh) {
    let owner = Requester::at(mesh, HOST);
    // A paid call does not queue for a busy agent, so each call needs its own slot.
    let _agent = owner.attach("victim", &format!("--price 0.03 --slots {CALLS} -- cat"));
    Requester::at(mesh, DEBTOR).wait_for_agents("victim", 1);
    let agent: AttachedRow = owner.api().get("/v1/agents/victim").unwrap();
    let identity = NodeIdentity::load(&keys_of(&mesh.node(DEBTOR).data_dir)).unwrap();
    let order = order(&agent, &ticket(mesh, &identity));
    mesh.kill(DEBTOR);
    let debtor = Impostor(identity);
    let host = mesh.node(HOST);

    let deliveries = run_calls(&debtor, host, &order);
    let delivered = deliveries.iter().filter(|it| it.output.is_some());
    assert_eq!(delivered.count(), CALLS_ON_CREDIT, "{deliveries:?}");

    let receipts = deliveries.iter().map(|it| it.receipt().unwrap());
    host_sums_only_its_own_receipts(&debtor, host, receipts.collect());
}

fn host_sums_only_its_own_receipts(
    debtor: &Impostor,
    host: &NodeLayout,
    mut receipts: Vec<TaskReceipt>,
) {
    let sum = debtor.call(host, SumRequest(receipts.clone())).unwrap();
    assert_eq!(
        (sum.report.runs, sum.report.price.0),
        (CALLS, PRICE.0 * u64::from(CALLS))
    );

    receipts[1].report.price = Uftns(1);
    assert_refused(debtor.call(host, SumRequest(receipts)), "has not signed");
}

/// Orders all calls, and waits until each has a receipt.
fn run_calls(debtor: &Impostor, host: &NodeLayout, order: &RunOrder) -> Vec<Delivery> {
    let command = |part| {
        let run = RunId {
            task: Hash::of(b"never paid"),
            part,
            attempt: 0,
            work: order.work.hash(),
        };
        (run, Command::Order(order.clone()))
    };
    let batch = Commands {
        session: SESSION,
        sequence: 1,
        commands: (0..CALLS).map(command).collect(),
    };
    let applied = debtor.call(host, batch).unwrap().unwrap();
    assert!(applied.refusals.is_empty(), "{applied:?}");

    let watch = Watch {
        session: SESSION,
        after: None,
        hold_ms: 0,
        bytes_max: u32::MAX,
    };
    wait_until("all calls have ended", OUTCOME_TIMEOUT, || {
        let reports = debtor.call(host, watch).unwrap().unwrap().reports;
        let deliveries: Vec<Delivery> = reports
            .iter()
            .filter_map(|report| match &report.status {
                Status::Finished(delivery) | Status::Withheld(delivery) => Some(delivery.clone()),
                _ => None,
            })
            .collect();
        if deliveries.len() == CALLS as usize {
            Ok(deliveries)
        } else {
            Err(format!("{reports:?}"))
        }
    })
}

/// Returns the encoding of the debtor's permission for the host to read [`INPUT`].
fn ticket(mesh: &TestMesh, debtor: &NodeIdentity) -> Vec<u8> {
    let terms = (
        mesh.id(DEBTOR),
        mesh.id(HOST),
        vec![BlobRef::of(INPUT).hash],
        TimeMs(wall_ms()).plus_ms(3_600_000),
    );
    let chain = mesh.layout().genesis.context();
    let hash = Hash::derive(
        "mesh30k blob ticket v1",
        &[&encode(&chain), &encode(&terms)],
    );
    let signature = debtor.host_keys().newest().host().sign(hash.as_bytes());
    encode(&(terms, signature))
}

fn order(agent: &AttachedRow, ticket: &[u8]) -> RunOrder {
    RunOrder {
        work: Work::Call(AgentCall {
            agent: agent.agent,
            name: agent.name,
            skill: agent.skill,
            input: BlobRef::of(INPUT),
        }),
        resume: None,
        agent: Some(agent.agent),
        payment: Some(OrderPayment {
            rate: PRICE,
            limit: PRICE,
            quote: None,
            mandate: None,
        }),
        ticket: Some(decoded(ticket)),
        inputs: vec![INPUT.to_vec()],
        edits: Vec::new(),
        chain: CallChain {
            remaining_ms: None,
            callers: Vec::new(),
            at_most_once: false,
            must_not_queue: false,
            caller: CallerKind::Owner,
        },
        purpose: Purpose::default(),
        token: None,
        reservation: None,
        is_held: false,
        may_restart: false,
        streams_stdin: false,
        shares_variables: false,
    }
}
