//! Chooses a first chat model that suits this machine.

use anyhow::Result;
use mesh30k_resources::Monitor;
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::or_dash;

use super::hub::{Hub, Projector};
use super::llama_cpp::{self, Release};
use crate::cmd::node::layers;
use crate::session::Session;
use crate::units::size;

/// A repository on Hugging Face, and what its `Q4_K_M` file needs.
struct Tier {
    repo: &'static str,
    /// The weights, a context of 4,096 tokens and the server's buffers, rounded up.
    memory_mib: u64,
    cores: u32,
}

/// The best model comes first. All have the Apache licence, are not gated, know many languages and
/// answer without thinking first. They are small, because the download of llama.cpp uses only the
/// CPU on Linux.
const TIERS: [Tier; 2] = [
    Tier {
        repo: "unsloth/Qwen3-4B-Instruct-2507-GGUF",
        memory_mib: 3_584,
        cores: 4,
    },
    Tier {
        repo: "Qwen/Qwen2.5-1.5B-Instruct-GGUF",
        memory_mib: 1_792,
        cores: 2,
    },
];
const SMALLEST_REPO: &str = "Qwen/Qwen2.5-0.5B-Instruct-GGUF";

/// The model to suggest, and what this machine lacks to serve it.
pub(in crate::cmd) struct StarterModel {
    repo: &'static str,
    needs_llama: bool,
}

impl StarterModel {
    /// Chooses by the memory that the local node lends to models. Without a node, it assumes the
    /// default settings.
    pub(in crate::cmd) fn for_this_machine(session: &Session) -> Result<Self> {
        let file = session.local_node().map(|node| node.config_file());
        let config = layers(file.as_deref(), &[])?.finish()?;
        let resources = Monitor::new(&config, monotonic()).latest();
        Ok(Self {
            repo: repo_for(resources.limits.memory_mib, resources.readings.cores),
            needs_llama: llama_cpp::find().is_none(),
        })
    }

    /// Returns the arguments of the command that serves the model.
    pub(in crate::cmd) fn command(&self) -> Vec<String> {
        let mut words = vec![
            "model".to_owned(),
            "serve".to_owned(),
            format!("hf:{}", self.repo),
        ];
        if self.needs_llama {
            words.push("--download-llama".to_owned());
        }
        words
    }

    /// Asks the publishers what that command would download, and describes each download.
    pub(in crate::cmd) fn downloads(&self) -> Result<Vec<String>> {
        let mut downloads = Vec::new();
        if self.needs_llama {
            let archive = Release::look_up()?.archive;
            downloads.push(format!("{} ({})", archive.url, size(archive.bytes)));
        }

        let model = Hub::from_environment()?.find(&self.repo.parse()?, Projector::Automatic)?;
        downloads.push(format!(
            "{} ({}, licence: {})",
            model.source,
            size(model.bytes()),
            or_dash(model.licence.as_ref())
        ));
        Ok(downloads)
    }
}

fn repo_for(memory_mib: u64, cores: u32) -> &'static str {
    TIERS
        .iter()
        .find(|tier| tier.memory_mib <= memory_mib && tier.cores <= cores)
        .map_or(SMALLEST_REPO, |tier| tier.repo)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_needs_both_the_memory_and_the_cores() {
        for (memory_mib, cores, parameters) in [
            (3_900, 4, "-4B-"),
            (12_000, 2, "-1.5B-"),
            (1_900, 16, "-1.5B-"),
            (900, 4, "-0.5B-"),
            (12_000, 1, "-0.5B-"),
        ] {
            let repo = repo_for(memory_mib, cores);
            assert!(repo.contains(parameters), "{memory_mib} {cores}: {repo}");
        }
    }
}
