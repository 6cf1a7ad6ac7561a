//! Prints conversations and transcripts.

use anyhow::Result;
use mesh30k_api::conversations::{Change, ConversationRow, Handover, Partner, TranscriptEntry};
use mesh30k_ledger::types::TimeMs;
use mesh30k_terminal::{count, from_now, or_dash};
use serde_json::Value;

use crate::member_names::with_names;
use crate::render::Output;
use crate::session::Session;

pub(super) fn list(session: &Session, rows: &[ConversationRow]) -> Result<Output> {
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.hint("There are no conversations. Start one with `mesh30k chat NAME --model MODEL`.");
        return Ok(out);
    }

    let now = session.now()?;
    out.table(
        &["conversation", "with", "turns", "cost", "last used"],
        &[2, 3],
        rows.iter().map(|row| list_row(session, row, now)).collect(),
    );
    Ok(out)
}

fn list_row(session: &Session, row: &ConversationRow, now: TimeMs) -> Vec<String> {
    let name = if row.is_of_token {
        format!("{} (a token's {})", row.id, row.name)
    } else {
        row.name.to_string()
    };
    if row.damage.is_some() {
        return [&name, "(damaged)", "-", "-", "-"]
            .map(str::to_owned)
            .to_vec();
    }

    let with = labels(session, row.members.iter().map(|member| &member.partner));
    vec![
        name,
        with,
        row.turns.to_string(),
        row.cost_uftns.to_string(),
        from_now(now.max(row.updated), row.updated),
    ]
}

pub(super) fn conversation(session: &Session, row: &ConversationRow) -> Output {
    let mut out = Output::new(row);
    out.line(format!(
        "{}: {}, {}",
        row.name,
        count(row.turns as usize, "turn"),
        crate::units::price(row.cost_uftns)
    ));

    let rows = row.members.iter().map(|member| {
        let counts = [
            member.used_tokens,
            member.context_tokens,
            member.turns_left,
            Some(member.handovers),
        ];
        [label(session, &member.partner)]
            .into_iter()
            .chain(counts.map(or_dash))
            .collect()
    });
    let headings = [
        "member",
        "tokens used",
        "context",
        "turns until full",
        "handovers",
    ];
    out.table(&headings, &[1, 2, 3, 4], rows.collect());

    for (fact, number) in row.facts.iter().zip(1..) {
        out.line(format!("pinned fact {number}: {fact}"));
    }
    out
}

pub(super) fn transcript(session: &Session, entries: &[TranscriptEntry]) -> Output {
    let mut out = Output::new(&entries);
    let mut current: &[Partner] = &[];
    for TranscriptEntry { change, .. } in entries {
        let speaker = |member: usize| or_dash(current.get(member));
        match change {
            Change::Created { partners, .. } | Change::Moved { partners } => {
                out.line(format!("[with {}]", labels(session, partners)));
                current = partners;
            }
            Change::Instructed { text } => paragraph(&mut out, "system", text),
            Change::Pinned { fact } => out.line(format!("[pinned: {fact}]")),
            Change::Unpinned { fact } => out.line(format!("[unpinned: {fact}]")),
            Change::Asked { messages } => {
                for message in messages {
                    paragraph(
                        &mut out,
                        message["role"].as_str().unwrap_or_default(),
                        &text_of(message),
                    );
                }
            }
            Change::Handover(one) => paragraph(
                &mut out,
                &format!("[{}]", handover(&speaker(one.member), one)),
                &one.summary,
            ),
            Change::Answered(answer) => {
                let is_whole = matches!(answer.finish_reason.as_str(), "stop" | "tool_calls");
                let end = if is_whole {
                    String::new()
                } else {
                    format!(" [cut off: {}]", answer.finish_reason)
                };
                paragraph(
                    &mut out,
                    &speaker(answer.member),
                    &(text_of(&answer.message) + &end),
                );
            }
            Change::Failed(failure) => out.line(format!(
                "[{} failed: {}]",
                speaker(failure.member),
                failure.reason
            )),
            Change::Delivered => {}
        }
    }
    out
}

pub(super) fn handover(speaker: &str, handover: &Handover) -> String {
    let result = if handover.is_fallback {
        "excerpts, because it wrote no summary"
    } else {
        "a summary"
    };
    format!(
        "{speaker} continues in a fresh context; {} older messages became {result}",
        handover.messages
    )
}

pub(super) fn labels<'a>(
    session: &Session,
    partners: impl IntoIterator<Item = &'a Partner>,
) -> String {
    partners
        .into_iter()
        .map(|partner| label(session, partner))
        .collect::<Vec<_>>()
        .join(", ")
}

fn label(session: &Session, partner: &Partner) -> String {
    match partner {
        Partner::Agent {
            name,
            host: Some(host),
        } => format!("{} on {}", name.name, session.node_label(*host)),
        _ => with_names(session, &partner.to_string()),
    }
}

/// Prints a message after its speaker's name. Continuation lines are indented, so that a message
/// cannot impersonate another speaker.
fn paragraph(out: &mut Output, speaker: &str, text: &str) {
    let mut lines = text.trim_end().lines();
    out.line(format!("{speaker}: {}", lines.next().unwrap_or_default()));
    for text in lines {
        out.line(format!("  {text}"));
    }
}

fn text_of(message: &Value) -> String {
    let items = |name: &str| message[name].as_array().into_iter().flatten();
    let parts =
        items("content").map(|part| part["text"].as_str().unwrap_or("[attachment]").to_owned());
    let calls = items("tool_calls").map(|call| format!("[calls {}]", call["function"]));
    message["content"]
        .as_str()
        .map(str::to_owned)
        .into_iter()
        .chain(parts)
        .chain(calls)
        .collect()
}
