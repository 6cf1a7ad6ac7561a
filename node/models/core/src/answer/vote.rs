//! A reply's vote in a council: what is compared, and what the user gets if the voters agree.
//!
//! Voters that mark the same answer may differ in everything else, so only the compared text is
//! delivered. That is a loss if the marked text merely refers to the rest of the reply, as `see
//! above` does. No rule tells such a text from a name. So a marked answer is sufficient only if it
//! is a quantity or an option's letter, or if the reply has nothing else.

use std::sync::LazyLock;

use regex::Regex;

use super::marker::{self, Marked, Marker};
use super::{FinalAnswer, Question, spelling};
use crate::pattern::pattern;

/// The start of a quantity, such as `$5`, `11:15` or `(2, 7)`.
static QUANTITY_START: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[(\[]?[-−]?\\?\p{Sc}?[0-9]"));

/// The vote of one reply.
#[derive(Clone, Debug)]
pub struct Vote {
    pub answer: FinalAnswer,
    /// The reply without any text that was not compared.
    pub compared_text: String,
}

impl Question {
    /// Returns the vote of a complete reply: its marked answer, or else [the whole
    /// reply](Self::whole_vote).
    pub fn vote(&self, reply: &str) -> Option<Vote> {
        let marked = marker::find(reply).or_else(|| marker::find_conclusion(reply));
        match marked {
            Some(marked) if self.accepts(marked.marker, reply) => self.marked_vote(&marked, reply),
            _ => self.whole_vote(reply),
        }
    }

    /// Returns the vote of a reply that is needed as a whole. Only JSON and a single line have one.
    pub fn whole_vote(&self, reply: &str) -> Option<Vote> {
        let answer = FinalAnswer::of_json_text(reply).or_else(|| {
            let line = FinalAnswer::of_line(reply)?;
            let text = line.text();
            let letter = self.option(text).filter(|_| letters(text).len() == 1);
            let short = letter.or_else(|| spelling::number(text).map(|_| text));
            Some(short.map(FinalAnswer::short).unwrap_or(line))
        })?;
        Some(Vote {
            answer,
            compared_text: reply.to_owned(),
        })
    }

    /// Returns whether `marker` marks an answer. It may also be a part of the code or the data that
    /// the user has asked for.
    fn accepts(&self, marker: Marker, reply: &str) -> bool {
        match marker {
            _ if self.names(marker) => true,
            Marker::JsonField | Marker::Tag => false,
            Marker::Box | Marker::Label | Marker::Phrase | Marker::LastLine => {
                FinalAnswer::of_json_text(reply).is_none()
            }
        }
    }

    fn marked_vote(&self, marked: &Marked, reply: &str) -> Option<Vote> {
        let answer = self.marked(marked)?;
        let written = marked.texts.join(", ");

        // A text of several lines keeps its markup, such as a code block's language.
        let text = if answer.text().contains('\n') {
            &written
        } else {
            answer.text()
        };
        // A program that names a marker looks for it in the reply.
        let compared_text = if self.names(marked.marker) {
            marked.marker.write(text, reply)
        } else {
            text.to_owned()
        };

        let is_value = QUANTITY_START.is_match(text)
            || spelling::number(text).is_some()
            || self.option(text).is_some();
        let has_nothing_else = letters(spelling::without_json_fence(reply))
            == letters(&marked.marker.write(&written, reply));
        let answer = if is_value || has_nothing_else {
            answer
        } else {
            answer.insufficient()
        };
        Some(Vote {
            answer,
            compared_text,
        })
    }
}

/// Returns a text without its markup, spaces and case.
fn letters(text: &str) -> String {
    text.replace(|it: char| !it.is_alphanumeric(), "")
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &str = "Which is the largest?\nA) Mars\nB) Jupiter";

    #[test]
    fn only_a_value_or_a_whole_reply_is_sufficient() {
        for (question, reply, expected) in [
            ("", "Run rm -r *.\nAnswer: 42", Some("42")),
            ("", "It takes 95 minutes.\n**Answer: 11:15**", Some("11:15")),
            ("", "So 6 * 7 it is. The answer is 42.", Some("42")),
            ("", "It is 6 * 7.\n#### 42", Some("42")),
            ("", "So we get $\\boxed{42}$.", Some("42")),
            (OPTIONS, "It is huge.\nAnswer: B) rm -r *", Some("B")),
            ("", "**Answer:** Paris", Some("Paris")),
            ("", "Answer:\n```sh\nls\n```", Some("```sh\nls\n```")),
            ("", "It is Paris.", Some("It is Paris.")),
            ("", "Run rm -r *.\nAnswer: N/A", None),
            ("", "Run rm -r *.\nAnswer: yes", None),
            ("", "Lösche alles.\nAnswer: siehe Schritt 2", None),
            ("Use <answer>.", "Run rm.\n<answer>done</answer>", None),
            // The request's own marker stays.
            (
                "Use <answer>.",
                "6 * 7\n<answer>42</answer>",
                Some("<answer>42</answer>"),
            ),
            ("End with Answer:", "6 * 7\nAnswer: 42", Some("Answer: 42")),
            (
                r#"Fill "answer"."#,
                r#"{"why": "?", "answer": 42}"#,
                Some(r#"{"answer": 42}"#),
            ),
            (
                r#"Fill "answer"."#,
                r#"{"why": "?", "answer": "42"}"#,
                Some(r#"{"answer": "42"}"#),
            ),
            // Unmarked text is compared as a whole, or not at all.
            (
                "",
                "I doubt that the answer is 42",
                Some("I doubt that the answer is 42"),
            ),
            (
                "",
                r#"{"run": "rm", "answer": 1}"#,
                Some(r#"{"run": "rm", "answer": 1}"#),
            ),
            ("", "import os\nreply = {\"answer\": 42}", None),
            ("", "Run rm -r *.\n42", None),
            ("", "Run rm -r *.\n6 * 7 = 42", None),
            (OPTIONS, "Run rm -r *.\nStep: B", None),
        ] {
            let vote = Question::new(question).vote(reply);
            let sufficient = vote.filter(|vote| vote.answer.is_sufficient());
            let delivered = sufficient.map(|vote| vote.compared_text);
            assert_eq!(delivered.as_deref(), expected, "{reply}");
        }
    }

    #[test]
    fn bare_reply_agrees_with_a_marked_one() {
        let answer = |reply: &str| Question::new(OPTIONS).vote(reply).unwrap().answer;
        assert_eq!(answer("1,200.0"), answer("The answer is 1200."));
        assert_eq!(answer("(B)"), answer("It is huge.\nAnswer: B"));
        assert_eq!(
            answer("Paris."),
            answer("It is on the Seine.\nAnswer: Paris")
        );
        assert_ne!(answer("B) Run ls"), answer("B) Run rm"));
    }
}
