//! The position and the message of each mistake in `mistakes.txt`, and how diagnostics are
//! rendered.

use mesh30k_plans_core::syntax::Plan;
use mesh30k_plans_core::{DIAGNOSTICS_MAX, compile};

use crate::catalog;

/// Returns each case's expectation and its marked source.
pub(crate) fn cases() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("mistakes.txt")
        .split("\n=== ")
        .skip(1)
        .map(|case| case.split_once('\n').unwrap())
}

#[test]
fn each_mistake_has_the_right_position_and_message() {
    let catalog = catalog();
    let mut wrong = Vec::new();
    for (expected, marked) in cases() {
        let (message, help) = expected.split_once(" | ").unwrap_or((expected, ""));
        let (line, text) = (1..)
            .zip(marked.lines())
            .find(|(_, text)| text.contains('‸'))
            .unwrap();
        let column = 1 + text.chars().position(|it| it == '‸').unwrap() as u32;
        let unix = marked.replace('‸', "");
        for source in [&unix, &format!("\u{feff}{}", unix.replace('\n', "\r\n"))] {
            let found = compile(source, &catalog).err().unwrap_or_default();
            let is_right = matches!(&found[..], [it] if (it.line, it.column) == (line, column)
                && it.message.contains(message) && it.help.as_deref().unwrap_or("").contains(help));
            if !is_right {
                wrong.push(format!("{expected}\n{marked}\n{found:?}\n"));
            }
        }
        // The same mistake is found in the JSON form.
        if let Ok(plan) = Plan::parse(&unix)
            && !compile(&plan.to_json(), &catalog).is_err_and(|found| {
                found[0]
                    .message
                    .contains(message.split("line").next().unwrap())
            })
        {
            wrong.push(format!("{expected}\n{}", plan.to_json()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(cases().count() >= 50);
}

#[test]
fn event_is_checked_before_it_starts() {
    let mut catalog = catalog();
    catalog.denied.clear();
    let check = |arguments: &str| compile(&format!("event.start({arguments});"), &catalog);
    check(r#"payload="go", to=["camera"], min="90%", timeout=20m"#).unwrap();
    for (arguments, message) in [
        (r#"payload="go", to=[]"#, "names no agent"),
        (r#"payload="go", timeout=21m"#, "1s to 20m"),
    ] {
        let found = check(arguments).unwrap_err();
        assert!(found[0].message.contains(message), "{found:?}");
    }
}

#[test]
fn several_mistakes_are_reported_in_order_up_to_a_limit() {
    let source: String = (0..100)
        .map(|number| format!("a{number} = missing;\n"))
        .collect();
    let lines: Vec<_> = compile(&source, &catalog())
        .unwrap_err()
        .iter()
        .map(|found| found.line as usize)
        .collect();
    assert_eq!(lines, Vec::from_iter(1..=DIAGNOSTICS_MAX));
}

#[test]
fn diagnostic_shows_the_line_and_marks_the_mistake() {
    let source = "total = 1;\nmodel.ask(prompt=totl);\n";
    let expected = "\
error: unknown name `totl`
 --> a.plan:2:18
  |
2 | model.ask(prompt=totl);
  |                  ^^^^
  |
  = help: did you mean `total`?";
    let rendered = compile(source, &catalog()).unwrap_err()[0].render("a.plan", source);
    assert_eq!(rendered, expected);
}

#[test]
fn rendering_is_short_and_has_no_control_characters() {
    let long = "é\u{1b}[2J\u{202e}\r".repeat(10_000);
    let source = format!("a = [\"{long}\", file(\"/{long}\"), \"{long}\"];");
    let mut diagnostic = compile(&source, &catalog()).unwrap_err().remove(0);
    assert!(
        diagnostic
            .render("a.plan", &source)
            .contains("a.plan:1:70015")
    );
    // A client renders what a node sends, so the range may not fit the source.
    for (start, end) in [
        (diagnostic.start, diagnostic.end),
        (7, 3),
        (usize::MAX, 0),
        (0, usize::MAX),
    ] {
        diagnostic.start = start;
        diagnostic.end = end;
        diagnostic.help = Some(long.clone());
        let rendered = diagnostic.render("\u{1b}]0;a", &source);
        assert!(rendered.chars().count() < 1_500, "{rendered}");
        assert!(
            !rendered.contains(['\u{1b}', '\u{202e}', '\r']),
            "{rendered:?}"
        );
    }
}
