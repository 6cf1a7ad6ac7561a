//! The node's access to a running sandbox, for the job's tunnels.
//!
//! A socket stays in the network namespace in which it was created. So init creates sockets and
//! terminals inside the sandbox and passes them out, and the node then reads and writes them
//! itself. No byte goes through the helper.
//!
//! ```text
//! node --Order--> init      "create a socket", "start a shell"
//! node <--Dial--- broker    "the job connects to this address"
//! ```
//!
//! Both share one pair of datagram sockets. Each message there only passes a new stream, which
//! carries one request and its answer. The job holds none of these sockets.

use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_platform::descriptors;
use mesh30k_types::connectivity::{Shell, WindowSize, rank_address};
use mesh30k_types::failure::{Failure, FailureCode};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::unix::pipe;
use tokio::net::{TcpSocket, TcpStream, UnixDatagram, UnixStream};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::protocol::{frame, receive};

/// Time limit for one step inside the sandbox. It is short enough that all steps together stay
/// within the setup time of a tunnel.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

/// A request to init. Its answer is a message with descriptors, and then a `Result<(), Failure>`.
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Order {
    /// Asks for an unconnected TCP socket.
    Socket { is_ipv6: bool },
    /// Asks for the master of a terminal, or else for three pipes. The program's exit code follows
    /// the answer.
    Shell(Shell),
    /// Asks for the file of a worker's Unix socket, opened with `O_PATH`.
    WorkerSocket,
}

/// The answer to a [`Dial`].
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Dialed {
    /// The node listens on this port of the wanted address, inside the sandbox.
    At(u16),
    Refused,
    Unreachable,
}

/// Opens connections and shells in the sandbox of one run. Clones share the same state.
#[derive(Clone, Default)]
pub struct Portal(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: watch::Sender<State>,
    used: Notify,
}

#[derive(Default)]
enum State {
    /// Nobody has asked for the socket. Most runs stay in this state, so their helper never passes
    /// it.
    #[default]
    Unused,
    Wanted,
    Open(Arc<UnixDatagram>),
    Closed(Failure),
}

/// A `connect` call of the job, which waits for [`Self::accept`] or [`Self::refuse`].
pub struct Dial {
    /// The gateway, or a port of another rank.
    pub address: SocketAddrV4,
    call: UnixStream,
    portal: Portal,
}

/// A program that [`Portal::start_shell`] has started. Dropping all fields hangs up its terminal or
/// closes its pipes.
pub struct RunningShell {
    pub stdin: pipe::Sender,
    /// A terminal ends with the error `EIO`.
    pub stdout: pipe::Receiver,
    /// `None` for a terminal.
    pub stderr: Option<pipe::Receiver>,
    /// Set for a terminal. See [`Self::resize`].
    pub terminal: Option<OwnedFd>,
    /// Yields one byte, which is the exit code. It ends without that if the whole sandbox is
    /// killed.
    pub exit: UnixStream,
}

impl Portal {
    /// Connects to a port on which the job listens, at its loopback address or at the address of
    /// its `rank`.
    ///
    /// # Errors
    /// Returns `Absent` if nothing listens there, and otherwise fails like [`Self::start_shell`].
    pub async fn connect(&self, rank: u32, port: u16) -> Result<TcpStream, Failure> {
        let addresses: [IpAddr; 3] = [
            Ipv4Addr::LOCALHOST.into(),
            rank_address(rank).into(),
            Ipv6Addr::LOCALHOST.into(),
        ];
        for address in addresses {
            let socket = match self.socket(address).await {
                // The kernel may have no IPv6.
                Err(_) if address.is_ipv6() => break,
                socket => socket?,
            };
            if let Some(stream) = connect(socket, (address, port).into()).await? {
                return Ok(stream);
            }
        }
        Err(not_listening(port))
    }

    /// Connects to a port of the job, which is `rank`, from the address of the rank `from`.
    ///
    /// # Errors
    /// As for [`Self::connect`].
    pub async fn connect_from(
        &self,
        from: u32,
        rank: u32,
        port: u16,
    ) -> Result<TcpStream, Failure> {
        let source = IpAddr::from(rank_address(from));
        let socket = self.socket(source).await?;
        socket.bind((source, 0).into())?;
        connect(socket, (rank_address(rank), port).into())
            .await?
            .ok_or_else(|| not_listening(port))
    }

    /// Connects to the Unix socket of a worker.
    ///
    /// # Errors
    /// Returns `Absent` if nothing listens there, and `Unavailable` if the program is not running.
    pub async fn connect_to_worker(&self) -> Result<UnixStream, Failure> {
        let (mut files, _) = self.order(&Order::WorkerSocket).await?;
        let file = files.pop().ok_or_else(too_many_files)?;
        UnixStream::connect(descriptors::path_of(&file))
            .await
            .map_err(|_| no_worker())
    }

    /// Starts a further program in the sandbox. It has the job's confinement, and counts against
    /// the job's limits.
    ///
    /// # Errors
    /// Returns `Declined` if this sandbox cannot have tunnels, and `Unavailable` if the program is
    /// not running.
    pub async fn start_shell(&self, shell: Shell) -> Result<RunningShell, Failure> {
        let (files, exit) = self.order(&Order::Shell(shell)).await?;
        for file in &files {
            rustix::io::ioctl_fionbio(file, true).map_err(io::Error::from)?;
        }

        // Init sends either one terminal or three pipes.
        let mut files = files.into_iter();
        let (stdin, stdout, stderr, terminal) = match (files.next(), files.next(), files.next()) {
            (Some(master), None, None) => {
                (master.try_clone()?, master.try_clone()?, None, Some(master))
            }
            (Some(stdin), Some(stdout), Some(stderr)) => (stdin, stdout, Some(stderr), None),
            _ => return Err(too_many_files()),
        };

        Ok(RunningShell {
            stdin: pipe::Sender::from_owned_fd_unchecked(stdin)?,
            stdout: pipe::Receiver::from_owned_fd_unchecked(stdout)?,
            stderr: stderr
                .map(pipe::Receiver::from_owned_fd_unchecked)
                .transpose()?,
            terminal,
            exit,
        })
    }

    /// Waits until the job connects to the gateway or to another rank. Returns `None` once the run
    /// has ended.
    pub async fn next_dial(&self) -> Option<Dial> {
        let socket = self.open().await.ok()?;
        let mut state = self.0.state.subscribe();
        loop {
            let received = tokio::select! {
                received = socket.async_io(Interest::READABLE, || descriptors::receive_one(&*socket)) => received,
                _ = state.wait_for(|state| matches!(state, State::Closed(_))) => return None,
            };
            match self.read_dial(received).await {
                Ok(dial) => return Some(dial),
                Err(error) => tracing::debug!(%error, "cannot take a job's connection"),
            }
        }
    }

    /// Restarts the idle timeout of an interactive job.
    pub fn note_use(&self) {
        self.0.used.notify_one();
    }

    /// Ends all waits. Call it when the run has ended.
    pub fn close(&self) {
        self.0.state.send_replace(State::Closed(ended()));
    }

    pub(crate) async fn used(&self) {
        self.0.used.notified().await;
    }

    /// Waits until somebody needs the socket.
    pub(crate) async fn wanted(&self) {
        // This cannot fail, because `self` holds the sender.
        drop(
            self.0
                .state
                .subscribe()
                .wait_for(|state| matches!(state, State::Wanted))
                .await,
        );
    }

    /// Stores the helper's answer to a request for the socket.
    pub(crate) fn provide(&self, socket: Result<OwnedFd, Failure>) {
        let register = |socket: OwnedFd| {
            rustix::io::ioctl_fionbio(&socket, true)?;
            UnixDatagram::from_std(socket.into())
        };
        let state = match socket.and_then(|socket| Ok(register(socket)?)) {
            Ok(socket) => State::Open(Arc::new(socket)),
            Err(failure) => State::Closed(failure),
        };
        self.0.state.send_replace(state);
    }

    async fn open(&self) -> Result<Arc<UnixDatagram>, Failure> {
        self.0.state.send_if_modified(|state| {
            let is_unused = matches!(state, State::Unused);
            if is_unused {
                *state = State::Wanted;
            }
            is_unused
        });
        let mut changes = self.0.state.subscribe();
        loop {
            match &*changes.borrow_and_update() {
                State::Open(socket) => return Ok(Arc::clone(socket)),
                State::Closed(failure) => return Err(failure.clone()),
                State::Unused | State::Wanted => {}
            }
            changes.changed().await.map_err(|_| ended())?;
        }
    }

    async fn order(&self, order: &Order) -> Result<(Vec<OwnedFd>, UnixStream), Failure> {
        let exchange = async {
            let socket = self.open().await?;
            let (files, answer, call) =
                exchange(&socket, order)
                    .await
                    .map_err(|error| match error.kind() {
                        ErrorKind::UnexpectedEof
                        | ErrorKind::ConnectionRefused
                        | ErrorKind::ConnectionReset => ended(),
                        _ => error.into(),
                    })?;
            answer.map(|()| (files, call))
        };

        let busy = |_| Failure::unavailable("the job is still starting, or its host is too busy");
        timeout(STEP_TIMEOUT, exchange).await.map_err(busy)?
    }

    async fn socket(&self, family: IpAddr) -> Result<TcpSocket, Failure> {
        let (mut files, _) = self
            .order(&Order::Socket {
                is_ipv6: family.is_ipv6(),
            })
            .await?;
        Ok(TcpSocket::from_std_stream(
            files.pop().ok_or_else(too_many_files)?.into(),
        ))
    }

    async fn read_dial(&self, received: io::Result<OwnedFd>) -> io::Result<Dial> {
        let call = std::os::unix::net::UnixStream::from(received?);
        call.set_nonblocking(true)?;
        let mut call = UnixStream::from_std(call)?;
        // The broker has written the address before it passed the stream.
        Ok(Dial {
            address: receive(&mut call).await?,
            call,
            portal: self.clone(),
        })
    }
}

impl Dial {
    /// Lets the job's call succeed, and returns the other end of its connection.
    ///
    /// # Errors
    /// Fails if the job has ended meanwhile.
    pub async fn accept(mut self) -> Result<TcpStream, Failure> {
        let address = IpAddr::from(*self.address.ip());
        let socket = self.portal.socket(address).await?;
        // The job itself may listen on the wanted port, so the broker sends the call to another
        // one.
        socket.bind((address, 0).into())?;
        let listener = socket.listen(1)?;
        self.call
            .write_all(&frame(&Dialed::At(listener.local_addr()?.port()))?)
            .await?;
        let (stream, _) = timeout(STEP_TIMEOUT, listener.accept())
            .await
            .map_err(|_| ended())??;
        Ok(stream)
    }

    /// Lets the job's call fail as it would on a real network.
    pub async fn refuse(mut self, failure: &Failure) {
        let answer = if failure.code == FailureCode::Absent {
            Dialed::Refused
        } else {
            Dialed::Unreachable
        };
        if let Ok(answer) = frame(&answer) {
            // This fails only if the job has ended.
            drop(self.call.write_all(&answer).await);
        }
    }
}

impl RunningShell {
    /// Sets the size of a terminal, whose foreground programs then get SIGWINCH.
    ///
    /// # Errors
    /// Fails if `terminal` is not a terminal.
    pub fn resize(terminal: &OwnedFd, size: WindowSize) -> io::Result<()> {
        Ok(tcsetwinsize(
            terminal,
            Winsize {
                ws_row: size.rows,
                ws_col: size.columns,
                ws_xpixel: 0,
                ws_ypixel: 0,
            },
        )?)
    }
}

/// Sends an order. Returns the descriptors and the result of its answer, and its stream.
async fn exchange(
    socket: &UnixDatagram,
    order: &Order,
) -> io::Result<(Vec<OwnedFd>, Result<(), Failure>, UnixStream)> {
    let (mut ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    // Write the whole order before passing the stream, so that init never waits for the node.
    ours.write_all(&frame(order)?)?;
    socket
        .async_io(Interest::WRITABLE, || {
            descriptors::send(socket, &[theirs.as_fd()])
        })
        .await?;
    drop(theirs);

    let mut ours = UnixStream::from_std(ours)?;
    let files = ours
        .async_io(Interest::READABLE, || descriptors::receive(&ours))
        .await?;
    Ok((files, receive(&mut ours).await?, ours))
}

/// Returns `None` if nothing listens at `address`, or the sandbox lacks that address.
async fn connect(socket: TcpSocket, address: SocketAddr) -> Result<Option<TcpStream>, Failure> {
    let connected = timeout(STEP_TIMEOUT, socket.connect(address)).await;
    let port = address.port();
    Ok(connected
        .map_err(|_| {
            Failure::busy(format!(
                "the job does not accept its connections on port {port}"
            ))
        })?
        .ok())
}

fn not_listening(port: u16) -> Failure {
    Failure::absent(format!("nothing listens on port {port} in the job"))
}

pub(crate) fn no_worker() -> Failure {
    Failure::absent("the job takes no calls")
}

fn ended() -> Failure {
    Failure::unavailable("the job's program is not running")
}

/// The kernel drops the descriptors for which the receiver has no room.
fn too_many_files() -> Failure {
    Failure::busy("the host's node has too many open files")
}
