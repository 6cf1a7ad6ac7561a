//! Images in texts, written as in Markdown: `![image](data:image/png;base64,DATA)`.
//!
//! A tool's result and a model's prompt are texts. In this form, an image passes through any step
//! between them.

/// What precedes the URL of an image.
const START: &str = "![image](";
const SCHEME: &str = "data:image/";

/// The first image of a text, and the text around it.
#[derive(Debug, PartialEq, Eq)]
pub struct Found<'a> {
    pub before: &'a str,
    /// A `data:` URL.
    pub url: &'a str,
    pub after: &'a str,
}

/// Returns an image as text. Returns `None` unless `mime_type` is that of an image and `base64` has
/// only Base64 digits.
pub fn to_text(mime_type: &str, base64: &str) -> Option<String> {
    let url = format!("data:{mime_type};base64,{base64}");
    is_image_url(&url).then(|| format!("{START}{url})"))
}

/// Finds the first image in a text, in linear time.
pub fn find(text: &str) -> Option<Found<'_>> {
    text.match_indices(START).find_map(|(position, _)| {
        let (before, rest) = text.split_at_checked(position)?;
        let rest = rest.strip_prefix(START)?;
        // Stopping at the next `!` keeps the search linear.
        let (url, rest) = rest.split_at_checked(rest.find([')', '!'])?)?;
        let after = rest.strip_prefix(')')?;
        is_image_url(url).then_some(Found { before, url, after })
    })
}

fn is_image_url(url: &str) -> bool {
    let consists_of = |text: &str, signs: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
    };
    let parts = url
        .strip_prefix(SCHEME)
        .and_then(|rest| rest.split_once(";base64,"));
    parts.is_some_and(|(format, data)| consists_of(format, "+-.") && consists_of(data, "+/="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_found_anywhere_in_a_text() {
        let before = "é ![image](https://example.org/a.png) ![image](data:image/png;base64,A ";
        let text = format!("{before}{}?", to_text("image/png", "AA+/==").unwrap());
        assert_eq!(
            find(&text),
            Some(Found {
                before,
                url: "data:image/png;base64,AA+/==",
                after: "?"
            })
        );
    }

    #[test]
    fn only_inline_images_are_accepted() {
        assert_eq!(to_text("text/html", "AAAA"), None);
        assert_eq!(to_text("image/png", "AA) text"), None);
        assert_eq!(to_text("image/png", ""), None);
        assert_eq!(find(&START.repeat(100_000)), None);
    }
}
