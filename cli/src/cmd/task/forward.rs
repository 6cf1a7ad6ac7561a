//! Port forwarding: `mesh30k task forward` and `mesh30k run --port`.
//!
//! The command listens on loopback, and opens one tunnel for each connection. So a forwarded port
//! outlives a restart of the node, a gap in the network and a move of the job. Only the connections
//! that were open are reset.
//!
//! A job's page can leave a service worker at its origin, and gets the cookies of its host. So each
//! task has a loopback address of its own, and `localhost` redirects browsers there.

mod browser;

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_platform::process::own_uid;
use mesh30k_platform::sockets::{client_uid, tcp_tables};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::open_files;
use mesh30k_tasks::tunnels::frames;
use mesh30k_terminal::sentence;
use mesh30k_types::connectivity::{Frame, Target};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use self::browser::{Entrance, HEAD_BYTES_MAX, Verdict};
use super::RunningPart;
use super::reconnect::{is_outage, retrying};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// How long a new connection waits for a job that is starting, for the node, or for the network.
const OUTAGE_WAIT_MS: u64 = 15_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A browser retries all the time, so the same warning appears at most this often.
const WARNING_INTERVAL_MS: u64 = 30_000;
/// How long to wait for a `localhost` client's first bytes after the job has sent data.
const GREETING_WAIT: Duration = Duration::from_secs(10);
/// How long the rest of a request's headers may take.
const HEAD_WAIT: Duration = Duration::from_secs(30);
/// A client that is silent for this long after a short token does not speak HTTP.
const TOKEN_WAIT: Duration = Duration::from_millis(200);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `task forward`.
#[derive(Args)]
pub(crate) struct Forward {
    #[command(flatten)]
    part: RunningPart,
    /// The job's port, and before it the local one if that differs; 0 selects a free one.
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    ports: Vec<PortMapping>,
}

/// A local port, and the job's port to which it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PortMapping {
    /// With 0, the system chooses a free port.
    local: u16,
    job: NonZeroU16,
}

/// Local ports that are bound, but not forwarded yet.
#[derive(Default)]
pub(super) struct Listeners(Vec<(Vec<TcpListener>, PortMapping)>);

/// What all connections to one part share.
struct Forwarder {
    client: ApiClient,
    task: Hash,
    part: u32,
    last_warning: Mutex<Option<(String, TimeMs)>>,
}

impl FromStr for PortMapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, job) = text.split_once(':').unwrap_or((text, text));
        let (Ok(local), Ok(job)) = (local.parse(), job.parse()) else {
            return Err("use PORT or LOCAL:PORT, with ports from 1 to 65535");
        };
        Ok(Self { local, job })
    }
}

impl Forward {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let (client, task) = self.part.find(session)?;
        Listeners::bind(&self.ports)?.forward(&client, task.id, self.part.part)?;
        while !retrying(|| client.task(&task.id))?.state.has_ended() {
            thread::sleep(STATUS_INTERVAL);
        }
        note(format_args!("Task {} has ended.", task.id.short()));
        Ok(Output::empty())
    }
}

impl Listeners {
    pub(super) fn bind(ports: &[PortMapping]) -> Result<Self> {
        let mut all = Vec::new();
        for &PortMapping { local, job } in ports {
            let refusal = |error| {
                anyhow!(
                    "cannot listen on local port {local} ({error}); use LOCAL:{job} for another"
                )
            };
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).map_err(refusal)?;
            let ports = PortMapping {
                local: listener.local_addr()?.port(),
                job,
            };
            let mut listeners = vec![listener];

            // Also bind `::1`. Browsers try it first, so another user who listened there would get
            // their requests.
            match TcpListener::bind((Ipv6Addr::LOCALHOST, ports.local)) {
                Ok(listener) => listeners.push(listener),
                Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(refusal(error)),
                // The machine has no IPv6.
                Err(_) => {}
            }

            all.push((listeners, ports));
        }
        Ok(Self(all))
    }

    /// Forwards the connections in the background, until this process ends.
    pub(super) fn forward(self, client: &ApiClient, task: Hash, part: u32) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }

        if let Err(error) = tcp_tables() {
            note(format_args!(
                "warning: every user of this machine can connect to the job ({error})"
            ));
        }

        open_files::raise_limit();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let forwarder = Arc::new(Forwarder {
            client: client.clone(),
            task,
            part,
            last_warning: Mutex::default(),
        });

        for (shared, PortMapping { local, job }) in self.0 {
            let own_listener = bind_own(task, local)?;
            let own = own_listener.local_addr()?;
            note(format_args!(
                "Forwarding http://{own} and localhost:{local} to port {job} of task {}.",
                task.short()
            ));

            let shared = shared.into_iter().map(|it| (it, Entrance::Shared { own }));
            for (listener, entrance) in shared.chain([(own_listener, Entrance::Own)]) {
                listener.set_nonblocking(true)?;
                let _entered = runtime.enter();
                let listener = tokio::net::TcpListener::from_std(listener)?;
                runtime.spawn(Arc::clone(&forwarder).accept(listener, entrance, job.get()));
            }
        }

        thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        Ok(())
    }
}

/// Listens at the task's own address, if possible on `port`. macOS has only one loopback address,
/// so there the task gets only a port of its own.
fn bind_own(task: Hash, port: u16) -> io::Result<TcpListener> {
    // Local services use the addresses near both ends of the range.
    let [second, third, fourth, ..] = task.0;
    let address = Ipv4Addr::new(127, 2 + second % 252, third, 1 + fourth % 254);
    let choices = [(address, port), (address, 0), (Ipv4Addr::LOCALHOST, 0)];
    TcpListener::bind(choices.map(SocketAddr::from).as_slice())
}

/// Returns the command that forwards `ports` later.
pub(super) fn command(task: Hash, ports: &[PortMapping]) -> String {
    let word = |PortMapping { local, job }: &PortMapping| {
        if *local == job.get() {
            format!(" {job}")
        } else {
            format!(" {local}:{job}")
        }
    };
    format!(
        "mesh30k task forward {}{}",
        task.short(),
        ports.iter().map(word).collect::<String>()
    )
}

impl Forwarder {
    async fn accept(
        self: Arc<Self>,
        listener: tokio::net::TcpListener,
        entrance: Entrance,
        port: u16,
    ) {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => drop(tokio::spawn(
                    Arc::clone(&self).carry(socket, entrance, port),
                )),
                Err(error) => {
                    self.warn(format!("cannot accept a connection: {error}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn carry(self: Arc<Self>, mut socket: TcpStream, entrance: Entrance, port: u16) {
        let admitted = async {
            let mut tunnel = Arc::clone(&self).open(&socket, port).await?;
            let mut start = Vec::with_capacity(HEAD_BYTES_MAX);
            match inspect(&mut socket, &mut start, &mut tunnel, entrance).await {
                Verdict::Carry => {
                    if !start.is_empty() {
                        frames::write(&mut tunnel, &Frame::Data(start)).await?;
                    }
                    Ok(Some(tunnel))
                }
                Verdict::Redirect(url) => {
                    // This fails only if the browser has left.
                    drop(redirect(&mut socket, &url).await);
                    Ok(None)
                }
                Verdict::Refuse(reason) => Err(anyhow!(reason)),
            }
        };

        match admitted.await {
            // Clients reset their connections all the time, and a lost tunnel resets the client's.
            Ok(Some(tunnel)) => drop(frames::carry_socket(socket, tunnel, || {}).await),
            Ok(None) => {}
            Err(error) => {
                self.warn(format!("refused a connection: {}", sentence(&error)));
                drop(socket.set_zero_linger());
            }
        }
    }

    async fn open(self: Arc<Self>, socket: &TcpStream, port: u16) -> Result<TcpStream> {
        let client = socket.peer_addr()?;
        let server = socket.local_addr()?;
        let opened = spawn_blocking(move || {
            check_user(client_uid(client, server))?;
            let deadline = monotonic().plus_ms(OUTAGE_WAIT_MS);
            loop {
                let opened = self
                    .client
                    .open_tunnel(self.task, self.part, &Target::Port(port));
                if !is_outage(&opened) || monotonic() >= deadline {
                    return anyhow::Ok(opened?);
                }
                thread::sleep(RETRY_PAUSE);
            }
        });

        let tunnel = opened.await??;
        tunnel.set_nonblocking(true)?;
        Ok(TcpStream::from_std(tunnel)?)
    }

    fn warn(&self, warning: String) {
        let now = monotonic();
        let mut last = self.last_warning.lock();
        if last
            .as_ref()
            .is_none_or(|(text, at)| *text != warning || now.since_ms(*at) >= WARNING_INTERVAL_MS)
        {
            note(format_args!("mesh30k: {warning}"));
            *last = Some((warning, now));
        }
    }
}

/// Reads the client's first bytes, and decides whether to forward, redirect or refuse the
/// connection. `start` gets those that the job has not received.
///
/// A short token is sent at once, because it is no request. The client's further bytes are still
/// judged, until the job answers.
async fn inspect(
    socket: &mut TcpStream,
    start: &mut Vec<u8>,
    tunnel: &mut TcpStream,
    entrance: Entrance,
) -> Verdict {
    let (mut from_job, mut to_job) = tunnel.split();
    let sent_bytes = AtomicUsize::new(0);

    let job_speaks_first = async {
        // A failed or closed tunnel has sent no data.
        let has_spoken = from_job.peek(&mut [0]).await.is_ok_and(|bytes| bytes > 0);
        let is_answer = sent_bytes.load(Ordering::Relaxed) > 0;
        match entrance {
            // A browser would take these bytes for the answer to its next request.
            Entrance::Shared { own } if has_spoken && !is_answer => {
                tokio::time::sleep(GREETING_WAIT).await;
                Verdict::Refuse(format!(
                    "on localhost, the client must speak first; connect to {own} instead"
                ))
            }
            Entrance::Shared { .. } | Entrance::Own => Verdict::Carry,
        }
    };

    let client_speaks = async {
        let mut head = socket.take(HEAD_BYTES_MAX as u64);
        // Ignore a read error. It means that the client has disconnected.
        drop(head.read_buf(start).await);
        if browser::may_precede_verdict(start) {
            // If the tunnel has failed, carrying the connection reports that.
            drop(frames::write(&mut to_job, &Frame::Data(start.clone())).await);
            sent_bytes.store(start.len(), Ordering::Relaxed);
        }

        let deadline = Instant::now() + HEAD_WAIT;
        loop {
            if let Some(verdict) = browser::judge(start, entrance) {
                return verdict;
            }

            let (until, verdict) = if browser::is_short_token(start) {
                (deadline.min(Instant::now() + TOKEN_WAIT), Verdict::Carry)
            } else {
                let reason = "its HTTP request stayed incomplete".to_owned();
                (deadline, Verdict::Refuse(reason))
            };
            let Ok(Ok(1..)) = timeout_at(until, head.read_buf(start)).await else {
                return verdict;
            };
        }
    };

    let verdict = tokio::select! {
        biased;
        verdict = client_speaks => verdict,
        verdict = job_speaks_first => verdict,
    };
    start.drain(..sent_bytes.into_inner());
    verdict
}

async fn redirect(socket: &mut TcpStream, url: &str) -> io::Result<()> {
    let response = format!(
        "HTTP/1.1 307 Temporary Redirect\r\nLocation: {url}\r\nContent-Length: 0\r\n\
         Connection: close\r\n\r\n"
    );
    socket.write_all(response.as_bytes()).await?;
    socket.shutdown().await?;
    // Closing a socket with unread bytes would reset it.
    tokio::io::copy(socket, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Fails unless a connection comes from this process's own user. TCP has no peer credentials.
fn check_user(client_uid: io::Result<Option<u32>>) -> Result<()> {
    match client_uid {
        Ok(Some(uid)) if uid == own_uid() => Ok(()),
        Ok(Some(uid)) => bail!(
            "it comes from user {uid}, but the port belongs to user {}",
            own_uid()
        ),
        Ok(None) => bail!("its client had already closed it, so its user is unknown"),
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        Err(error) => Err(error).context("cannot find its user"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: Entrance = Entrance::Shared {
        own: SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 80),
    };

    async fn socket_pair() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await;
        (near.unwrap(), listener.accept().await.unwrap().0)
    }

    /// Lets a client send `first`, and runs `then` with the client's and the job's ends. Returns the
    /// verdict, and the bytes that are left to send.
    async fn inspected(
        first: &[u8],
        entrance: Entrance,
        then: impl AsyncFnOnce(&mut TcpStream, &mut TcpStream),
    ) -> (Verdict, Vec<u8>) {
        let (mut client, mut socket) = socket_pair().await;
        let (mut tunnel, mut job) = socket_pair().await;
        client.write_all(first).await.unwrap();

        let mut start = Vec::with_capacity(HEAD_BYTES_MAX);
        let (verdict, ()) = tokio::join!(
            inspect(&mut socket, &mut start, &mut tunnel, entrance),
            then(&mut client, &mut job)
        );
        (verdict, start)
    }

    #[tokio::test]
    async fn client_that_waits_after_a_short_token_is_carried() {
        for (token, held) in [(&b"PING"[..], &b""[..]), (b"GET", b"GET")] {
            let outcome = inspected(token, Entrance::Own, async |_, _| {}).await;
            assert_eq!(outcome, (Verdict::Carry, held.to_vec()));
        }
    }

    #[tokio::test]
    async fn job_can_answer_a_short_token_before_the_verdict() {
        for entrance in [Entrance::Own, SHARED] {
            let outcome = inspected(b"PING", entrance, async |_, job| {
                let token = frames::read(job).await.unwrap();
                assert_eq!(token, Frame::Data(b"PING".to_vec()));
                job.write_all(b"PONG").await.unwrap();
            });
            assert_eq!(outcome.await, (Verdict::Carry, Vec::new()));
        }
    }

    #[tokio::test]
    async fn request_after_a_sent_token_is_still_judged() {
        let outcome = inspected(b"PURGE", SHARED, async |client, job| {
            frames::read(job).await.unwrap();
            let rest = b" / HTTP/1.1\r\nHost: rebound.example\r\nOrigin: null\r\n\r\n";
            client.write_all(rest).await.unwrap();
        });
        assert!(matches!(outcome.await, (Verdict::Refuse(_), _)));
    }

    #[test]
    fn mapping_round_trips_through_the_hint() {
        let ports = ["8888", "9000:80"].map(|text| text.parse().unwrap());
        assert_eq!(
            command(Hash::ZERO, &ports),
            "mesh30k task forward 00000000 8888 9000:80"
        );
        for wrong in ["", "0", "80:0", "65536", "host:80", "1:2:3"] {
            assert!(wrong.parse::<PortMapping>().is_err(), "{wrong}");
        }
    }
}
