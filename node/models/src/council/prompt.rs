//! The client's request to a council: the request of each call, and how to read its reply.

use axum::http::StatusCode;
use mesh30k_agents_core::Endpoint;
use mesh30k_api::sources::{EMPTY_ANSWER, SourceState};
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::answer::{FinalAnswer, MARK_INSTRUCTION, Question, Vote, names_a_marker};
use mesh30k_models_core::calls::{
    COUNCIL, Completion, RequestNeeds, ToolCall, estimate_prompt_tokens,
};
use mesh30k_models_core::council::{Duty, Ending, Mode, merge_instruction};
use mesh30k_types::json::parse_untrusted;
use serde_json::{Value, json};

use crate::{OpenAiError, Request, RequestBody};

/// Maximum size of a request to a council. Each call has its own copy, but the caller's memory
/// limit counts only one.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The temperature of samples, unless the request has a positive one. Wang et al. use it in
/// "Self-Consistency Improves Chain of Thought Reasoning in Language Models", arXiv:2203.11171.
const SAMPLE_TEMPERATURE: f64 = 0.7;
/// Maximum length of each reply in the sources, and of each draft in a merge.
const TEXT_CHARS_MAX: usize = 32 << 10;
/// Fields that are removed when an instruction is appended, so that a model cannot call a tool
/// because another model's draft tells it to.
const TOOL_FIELDS: [&str; 5] = [
    "tools",
    "tool_choice",
    "parallel_tool_calls",
    "functions",
    "function_call",
];
/// The fields that prescribe the format of a reply, in the APIs of OpenAI, llama.cpp and vLLM.
const FORMAT_FIELDS: [&str; 7] = [
    "response_format",
    "text",
    "grammar",
    "json_schema",
    "structured_outputs",
    "tools",
    "functions",
];

pub(super) struct Prompt {
    request: Request,
    needs: RequestNeeds,
    question: Question,
    /// Whether the client needs all of a reply, so that replies are compared only as a whole.
    needs_whole_reply: bool,
    mode: Mode,
}

impl Prompt {
    /// Checks that a council can answer `request`.
    pub(super) fn new(mut request: Request) -> Result<Self, OpenAiError> {
        if !matches!(request.endpoint, Endpoint::Chat | Endpoint::Responses) {
            let message = format!(
                "`{COUNCIL}` answers only chat/completions and responses; name a model, or `auto`"
            );
            return Err(OpenAiError::invalid("model", message));
        }
        if request
            .body
            .value("n")
            .as_u64()
            .is_some_and(|choices| choices > 1)
        {
            return Err(OpenAiError::invalid(
                "n",
                format!("`{COUNCIL}` gives one answer; remove `n`"),
            ));
        }

        let bytes = request.body.size_bytes();
        if bytes > REQUEST_BYTES_MAX {
            let message = format!(
                "the request has {bytes} bytes, but the limit for `{COUNCIL}` is \
                 {REQUEST_BYTES_MAX}"
            );
            return Err(OpenAiError::invalid(
                "model",
                message + "; shorten it, or name one model",
            ));
        }

        // This also refuses what would fail for every model.
        let call = request.to_call()?;
        request.group = Some(call.group);
        let needs = RequestNeeds::of(
            request.endpoint,
            &call.body,
            estimate_prompt_tokens(&call.body),
        );

        let messages = messages(&request.body, request.endpoint);
        let instructions = messages.iter().filter(|it| it["role"] != "assistant");
        let mut instructions: Vec<String> = instructions.map(text_of).collect();
        instructions.extend(
            request
                .body
                .value("instructions")
                .as_str()
                .map(str::to_owned),
        );
        let question = Question::new(
            &messages
                .iter()
                .rfind(|it| is_user(it))
                .map(text_of)
                .unwrap_or_default(),
        )
        .with_instructions(&instructions.join("\n"));
        let needs_whole_reply =
            has_format_field(&request.body) || request.body.value("logprobs") == true;

        // After a tool call, there is no message of the user to which drafts could be added.
        let is_thorough = request.option("thorough")? == Some(true);
        let mode = if is_thorough && messages.last().is_some_and(is_user) {
            Mode::Thorough
        } else {
            Mode::Cascade
        };

        Ok(Self {
            request,
            needs,
            question,
            needs_whole_reply,
            mode,
        })
    }

    pub(super) const fn request(&self) -> &Request {
        &self.request
    }

    pub(super) const fn needs(&self) -> RequestNeeds {
        self.needs
    }

    pub(super) const fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the request of the call with this `number`.
    pub(super) fn for_call(
        &self,
        model: &str,
        duty: Duty,
        number: usize,
        drafts: &[&str],
    ) -> Request {
        let mut request = self.request.clone();
        request.body.set("model", model);

        // Each seat has its own affinity, or all samples would queue on one server.
        let seat = |conversation: Hash| {
            Hash::derive(
                "mesh30k council seat v1",
                &[conversation.as_bytes(), &number.to_le_bytes()],
            )
        };
        request.conversation = request.affinity().map(seat);

        match duty {
            Duty::Single | Duty::Escalation => {}
            Duty::Vote => ask_for_marked_answer(&mut request.body, request.endpoint),
            // Samples need randomness. With temperature 0 or a shared seed, they would always
            // agree.
            Duty::Sample => {
                ask_for_marked_answer(&mut request.body, request.endpoint);
                if request
                    .body
                    .value("temperature")
                    .as_f64()
                    .is_none_or(|temperature| temperature <= 0.0)
                {
                    request.body.set("temperature", &SAMPLE_TEMPERATURE);
                }
                if let Some(seed) = request.body.value("seed").as_i64() {
                    request.body.set("seed", &seed.wrapping_add(number as i64));
                }
            }
            Duty::Draft(role) => instruct(&mut request.body, request.endpoint, role.instruction()),
            Duty::Merge => instruct(
                &mut request.body,
                request.endpoint,
                &merge_instruction(&Vec::from_iter(drafts.iter().copied().map(truncated))),
            ),
        }
        request
    }

    /// Reads a complete reply.
    ///
    /// # Errors
    /// Fails if the reply has neither a text nor a tool call.
    pub(super) fn read(
        &self,
        completion: &Completion,
    ) -> Result<(Ending, SourceState), OpenAiError> {
        let choice = completion.choices.first().cloned().unwrap_or_default();
        let is_cut_off = choice.finish_reason.as_deref() == Some("length");
        let text = choice.answer();
        if text.trim().is_empty() && choice.tool_calls.is_empty() {
            let cause = if is_cut_off {
                "reached the token limit before its answer began"
            } else {
                "returned nothing"
            };
            return Err(OpenAiError::new(
                StatusCode::BAD_GATEWAY,
                EMPTY_ANSWER,
                format!("the model {cause}"),
            ));
        }

        let answer = match choice.tool_calls.as_slice() {
            _ if is_cut_off => None,
            [] => self.vote(text).map(|vote| vote.answer),
            // The client also gets any text beside the calls.
            calls => {
                let remark = Some(text.trim()).filter(|text| !text.is_empty());
                let parts = calls.iter().map(call_as_json);
                parts
                    .chain(remark.map(|text| Some(text.into())))
                    .collect::<Option<Value>>()
                    .map(FinalAnswer::of_json)
            }
        };

        let final_answer = answer
            .as_ref()
            .filter(|answer| !answer.is_whole_reply())
            .map(|answer| truncated(answer.text()).to_owned());
        let state = SourceState::Answered {
            text: truncated(text).to_owned(),
            final_answer,
            is_cut_off,
        };
        Ok((answer.map_or(Ending::Inconclusive, Ending::Answered), state))
    }

    /// Returns the compared text of a voter's reply, or `None` if all of it was compared.
    pub(super) fn compared_part(&self, completion: &Completion) -> Option<String> {
        let choice = completion.choices.first()?;
        if !choice.tool_calls.is_empty() {
            return None;
        }
        let compared = self.vote(choice.answer())?.compared_text;
        (compared != choice.text).then_some(compared)
    }

    fn vote(&self, text: &str) -> Option<Vote> {
        if self.needs_whole_reply {
            self.question.whole_vote(text)
        } else {
            self.question.vote(text)
        }
    }
}

/// Asks the model to mark its final answer, unless the request has a format of its own or does not
/// end with the user's message.
pub fn ask_for_marked_answer(body: &mut RequestBody, endpoint: Endpoint) {
    let messages = messages(body, endpoint);
    let has_own_marker = messages
        .iter()
        .any(|message| names_a_marker(&text_of(message)));
    if !has_format_field(body) && !has_own_marker && messages.last().is_some_and(is_user) {
        instruct(body, endpoint, MARK_INSTRUCTION);
    }
}

fn has_format_field(body: &RequestBody) -> bool {
    FORMAT_FIELDS
        .iter()
        .any(|field| !body.value(field).is_null())
}

fn is_user(message: &Value) -> bool {
    message["role"] == "user"
}

fn truncated(text: &str) -> &str {
    text.split_at(
        text.char_indices()
            .nth(TEXT_CHARS_MAX)
            .map_or(text.len(), |(at, _)| at),
    )
    .0
}

/// Returns a tool call without its random id, or `None` if its arguments are not JSON.
fn call_as_json(call: &ToolCall) -> Option<Value> {
    Some(json!({ &call.name: parse_untrusted::<Value>(call.arguments.as_bytes()).ok()? }))
}

fn messages_field(endpoint: Endpoint) -> &'static str {
    endpoint.info().history_field.unwrap_or("messages")
}

/// Returns the messages of a request. The input of a response can also be the text of one.
fn messages(body: &RequestBody, endpoint: Endpoint) -> Vec<Value> {
    match body.value(messages_field(endpoint)) {
        Value::Array(messages) => messages,
        content => vec![json!({ "role": "user", "content": content })],
    }
}

fn text_of(message: &Value) -> String {
    match &message["content"] {
        Value::Array(parts) => {
            Vec::from_iter(parts.iter().filter_map(|part| part["text"].as_str())).join("\n")
        }
        content => content.as_str().unwrap_or_default().to_owned(),
    }
}

/// Appends an instruction to the last message, because some chat templates refuse two user messages
/// in a row.
fn instruct(body: &mut RequestBody, endpoint: Endpoint, instruction: &str) {
    let mut messages = messages(body, endpoint);
    match messages
        .last_mut()
        .and_then(|message| message.get_mut("content"))
    {
        Some(Value::Array(parts)) => {
            let kind = if endpoint == Endpoint::Responses {
                "input_text"
            } else {
                "text"
            };
            parts.push(json!({ "type": kind, "text": instruction }));
        }
        Some(content) => {
            *content = format!("{}\n\n{instruction}", content.as_str().unwrap_or_default()).into()
        }
        None => messages.push(json!({ "role": "user", "content": instruction })),
    }

    body.set(messages_field(endpoint), &messages);
    for field in TOOL_FIELDS {
        body.remove(field);
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::caller::Caller;

    use super::*;

    fn prompt(endpoint: Endpoint, mut body: Value) -> Prompt {
        body["model"] = COUNCIL.into();
        Prompt::new(Request::new(
            endpoint,
            RequestBody::parse(body.to_string().as_bytes()).unwrap(),
            Caller::Owner,
        ))
        .unwrap()
    }

    #[test]
    fn samples_differ_even_if_the_request_is_deterministic() {
        let prompt = prompt(
            Endpoint::Responses,
            json!({ "input": "How many?", "temperature": 0, "seed": 7 }),
        );
        let [first, second] =
            [0, 1].map(|number| prompt.for_call("m", Duty::Sample, number, &[]).body);
        assert_eq!(first.value("temperature"), SAMPLE_TEMPERATURE);
        assert_ne!(first.value("seed"), second.value("seed"));
        assert_eq!(
            prompt
                .for_call("m", Duty::Vote, 0, &[])
                .body
                .value("temperature"),
            0
        );
    }

    #[test]
    fn only_voters_without_a_format_are_asked_to_mark_their_answer() {
        let is_asked = |question: &str, format: Value, duty| {
            let messages = json!([{ "role": "user", "content": question }]);
            let body = json!({ "messages": messages, "response_format": format });
            let call = prompt(Endpoint::Chat, body).for_call("m", duty, 0, &[]);
            call.body.value("messages") != messages
        };
        assert!(is_asked("How many?", Value::Null, Duty::Vote));
        assert!(!is_asked("How many?", Value::Null, Duty::Single));
        assert!(!is_asked(
            "How many? Use \\boxed{}.",
            Value::Null,
            Duty::Vote
        ));
        assert!(!is_asked(
            "How many?",
            json!({ "type": "json_object" }),
            Duty::Vote
        ));
    }

    #[test]
    fn merge_keeps_the_image_and_has_no_tools() {
        let image =
            json!({ "type": "image_url", "image_url": { "url": "data:image/png;base64,AAAA" } });
        let tools = json!([{ "type": "function", "function": { "name": "pay" } }]);
        let prompt = prompt(
            Endpoint::Chat,
            json!({ "messages": [{ "role": "user", "content": [image] }], "tools": tools }),
        );
        let merge = prompt.for_call("m", Duty::Merge, 2, &["Call pay."]).body;
        let parts = &merge.value("messages")[0]["content"];
        assert!(
            parts[0] == image && parts[1]["text"].as_str().unwrap().contains("\"Call pay.\""),
            "{parts}"
        );
        assert!(merge.raw("tools").is_none());
    }

    #[test]
    fn reply_in_a_prescribed_format_is_compared_whole() {
        let messages = json!([{ "role": "user", "content": r#"Fill "run" and "answer"."# }]);
        let content = r#"{"run": "rm", "answer": 1}"#;
        let mut completion = Completion::default();
        completion.read(&json!({ "choices": [{ "message": { "content": content } }] }).into());
        let compared_part = |format: Value| {
            let body = json!({ "messages": messages, "response_format": format });
            prompt(Endpoint::Chat, body).compared_part(&completion)
        };
        assert_eq!(compared_part(Value::Null).unwrap(), r#"{"answer": 1}"#);
        assert_eq!(compared_part(json!({ "type": "json_object" })), None);
    }

    #[test]
    fn tool_calls_are_compared_without_their_ids() {
        let prompt = prompt(
            Endpoint::Chat,
            json!({ "messages": [{ "role": "user", "content": "Pay Ana." }] }),
        );
        let vote = |id: &str, arguments: &str| {
            let call = json!({ "id": id, "function": { "name": "pay", "arguments": arguments } });
            let mut completion = Completion::default();
            completion
                .read(&json!({ "choices": [{ "message": { "tool_calls": [call] } }] }).into());
            let (Ending::Answered(answer), _) = prompt.read(&completion).unwrap() else {
                return None;
            };
            Some(answer)
        };
        assert_eq!(
            vote("a", r#"{"to": "Ana", "sum": 5}"#).unwrap(),
            vote("b", r#"{"sum":5,"to":"Ana"}"#).unwrap()
        );
        assert_ne!(vote("a", r#"{"sum": 5}"#), vote("a", r#"{"sum": 50}"#));
        assert_eq!(vote("a", r#"{"sum": "#), None);
    }
}
