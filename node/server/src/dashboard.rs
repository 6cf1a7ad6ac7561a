//! Serves the dashboard and the explorer: the static files in `node/server/dashboard`, embedded in
//! the binary.

use axum::Router;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use mesh30k_ledger::types::Hash;

/// Content Security Policy: allows only same-origin resources and forbids framing.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, media type and content of a file.
type File = (&'static str, &'static str, &'static [u8]);

/// Embeds a file of `node/server/dashboard` under `/page/`.
macro_rules! embed {
    ($kind:expr, $name:literal) => {
        (
            concat!("/page/", $name),
            $kind,
            include_bytes!(concat!("../dashboard/", $name)),
        )
    };
}

const FILES: [File; 64] = [
    ("/", HTML, include_bytes!("../dashboard/index.html")),
    (
        "/explorer",
        HTML,
        include_bytes!("../dashboard/explorer/index.html"),
    ),
    embed!(STYLE, "style.css"),
    embed!(STYLE, "explorer/style.css"),
    embed!(STYLE, "plans.css"),
    embed!("image/svg+xml", "icon.svg"),
    embed!("application/json", "data/world.json"),
    embed!(SCRIPT, "agents.js"),
    embed!(SCRIPT, "archive.js"),
    embed!(SCRIPT, "ask.js"),
    embed!(SCRIPT, "bar.js"),
    embed!(SCRIPT, "carbon.js"),
    embed!(SCRIPT, "cells.js"),
    embed!(SCRIPT, "client.js"),
    embed!(SCRIPT, "directory.js"),
    embed!(SCRIPT, "event.js"),
    embed!(SCRIPT, "explorer/accounts.js"),
    embed!(SCRIPT, "explorer/api.js"),
    embed!(SCRIPT, "explorer/blocks.js"),
    embed!(SCRIPT, "explorer/carbon.js"),
    embed!(SCRIPT, "explorer/embedded.js"),
    embed!(SCRIPT, "explorer/home.js"),
    embed!(SCRIPT, "explorer/main.js"),
    embed!(SCRIPT, "explorer/nodes.js"),
    embed!(SCRIPT, "explorer/pages.js"),
    embed!(SCRIPT, "explorer/proposals.js"),
    embed!(SCRIPT, "explorer/widgets.js"),
    embed!(SCRIPT, "footprint.js"),
    embed!(SCRIPT, "graph.js"),
    embed!(SCRIPT, "health.js"),
    embed!(SCRIPT, "kinds.js"),
    embed!(SCRIPT, "layout.js"),
    embed!(SCRIPT, "ledger.js"),
    embed!(SCRIPT, "live.js"),
    embed!(SCRIPT, "login.js"),
    embed!(SCRIPT, "main.js"),
    embed!(SCRIPT, "mesh.js"),
    embed!(SCRIPT, "models.js"),
    embed!(SCRIPT, "nodes.js"),
    embed!(SCRIPT, "order.js"),
    embed!(SCRIPT, "output.js"),
    embed!(SCRIPT, "overview.js"),
    embed!(SCRIPT, "own.js"),
    embed!(SCRIPT, "paint.js"),
    embed!(SCRIPT, "panels.js"),
    embed!(SCRIPT, "parts.js"),
    embed!(SCRIPT, "plan.js"),
    embed!(SCRIPT, "plans.js"),
    embed!(SCRIPT, "poll.js"),
    embed!(SCRIPT, "pool.js"),
    embed!(SCRIPT, "progress.js"),
    embed!(SCRIPT, "questions.js"),
    embed!(SCRIPT, "resources.js"),
    embed!(SCRIPT, "reviews.js"),
    embed!(SCRIPT, "router.js"),
    embed!(SCRIPT, "run.js"),
    embed!(SCRIPT, "simulation.js"),
    embed!(SCRIPT, "submit.js"),
    embed!(SCRIPT, "table.js"),
    embed!(SCRIPT, "task.js"),
    embed!(SCRIPT, "tasks.js"),
    embed!(SCRIPT, "text.js"),
    embed!(SCRIPT, "trends.js"),
    embed!(SCRIPT, "votes.js"),
];

/// Returns a router with one route per file.
pub(super) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, file| {
        router.route(
            file.0,
            get(move |headers: HeaderMap| async move { answer(file, &headers) }),
        )
    })
}

/// Responds with the file, or with 304 if the browser's ETag matches.
fn answer((_, kind, content): File, headers: &HeaderMap) -> Response {
    let tag = format!("\"{}\"", Hash::of(content));
    let is_cached = headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|etag| etag.as_bytes() == tag.as_bytes());
    let mut response = if is_cached {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        content.into_response()
    };

    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // The node recognises a proxy by the `Referer` of the page's requests.
        (header::REFERRER_POLICY, "same-origin"),
        // Browsers may cache the file but must revalidate it, because an upgrade can change it.
        (header::CACHE_CONTROL, "no-cache"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mesh30k_ledger::features::carbon::ESTIMATE_METHOD;
    use mesh30k_ledger::features::escrow::EnergyMethod;

    use super::*;

    #[test]
    fn task_page_describes_energy_as_the_ledger_does() {
        let script = include_str!("../dashboard/task.js");
        assert!(script.contains(&format!("ESTIMATE_METHOD = '{ESTIMATE_METHOD}';")));
        for (name, method) in [
            ("counters", EnergyMethod::Counters),
            ("tdp", EnergyMethod::Tdp),
            ("unknown_processor", EnergyMethod::UnknownProcessor),
            ("class_default", EnergyMethod::ClassDefault),
            ("per_token", EnergyMethod::PerToken),
        ] {
            assert!(
                script.contains(&format!("{name}: '{}',", method.describe())),
                "{name}"
            );
        }
    }

    #[test]
    fn referenced_files_match_served_files() {
        let mut named = BTreeSet::from(["/".to_owned(), "/explorer".to_owned()]);
        for (path, _, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            let quoted = text
                .split(['"', '\''])
                .filter(|word| word.contains('.') && !word.contains(' '));
            let folder = path.rsplit_once('/').unwrap().0;
            named.extend(quoted.filter_map(|word| match word.split_once('/')? {
                (".", name) => Some(format!("{folder}/{name}")),
                (".." | "page", name) => Some(format!("/page/{name}")),
                _ => None,
            }));
            // An absolute path would break the dashboard behind a reverse proxy.
            for banned in [
                "https://",
                "=\"/",
                "'/page/",
                "innerHTML",
                "insertAdjacentHTML",
                "eval(",
            ] {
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
            (
                first.status(),
                first.headers()[header::CONTENT_TYPE].as_bytes()
            ),
            (StatusCode::OK, HTML.as_bytes())
        );
        assert_eq!(
            first.headers().get_all(header::CONTENT_TYPE).iter().count(),
            1
        );
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        assert_eq!(
            answer(FILES[0], &headers).status(),
            StatusCode::NOT_MODIFIED
        );
        assert_eq!(answer(FILES[1], &headers).status(), StatusCode::OK);
    }
}
