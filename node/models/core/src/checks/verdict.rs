//! The result of checking one answer.

use std::fmt;
use std::time::Duration;

use mesh30k_types::agent_name::AgentName;

/// The checks that an answer has failed. Each message names its check, and contains no part of the
/// answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The first blocking check that failed.
    pub blocked: Option<String>,
    /// The other checks that failed.
    pub flags: Vec<String>,
}

/// A check that a checking agent must decide.
#[derive(Debug)]
pub struct AgentCheck {
    pub agent: AgentName,
    /// The input of one job for each choice of the answer.
    pub texts: Vec<Vec<u8>>,
    pub(super) label: Label,
}

/// The reason why a checking agent gave no reply. It has none of the agent's own words, which may
/// quote the answer.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum NoReply {
    #[error("is not attached")]
    Absent,
    #[error("is frozen or denied")]
    Stopped,
    #[error("failed; see its log")]
    Failed,
    #[error("did not reply within {} s", .0.as_secs())]
    TimedOut(Duration),
}

/// Identifies a check without its value, because a pattern can be confidential.
#[derive(Debug)]
pub(super) struct Label {
    pub(super) number: u32,
    pub(super) rule: &'static str,
    pub(super) is_blocking: bool,
}

impl Verdict {
    pub const fn is_clean(&self) -> bool {
        self.blocked.is_none() && self.flags.is_empty()
    }

    /// Adds a checking agent's replies, or the reason why it gave none. The check fails closed: it
    /// passes only if the first word of each reply is `pass`. The rest of a reply is dropped,
    /// because it may quote the answer.
    pub fn on_replies(&mut self, check: &AgentCheck, replies: Result<Vec<Vec<u8>>, NoReply>) {
        let reason = match replies {
            Ok(replies) if replies.iter().all(|reply| is_pass(reply)) => return,
            Ok(_) => "rejected the answer".to_owned(),
            Err(reason) => reason.to_string(),
        };
        self.fail(
            &check.label,
            &format!("the checking agent {} {reason}", check.agent),
        );
    }

    pub(super) fn fail(&mut self, label: &Label, reason: &str) {
        let message = format!("{label} failed: {reason}");
        if label.is_blocking {
            self.blocked.get_or_insert(message);
        } else {
            self.flags.push(message);
        }
    }
}

/// Returns whether the first word of a checking agent's reply is `pass`.
fn is_pass(reply: &[u8]) -> bool {
    let mut words = reply.split(|byte| !byte.is_ascii_alphanumeric());
    words
        .find(|word| !word.is_empty())
        .is_some_and(|word| word.eq_ignore_ascii_case(b"pass"))
}

impl fmt::Display for Label {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "output check {} ({})", self.number, self.rule)
    }
}
