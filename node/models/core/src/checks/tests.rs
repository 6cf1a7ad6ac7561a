//! Tests of the rules, on plain text and on answers of model servers.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::calls::{AudioType, Format, Head};

/// The example key in the documentation of AWS.
const KEY: &str = concat!("AKIA", "IOSFODNN7EXAMPLE");

fn checks(list: Value) -> Result<Checks, String> {
    serde_json::from_value(list).map_err(|error| error.to_string())
}

fn blocked(rule: Value, output: Output) -> Option<String> {
    checks(json!([{ "block": rule }]))
        .unwrap()
        .evaluate(output)
        .0
        .blocked
}

fn text(text: &str) -> Output {
    Output::of_text(text.into())
}

fn answer(format: Format, body: &str, chunk_bytes: usize) -> Output {
    let mut output = Output::new(Head {
        status: 200,
        format,
    });
    body.as_bytes()
        .chunks(chunk_bytes)
        .for_each(|chunk| output.feed(chunk));
    output
}

fn stream(events: impl IntoIterator<Item = Value>, newline: &str, chunk_bytes: usize) -> Output {
    let events = events
        .into_iter()
        .map(|event| event.to_string())
        .chain(["[DONE]".to_owned()]);
    answer(
        Format::Events,
        &events
            .map(|data| format!("data: {data}{newline}{newline}"))
            .collect::<String>(),
        chunk_bytes,
    )
}

/// Returns an event that adds `piece` to one of the places where a model can write.
fn event(place: usize, index: usize, piece: &str) -> Value {
    let chat = |delta| json!({ "choices": [{ "index": index, "delta": delta }] });
    match place {
        0 => chat(json!({ "content": piece })),
        1 => chat(json!({ "reasoning_content": piece })),
        2 => {
            json!({ "choices": [{ "delta": { "tool_calls": [{ "index": index, "function": { "arguments": piece } }] } }] })
        }
        _ => {
            json!({ "type": "response.function_call_arguments.delta", "output_index": index, "delta": piece })
        }
    }
}

proptest! {
    #[test]
    fn secret_is_found_however_it_is_split_escaped_and_interleaved(
        (place, token_bytes, chunk_bytes) in (0_usize..4, 1_usize..9, 1_usize..99),
        escapes in prop::collection::vec(any::<bool>(), KEY.len()),
        newline in prop::sample::select(vec!["\n", "\r\n", "\r"]),
    ) {
        let escape = |(letter, is_escaped)| if is_escaped { format!("\\u{:04x}", letter as u32) } else { String::from(letter) };
        let written = format!(r#"{{"key":"{}"}}"#, KEY.chars().zip(escapes).map(escape).collect::<String>());
        let tokens = written.as_bytes().chunks(token_bytes).map(|token| str::from_utf8(token).unwrap());
        let events = tokens.flat_map(|token| [event(place, 0, " and"), event(place, 1, token)]);
        let message = blocked(json!("secrets"), stream(events, newline, chunk_bytes));
        prop_assert_eq!(message.unwrap(), "output check 1 (secrets) failed: the answer contains an AWS access key");
    }

    #[test]
    fn any_bytes_can_be_checked(body in r#"(data: |\n|\r|\\u|d83d|\\|[{}\[\]":,]|"choices"|"delta"|\PC){0,40}"#) {
        let all = checks(json!([{ "flag": "secrets" }, { "flag": "pii" }, { "flag": { "max_bytes": 999 } }])).unwrap();
        for format in [Format::Events, Format::Json, Format::Text] {
            prop_assert!(all.evaluate(answer(format, &body, 3)).0.blocked.is_none());
        }
    }
}

#[test]
fn text_that_a_client_ignores_does_not_split_a_secret() {
    let (start, end) = KEY.split_at(8);
    let [start, end, space] = [start, end, " "].map(|piece| event(0, 0, piece));
    let beside_delta = json!({ "choices": [{ "delta": {}, "message": { "content": " " } }] });
    let without_delta = json!({ "choices": [{ "message": { "content": " " } }] });
    for rest in [
        format!("{space}\ndata: x\n\ndata: {end}"),
        format!("{beside_delta}\n\ndata: {end}"),
        format!("{without_delta}\n\ndata: {end}"),
        format!("{end}\ndata: x"),
    ] {
        let body = format!("data: {start}\n\ndata: {rest}\n\n");
        assert!(
            blocked(json!("secrets"), answer(Format::Events, &body, 7)).is_some(),
            "{body}"
        );
    }
}

#[test]
fn whole_answers_and_errors_are_searched() {
    let call = json!({ "function": { "arguments": json!({ "key": KEY }).to_string() } });
    for body in [
        json!({ "choices": [{ "message": { "content": "a" } }, { "message": { "tool_calls": [call] } }] }),
        json!({ "output": [{ "type": "reasoning", "summary": [{ "text": KEY }] }] }),
        json!({ "output": [{ "type": "message", "content": [{ "type": "output_text", "text": KEY }] }] }),
        json!({ "error": { "message": KEY } }),
        json!({ "choices": [], "error": {}, "detail": KEY }),
        json!({ "type": "response.failed", "response": { "detail": KEY } }),
        json!({ "choices": [{ "delta": {}, "message": { "content": KEY } }] }),
        json!({ "unknown": KEY }),
        json!({ "choices": [{ "text": KEY }] }),
        json!({ "choices": [{ "delta": {}, "text": KEY }] }),
        json!({ "content": [{ "type": "thinking", "thinking": KEY }] }),
        json!({ "content": [{ "type": "tool_use", "input": { "id": KEY } }] }),
        json!({ "content": KEY }),
        json!({ "text": "a", "segments": [{ "text": KEY }] }),
        json!({ "results": [{ "document": { "text": KEY } }] }),
    ] {
        assert!(
            blocked(json!("secrets"), answer(Format::Json, &body.to_string(), 7)).is_some(),
            "{body}"
        );
        assert!(
            blocked(json!("secrets"), stream([body.clone()], "\n", 7)).is_some(),
            "{body}"
        );
    }
    for unusual in [
        format!("error: {KEY}\n\n"),
        format!("data: {KEY}"),
        format!("data: {{}}\ndata: {KEY}\n\n"),
    ] {
        assert!(
            blocked(json!("secrets"), answer(Format::Events, &unusual, 7)).is_some(),
            "{unusual}"
        );
    }
    assert!(blocked(json!("secrets"), Output::of_error(KEY)).is_some());
    for rule in [json!({ "max_bytes": 1 }), json!({ "schema": false })] {
        assert_eq!(blocked(rule, Output::of_error("no such model")), None);
    }
}

/// Returns a stream whose events are named after their type, as Anthropic's are.
fn named_stream(events: &[Value]) -> Output {
    let named = |event: &Value| {
        format!(
            "event: {}\ndata: {event}\n\n",
            event["type"].as_str().unwrap_or("message")
        )
    };
    answer(
        Format::Events,
        &events.iter().map(named).collect::<String>(),
        7,
    )
}

fn text_delta(index: u32, piece: &str) -> Value {
    json!({ "type": "content_block_delta", "index": index, "delta": { "type": "text_delta", "text": piece } })
}

#[test]
fn pieces_are_joined_in_every_streamed_format() {
    let formats: [fn(&str) -> Value; 4] = [
        |piece| text_delta(0, piece),
        |piece| json!({ "choices": [{ "text": piece }] }),
        |piece| json!({ "content": piece, "stop": false }),
        |piece| json!({ "type": "transcript.text.delta", "delta": piece }),
    ];
    let (start, end) = KEY.split_at(8);
    let schema = json!({ "schema": { "type": "array" } });
    for event in formats {
        assert!(
            blocked(json!("secrets"), named_stream(&[start, end].map(event))).is_some(),
            "{}",
            event("")
        );
        assert_eq!(
            blocked(schema.clone(), named_stream(&["[1", "]"].map(event))),
            None,
            "{}",
            event("")
        );
        assert!(
            blocked(schema.clone(), named_stream(&["{", "}"].map(event))).is_some(),
            "{}",
            event("")
        );
    }
}

#[test]
fn other_blocks_do_not_split_a_secret_in_an_anthropic_stream() {
    let (start, end) = KEY.split_at(8);
    let block = json!({ "type": "content_block_start", "index": 1, "content_block": { "type": "text", "text": " " } });
    let ignored = json!({ "type": "content_block_delta", "index": 0, "delta": { "type": "text", "text": " " } });
    for (between, index) in [(text_delta(1, " "), 0), (block, 1), (ignored, 0)] {
        let events = [text_delta(0, start), between, text_delta(index, end)];
        assert!(
            blocked(json!("secrets"), named_stream(&events)).is_some(),
            "{events:?}"
        );
    }
}

#[test]
fn other_choices_do_not_split_a_secret_in_an_infill() {
    let (start, end) = KEY.split_at(8);
    for pieces in [
        [(0, start), (1, " "), (0, end)],
        [(0, start), (1, end), (0, " ")],
    ] {
        let events = pieces.map(|(index, piece)| json!({ "index": index, "content": piece }));
        assert!(
            blocked(json!("secrets"), stream(events, "\n", 7)).is_some(),
            "{pieces:?}"
        );
    }
}

#[test]
fn answer_that_cannot_be_read_fails_every_check() {
    for output in [
        answer(Format::Audio(AudioType::Wav), "RIFF", 7),
        named_stream(&[json!({ "type": "speech.audio.delta", "audio": "AAAA" })]),
        answer(
            Format::Events,
            &format!("event: ping\ndata: {}\n\n", text_delta(0, " ")),
            7,
        ),
        answer(
            Format::Events,
            "event: content_block_delta\ndata: {\"index\":0,\"delta\":{\"text\":\"a\"}}\n\n",
            7,
        ),
    ] {
        assert!(
            blocked(json!({ "agent": "guard" }), output)
                .unwrap()
                .ends_with("cannot be checked")
        );
    }
}

#[test]
fn each_pattern_finds_its_kind() {
    let tail = |length| "a1B2".chars().cycle().take(length).collect::<String>();
    let secrets = [
        (
            "-----BEGIN OPENSSH PRIVATE ",
            "KEY-----".to_owned(),
            "private key",
        ),
        ("m30k_", "0f".repeat(32), "mesh30k"),
        ("ghp_", tail(36), "GitHub"),
        ("glpat-", tail(20), "GitLab"),
        ("AIza", tail(35), "Google"),
        ("hf_", tail(34), "Hugging Face"),
        ("npm_", tail(36), "npm"),
        ("xoxb-", format!("1234567890-{}", tail(24)), "Slack"),
        ("sk_live_", tail(24), "Stripe"),
        ("sk-proj-", tail(48), "an API key"),
        ("eyJ", format!("{0}.eyJ{0}.{0}", tail(20)), "Web Token"),
        ("postgres://app:", "hunter2@db/main".to_owned(), "password"),
    ];
    let secrets = secrets.map(|(start, end, kind)| ("secrets", format!("{start}{end}"), kind));
    let pii = [
        ("ana@example.org", "email"),
        ("+44 20 7946 0958", "phone"),
        ("078-05-1120", "Social Security"),
        ("4111 1111 1111 1111", "card"),
        ("378282246310005", "card"),
        ("GB82 WEST 1234 5698 7654 32", "IBAN"),
    ];
    for (rule, sample, kind) in secrets
        .into_iter()
        .chain(pii.map(|(sample, kind)| ("pii", sample.to_owned(), kind)))
    {
        let message = blocked(json!(rule), text(&format!("It is {sample}."))).unwrap_or_default();
        assert!(
            message.contains(kind) && !message.contains(&sample),
            "{sample}: {message}"
        );
    }
}

#[test]
fn ordinary_text_passes() {
    let ordinary = "risk-adjusted-returns-of-the-2024-portfolio-review, http://host:8080/a@b, \
        pg://app:${PASSWORD}@db, 4111 1111 1111 1112, 0.4111111111111111, 2026-12-26, \
        1+2345678901, serde@1.0.200, 1798312250000";
    for rule in ["secrets", "pii"] {
        assert_eq!(blocked(json!(rule), text(ordinary)), None);
    }
}

#[test]
fn size_and_schema_apply_to_each_choice_and_not_to_the_envelope() {
    let schema = json!({ "schema": { "properties": { "n": { "$ref": "#/$defs/n" } }, "$defs": { "n": { "maximum": 5 } } } });
    let two = |last| {
        stream(
            [(0, "{\"n\":"), (1, "{\"n\":"), (0, "1}"), (1, last)].map(|(at, it)| event(0, at, it)),
            "\n",
            9,
        )
    };
    assert_eq!(blocked(schema.clone(), two("2}")), None);
    assert!(
        blocked(schema.clone(), two("7}"))
            .unwrap()
            .ends_with("at #/$defs/n/maximum")
    );
    assert!(
        blocked(schema.clone(), two("7"))
            .unwrap()
            .ends_with("not JSON")
    );
    assert!(blocked(schema.clone(), stream([], "\n", 9)).is_some());
    assert_eq!(
        blocked(schema, stream([event(2, 0, "[")], "\n", 9)),
        None,
        "a tool call is not the final answer"
    );
    assert_eq!(blocked(json!({ "max_bytes": 7 }), two("2}")), None);
    assert!(
        blocked(json!({ "max_bytes": 7 }), two("22}"))
            .unwrap()
            .ends_with("has 8 bytes; the limit is 7")
    );
    assert_eq!(
        blocked(json!({ "regex": "choices|delta" }), two("2}")),
        None
    );
    assert!(blocked(json!({ "regex": "Zoë" }), text(r#""Zo\u00eb""#)).is_some());
}

#[test]
fn costly_and_invalid_rules_are_refused() {
    let twice = |level: u32| json!({ "allOf": vec![json!({ "$ref": format!("#/$defs/{}", level + 1) }); 2] });
    let doubling: Value = (0..14)
        .map(|it| (it.to_string(), twice(it)))
        .chain([("14".into(), json!(true))])
        .collect();
    for (rule, words) in [
        (
            json!({ "schema": { "$ref": "#/$defs/0", "$defs": doubling } }),
            "expands to more than",
        ),
        (
            json!({ "schema": { "items": { "$ref": "#" } } }),
            "recursive",
        ),
        (
            json!({ "schema": { "patternProperties": { "enum": { "$ref": "#" } } } }),
            "recursive",
        ),
        (
            json!({ "schema": { "$ref": "file:///etc/passwd" } }),
            "cannot resolve",
        ),
        (
            json!({ "schema": { "$schema": "file:///etc/passwd" } }),
            "unsupported scheme",
        ),
        (
            json!({ "schema": { "items": { "$id": "urn:other" } } }),
            "`$id` is not supported",
        ),
        (
            json!({ "schema": { "pattern": "(a{999}){999}" } }),
            "when compiled",
        ),
        (
            json!({ "schema": { "type": "text" } }),
            "output check 1 (schema) is invalid",
        ),
        (json!({ "regex": "(a{999}){999}" }), "when compiled"),
        (json!({ "regex": "(" }), "unclosed group"),
        (json!("secret"), "expected one of"),
    ] {
        let reason = checks(json!([{ "flag": rule }])).unwrap_err();
        assert!(
            reason.contains(words) && !reason.contains('\n'),
            "{rule}: {reason}"
        );
    }
    assert!(
        checks(json!(vec![json!({ "flag": "pii" }); 17]))
            .unwrap_err()
            .contains("limit is 16")
    );
    let wide = json!({ "schema": { "items": { "anyOf": vec![false; 2_000] } } });
    assert!(
        blocked(wide, text(&json!(vec![0; 2_000]).to_string()))
            .unwrap()
            .contains("limit for this schema")
    );
}

#[test]
fn patterns_are_limited_across_all_schemas_of_a_list() {
    let check = json!({ "flag": { "schema": { "allOf": vec![json!({ "pattern": "a" }); 32] } } });
    assert!(checks(json!([check, check])).unwrap().memory_bytes() >= 64 << 20);
    assert!(
        checks(json!([check, check, check]))
            .unwrap_err()
            .contains("more than 64 patterns in total")
    );
}

#[test]
fn long_key_counts_once_for_each_value_below_it() {
    let below_key = |key_bytes: usize| {
        let key = "k".repeat(key_bytes);
        checks(
            json!([{ "flag": { "schema": { "properties": { key: { "allOf": vec![true; 100] } } } } }]),
        )
    };
    assert!(below_key(5_000).unwrap().memory_bytes() > 2 << 20);
    assert!(below_key(20_000).unwrap_err().contains("use shorter keys"));
}

#[test]
fn large_answer_is_judged_without_describing_its_errors() {
    let wide = json!({ "items": { "anyOf": (0..100).map(|it| json!({ "const": it })).collect::<Vec<_>>() } });
    let rule =
        json!({ "schema": { "items": { "$ref": "#/$defs/wide" }, "$defs": { "wide": wide } } });
    let judge = |item: u32, count: usize| {
        blocked(rule.clone(), text(&json!([vec![item; count]]).to_string()))
    };
    assert_eq!(judge(99, 1_000), None);
    assert!(
        judge(100, 1_000)
            .unwrap()
            .ends_with("too large to say where")
    );
    assert!(judge(100, 1).unwrap().ends_with("/anyOf/0/const"));
}

#[test]
fn deepest_schema_fits_the_stack() {
    let schema = (0..48).fold(
        json!({ "pattern": "^[а-я]+$" }),
        |inner, _| json!({ "items": inner }),
    );
    let nested = |word| {
        text(
            &(0..48)
                .fold(json!(word), |inner, _| json!([inner]))
                .to_string(),
        )
    };
    assert_eq!(blocked(json!({ "schema": schema }), nested("да")), None);
    assert!(blocked(json!({ "schema": schema }), nested("no")).is_some());
}

#[test]
fn checking_agent_fails_closed_and_is_never_quoted() {
    let guarded =
        checks(json!([{ "block": { "agent": "guard" } }, { "block": "secrets" }])).unwrap();
    assert!(guarded.evaluate(text(KEY)).1.is_empty());
    for (reply, passes) in [
        (Ok(" Pass.\n"), true),
        (Ok("password found"), false),
        (Ok(""), false),
        (Err(NoReply::Absent), false),
    ] {
        let (mut verdict, questions) = guarded.evaluate(text("hello"));
        assert_eq!(questions[0].texts, [b"hello"]);
        verdict.on_replies(&questions[0], reply.map(|reply| vec![reply.into()]));
        assert_eq!(verdict.is_clean(), passes);
        assert!(!verdict.blocked.unwrap_or_default().contains("password"));
    }
}
