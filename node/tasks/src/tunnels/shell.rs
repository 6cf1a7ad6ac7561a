//! The host's end of `mesh30k task shell`.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt as _};
use mesh30k_native::{Portal, RunningShell};
use mesh30k_types::connectivity::{FRAME_DATA_BYTES_MAX, Frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::net::unix::pipe;
use tokio::time::sleep;

use super::{ByteStream, frames};

/// After a shell exits, its output counts as complete once it pauses for this long. Its background
/// programs may keep the streams open.
const DRAIN_PAUSE: Duration = Duration::from_millis(200);
/// How long the user gets to close the tunnel. Closing it here, with input on its way, could
/// discard the last output.
const CLOSE_WAIT: Duration = Duration::from_secs(60);

/// Carries a shell's streams until it has ended, or the user has left. Without an exit code, the
/// tunnel just ends.
pub(super) async fn serve(
    shell: RunningShell,
    tunnel: impl ByteStream,
    portal: &Portal,
) -> io::Result<()> {
    let RunningShell {
        stdin,
        stdout,
        stderr,
        terminal,
        mut exit,
    } = shell;
    let (mut reader, mut writer) = split(tunnel);

    let input = async {
        let mut stdin = Some(stdin);
        loop {
            let frame = frames::read(&mut reader).await?;
            portal.note_use();
            match (frame, &mut stdin, &terminal) {
                (Frame::Data(data), Some(pipe), _) => {
                    // The program may have closed its stdin, and still has output.
                    if pipe.write_all(&data).await.is_err() {
                        stdin = None;
                    }
                }
                (Frame::Data(_) | Frame::End, ..) => stdin = None,
                (Frame::Resize(size), _, Some(terminal)) => RunningShell::resize(terminal, size)?,
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    };

    let output = async {
        let streams = [
            (Some(stdout), Frame::Data as fn(_) -> _),
            (stderr, Frame::Stderr),
        ];
        let streams = streams
            .into_iter()
            .filter_map(|(pipe, wrap)| Some(Box::pin(chunks(pipe?).map(wrap))));
        let mut output = stream::select_all(streams);

        let mut code = None;
        loop {
            tokio::select! {
                biased;
                next = output.next() => {
                    let Some(frame) = next else { break };
                    portal.note_use();
                    frames::write(&mut writer, &frame).await?;
                }
                exited = exit.read_u8(), if code.is_none() => code = Some(exited?),
                () = sleep(DRAIN_PAUSE), if code.is_some() => break,
            }
        }

        let code = match code {
            Some(code) => code,
            None => exit.read_u8().await?,
        };
        frames::write(&mut writer, &Frame::Exit(code)).await?;
        writer.shutdown().await?;
        sleep(CLOSE_WAIT).await;
        Ok(())
    };

    tokio::select! {
        left = input => left,
        ended = output => ended,
    }
}

/// Reads a pipe in chunks. Any error ends the stream, because a terminal signals its end with an
/// error.
fn chunks(pipe: pipe::Receiver) -> impl Stream<Item = Vec<u8>> {
    stream::unfold(pipe, |mut pipe| async move {
        let mut chunk = Vec::with_capacity(FRAME_DATA_BYTES_MAX);
        let count = pipe.read_buf(&mut chunk).await.ok()?;
        (count > 0).then_some((chunk, pipe))
    })
}
