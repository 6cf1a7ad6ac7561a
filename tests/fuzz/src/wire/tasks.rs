//! Fuzz target for the task lane: offers, orders, deliveries, sums and attestations.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/tasks/sandbox/src/error.rs"]
mod sandbox_error;
#[allow(dead_code, unreachable_pub, unused_imports, clippy::all)]
#[path = "../../../../node/tasks/wire/src/lib.rs"]
mod wire;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Purpose, TimeMs, Uftns};
use mesh30k_tasks_core::order::{Quote, RunId, Signed, Work};
use mesh30k_tasks_core::run::{Command, Commands, Session, Watch};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::CallerKind;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::connectivity::Connectivity;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::job::{ENGINE_VERSION, Job, Limits, Mount};
use mesh30k_types::native::{Capacity, NativeJob, Outputs, ResourceRequest};
use mesh30k_types::output::LogStream;
pub use sandbox_error::SandboxError;
use wire::{
    DataRequest, LogRequest, MESSAGE_BYTES_MAX, OfferFor, OfferRequest, OrderPayment, Reservation,
    ReservationId, RunOrder, TaskCall,
};

use super::blobs::Ticket;
use crate::common::key;
use crate::request::{Request, Table as _};
use crate::samples::Message;
use crate::strict::{choose, strict};
use crate::world::CERTIFIED;

/// Decodes a request or a response of the task lane. Checks and prices the work of each order, as a
/// host does.
pub fn task_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 2) else {
        return;
    };
    if kind == 1 {
        return TaskCall::visit(&mut super::Answers(bytes));
    }
    let Some(TaskCall::Commands(batch)) = strict(bytes, MESSAGE_BYTES_MAX) else {
        return;
    };
    for order in batch
        .commands
        .iter()
        .filter_map(|(_, command)| command.order())
    {
        check_order(order);
    }
}

type Answer<R> = <R as Request<TaskCall>>::Answer;

fn check_order(RunOrder { work, payment, .. }: &RunOrder) {
    let rate = payment.as_ref().map_or(Uftns::ZERO, |payment| payment.rate);
    if let Work::Native(job) = work
        && job.check().is_ok()
    {
        let host = Capacity {
            cpus: 8,
            memory_bytes: 1 << 30,
            gpus: 1,
        };
        assert!(host.slots_for(job.resources.on(host)) <= host.cpus);
    }
    if let Work::Job(job) = work
        && job.check().is_ok()
    {
        assert!(work.price(rate, 0, None) <= work.price(rate, job.limits.fuel, None));
    }
}

/// Returns the seed inputs.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let context = &CERTIFIED.world.context;
    let blob = BlobRef::of(b"a");
    let expires = TimeMs(1);
    let job = Job {
        engine: ENGINE_VERSION,
        module: blob,
        args: vec!["cat".to_owned()],
        env: [("NAME".to_owned(), "value".to_owned())].into(),
        stdin: blob,
        mounts: vec![Mount {
            path: "/in".to_owned(),
            tree: blob,
        }],
        limits: Limits::default(),
    };
    let native = NativeJob {
        args: job.args.clone(),
        env: job.env.clone(),
        stdin: blob,
        mounts: job.mounts.clone(),
        working_dir: None,
        start_dir: None,
        outputs: Outputs::OutDir,
        data: HostDir::parse("images", None).into_iter().collect(),
        caches: HostDir::parse("hf:~/.cache", None).into_iter().collect(),
        environment: None,
        resources: ResourceRequest::default(),
        needs_network: false,
        needs_confinement: false,
        checkpoint: None,
        connectivity: Connectivity::default(),
    };
    let signature = Signature([0; 64]);
    let request = RunOrder {
        work: Work::Job(job),
        agent: Some(AgentId(5)),
        payment: Some(OrderPayment {
            rate: Uftns(1_000),
            limit: Uftns(2_000),
            mandate: None,
            quote: Some(Signed::new(
                Quote {
                    rate: Uftns(1_000),
                    expires,
                },
                context,
                &key(2),
            )),
        }),
        ticket: Some(Ticket {
            owner: NodeId(1),
            grantee: NodeId(2),
            blobs: vec![blob.hash],
            expires,
            signature,
        }),
        inputs: vec![b"a".to_vec()],
        edits: Vec::new(),
        is_held: false,
        may_restart: true,
        streams_stdin: false,
        shares_variables: false,
        resume: None,
        chain: mesh30k_agents_core::CallChain {
            remaining_ms: Some(1_000),
            callers: vec![AgentId(4)],
            at_most_once: true,
            must_not_queue: true,
            caller: CallerKind::Token,
        },
        purpose: Purpose::default(),
        token: "ben".parse().ok(),
        reservation: Some(ReservationId(7)),
    };
    let reservation = Reservation {
        id: ReservationId(7),
        token: request.token,
        program: OfferFor::Native(native.requirements()),
        memory_bytes: 0,
        purpose: request.purpose,
    };
    let run = RunId {
        task: Hash([1; 32]),
        part: 3,
        attempt: 1,
        work: Hash([2; 32]),
    };
    let native_request = RunOrder {
        work: Work::Native(native),
        payment: None,
        ..request.clone()
    };
    let call = |call: TaskCall| encode(&(0_u8, call));
    let command = |command| {
        call(
            Commands {
                session: Session(1),
                sequence: 1,
                commands: vec![(run, command)],
            }
            .into(),
        )
    };
    vec![
        ("native", command(Command::Order(native_request))),
        ("reserve", call(reservation.into())),
        (
            "data",
            call(
                DataRequest {
                    paths: vec!["/data".to_owned()],
                }
                .into(),
            ),
        ),
        ("withdraw", command(Command::Withdraw)),
        (
            "log",
            call(
                LogRequest {
                    run,
                    stream: LogStream::Stderr,
                    offset: 1,
                }
                .into(),
            ),
        ),
        (
            "offer",
            call(
                OfferRequest {
                    program: OfferFor::Wasm(blob),
                    mounts: vec![blob],
                    token: None,
                    purpose: Purpose::default(),
                }
                .into(),
            ),
        ),
        ("request", command(Command::Order(request))),
        (
            "refusal",
            encode(&(
                1_u8,
                Answer::<Watch>::Err(Failure::of_exit(3, "no".to_owned())),
            )),
        ),
    ]
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::borsh::<Work>("task-work"),
        Message::borsh::<RunId>("run-id"),
        Message::borsh::<Checkpoint>("job-checkpoint"),
    ]
}
