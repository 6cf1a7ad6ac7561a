//! The tunnels of native jobs: forwarded ports, shells, calls to workers, connections between
//! ranks, calls to the gateway, live output, and a streamed stdin.
//!
//! ```text
//! client --API--> submitter's node ==Submitter==> host --portal--> a port or a shell in the sandbox
//! job --portal--> host ==Gateway==> submitter's node --> the gateway
//! rank --portal--> host ==Rank==> another host --portal--> a port of another rank
//! client --API--> submitter's node ==Output==> host --> the job's log files
//! job --pipe--> host ==Stdin==> submitter's node --> the spool of the task's stdin
//! ```
//!
//! Each connection has one [mesh tunnel](mesh30k_membership::tunnel), or a loopback tunnel if both
//! ends are on one node. It carries [`Frame`]s, which only its
//! two ends read.
//!
//! # Who may connect
//! The mesh authenticates the opener. A host finds a run by its requester, so no other member can
//! name it. A rank's host accepts only the hosts that the requester has listed. The gateway and stdin
//! accept only the host of a run in progress.

mod dialing;
pub mod frames;
mod output;
mod shell;
mod stdin;
mod worker;

use std::io;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_membership::tunnel::{Listener, Pending, Route, Tunnel};
use mesh30k_native::RunningShell;
use mesh30k_p2p::{Lane, RateLimit};
use mesh30k_runtime::supervise::spawn;
use mesh30k_runtime::{access, lanes};
use mesh30k_sandbox::Pool;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_wire::RunKey;
use mesh30k_types::connectivity::{FRAME_DATA_BYTES_MAX, Frame, Target};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, duplex};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{Mutex, OwnedSemaphorePermit, mpsc};

use crate::executor::{Executor, LiveRun};
use crate::requester::{Task, Tasks};
use crate::services::Services;

/// The buffer between a tunnel and the gateway's HTTP server, in each direction.
const GATEWAY_BUFFER_BYTES: usize = 64 << 10;
/// Maximum number of connections that wait for the gateway's HTTP server.
const GATEWAY_BACKLOG: usize = 64;

/// Either kind of tunnel's stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// An open tunnel that carries frames.
pub type JobTunnel = Tunnel<Box<dyn ByteStream>>;

/// The setup of a tunnel on the job lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum JobRoute {
    Direct(Destination),
    /// The opener has submitted this task with `--via`. The node relays the tunnel to the part's
    /// host.
    Via {
        task: Hash,
        part: u32,
        target: Target,
    },
}

/// What a tunnel leads to on the node that accepts it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Destination {
    /// The opener is the run's requester.
    Submitter { run: RunId, target: Target },
    /// The opener hosts the rank `from` of the same task.
    Rank {
        requester: NodeId,
        run: RunId,
        from: u32,
        port: u16,
    },
    /// The opener hosts the run.
    Gateway { run: RunId },
    /// The opener is the run's requester, and has this many bytes of its stdout and stderr.
    Output { run: RunId, offsets: [u64; 2] },
    /// The opener hosts the run, whose job has got this many bytes.
    Stdin { run: RunId, offset: u64 },
}

impl Route for JobRoute {
    const LANE: Lane = lanes::JOB;
    const BUDGET: RateLimit = access::JOB.quota;
}

/// A job's HTTP connection to the gateway. It ends with the job.
pub struct GatewayConnection {
    pub task: Task,
    pub stream: DuplexStream,
}

/// Opens and serves the tunnels of native jobs.
pub struct JobTunnels {
    tasks: Arc<Tasks>,
    gateway_sender: mpsc::Sender<GatewayConnection>,
    gateway_receiver: Mutex<mpsc::Receiver<GatewayConnection>>,
}

/// The local end of an accepted tunnel.
enum Endpoint {
    Port {
        socket: TcpStream,
        run: Arc<LiveRun>,
        _permit: OwnedSemaphorePermit,
    },
    Shell {
        shell: RunningShell,
        run: Arc<LiveRun>,
        _permit: OwnedSemaphorePermit,
    },
    Worker {
        socket: UnixStream,
        run: Arc<LiveRun>,
        pool: Arc<Pool>,
        _permit: OwnedSemaphorePermit,
    },
    /// It needs no permit, because it counts against the limit of the rank that has opened it.
    Rank(TcpStream),
    Gateway {
        stream: DuplexStream,
        task: Task,
        host: NodeId,
        run: RunId,
    },
    Output {
        executor: Arc<Executor>,
        key: RunKey,
        offsets: [u64; 2],
    },
    Stdin {
        task: Task,
        host: NodeId,
        run: RunId,
        offset: u64,
    },
}

impl JobTunnels {
    pub(crate) fn new(tasks: Arc<Tasks>) -> Self {
        let (gateway_sender, receiver) = mpsc::channel(GATEWAY_BACKLOG);
        Self {
            tasks,
            gateway_sender,
            gateway_receiver: Mutex::new(receiver),
        }
    }

    /// Opens a tunnel into the sandbox of a running part. The caller must have checked that the
    /// task is its client's.
    ///
    /// # Errors
    /// Returns `Unavailable` or `Busy` while a later attempt may succeed, and `Absent` if nothing
    /// listens on the port.
    pub async fn open(&self, task: &Task, part: u32, target: Target) -> Result<JobTunnel, Failure> {
        self.check_target(&target)?;

        let mut failure = Failure::unavailable(format!("part {part} has not started yet"));
        // While a host is silent, the part may have a second run. The older one survives, so it
        // comes first.
        for (host, run) in task.runs_in_progress(part)? {
            match self
                .connect(
                    host,
                    Destination::Submitter {
                        run,
                        target: target.clone(),
                    },
                )
                .await
            {
                Err(absent) if absent.code == FailureCode::Unavailable => {
                    failure = absent.context(self.tasks.context().name_of(host));
                }
                opened => return opened,
            }
        }
        Err(failure)
    }

    /// Like [`Self::open`], for a task that `member` keeps for this node's owner.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn open_via(
        &self,
        member: NodeId,
        task: Hash,
        part: u32,
        target: Target,
    ) -> Result<JobTunnel, Failure> {
        self.check_target(&target)?;
        self.services()
            .tunnels()
            .open(member, &JobRoute::Via { task, part, target })
            .await
            .map(boxed)
    }

    /// Waits until a job of this node's tasks connects to the gateway.
    pub async fn next_gateway_connection(&self) -> Option<GatewayConnection> {
        self.gateway_receiver.lock().await.recv().await
    }

    /// Accepts the tunnels of other members, until the node stops.
    pub(crate) async fn serve(self: &Arc<Self>, listener: &mut Listener<JobRoute>) {
        let tunnels = Arc::clone(self);
        listener
            .serve(move |opener, route, pending| Box::pin(tunnels.answer(opener, route, pending)))
            .await;
    }

    fn services(&self) -> &Services {
        &self.tasks.context().services
    }

    fn check_target(&self, target: &Target) -> Result<(), Failure> {
        if !self.services().kind().is_membership_closed() {
            return Err(Failure::invalid(
                "shells and forwarded ports work only in a private mesh",
            ));
        }
        let bytes = encode(target).len();
        let bytes_max = lanes::JOB.max_body_bytes() / 2;
        if bytes > bytes_max {
            return Err(Failure::invalid(format!(
                "the command line has {bytes} bytes, but the limit is {bytes_max}; send a script \
                 on stdin"
            )));
        }
        Ok(())
    }

    async fn connect(
        &self,
        member: NodeId,
        destination: Destination,
    ) -> Result<JobTunnel, Failure> {
        let tunnels = self.services().tunnels();
        if member != self.services().me() {
            return tunnels
                .open(member, &JobRoute::Direct(destination))
                .await
                .map(boxed);
        }
        let endpoint = Box::pin(self.accept(member, destination)).await?;
        let [near, far] = tunnels.loopback(member);
        spawn("job-tunnel", async move {
            if let Err(error) = Box::pin(endpoint.serve(boxed(far))).await {
                tracing::debug!(%error, "loopback tunnel ended");
            }
        });
        Ok(boxed(near))
    }

    async fn answer(
        self: Arc<Self>,
        opener: NodeId,
        route: JobRoute,
        pending: Pending,
    ) -> io::Result<()> {
        match route {
            JobRoute::Direct(destination) => {
                let (tunnel, endpoint) = pending
                    .decide(self.accept(opener, destination).await)
                    .await?;
                endpoint.serve(boxed(tunnel)).await
            }
            JobRoute::Via { task, part, target } => {
                let onward = async {
                    let task = self.task_of_member(opener, task)?;
                    Ok((self.open(&task, part, target).await?, task))
                };
                let (tunnel, (Tunnel { stream, lease }, task)) =
                    pending.decide(onward.await).await?;
                lease
                    .guard(
                        || task.has_valid_submitter(),
                        tunnel.splice(stream, || true),
                    )
                    .await
            }
        }
    }

    fn task_of_member(&self, member: NodeId, id: Hash) -> Result<Task, Failure> {
        let caller = self.services().tokens.member(member);
        let task = self
            .tasks
            .get(id)
            .filter(|task| caller.is_some_and(|caller| caller.may_enter_jobs_of(task.submitter())));
        task.ok_or_else(|| Failure::declined("the member keeps no such task for you"))
    }

    /// Connects to a target in a run of `requester`.
    async fn enter(
        &self,
        requester: NodeId,
        id: RunId,
        target: Target,
    ) -> Result<Endpoint, Failure> {
        let executor = &self.tasks.context().executor;
        Ok(match target {
            Target::Port(port) => {
                let run = executor.reachable_run((requester, id))?;
                Endpoint::Port {
                    _permit: admit(&run)?,
                    socket: run.portal.connect(id.part, port).await?,
                    run,
                }
            }
            Target::Shell(shell) => {
                let run = executor.reachable_run((requester, id))?;
                Endpoint::Shell {
                    _permit: admit(&run)?,
                    shell: run.portal.start_shell(shell).await?,
                    run,
                }
            }
            Target::Worker => {
                let (socket, run) = worker::connect(executor, (requester, id)).await?;
                Endpoint::Worker {
                    _permit: admit(&run)?,
                    socket,
                    run,
                    pool: Arc::clone(self.services().sandbox.pool()),
                }
            }
        })
    }

    /// Decides whether `opener` may reach a destination on this node, and connects to that.
    async fn accept(&self, opener: NodeId, destination: Destination) -> Result<Endpoint, Failure> {
        let executor = &self.tasks.context().executor;
        match destination {
            Destination::Submitter { run: id, target } => self.enter(opener, id, target).await,
            Destination::Rank {
                requester,
                run: id,
                from,
                port,
            } => {
                let run = executor.reachable_run((requester, id))?;
                let ranks = self.ranks_of((requester, id), &run).await?;
                if ranks
                    .get(from as usize)
                    .is_none_or(|(host, _)| *host != opener)
                {
                    return Err(Failure::forbidden("the opener does not host that rank"));
                }

                Ok(Endpoint::Rank(
                    run.portal.connect_from(from, id.part, port).await?,
                ))
            }
            Destination::Output { run, offsets } => Ok(Endpoint::Output {
                executor: Arc::clone(executor),
                key: (opener, run),
                offsets,
            }),
            Destination::Stdin { run, offset } => {
                let task = self.tasks.get(run.task);
                let task = task.filter(|task| task.may_read_stdin(opener, run));
                Ok(Endpoint::Stdin {
                    task: task
                        .ok_or_else(|| Failure::forbidden("this run has no streamed stdin"))?,
                    host: opener,
                    run,
                    offset,
                })
            }
            Destination::Gateway { run } => {
                let task = self
                    .tasks
                    .get(run.task)
                    .filter(|task| task.may_call_models(opener, run));
                let task =
                    task.ok_or_else(|| Failure::forbidden("this run may not call models"))?;

                let (stream, served) = duplex(GATEWAY_BUFFER_BYTES);
                let connection = GatewayConnection {
                    task: task.clone(),
                    stream: served,
                };
                self.gateway_sender
                    .try_send(connection)
                    .map_err(|_| Failure::busy("the gateway is busy"))?;
                Ok(Endpoint::Gateway {
                    stream,
                    task,
                    host: opener,
                    run,
                })
            }
        }
    }
}

impl Endpoint {
    async fn serve(
        self,
        Tunnel {
            stream: tunnel,
            lease,
        }: JobTunnel,
    ) -> io::Result<()> {
        match self {
            Self::Port {
                socket,
                run,
                _permit,
            } => {
                lease
                    .guard(
                        || true,
                        frames::carry_socket(socket, tunnel, || run.portal.note_use()),
                    )
                    .await
            }
            Self::Shell {
                shell,
                run,
                _permit,
            } => {
                lease
                    .guard(|| true, shell::serve(shell, tunnel, &run.portal))
                    .await
            }
            Self::Worker {
                socket,
                run,
                pool,
                _permit,
            } => {
                lease
                    .guard(|| true, worker::serve(socket, tunnel, &run, &pool))
                    .await
            }
            Self::Output {
                executor,
                key,
                offsets,
            } => {
                lease
                    .guard(|| true, output::serve(&executor, key, offsets, tunnel))
                    .await
            }
            Self::Stdin {
                task,
                host,
                run,
                offset,
            } => {
                lease
                    .guard(
                        || task.may_read_stdin(host, run),
                        stdin::serve(&task, offset, tunnel),
                    )
                    .await
            }
            Self::Rank(socket) => {
                lease
                    .guard(|| true, frames::carry_socket(socket, tunnel, || {}))
                    .await
            }
            Self::Gateway {
                stream,
                task,
                host,
                run,
            } => {
                lease
                    .guard(
                        || task.may_call_models(host, run),
                        frames::carry(stream, tunnel, || {}),
                    )
                    .await
            }
        }
    }
}

/// Writes any number of bytes, as frames of one kind.
async fn write_in_frames(
    tunnel: &mut (impl AsyncWrite + Unpin),
    kind: fn(Vec<u8>) -> Frame,
    bytes: &[u8],
) -> io::Result<()> {
    for piece in bytes.chunks(FRAME_DATA_BYTES_MAX) {
        frames::write(tunnel, &kind(piece.to_vec())).await?;
    }
    Ok(())
}

/// Counts a submitter's tunnel against the run's limit, and as a use of the job.
fn admit(run: &LiveRun) -> Result<OwnedSemaphorePermit, Failure> {
    let permit = run.acquire_tunnel_permit()?;
    run.portal.note_use();
    Ok(permit)
}

fn boxed(Tunnel { stream, lease }: Tunnel<impl ByteStream + 'static>) -> JobTunnel {
    Tunnel {
        stream: Box::new(stream),
        lease,
    }
}
