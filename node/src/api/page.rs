//! The node's page: the files of `node/page` as they are.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use mesh30k_ledger::types::Hash;

/// Nothing of elsewhere is loaded, run or asked, and nobody shows the page inside of another.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, media type and content of each file.
type File = (&'static str, &'static str, &'static [u8]);

const FILES: [File; 21] = [
    ("/", HTML, include_bytes!("../../page/index.html")),
    ("/page/style.css", STYLE, include_bytes!("../../page/style.css")),
    ("/page/icon.svg", "image/svg+xml", include_bytes!("../../page/icon.svg")),
    ("/page/data/world.json", "application/json", include_bytes!("../../page/data/world.json")),
    ("/page/bar.js", SCRIPT, include_bytes!("../../page/bar.js")),
    ("/page/carbon.js", SCRIPT, include_bytes!("../../page/carbon.js")),
    ("/page/cells.js", SCRIPT, include_bytes!("../../page/cells.js")),
    ("/page/client.js", SCRIPT, include_bytes!("../../page/client.js")),
    ("/page/council.js", SCRIPT, include_bytes!("../../page/council.js")),
    ("/page/event.js", SCRIPT, include_bytes!("../../page/event.js")),
    ("/page/health.js", SCRIPT, include_bytes!("../../page/health.js")),
    ("/page/kinds.js", SCRIPT, include_bytes!("../../page/kinds.js")),
    ("/page/live.js", SCRIPT, include_bytes!("../../page/live.js")),
    ("/page/main.js", SCRIPT, include_bytes!("../../page/main.js")),
    ("/page/mesh.js", SCRIPT, include_bytes!("../../page/mesh.js")),
    ("/page/order.js", SCRIPT, include_bytes!("../../page/order.js")),
    ("/page/own.js", SCRIPT, include_bytes!("../../page/own.js")),
    ("/page/paint.js", SCRIPT, include_bytes!("../../page/paint.js")),
    ("/page/panels.js", SCRIPT, include_bytes!("../../page/panels.js")),
    ("/page/text.js", SCRIPT, include_bytes!("../../page/text.js")),
    ("/page/votes.js", SCRIPT, include_bytes!("../../page/votes.js")),
];

/// The page as a node serves it: nobody signs there.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    files().route("/signer", get(|| async { Json(()) }))
}

/// A route for each file.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, file| {
        router.route(file.0, get(move |headers: HeaderMap| async move { answer(file, &headers) }))
    })
}

/// The file, or that the browser has it already.
fn answer((_, kind, content): File, headers: &HeaderMap) -> Response {
    let tag = format!("\"{}\"", Hash::of(content));
    let is_known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let mut response = if is_known { StatusCode::NOT_MODIFIED.into_response() } else { content.into_response() };
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Kept, but asked for anew each time: the next version of the program may have another.
        (header::CACHE_CONTROL, "no-cache"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_that_the_page_names_is_served_and_the_other_way_round() {
        let mut named = BTreeSet::from(["/".to_owned()]);
        for (path, _, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            let quoted = text.split(['"', '\'']).filter(|word| word.contains('.') && !word.contains(' '));
            named.extend(quoted.clone().filter(|word| word.starts_with("/page/")).map(str::to_owned));
            named.extend(quoted.filter_map(|word| word.strip_prefix("./")).map(|word| format!("/page/{word}")));
            for banned in ["https://", "innerHTML", "insertAdjacentHTML", "eval("] {
                assert!(!text.contains(banned), "{path} has {banned}");
            }
        }
        let served: BTreeSet<String> = FILES.iter().map(|(path, ..)| (*path).to_owned()).collect();
        assert_eq!(named, served);
    }

    #[test]
    fn a_browser_that_has_the_file_is_told_so() {
        let first = answer(FILES[0], &HeaderMap::new());
        assert_eq!(
            (first.status(), first.headers()[header::CONTENT_TYPE].as_bytes()),
            (StatusCode::OK, HTML.as_bytes())
        );
        assert_eq!(first.headers().get_all(header::CONTENT_TYPE).iter().count(), 1);
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        assert_eq!(answer(FILES[0], &headers).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(answer(FILES[1], &headers).status(), StatusCode::OK);
    }
}
