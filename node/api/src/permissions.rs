//! Access control for the API: each route needs one [`Permission`], and each token has one
//! [`Scope`].
//!
//! [The route table](crate::routes) assigns permissions to routes. The node, the dashboard's relay
//! and the MCP server all enforce it. A route that it does not list is open only to the owner
//! token.

use crate::routes::Route;

/// A request with this header and the owner token has only the scope of a login. The dashboard's
/// relay sends it.
pub const AS_LOGIN_HEADER: &str = "mesh30k-as-login";

/// The kind of a caller, which decides its permissions. All but one are kinds of token.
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
    /// Anyone on the public port of a public network. It has no token.
    Gateway,
}

/// What a route lets its caller do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Load the dashboard's files, and check liveness and readiness. It needs no token.
    Public,
    /// Learn where the owner token is stored. It needs no token, but is granted only to the node's
    /// own user and to root, and never through a proxy.
    FindOwner,
    /// Read the metrics, which name nobody. It needs a token only once a proxy is configured.
    ReadMetrics,
    /// Read what every member knows. It needs a token, except for a local program on a node of a
    /// public network that has no proxy.
    ReadMesh,
    /// Read the ledger and its proofs. Like [`Self::ReadMesh`], but also through a gateway.
    ReadLedger,
    /// Simulate and send what is signed. The signatures are its authority, so a gateway takes it too.
    Transact,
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

impl Permission {
    /// Returns the permission that a request needs. `method` is in upper case.
    pub fn of(method: &str, path: &str) -> Self {
        Route::find(method, path).map_or(Self::Administer, |route| route.permission)
    }

    /// Returns the scopes that have this permission. The list is empty if tokens do not matter.
    pub const fn scopes(self) -> &'static [Scope] {
        use Scope::{Agent, Calls, Gateway, Jobs, Login, Owner};
        match self {
            Self::Public | Self::FindOwner => &[],
            Self::ReadMetrics | Self::ReadMesh => &[Owner, Login, Calls, Jobs, Agent],
            Self::ReadLedger => &[Owner, Login, Calls, Jobs, Agent, Gateway],
            Self::Transact => &[Owner, Login, Gateway],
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

    /// Returns whether this permission reads what every member knows: the mesh or the ledger.
    pub const fn is_read(self) -> bool {
        matches!(self, Self::ReadMesh | Self::ReadLedger)
    }

    /// Returns whether a token with `scope` has this permission.
    pub fn is_granted_to(self, scope: Scope) -> bool {
        self.scopes().contains(&scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
