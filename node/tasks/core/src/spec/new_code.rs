//! New code for the parts of a native task that run again.

use std::collections::BTreeMap;

use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Mount;
use mesh30k_types::native::Environment;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::origin::Origin;
use super::{Program, SpecError, TaskSpec};

/// Replaces these fields of a [`NativeProgram`](super::NativeProgram). It has none that give a job
/// a right, such as the network or a cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewCode {
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub environment: Option<Environment>,
    /// The parts whose own inputs change. None of them may have succeeded.
    pub parts: Vec<NewInputs>,
    pub origin: Option<Origin>,
}

/// Replaces the inputs of one part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInputs {
    pub part: u32,
    /// Without it, the part keeps its stdin.
    pub stdin: Option<BlobRef>,
    pub mounts: Vec<Mount>,
}

impl NewCode {
    /// Checks that `spec` can take new code. The caller checks the parts of the result.
    ///
    /// # Errors
    /// Fails unless the task is native and its outputs are not compared, or if the origin is too
    /// large.
    pub fn check(&self, spec: &TaskSpec) -> Result<(), SpecError> {
        // The receipts of a WASI job name its hash, and a vote needs the same code on all hosts.
        if !matches!(spec.program, Program::Native(_)) || spec.options.compare {
            return Err(SpecError::NewCode);
        }
        self.origin.as_ref().map_or(Ok(()), Origin::check)
    }

    /// Drops the inputs that equal those in `spec`, so that the journal does not repeat them.
    pub fn drop_unchanged(&mut self, spec: &TaskSpec) {
        self.parts.retain(|new| {
            spec.parts.get(new.part as usize).is_some_and(|old| {
                old.mounts != new.mounts || new.stdin.is_some_and(|stdin| stdin != old.stdin)
            })
        });
    }

    /// Puts the code into `spec`. The `inherited` files stay on top of all others.
    pub fn apply_to(&self, spec: &mut TaskSpec, inherited: Option<BlobRef>) {
        let Program::Native(program) = &mut spec.program else {
            return;
        };
        program.args.clone_from(&self.args);
        program.env.clone_from(&self.env);
        program.mounts.clone_from(&self.mounts);
        program.environment.clone_from(&self.environment);
        spec.options.origin = self.origin.clone().map(Box::new);

        for part in &mut spec.parts {
            part.mounts.pop_if(|mount| Some(mount.tree) == inherited);
        }
        for new in &self.parts {
            if let Some(part) = spec.parts.get_mut(new.part as usize) {
                part.stdin = new.stdin.unwrap_or(part.stdin);
                part.mounts.clone_from(&new.mounts);
            }
        }
        if let Some(tree) = inherited {
            spec.mount_last(tree);
        }
    }
}
