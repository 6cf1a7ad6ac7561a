//! HTML templating that escapes all interpolated text.

use std::fmt::Display;

use mesh30k_ledger::types::visible;

/// Escaped markup, built only by [`html!`]. It does not implement `Display`, so it cannot be
/// mistaken for text.
#[derive(Default)]
pub(super) struct Html(pub(super) String);

/// A value that can be inserted into an element or a double-quoted attribute.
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

impl From<Option<Self>> for Html {
    fn from(part: Option<Self>) -> Self {
        part.unwrap_or_default()
    }
}

impl FromIterator<Self> for Html {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        Self(parts.into_iter().map(|part| part.0).collect())
    }
}

/// Like `format!`, but escapes every argument. `concat!` prevents implicit variable capture, which
/// would bypass escaping.
macro_rules! html {
    ($template:expr $(, $value:expr)* $(,)?) => {
        Html(std::fmt::format(format_args!(concat!($template) $(, $crate::page::html::Content::markup(&$value))*)))
    };
}
pub(super) use html;

pub(super) fn panel(title: &str, body: &Html) -> Html {
    html!("<section><h2>{}</h2>{}</section>\n", title, *body)
}

pub(super) fn hint(text: &str) -> Html {
    html!(r#"<p class="hint">{}</p>"#, text)
}

/// Renders a command that one click selects.
pub(super) fn command(line: &str) -> Html {
    html!(r#"<pre class="command">{}</pre>"#, line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_exactly_once() {
        let inner = html!("<b title=\"{0}\">{0}</b>", "\"><i>&\u{202e}");
        let text = r"&quot;&gt;&lt;i&gt;&amp;\u202e";
        assert_eq!(
            html!("<p>{}</p>", inner).0,
            format!("<p><b title=\"{text}\">{text}</b></p>")
        );
    }
}
