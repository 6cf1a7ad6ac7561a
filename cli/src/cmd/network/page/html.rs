//! Markup into which no text gets unescaped.

use std::fmt::Display;

use mesh30k_ledger::types::visible;

/// Made by [`html!`] alone. It is no `Display`, so that it can't be mistaken for text.
#[derive(Default)]
pub(super) struct Html(pub(super) String);

/// What may stand in an element or in an attribute in double quotes.
pub(super) trait Content {
    fn markup(&self) -> String;
}

impl Content for Html {
    fn markup(&self) -> String {
        self.0.clone()
    }
}

impl<T: Display> Content for T {
    fn markup(&self) -> String {
        visible(&self.to_string())
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
            .replace('"', "&quot;")
    }
}

impl FromIterator<Self> for Html {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        Self(parts.into_iter().map(|part| part.0).collect())
    }
}

/// As `format!`, with every argument escaped. `concat!` keeps a template from capturing a variable by name, past the escaping.
macro_rules! html {
    ($template:expr $(, $value:expr)* $(,)?) => {
        Html(std::fmt::format(format_args!(concat!($template) $(, super::html::Content::markup(&$value))*)))
    };
}
pub(super) use html;

#[test]
fn text_stays_text_and_markup_is_escaped_once() {
    let inner = html!("<b title=\"{0}\">{0}</b>", "\"><i>&\u{202e}");
    let text = r"&quot;&gt;&lt;i&gt;&amp;\u202e";
    assert_eq!(html!("<p>{}</p>", inner).0, format!("<p><b title=\"{text}\">{text}</b></p>"));
}
