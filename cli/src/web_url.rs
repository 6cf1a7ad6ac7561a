//! HTTP and HTTPS URLs in arguments that may also be names or paths.

use url::{ParseError, Url};

use crate::exit::UsageError;

/// A URL that a user has typed or pasted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WebUrl {
    /// The part that goes to the server.
    pub(crate) address: Url,
    /// The text after `#`, percent-decoded.
    pub(crate) fragment: Option<String>,
}

impl WebUrl {
    /// Returns `None` if the argument is something else. White space around it is ignored.
    pub(crate) fn parse(argument: &str) -> Result<Option<Self>, UsageError> {
        let mut address = match Url::parse(argument.trim()) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => url,
            Ok(_) | Err(ParseError::RelativeUrlWithoutBase) => return Ok(None),
            Err(error) => {
                return Err(UsageError(format!(
                    "`{argument}` is not a valid URL: {error}"
                )));
            }
        };

        let fragment = address.fragment().map(|fragment| {
            percent_encoding::percent_decode_str(fragment)
                .decode_utf8_lossy()
                .into_owned()
        });
        address.set_fragment(None);
        Ok(Some(Self { address, fragment }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_forms_give_the_same_url() {
        for text in [
            "https://a.org/n?v=1#ab cd",
            " HTTPS://A.org:443/n?v=1#ab%20cd\r\n",
            "https://a.org/n?v=1#ab \ncd\u{a0}",
        ] {
            let url = WebUrl::parse(text).unwrap().unwrap();
            assert_eq!(url.address.as_str(), "https://a.org/n?v=1");
            assert_eq!(url.fragment.as_deref(), Some("ab cd"));
        }
    }

    #[test]
    fn names_and_paths_are_not_urls() {
        for text in ["a.wasm", "./a#b", "builtin:colstats", "name@ben", ""] {
            assert_eq!(WebUrl::parse(text).unwrap(), None, "{text}");
        }
        let error = WebUrl::parse("http://a.org:99999/").unwrap_err();
        assert!(error.0.contains("invalid port"), "{error}");
    }
}
