//! Built-in questions that a node answers about its agents. They call no program.

use mesh30k_arrival_core::event::{Event, QuestionKind, UnknownQuestion, Verb};
use mesh30k_ledger::types::{AgentClass, Hash};

/// Maximum length of an agent's answer, in bytes.
pub(super) const ANSWER_BYTES_MAX: usize = 96;

/// A question that hosted agents can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    ContextHash,
    Class,
    State,
    /// Asks for the hash of the input, and holds the expected value.
    Digest(Hash),
    /// An unsupported question. Agents report a conflict instead of answering.
    Unknown,
}

/// The agent state needed to answer questions.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentFacts {
    pub(super) context: Hash,
    pub(super) class: AgentClass,
    pub(super) frozen: bool,
    /// Whether this is an attached agent with no program connected.
    pub(super) vacant: bool,
}

impl Question {
    /// Parses the event's question, if it has one. The first line of the payload names the
    /// question, and the rest is its input.
    pub(super) fn of(event: &Event) -> Option<Self> {
        Self::parse(event).unwrap_or(Some(Self::Unknown))
    }

    /// Like [`Self::of`], but an unknown question is an error.
    pub(super) fn parse(event: &Event) -> Result<Option<Self>, UnknownQuestion> {
        Ok(match event.kind {
            Verb::Observe => Some(Self::read(&event.payload)?),
            Verb::Orient | Verb::Decide | Verb::Act | Verb::Record | Verb::Sync => None,
        })
    }

    fn read(payload: &[u8]) -> Result<Self, UnknownQuestion> {
        let mut parts = payload.splitn(2, |byte| *byte == b'\n');
        let name = parts.next().unwrap_or_default();
        let input = parts.next().unwrap_or_default();
        Ok(match String::from_utf8_lossy(name).parse()? {
            QuestionKind::ContextHash => Self::ContextHash,
            QuestionKind::Class => Self::Class,
            QuestionKind::State => Self::State,
            QuestionKind::Digest => Self::Digest(Hash::of(input)),
        })
    }

    pub(super) fn answer(self, facts: &AgentFacts) -> Option<String> {
        Some(match self {
            Self::ContextHash => facts.context.to_string(),
            Self::Class => facts.class.to_string(),
            Self::State if facts.frozen => "frozen".to_owned(),
            Self::State if facts.vacant => "offline".to_owned(),
            Self::State => "active".to_owned(),
            Self::Digest(hash) => hash.to_string(),
            Self::Unknown => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::{EventKind, Strategy};
    use mesh30k_types::time::TimeUs;

    use super::*;

    #[test]
    fn only_known_questions_are_answered() {
        let known = AgentFacts {
            context: Hash::ZERO,
            class: AgentClass::B,
            frozen: true,
            vacant: true,
        };
        assert_eq!(
            Question::State
                .answer(&AgentFacts {
                    frozen: false,
                    ..known
                })
                .unwrap(),
            "offline"
        );
        let ask = |payload: &[u8]| {
            EventKind::Ask.event(Strategy::Hold, TimeUs(5), payload.to_vec(), &[0; 32])
        };
        let answer = |payload: &[u8]| Question::of(&ask(payload)).unwrap().answer(&known);
        assert_eq!(answer(b"class").unwrap(), "B");
        assert_eq!(answer(b"state").unwrap(), "frozen");
        assert_eq!(answer(b"context_hash").unwrap(), Hash::ZERO.to_string());
        assert_eq!(answer(b"What is 2+2?"), None);
        let act = EventKind::Cascade.event(Strategy::Hold, TimeUs(5), b"class".to_vec(), &[0; 32]);
        assert_eq!(Question::of(&act), None);
        assert_eq!(Question::of(&ask(b"class\nignored")), Some(Question::Class));
        assert_eq!(
            Question::of(&ask(b"digest\ntwo\nlines")),
            Some(Question::Digest(Hash::of(b"two\nlines")))
        );
        let told =
            EventKind::Broadcast.event(Strategy::Hold, TimeUs(5), b"noon".to_vec(), &[0; 32]);
        assert_eq!(
            Question::of(&told),
            None,
            "a node never answers for the receivers of a broadcast"
        );
    }
}
