//! Questions that an event puts to agents, and their answers.

use mesh30k_core::event::{Event, Verb};
use mesh30k_ledger::types::{AgentClass, Hash};

/// Longest answer of an agent, bytes.
pub(super) const ANSWER_BYTES_MAX: usize = 96;

/// A question that hosted agents can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    ContextHash,
    Class,
    State,
    /// What was it given? With the hash of that, which a broadcast's receivers say, too.
    Digest(Hash),
    /// One that agents contradict instead of answering it.
    Unknown,
}

/// What an agent knows of itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct SelfKnowledge {
    pub(super) context: Hash,
    pub(super) class: AgentClass,
    pub(super) frozen: bool,
    /// It is the seat of an attached agent, and no program is there.
    pub(super) vacant: bool,
}

impl Question {
    /// The question an event asks, if it is one: the first line of the payload is the question, the rest what it is about.
    pub(super) fn of(event: &Event) -> Option<Self> {
        match event.kind {
            Verb::Record => Some(Self::Digest(Hash::of(&event.payload))),
            Verb::Orient if event.payload.is_empty() => None,
            Verb::Observe | Verb::Orient => Some(Self::read(&event.payload)),
            Verb::Decide | Verb::Act | Verb::Sync => None,
        }
    }

    fn read(payload: &[u8]) -> Self {
        let mut parts = payload.splitn(2, |byte| *byte == b'\n');
        let (word, input) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        match word {
            b"context_hash" => Self::ContextHash,
            b"class" => Self::Class,
            b"state" => Self::State,
            b"digest" => Self::Digest(Hash::of(input)),
            _ => Self::Unknown,
        }
    }

    pub(super) fn answer(self, known: &SelfKnowledge) -> Option<String> {
        Some(match self {
            Self::ContextHash => known.context.to_string(),
            Self::Class => known.class.to_string(),
            Self::State if known.frozen => "frozen".to_owned(),
            Self::State if known.vacant => "offline".to_owned(),
            Self::State => "active".to_owned(),
            Self::Digest(hash) => hash.to_string(),
            Self::Unknown => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_core::event::{EventKind, Strategy};
    use mesh30k_core::time::TimeUs;

    #[test]
    fn only_questions_are_answered() {
        let known = SelfKnowledge { context: Hash::ZERO, class: AgentClass::B, frozen: true, vacant: true };
        assert_eq!(Question::State.answer(&SelfKnowledge { frozen: false, ..known }).unwrap(), "offline");
        let ask = |payload: &[u8]| EventKind::Ask.event(Strategy::Hold, TimeUs(5), payload.to_vec(), &[0; 32]);
        let answer = |payload: &[u8]| Question::of(&ask(payload)).unwrap().answer(&known);
        assert_eq!(answer(b"class").unwrap(), "B");
        assert_eq!(answer(b"state").unwrap(), "frozen");
        assert_eq!(answer(b"context_hash").unwrap(), Hash::ZERO.to_string());
        assert_eq!(answer(b"What is 2+2?"), None);
        let act = EventKind::Cascade.event(Strategy::Hold, TimeUs(5), b"class".to_vec(), &[0; 32]);
        assert_eq!(Question::of(&act), None);
        let gather = |payload: &[u8]| EventKind::Gather.event(Strategy::Hold, TimeUs(5), payload.to_vec(), &[0; 32]);
        assert_eq!(Question::of(&gather(b"")), None, "a gather without a question only gathers who is ready");
        assert_eq!(Question::of(&gather(b"class\nignored")), Some(Question::Class));
        assert_eq!(Question::of(&gather(b"digest\ntwo\nlines")), Some(Question::Digest(Hash::of(b"two\nlines"))));
        let told = EventKind::Broadcast.event(Strategy::Hold, TimeUs(5), b"noon".to_vec(), &[0; 32]);
        assert_eq!(Question::of(&told).unwrap().answer(&known), Some(Hash::of(b"noon").to_string()));
    }
}
