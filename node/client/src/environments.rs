//! Package environments for native jobs.

use mesh30k_api::environments::{Environment, EnvironmentRequest};

use crate::{ApiClient, ClientError};

impl ApiClient {
    /// Resolves an environment file to exact versions. This can take minutes; the node limits the
    /// time.
    ///
    /// # Errors
    /// Fails if the file has no solution, the node lacks micromamba or uv, or a package server is
    /// down.
    pub fn resolve_environment(
        &self,
        request: &EnvironmentRequest,
    ) -> Result<Environment, ClientError> {
        self.post_without_timeout("/v1/environments", request)
    }
}
