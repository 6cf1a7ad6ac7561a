//! Finds the route of a request, as the server's router does.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use mesh30k_ledger::types::NodeId;

use super::{ROUTES, Route};

/// The keys of the wildcards in a [`RouteTree`]. No segment of a path contains a slash.
const ONE_SEGMENT: &str = "/one";
const ALL_SEGMENTS: &str = "/all";

/// A trie of [`ROUTES`]. The first level is the method.
#[derive(Default)]
struct RouteTree {
    route: Option<Route>,
    children: BTreeMap<&'static str, Self>,
}

impl Route {
    /// Returns the route of a request. `method` is in upper case, and `target` may have a query.
    pub fn find(method: &str, target: &str) -> Option<Self> {
        static TREE: LazyLock<RouteTree> = LazyLock::new(RouteTree::build);

        let method = if method == "HEAD" { "GET" } else { method };
        let path = target.split_once('?').map_or(target, |(path, _)| path);
        let keys: Vec<&str> = std::iter::once(method)
            .chain(path.strip_prefix('/')?.split('/'))
            .collect();
        TREE.find(&keys)
    }
}

/// Returns whether `/v1/via/{member}` carries a request to another member. There, it has the scope
/// of a token with job rights.
pub fn is_carried_via(method: &str, target: &str) -> bool {
    Route::find(method, target).is_some_and(|route| route.is_carried_via)
}

/// Returns the path and query with which `target` reaches `member`.
pub fn via_target(member: NodeId, target: &str) -> String {
    format!("/v1/via/{}{target}", member.0)
}

impl RouteTree {
    fn build() -> Self {
        let mut root = Self::default();
        for &route in ROUTES {
            root.insert(route);
        }
        root
    }

    fn insert(&mut self, route: Route) {
        let mut node = self.children.entry(route.method.as_str()).or_default();
        for segment in route.path.split('/').skip(1) {
            let key = match segment.as_bytes() {
                [b'{', b'*', ..] => ALL_SEGMENTS,
                [b'{', ..] => ONE_SEGMENT,
                _ => segment,
            };
            node = node.children.entry(key).or_default();
        }
        node.route = Some(route);
    }

    /// Prefers a literal segment to a wildcard, and backtracks.
    fn find(&self, keys: &[&str]) -> Option<Route> {
        let Some((&first, rest)) = keys.split_first() else {
            return self.route;
        };
        [first, ONE_SEGMENT]
            .into_iter()
            .find_map(|key| self.children.get(key)?.find(rest))
            .or_else(|| self.children.get(ALL_SEGMENTS)?.route)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::{APPROVE_PLAN, DASHBOARD_FILE};

    #[test]
    fn no_route_hides_another() {
        for &route in ROUTES {
            assert_eq!(Route::find(route.method.as_str(), route.path), Some(route));
        }
        assert_eq!(
            Route::find("HEAD", "/page/data/world.json"),
            Some(DASHBOARD_FILE.route())
        );
        assert_eq!(
            Route::find("POST", "/v1/plans/check/approve"),
            Some(APPROVE_PLAN.route())
        );
    }

    #[test]
    fn via_carries_only_whole_routes() {
        assert!(is_carried_via("GET", "/v1/tasks?own=true"));
        for target in [
            "/v1/tokens",
            "/v1/tasks/../tokens",
            "/v1/tasksx",
            "v1/tasks",
        ] {
            assert!(!is_carried_via("GET", target), "{target}");
        }
    }
}
