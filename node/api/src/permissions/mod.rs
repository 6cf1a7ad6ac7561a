//! Access control for the API: each route needs one [`Permission`], and each token has one
//! [`Scope`].
//!
//! [`ROUTES`] is the only place that assigns permissions to routes. The node, the dashboard's relay
//! and the MCP server all enforce it. A route that it does not list is open only to the owner
//! token.

mod table;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use self::table::ROUTES;

/// A request with this header and the owner token has only the scope of a login. The dashboard's
/// relay sends it.
pub const AS_LOGIN_HEADER: &str = "mesh30k-as-login";

/// The keys of the wildcards in a [`RouteTree`]. No segment of a path contains a slash.
const ONE_SEGMENT: &str = "/one";
const ALL_SEGMENTS: &str = "/all";

/// Returns whether `/v1/via/{member}` carries requests for `path` to another member. There, they
/// have [`Scope::Jobs`].
pub fn is_carried_via(path: &str) -> bool {
    [
        "/v1/tasks",
        "/v1/blob",
        "/v1/environments",
        "/v1/data-sets/search",
    ]
    .iter()
    .any(|prefix| path.starts_with(prefix))
}

/// The kind of a token, which decides its permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Owner,
    /// A dashboard's login token.
    Login,
    /// A spending token without job rights.
    Calls,
    /// A spending token with job rights.
    Jobs,
    /// The token of an attached agent.
    Agent,
}

/// What a route lets its caller do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Load the dashboard's files and check liveness. It needs no token.
    Public,
    /// Learn where the owner token is stored. It needs no token, but is never granted through a
    /// proxy.
    FindOwner,
    /// Read what every member knows. It needs a token only on a node that is behind a proxy.
    ReadMesh,
    /// Read and cancel tasks. A spending token sees only its own tasks.
    FollowWork,
    /// Use models, conversations and MCP.
    Ask,
    /// Check and store plans, which does not run them.
    ProposePlans,
    /// Read the token's own spending limit.
    ReadBudget,
    /// Make calls that count against a spending limit.
    Call,
    /// Upload files, and submit and retry tasks.
    SubmitTasks,
    /// Prepare the uploads and environments of jobs, connect to them, and release their outputs.
    StageJobs,
    /// Use the dashboard: ask a model, approve and run stored plans, answer reviews, and send
    /// signed commands.
    Operate,
    /// Manage the node, and its tokens, agents and stored files.
    Administer,
    /// Fetch and answer an agent's calls.
    Work,
}

/// A trie of [`ROUTES`]. The first level is the method.
#[derive(Default)]
struct RouteTree {
    permission: Option<Permission>,
    children: BTreeMap<&'static str, Self>,
}

impl Permission {
    /// Returns the permission that a request needs. `method` is in upper case, and `path` has no
    /// query.
    pub fn of(method: &str, path: &str) -> Self {
        static TREE: LazyLock<RouteTree> = LazyLock::new(RouteTree::build);
        let method = if method == "HEAD" { "GET" } else { method };
        let keys: Vec<&str> = std::iter::once(method)
            .chain(path.split('/').skip(1))
            .collect();
        TREE.find(&keys).unwrap_or(Self::Administer)
    }

    /// Returns the scopes that have this permission. The list is empty if tokens do not matter.
    pub const fn scopes(self) -> &'static [Scope] {
        use Scope::{Agent, Calls, Jobs, Login, Owner};
        match self {
            Self::Public | Self::FindOwner => &[],
            Self::ReadMesh => &[Owner, Login, Calls, Jobs, Agent],
            Self::FollowWork => &[Owner, Login, Calls, Jobs],
            // A login approves plans. If it could also write them, it could use all of the owner's
            // files and tools.
            Self::Ask | Self::ProposePlans => &[Owner, Calls, Jobs],
            Self::ReadBudget => &[Calls, Jobs],
            Self::Call => &[Calls, Jobs, Agent],
            Self::SubmitTasks => &[Owner, Login, Jobs],
            Self::StageJobs => &[Owner, Jobs],
            Self::Operate => &[Owner, Login],
            Self::Administer => &[Owner],
            Self::Work => &[Agent],
        }
    }

    /// Returns whether a token with `scope` has this permission.
    pub fn is_granted_to(self, scope: Scope) -> bool {
        self.scopes().contains(&scope)
    }
}

impl RouteTree {
    fn build() -> Self {
        let mut root = Self::default();
        for &(permission, routes) in ROUTES {
            for &route in routes {
                root.insert(route, permission);
            }
        }
        root
    }

    fn insert(&mut self, route: &'static str, permission: Permission) {
        let mut node = self;
        for segment in route.split('/') {
            let key = match segment.as_bytes() {
                [b'{', b'*', ..] => ALL_SEGMENTS,
                [b'{', ..] => ONE_SEGMENT,
                _ => segment.trim_end(),
            };
            node = node.children.entry(key).or_default();
        }
        node.permission = Some(permission);
    }

    /// Prefers a literal segment to a wildcard and backtracks, as the server's router does.
    fn find(&self, keys: &[&str]) -> Option<Permission> {
        let Some((&first, rest)) = keys.split_first() else {
            return self.permission;
        };
        let below = |key: &str| self.children.get(key).and_then(|child| child.find(rest));
        below(first)
            .or_else(|| below(ONE_SEGMENT))
            .or_else(|| self.children.get(ALL_SEGMENTS)?.permission)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_route_hides_another() {
        for &(permission, routes) in ROUTES {
            for route in routes {
                let (method, path) = route.split_once(' ').unwrap();
                assert_eq!(Permission::of(method, path), permission, "{route}");
            }
        }
        assert_eq!(
            Permission::of("HEAD", "/page/data/world.json"),
            Permission::Public
        );
        assert_eq!(
            Permission::of("POST", "/v1/plans/check/approve"),
            Permission::Operate
        );
    }

    #[test]
    fn unlisted_route_is_only_for_the_owner() {
        for (method, path) in [
            ("GET", "/v1/new"),
            ("GET", "/v1/status/more"),
            ("PUT", "/healthz"),
            ("GET", ""),
        ] {
            assert_eq!(
                Permission::of(method, path).scopes(),
                [Scope::Owner],
                "{method} {path}"
            );
        }
    }
}
