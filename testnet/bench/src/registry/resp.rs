//! A minimal Redis client (RESP2) over a Unix socket, with optional pipelining.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

/// Maximum accepted size of a bulk reply, in bytes.
const MAX_BULK_BYTES: i64 = 16 << 20;
/// Maximum accepted array length.
const MAX_ARRAY: i64 = 1 << 20;

/// A Redis reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Status(String),
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// An array of replies.
    Array(Vec<Self>),
    /// The null reply.
    Nil,
}

impl Reply {
    /// Returns the bytes of a bulk reply.
    #[must_use]
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Self::Bulk(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns the items of an array reply, or an empty slice for any other reply.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }
}

/// A connection to Redis.
pub struct Client {
    reader: BufReader<UnixStream>,
    writer: UnixStream,
    /// Queued commands that have not been sent.
    unsent: Vec<Vec<u8>>,
}

impl Client {
    /// Connects to the server at a Unix socket.
    ///
    /// # Errors
    /// Fails if the server is not listening.
    pub fn connect(socket: &Path) -> Result<Self> {
        let writer =
            UnixStream::connect(socket).with_context(|| format!("cannot connect to Redis at {}", socket.display()))?;
        let reader = BufReader::with_capacity(1 << 16, writer.try_clone()?);
        Ok(Self { reader, writer, unsent: Vec::new() })
    }

    /// Queues a command for the next flush.
    pub fn queue(&mut self, command: &[&[u8]]) {
        let mut bytes = Vec::new();
        encode(command, &mut bytes);
        self.unsent.push(bytes);
    }

    /// Sends all queued commands as one pipeline and returns the replies in order.
    ///
    /// # Errors
    /// Fails on a connection error or an error reply.
    pub fn flush(&mut self) -> Result<Vec<Reply>> {
        let commands = std::mem::take(&mut self.unsent);
        self.writer.write_all(&commands.concat())?;
        commands.iter().map(|_| self.reply()).collect()
    }

    /// Sends the queued commands one at a time, waiting for each reply.
    ///
    /// # Errors
    /// Same as [`Self::flush`].
    pub fn flush_each(&mut self) -> Result<()> {
        for command in std::mem::take(&mut self.unsent) {
            self.writer.write_all(&command)?;
            self.reply()?;
        }
        Ok(())
    }

    /// Sends one command and returns its reply.
    ///
    /// # Errors
    /// Same as [`Self::flush`].
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Reply> {
        self.queue(command);
        self.flush()?.pop().context("no reply from Redis")
    }

    fn reply(&mut self) -> Result<Reply> {
        read(&mut self.reader)
    }
}

fn encode(command: &[&[u8]], into: &mut Vec<u8>) {
    into.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
    for part in command {
        into.extend_from_slice(format!("${}\r\n", part.len()).as_bytes());
        into.extend_from_slice(part);
        into.extend_from_slice(b"\r\n");
    }
}

fn read(reader: &mut impl BufRead) -> Result<Reply> {
    let mut line = String::new();
    reader.by_ref().take(1 << 16).read_line(&mut line)?;
    let Some(text) = line.strip_suffix("\r\n") else { bail!("the server closed the connection") };
    let (kind, rest) = text.split_at_checked(1).context("empty reply from Redis")?;
    match kind {
        "+" => Ok(Reply::Status(rest.to_owned())),
        "-" => bail!("Redis returned an error: {rest}"),
        ":" => Ok(Reply::Integer(rest.parse()?)),
        "$" => match rest.parse::<i64>()? {
            -1 => Ok(Reply::Nil),
            length @ 0..=MAX_BULK_BYTES => {
                let mut bytes = vec![0; length as usize + 2];
                reader.read_exact(&mut bytes)?;
                bytes.truncate(length as usize);
                Ok(Reply::Bulk(bytes))
            }
            length => bail!("invalid bulk reply length {length}"),
        },
        "*" => match rest.parse::<i64>()? {
            -1 => Ok(Reply::Nil),
            length @ 0..=MAX_ARRAY => Ok(Reply::Array((0..length).map(|_| read(reader)).collect::<Result<_>>()?)),
            length => bail!("invalid array length {length}"),
        },
        _ => bail!("unknown reply type {kind:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_commands_and_decodes_replies() {
        let mut bytes = Vec::new();
        encode(&[b"SET", b"k", b"v\r\n"], &mut bytes);
        assert_eq!(bytes, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nv\r\n\r\n");
        let answer = |text: &str| read(&mut text.as_bytes());
        assert_eq!(answer("+OK\r\n").unwrap(), Reply::Status("OK".to_owned()));
        assert_eq!(answer(":-7\r\n").unwrap(), Reply::Integer(-7));
        let array = answer("*3\r\n$2\r\nab\r\n$-1\r\n*0\r\n").unwrap();
        assert_eq!(array.items(), [Reply::Bulk(b"ab".to_vec()), Reply::Nil, Reply::Array(Vec::new())]);
        assert_eq!(array.items()[0].bytes(), Some(b"ab".as_slice()));
        for bad in ["-ERR no\r\n", "$99999999999\r\n", "?\r\n", "$5\r\nab\r\n", ""] {
            assert!(answer(bad).is_err(), "{bad:?}");
        }
    }
}
