//! The arguments of `native.run` that `wasm.run` does not have.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_plans_core::value::{Fields, Value};
use mesh30k_tasks_core::spec::NativeProgram;
use mesh30k_types::caller::Caller;
use mesh30k_types::connectivity::Connectivity;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{Environment, EnvironmentKind, Outputs, ResourceRequest};

use super::Arguments as _;
use crate::services::{Services, blocking};

/// Returns the program without its environment, which only a run may resolve.
pub(super) fn program(arguments: &Fields, env: BTreeMap<String, String>) -> NativeProgram {
    let default = ResourceRequest::default();
    let resources = ResourceRequest {
        cpus: arguments
            .number("cpus")
            .map_or(default.cpus, |count| count as u32),
        gpus: arguments
            .number("gpus")
            .map_or(default.gpus, |count| count as u32),
        memory_bytes: arguments.number("memory").map(|bytes| bytes as u64),
        time_ms: arguments.number("time").map(|ms| ms as u64),
        ..default
    };

    NativeProgram {
        args: arguments
            .word("command")
            .map(str::to_owned)
            .into_iter()
            .collect(),
        env,
        mounts: Vec::new(),
        working_dir: None,
        start_dir: None,
        outputs: Outputs::OutDir,
        connectivity: Connectivity::default(),
        data: Vec::new(),
        caches: Vec::new(),
        environment: None,
        resources,
        // A run repeats an interrupted call without asking, which is safe only without the network.
        needs_network: false,
        needs_confinement: false,
        checkpoint: None,
        is_idempotent: arguments.get("cache") == Some(&Value::Bool(true)),
    }
}

/// Resolves the call's packages, if it names any. This contacts package servers.
pub(crate) async fn environment(
    services: &Arc<Services>,
    arguments: &Fields,
) -> Result<Option<Environment>, Failure> {
    let given = |name| {
        arguments
            .get(name)
            .filter(|value| **value != Value::Null)
            .cloned()
    };
    let (kind, file) = match (given("conda"), given("requirements")) {
        (None, None) => return Ok(None),
        (Some(file), None) => (EnvironmentKind::Conda, file),
        (None, Some(file)) => (EnvironmentKind::Python, file),
        (Some(_), Some(_)) => {
            return Err(Failure::invalid(
                "the step has both `conda` and `requirements`; use a `pip:` section instead",
            ));
        }
    };

    let files = Arc::clone(services);
    let text = blocking(move || file.to_text(&*files).map(|text| text.to_string())).await?;
    services
        .tasks
        .resolve_environment(Caller::Owner, kind, &text, None)
        .await
        .map(Some)
}

#[cfg(test)]
mod tests {
    use super::super::reuse_key;
    use super::super::tests::call;
    use super::*;

    #[test]
    fn native_call_is_repeatable_but_not_cached_by_default() {
        let arguments = [
            ("command", Value::text("cc")),
            ("cpus", Value::Number(4.0)),
            ("time", Value::Number(9.0)),
        ];
        let call = call("native.run", "a", &arguments);
        let resources = ResourceRequest {
            cpus: 4,
            time_ms: Some(9),
            ..ResourceRequest::default()
        };
        let expected = NativeProgram {
            args: vec!["cc".to_owned()],
            resources,
            ..NativeProgram::default()
        };
        assert_eq!(program(&call.arguments, BTreeMap::new()), expected);
        assert_eq!(reuse_key(&call), None);
        assert!(!call.action.is_irreversible());
    }
}
