//! A member with a modified program asks for what belongs to another member's job or context.

use std::io;

use borsh::{BorshDeserialize, BorshSerialize};
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::StreamProtocol;
use mesh30k_arrival_core::event::{ClassSet, ContextRef, Event, EventId, Reach, Strategy, Verb};
use mesh30k_client::blobs::{Directory, Selection};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Capabilities, ChainId, Scope};
use mesh30k_runtime::lanes::{self, Lane};
use mesh30k_runtime::request::Request;
use mesh30k_tasks::tunnels::{Destination, JobRoute};
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_wire::{
    CheckpointRequest, ContextTicketRequest, FilesRequest, LogTailsRequest, RanksRequest, TaskCall,
};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_tests::{lane_frame, store};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::connectivity::Target;
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::FileQuery;
use mesh30k_types::time::MeshTimeUs;
use serde_json::Value;

use super::strangers::{LocalNode, REQUEST, connected};

/// The keys of a member whose own node is off.
pub(crate) struct Impostor(pub(crate) NodeIdentity);

impl Impostor {
    pub(crate) fn call<R: Request<TaskCall>>(
        &self,
        target: &impl LocalNode,
        request: R,
    ) -> R::Answer {
        let body = encode(&request.into());
        decoded(&self.exchange(target, lanes::TASK, async |stream| {
            lane_frame::write(stream, REQUEST, 1, &body).await?;
            Ok(lane_frame::read_answer(stream).await?.1)
        }))
    }

    fn open_tunnel(&self, target: &Member, route: &JobRoute) -> Result<(), Failure> {
        decoded(&self.exchange(target, lanes::JOB, async |stream| {
            // The node's version, the route and the decision each follow their lengths.
            let mut length = [0];
            stream.read_exact(&mut length).await?;
            stream.read_exact(&mut vec![0; length[0].into()]).await?;
            stream.write_all(&encode(&encode(route))).await?;
            let mut length = [0; 4];
            stream.read_exact(&mut length).await?;
            let mut decision = vec![0; u32::from_le_bytes(length) as usize];
            stream.read_exact(&mut decision).await?;
            Ok(decision)
        }))
    }

    /// Tries again if the stream breaks. The target may close a new connection as a duplicate.
    fn exchange(
        &self,
        target: &impl LocalNode,
        lane: Lane,
        talk: impl AsyncFn(&mut libp2p::Stream) -> io::Result<Vec<u8>>,
    ) -> Vec<u8> {
        let protocol = StreamProtocol::try_from_owned(lane.to_string()).unwrap();
        wait_until("the node answers", OUTCOME_TIMEOUT, || {
            let key = self.0.transport().unwrap();
            connected(target, key, async |streams, peer| {
                let opened = streams.open_stream(peer, protocol.clone()).await;
                let mut stream = opened.map_err(|error| error.to_string())?;
                talk(&mut stream).await.map_err(|error| error.to_string())
            })
        })
    }
}

pub(crate) fn decoded<T: BorshSerialize + BorshDeserialize>(bytes: &[u8]) -> T {
    decode(bytes, bytes.len()).unwrap()
}

fn identity(member: &Member) -> NodeIdentity {
    NodeIdentity::load(&member.dir().join("keys")).unwrap()
}

#[track_caller]
pub(crate) fn assert_refused<T>(answer: Result<T, Failure>, words: &str) {
    let refusal = answer.err().expect("a refusal");
    assert!(refusal.detail.contains(words), "{refusal}");
}

/// Attaches an agent, and returns its id.
fn attach(member: &Member, name: &str) -> AgentId {
    let attach = format!("mesh30k agent attach {name} --save --no-trial -- cat");
    ok(member, &attach);
    let agent: Value = member.api().get(&format!("/v1/agents/{name}")).unwrap();
    serde_json::from_value(agent["agent"].clone()).unwrap()
}

/// Reads the id of the first part's run from the requester's disk.
fn first_run(requester: &Member, task: &str) -> RunId {
    let journal = store::task_journal(&store::snapshot(&requester.dir()), task);
    let records: Vec<Value> = serde_json::from_str(&journal).unwrap();
    let mut placements = records.iter().map(|record| &record["event"][1]["placed"]);
    let placed = placements.find(|placed| placed["part"] == 0);
    let placed = placed.unwrap_or_else(|| panic!("no placement in {journal}"));
    RunId {
        task: task.parse().unwrap(),
        part: 0,
        attempt: serde_json::from_value(placed["attempt"].clone()).unwrap(),
        work: serde_json::from_value(placed["work"].clone()).unwrap(),
    }
}

/// Asks for the files of a switch that has `sender` as its source, and is signed with `key`.
fn switch(sender: &Member, key: &SecretKey, agent: AgentId, tree: BlobRef) -> ContextTicketRequest {
    let status = sender.api().status().unwrap();
    let chain = ChainContext {
        chain: ChainId::new(&status.chain).unwrap(),
        genesis: status.genesis,
    };
    let event = Event {
        id: EventId([1; 16]),
        origin: key.public(),
        target: MeshTimeUs(0),
        strategy: Strategy::Hold,
        effects: true,
        kind: Verb::Record,
        weight_milli: 0,
        payload: Vec::new(),
        classes: ClassSet::ALL,
        capabilities: Capabilities::ATTACHED.0,
        priority: 0,
        deadline: MeshTimeUs(0),
        ttl_ms: 0,
        scope: Scope::Global,
        agents: vec![agent],
        reach: Reach::Agents,
        names: vec!["any".parse().unwrap()],
        prepare_ms: 0,
        orchestrator: None,
        minimum: 0,
        context: Some(ContextRef {
            tree,
            source: status.node.unwrap(),
            bytes: 0,
        }),
    };
    ContextTicketRequest(event.sign(&chain, key))
}

#[test]
fn modified_member_reaches_no_job_or_context_of_another() {
    let ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", "");
    let bens_agent = attach(&ben, "guest");
    ben.node = None;
    let impostor = Impostor(identity(&ben));

    let ranks = "--nodes 2 --share-hosts --local --models -- sh -c 'echo secret; sleep 600'";
    let task = ok(&ana, &format!("mesh30k run </dev/null --detach {ranks}"));
    ok(
        &ana,
        &format!("mesh30k task shell {task} -- true </dev/null"),
    );
    let run = first_run(&ana, &task);

    // Only a run that exists gets this refusal, so the others are not due to a wrong id.
    let requester = ana.api().status().unwrap().node.unwrap();
    let rank = Destination::Rank {
        requester,
        run,
        from: 1,
        port: 8_888,
    };
    let target = Target::Port(8_888);
    let submitter = Destination::Submitter {
        run,
        target: target.clone(),
    };
    let via = JobRoute::Via {
        task: run.task,
        part: 0,
        target,
    };
    for (route, refusal) in [
        (JobRoute::Direct(rank), "does not host that rank"),
        (JobRoute::Direct(submitter), "is not running"),
        (
            JobRoute::Direct(Destination::Gateway { run }),
            "may not call models",
        ),
        (via, "keeps no such task for you"),
    ] {
        assert_refused(impostor.open_tunnel(&ana, &route), refusal);
    }

    assert_refused(impostor.call(&ana, RanksRequest(run)), "not a rank");
    assert_refused(impostor.call(&ana, CheckpointRequest(run)), "no longer has");
    assert_eq!(impostor.call(&ana, LogTailsRequest(run)), Ok(None));
    let query = FileQuery::List {
        below: String::new(),
    };
    assert_eq!(impostor.call(&ana, FilesRequest { run, query }), Ok(None));

    // Even an operator's signature opens only a context that was sent, and only to its agents.
    write(&ana, "private/notes", "secret");
    let dir = ana.shell.home().join("project/private");
    let files = Directory::read(&dir, &Selection::default())
        .unwrap()
        .entries;
    let tree = ana.api().put_blob_directory(&dir, &files).unwrap();
    let operator = identity(&ana).account();
    for (key, agent, refusal) in [
        (&impostor.0.account(), bens_agent, "operator"),
        (&operator, attach(&ana, "own"), "selects no agent"),
        (&operator, bens_agent, "not pinned"),
    ] {
        assert_refused(impostor.call(&ana, switch(&ana, key, agent, tree)), refusal);
    }
}
