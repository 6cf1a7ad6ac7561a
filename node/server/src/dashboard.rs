//! Serves the dashboard: the static files in `node/server/dashboard`, embedded in the binary.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use mesh30k_ledger::types::Hash;

/// Content Security Policy: allows only same-origin resources and forbids framing.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, media type and content of a file.
type File = (&'static str, &'static str, &'static [u8]);

const FILES: [File; 21] = [
    ("/", HTML, include_bytes!("../dashboard/index.html")),
    ("/page/style.css", STYLE, include_bytes!("../dashboard/style.css")),
    ("/page/icon.svg", "image/svg+xml", include_bytes!("../dashboard/icon.svg")),
    ("/page/data/world.json", "application/json", include_bytes!("../dashboard/data/world.json")),
    ("/page/bar.js", SCRIPT, include_bytes!("../dashboard/bar.js")),
    ("/page/carbon.js", SCRIPT, include_bytes!("../dashboard/carbon.js")),
    ("/page/cells.js", SCRIPT, include_bytes!("../dashboard/cells.js")),
    ("/page/client.js", SCRIPT, include_bytes!("../dashboard/client.js")),
    ("/page/council.js", SCRIPT, include_bytes!("../dashboard/council.js")),
    ("/page/event.js", SCRIPT, include_bytes!("../dashboard/event.js")),
    ("/page/health.js", SCRIPT, include_bytes!("../dashboard/health.js")),
    ("/page/kinds.js", SCRIPT, include_bytes!("../dashboard/kinds.js")),
    ("/page/live.js", SCRIPT, include_bytes!("../dashboard/live.js")),
    ("/page/main.js", SCRIPT, include_bytes!("../dashboard/main.js")),
    ("/page/mesh.js", SCRIPT, include_bytes!("../dashboard/mesh.js")),
    ("/page/order.js", SCRIPT, include_bytes!("../dashboard/order.js")),
    ("/page/own.js", SCRIPT, include_bytes!("../dashboard/own.js")),
    ("/page/paint.js", SCRIPT, include_bytes!("../dashboard/paint.js")),
    ("/page/panels.js", SCRIPT, include_bytes!("../dashboard/panels.js")),
    ("/page/text.js", SCRIPT, include_bytes!("../dashboard/text.js")),
    ("/page/votes.js", SCRIPT, include_bytes!("../dashboard/votes.js")),
];

/// Returns the dashboard routes for a node. The dashboard is read-only here, because the node holds no keys for signing
/// commands.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    files().route("/signer", get(|| async { Json(()) }))
}

/// Returns a router with one route per file.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, file| {
        router.route(file.0, get(move |headers: HeaderMap| async move { answer(file, &headers) }))
    })
}

/// Responds with the file, or with 304 if the browser's ETag matches.
fn answer((_, kind, content): File, headers: &HeaderMap) -> Response {
    let tag = format!("\"{}\"", Hash::of(content));
    let is_known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let mut response = if is_known { StatusCode::NOT_MODIFIED.into_response() } else { content.into_response() };
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Browsers may cache the file but must revalidate it, because an upgrade can change it.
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
    fn referenced_files_match_served_files() {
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
    fn matching_etag_returns_not_modified() {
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
