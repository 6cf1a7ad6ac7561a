//! `mesh30k task shell`: a terminal or one command in a running job's sandbox.

use std::io::{self, IsTerminal as _, Read as _};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::tunnels::frames;
use mesh30k_terminal::ByteStream;
use mesh30k_types::connectivity::{
    FRAME_DATA_BYTES_MAX, Frame, Shell, Target, Terminal, WindowSize,
};
use mesh30k_types::output::LogStream;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::RunningPart;
use super::delivery::streams::LocalStreams;
use super::reconnect::is_outage;
use crate::exit::ExitCode;
use crate::output::note;
use crate::render::require_text;
use crate::session::Session;

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The command says why it waits after this many attempts.
const QUIET_ATTEMPTS: u32 = 4;

/// Arguments of `task shell`.
#[derive(Args)]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    part: RunningPart,
    /// The command with its arguments [default: bash, or else sh]
    #[arg(last = true)]
    args: Vec<String>,
}

/// Passes every key to the job's terminal, including Ctrl-C. Dropping it restores the user's
/// settings.
struct RawMode(Termios);

impl ShellArgs {
    /// Returns the exit code of the shell.
    pub(super) fn run(self, session: &Session) -> Result<u8> {
        require_text("a shell has no JSON form; omit --json")?;
        let (client, task) = self.part.find(session)?;

        let mut streams = LocalStreams::open(false)?;
        let has_terminal = io::stdin().is_terminal() && streams.stdout.is_terminal();
        let kind = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
        let terminal = has_terminal
            .then(window_size)
            .transpose()?
            .map(|size| Terminal { kind, size });

        let tunnel = open(
            &client,
            task.id,
            self.part.part,
            &Target::Shell(Shell {
                args: self.args,
                terminal,
            }),
        )?;
        tunnel.set_nonblocking(true)?;

        if has_terminal {
            streams.stdout = ByteStream::unfiltered_stdout()?;
        }
        let _raw_mode = has_terminal.then(RawMode::enter).transpose()?;

        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(async {
                let (reader, writer) = TcpStream::from_std(tunnel)?.into_split();
                // Without a handler, the terminal would stay raw.
                let mut terminated = signal(SignalKind::terminate())?;
                tokio::select! {
                    code = print_output(reader, &mut streams) => code,
                    Err(error) = send_input(writer, has_terminal) => Err(error),
                    _ = terminated.recv() => Ok(ExitCode::Interrupted as u8),
                }
            })
    }
}

/// Opens the tunnel. Retries for as long as the part has not started or its host is offline.
fn open(client: &ApiClient, task: Hash, part: u32, target: &Target) -> Result<std::net::TcpStream> {
    let mut attempts = 0;
    loop {
        let opened = client.open_tunnel(task, part, target);
        attempts += 1;
        match &opened {
            Err(error) if is_outage(&opened) && attempts == QUIET_ATTEMPTS => {
                note(format_args!("Waiting: {error}"))
            }
            Err(_) if is_outage(&opened) => {}
            _ => return Ok(opened?),
        }
        thread::sleep(RETRY_PAUSE);
    }
}

async fn print_output(reader: OwnedReadHalf, streams: &mut LocalStreams) -> Result<u8> {
    let mut reader = BufReader::new(reader);
    loop {
        match frames::read(&mut reader).await {
            Ok(Frame::Data(bytes)) => streams.print(LogStream::Stdout, &bytes)?,
            Ok(Frame::Stderr(bytes)) => streams.print(LogStream::Stderr, &bytes)?,
            Ok(Frame::Exit(code)) => return Ok(code),
            _ => bail!(
                "the shell was cut off, because the job has ended or the connection to its host \
                 was lost"
            ),
        }
    }
}

/// Sends stdin and changes of the window size. Returns `Ok` if the tunnel closes, because
/// [`print_output`] reports the reason.
async fn send_input(mut writer: OwnedWriteHalf, has_terminal: bool) -> Result<()> {
    let mut resized = signal(SignalKind::window_change())?;
    let mut input = read_stdin();
    loop {
        let frame = tokio::select! {
            Some(frame) = input.recv() => frame.context("cannot read stdin")?,
            Some(()) = resized.recv(), if has_terminal => Frame::Resize(window_size()?),
            // Dropping the writer would tell the host that the user has left.
            else => std::future::pending().await,
        };
        if frames::write(&mut writer, &frame).await.is_err() {
            return Ok(());
        }
    }
}

/// Reads on a thread, because stdin may be a file, and because other processes share its blocking
/// mode.
fn read_stdin() -> mpsc::Receiver<io::Result<Frame>> {
    let (sender, receiver) = mpsc::channel(1);
    thread::spawn(move || {
        let mut buffer = vec![0; FRAME_DATA_BYTES_MAX];
        loop {
            let frame = match io::stdin().read(&mut buffer) {
                Ok(0) => Ok(Frame::End),
                read => read.map(|count| Frame::Data(buffer[..count].to_vec())),
            };
            let has_more = matches!(frame, Ok(Frame::Data(_)));
            if sender.blocking_send(frame).is_err() || !has_more {
                return;
            }
        }
    });
    receiver
}

fn window_size() -> io::Result<WindowSize> {
    let size = tcgetwinsize(io::stdin())?;
    Ok(WindowSize {
        rows: size.ws_row,
        columns: size.ws_col,
    })
}

impl RawMode {
    fn enter() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Drain, &raw)?;
        Ok(Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        _ = tcsetattr(io::stdin(), OptionalActions::Drain, &self.0);
    }
}
