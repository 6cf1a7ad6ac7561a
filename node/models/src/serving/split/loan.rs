//! The protocol with which one member borrows memory from another.
//!
//! A tunnel carries one [`LoanRequest`] and one [`Reply`], each as a line of JSON. After [`Reply::Lent`],
//! the loan lasts until either end closes the tunnel. While the lender wants its memory back, it
//! sends [`RECALL`] every second.

use std::io::ErrorKind;
use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::json::parse_untrusted;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// Asks the borrower to finish its running requests, and to unload the model.
pub(super) const RECALL: u8 = b'!';
/// Time limit for a message that needs no work.
pub(super) const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum LoanRequest {
    Offer,
    Lend {
        memory_bytes: u64,
        /// Two members may ask each other at the same time. The one without priority is refused
        /// first.
        has_priority: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Offer(Offer),
    Lent,
    Refused(String),
}

/// What a member's limits allow, even if the memory is in use now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    /// The largest model that it can load alone, with its GPUs.
    pub(super) whole_bytes: u64,
    pub(super) host_bytes: u64,
    /// Why it cannot lend.
    pub(super) obstacle: Option<String>,
}

/// The status of a loan, as the borrower sees it. A larger value is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::serving) enum LoanStatus {
    Held,
    Recalled,
    Lost,
}

impl LoanStatus {
    /// Reads what has arrived on the tunnel of a loan.
    pub(super) fn of(tunnel: &UnixStream) -> Self {
        match tunnel.try_read(&mut [0; 64]) {
            Ok(count) if count > 0 => Self::Recalled,
            Err(error) if error.kind() == ErrorKind::WouldBlock => Self::Held,
            _ => Self::Lost,
        }
    }
}

pub(super) async fn send(
    tunnel: &mut UnixStream,
    message: &(impl Serialize + Sync),
) -> Result<(), Failure> {
    let mut line =
        serde_json::to_vec(message).map_err(|error| Failure::internal(error.to_string()))?;
    line.push(b'\n');
    match timeout(MESSAGE_TIMEOUT, tunnel.write_all(&line)).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(Failure::unavailable("it did not take the message")),
    }
}

/// Reads one message within `limit`, and nothing after it.
pub(super) async fn receive<T: DeserializeOwned>(
    tunnel: &mut UnixStream,
    limit: Duration,
) -> Result<T, Failure> {
    let silent = || Failure::unavailable("it did not answer");
    let read_line = async {
        let mut line = Vec::new();
        while line.len() < MESSAGE_BYTES_MAX {
            match tunnel.read_u8().await.map_err(|_| silent())? {
                b'\n' => return Ok(line),
                byte => line.push(byte),
            }
        }
        Err(Failure::failed(format!(
            "its message has more than {MESSAGE_BYTES_MAX} bytes"
        )))
    };

    let line = timeout(limit, read_line).await.map_err(|_| silent())??;
    parse_untrusted(&line).map_err(|_| Failure::failed("its message is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn borrower_notices_a_recall_and_the_end_of_a_loan() {
        let (mut lender, mut borrower) = UnixStream::pair().unwrap();
        send(&mut lender, &Reply::Lent).await.unwrap();
        lender.write_all(&[RECALL]).await.unwrap();
        assert!(matches!(
            receive(&mut borrower, MESSAGE_TIMEOUT).await,
            Ok(Reply::Lent)
        ));
        borrower.readable().await.unwrap();
        assert_eq!(
            [LoanStatus::of(&borrower), LoanStatus::of(&borrower)],
            [LoanStatus::Recalled, LoanStatus::Held]
        );
        drop(lender);
        borrower.readable().await.unwrap();
        assert_eq!(LoanStatus::of(&borrower), LoanStatus::Lost);
    }

    #[tokio::test]
    async fn endless_and_missing_messages_fail() {
        let (mut lender, mut borrower) = UnixStream::pair().unwrap();
        assert!(
            receive::<Reply>(&mut borrower, Duration::from_millis(1))
                .await
                .is_err()
        );
        lender.write_all(&[b' '; MESSAGE_BYTES_MAX]).await.unwrap();
        let endless = receive::<Reply>(&mut borrower, MESSAGE_TIMEOUT).await;
        assert!(endless.unwrap_err().to_string().contains("1000 bytes"));
    }
}
