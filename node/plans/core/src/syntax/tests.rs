//! Round trips between the two forms, over generated trees.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::cursor::comment_line;
use super::tree::{Comments, OPERATORS, SETTINGS};
use super::*;

/// Texts made of the pieces that have a meaning in one of the forms.
fn text() -> impl Strategy<Value = String> {
    let pieces = select(vec![
        "\"",
        "\"\"\"",
        "\\",
        "\\\\",
        "$",
        "{",
        "}",
        "${",
        "${a}",
        "\\${",
        "#",
        "\n",
        "\r\n",
        "\r",
        "\t",
        " ",
        "\0",
        "\\u0041",
        "\u{1b}[2J",
        "\u{202e}",
        "\u{feff}",
        "\u{e0041}",
        "\u{85}",
        "é",
        "😀",
        "a line that is long enough to make the printer wrap\n",
    ]);
    let piece =
        prop_oneof![5 => pieces.prop_map(str::to_owned), 1 => any::<char>().prop_map(String::from)];
    vec(piece, 0..7).prop_map(|pieces| pieces.concat())
}

fn word(text: impl Into<String>) -> Word {
    Word {
        text: text.into(),
        span: Span::default(),
    }
}

fn node(form: Form) -> Node {
    Node::new(form, Span::default())
}

fn words(all: &[&'static str]) -> BoxedStrategy<Word> {
    select(all.to_vec()).prop_map(word).boxed()
}

fn fields(
    names: BoxedStrategy<Word>,
    values: BoxedStrategy<Node>,
) -> impl Strategy<Value = Vec<Field>> {
    vec((names, values), 0..5).prop_map(|pairs| {
        let mut seen = std::collections::BTreeSet::new();
        let distinct = pairs
            .into_iter()
            .filter(|(name, _)| seen.insert(name.text.clone()));
        distinct
            .map(|(name, value)| Field { name, value })
            .collect()
    })
}

/// Names that are keywords or JSON keys in other places.
fn any_name() -> BoxedStrategy<Word> {
    words(&[
        "a", "_b2", "e5", "not", "do", "plan", "null", "args", "name", "steps", "each", "when",
        "after",
    ])
}

fn call(values: BoxedStrategy<Node>) -> impl Strategy<Value = Form> {
    let action = words(&["file.read", "do.x", "not.y", "plan.a.b", "true.if"]);
    (action, fields(any_name(), values))
        .prop_map(|(action, arguments)| Form::Call(action, arguments))
}

fn template(pieces: Vec<(String, Node)>, end: String) -> Form {
    let parts = pieces
        .into_iter()
        .flat_map(|(text, node)| [Part::Text(text), Part::Node(node)]);
    let parts: Vec<_> = parts
        .chain([Part::Text(end)])
        .filter(|part| *part != Part::Text(String::new()))
        .collect();
    if parts.len() > 1 {
        Form::Template(parts)
    } else {
        Form::Null
    }
}

fn expression() -> BoxedStrategy<Node> {
    let numbers = words(&[
        "0",
        "-0",
        "7",
        "-1.50",
        "1e5",
        "2E-3",
        "9007199254740993",
        "8MiB",
        "1.5s",
        "-3d",
        "1e2B",
    ]);
    let leaf = prop_oneof![
        1 => select(vec![Form::Null, Form::Bool(true), Form::Bool(false)]),
        1 => numbers.prop_map(|number| Form::Number(number.text)),
        1 => words(&["a", "item", "order", "notes", "plan", "s", "file"]).prop_map(|name| Form::Name(name.text)),
        3 => text().prop_map(Form::Text),
    ];
    let recursive = leaf.prop_map(node).prop_recursive(5, 24, 3, |inner| {
        let key = prop_oneof![any_name(), text().prop_map(word)].boxed();
        let boxed = || inner.clone().prop_map(Box::new);
        let operator = select(OPERATORS.map(|entry| entry.0).to_vec());
        prop_oneof![
            2 => (vec((text(), inner.clone()), 1..3), text()).prop_map(|(pieces, end)| template(pieces, end)),
            1 => vec(inner.clone(), 0..3).prop_map(Form::List),
            1 => fields(key, inner.clone()).prop_map(Form::Record),
            1 => (boxed(), any_name()).prop_map(|(base, name)| Form::Member(base, name)),
            1 => (boxed(), boxed()).prop_map(|(base, key)| Form::Index(base, key)),
            1 => boxed().prop_map(Form::Not),
            3 => (operator, boxed(), boxed()).prop_map(|(operator, left, right)| Form::Binary(operator, left, right)),
            1 => (words(&["len", "file"]), vec(inner.clone(), 0..3)).prop_map(|(name, all)| Form::Function(name, all)),
            1 => call(inner.clone()),
        ]
        .prop_map(node)
    });
    recursive.boxed()
}

fn comment_lines() -> impl Strategy<Value = Vec<String>> {
    vec(text().prop_map(|line| comment_line(&line)), 0..3)
}

fn comments() -> impl Strategy<Value = Comments> {
    (comment_lines(), comment_lines()).prop_map(|(above, mut trailing)| Comments {
        above,
        trailing: trailing.pop(),
    })
}

fn block(depth: usize) -> BoxedStrategy<Block> {
    let name = || proptest::option::of(any_name());
    let mut bodies = vec![
        (
            name(),
            call(expression()).prop_map(|call| Body::Node(node(call))),
        )
            .boxed(),
        (any_name().prop_map(Some), expression().prop_map(Body::Node)).boxed(),
    ];
    if depth > 0 {
        let body = (fields(words(&MODIFIERS), expression()), block(depth - 1));
        bodies.push(
            (
                name(),
                body.prop_map(|(modifiers, block)| Body::Block(modifiers, block)),
            )
                .boxed(),
        );
    }
    let statement = (comments(), proptest::strategy::Union::new(bodies)).prop_map(
        |(comments, (name, body))| Statement {
            comments,
            name,
            body,
            span: Span::default(),
        },
    );
    let parts = (vec(statement, 0..4), comment_lines());
    parts
        .prop_map(|(statements, end_comments)| Block {
            statements,
            end_comments,
        })
        .boxed()
}

fn plan() -> impl Strategy<Value = Plan> {
    let parts = (comments(), fields(words(&SETTINGS), expression()), block(2));
    parts.prop_map(|(comments, settings, block)| Plan {
        comments,
        settings,
        block,
    })
}

proptest! {
    #[test]
    fn both_forms_read_back_as_the_same_tree(plan in plan()) {
        let text = plan.to_text();
        let json = plan.to_json();
        for source in [&text, &json, &format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
            prop_assert_eq!(Plan::parse(source), Ok(plan.clone()), "{}", source);
        }
        prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{}", json);
        prop_assert!(!(text + &json).contains(|it| is_invisible(it) && it != '\n' && it != '\t'));
    }

    #[test]
    fn json_strings_are_read_as_serde_json_writes_them(text in text().prop_map(|text| text.replace('$', "S"))) {
        let json = serde_json::json!({"steps": [{"name": "a", "value": text}]}).to_string();
        prop_assert_eq!(&Plan::parse(&json).unwrap().block.statements[0].body, &Body::Node(node(Form::Text(text))));
    }
}

#[test]
fn printer_keeps_comments_and_order_and_wraps_long_calls() {
    let source = r#"# About
plan(budget=1.50,name="x",) # settings
a=wasm.run(when=true,program="builtin:colstats", # inside
 each=[1],args=["a long argument, so that the call does not fit on one line", "b"],retries=2)
do { # opening
  b = (1+2)*3 ;;
  # end of block
}; # closing
# end of file"#;
    let expected = r#"# About
plan(budget=1.50, name="x");  # settings

# inside
a = wasm.run(
  when=true,
  program="builtin:colstats",
  each=[1],
  args=["a long argument, so that the call does not fit on one line", "b"],
  retries=2
);

# closing
do {  # opening
  b = (1 + 2) * 3;

  # end of block
}

# end of file
"#;
    assert_eq!(
        Plan::parse(&Plan::parse(source).unwrap().to_json())
            .unwrap()
            .to_text(),
        expected
    );
}

#[test]
fn deepest_expression_converts_and_deeper_ones_are_refused() {
    for (open, close) in [
        ("[", "]"),
        ("{a: ", "}"),
        ("\"x${", "}\""),
        ("not ", ""),
        ("", " + 1"),
        ("", ".a"),
        ("1 - (", ")"),
        ("a.b(c=", ")"),
    ] {
        let nested = |levels: usize| {
            Plan::parse(&format!(
                "x = {}a{};",
                open.repeat(levels),
                close.repeat(levels)
            ))
        };
        let plan = nested(DEPTH_MAX - 1).unwrap();
        assert_eq!(Plan::parse(&plan.to_json()), Ok(plan));
        for levels in [DEPTH_MAX, 50_000] {
            assert!(
                nested(levels)
                    .unwrap_err()
                    .message
                    .contains("more than 32 levels"),
                "{open}{close}"
            );
        }
    }
    for source in [
        "do {".repeat(50_000),
        "{\"steps\": [".repeat(40_000),
        format!("x = {}", "(".repeat(50_000)),
    ] {
        assert!(
            Plan::parse(&source)
                .unwrap_err()
                .message
                .contains("levels deep")
        );
    }
}

#[test]
fn comment_ends_at_every_kind_of_line_end() {
    let steps = |line_end: &str| {
        let source = ["a = 1;", "# a note", "b = 2;", ""].join(line_end);
        Plan::parse(&source).unwrap().to_json()
    };
    for line_end in ["\r\n", "\r"] {
        assert_eq!(steps(line_end), steps("\n"), "{line_end:?}");
    }
}
