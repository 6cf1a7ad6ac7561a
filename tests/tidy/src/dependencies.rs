//! Lints for crate layering: a crate may depend only on crates in lower layers.

use std::collections::BTreeSet;

use crate::mask::mask;
use crate::tree::Tree;

/// The pure crates, from the lowest layer to the highest. They build and run without a network, a
/// database or an async runtime.
const PURE: [&str; 19] = [
    "p2p/backoff",
    "node/table",
    "node/text",
    "ledger",
    "consensus/sim",
    "consensus",
    "node/types",
    "node/payments",
    "node/chain/core",
    "node/arrival/core",
    "node/membership/core",
    "node/agents/core",
    "node/tasks/core",
    "node/models/core",
    "node/plans/core",
    "node/api",
    "testnet/emulator",
    "testnet/sim",
    "tests/tidy",
];

/// The crates that do I/O, from the lowest layer to the highest. All of them are above the pure
/// crates.
const WITH_IO: [&str; 29] = [
    "p2p",
    "node/platform",
    "cli/terminal",
    "cli/version",
    "node/client",
    "node/runtime",
    "node/tasks/sandbox",
    "node/tasks/native",
    "node/home",
    "node/resources",
    "node/blobs",
    "node/chain",
    "node/arrival",
    "node/membership",
    "node/tasks/wire",
    "node/agents",
    "node/tasks",
    "node/models",
    "node/agents/runner",
    "node/plans",
    "node/repair",
    "node/server/mcp",
    "node/server",
    "node/server/publisher",
    "node",
    "testnet",
    "testnet/bench",
    "cli",
    "tests",
];

/// Libraries that pure crates and the client must build without.
const HEAVY: [&str; 4] = ["tokio", "axum", "libp2p", "rocksdb"];

/// Finds dependencies that point to a higher layer, and crates that have no layer.
pub(crate) fn direction(tree: &Tree) -> Vec<String> {
    let layer = |folder: &str| {
        PURE.iter()
            .chain(&WITH_IO)
            .chain(&["tests/fuzz"])
            .position(|known| *known == folder)
    };
    let crates: Vec<(&str, &str)> = tree
        .ending("/Cargo.toml")
        .map(|(path, manifest)| (path.trim_end_matches("/Cargo.toml"), manifest))
        .collect();
    let mut violations = Vec::new();
    for (folder, manifest) in &crates {
        if layer(folder).is_none() {
            violations.push(format!(
                "{folder}: unknown crate; add it to a layer in this test"
            ));
            continue;
        }
        for dependency in dependencies(manifest) {
            let package = format!("[package]\nname = \"{}\"\n", dependency.name);
            let Some((used, _)) = crates
                .iter()
                .find(|(_, manifest)| manifest.contains(&package))
            else {
                continue;
            };
            let is_allowed = if folder.starts_with("node") && used.starts_with("testnet") {
                *used == "testnet/emulator" && dependency.section.starts_with("[dev-")
            } else {
                // The network layer (`p2p`) may depend only on the crates in its own folder.
                (*folder != "p2p" || used.starts_with("p2p/")) && layer(used) < layer(folder)
            };
            if !is_allowed {
                violations.push(format!("{folder} must not depend on {used}"));
            }
        }
    }
    violations
}

/// Finds dependencies on a library in [`HEAVY`] in the pure crates and the client. Optional
/// dependencies and dev-dependencies are ignored.
pub(crate) fn light_crates(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for folder in PURE.into_iter().chain(["node/client"]) {
        let Some(manifest) = tree.files.get(&format!("{folder}/Cargo.toml")) else {
            continue;
        };
        for heavy in HEAVY {
            let pulled = dependencies(manifest).any(|dependency| {
                dependency.name == heavy
                    && !dependency.optional
                    && !dependency.section.starts_with("[dev-")
            });
            let by_default = manifest
                .lines()
                .any(|line| line.starts_with("default = ") && line.contains(heavy));
            if pulled || by_default {
                violations.push(format!("{folder} must build without {heavy}"));
            }
        }
    }
    violations
}

/// Finds a dependency path from the `mesh30k` binary to the simulator or the benchmarks. Users
/// should not have to compile them. Dev-dependencies are ignored.
pub(crate) fn simulator_in_binary(tree: &Tree) -> Vec<String> {
    let folder_of = |name: &str| {
        let package = format!("[package]\nname = \"{name}\"\n");
        let (path, _) = tree
            .ending("/Cargo.toml")
            .find(|(_, manifest)| manifest.contains(&package))?;
        Some(path.trim_end_matches("/Cargo.toml"))
    };
    let mut violations = Vec::new();
    let mut reached = BTreeSet::from(["cli"]);
    let mut pending = vec!["cli"];
    while let Some(folder) = pending.pop() {
        let manifest = &tree.files[&format!("{folder}/Cargo.toml")];
        let compiled =
            dependencies(manifest).filter(|dependency| !dependency.section.starts_with("[dev-"));
        for used in compiled.filter_map(|dependency| folder_of(dependency.name)) {
            if ["testnet/sim", "testnet/bench"].contains(&used) {
                violations.push(format!(
                    "{folder} is part of the mesh30k binary, so it must not depend on {used}"
                ));
            } else if reached.insert(used) {
                pending.push(used);
            }
        }
    }
    violations
}

/// Finds CLI files outside `mesh30k testnet` that use the testnet crate.
pub(crate) fn testnet_from_cli(tree: &Tree) -> Vec<String> {
    tree.ending(".rs")
        .filter(|(path, text)| {
            path.starts_with("cli/src/") && mask(text).contains("mesh30k_testnet")
        })
        .filter(|(path, _)| !path.starts_with("cli/src/cmd/testnet"))
        .map(|(path, _)| {
            format!(
                "{path}: only `mesh30k testnet` may use mesh30k_testnet; the client is \
                 mesh30k_client"
            )
        })
        .collect()
}

struct Dependency<'a> {
    section: &'a str,
    name: &'a str,
    optional: bool,
}

/// Returns the dependencies of a Cargo manifest, including dev, build and platform-specific ones.
fn dependencies(manifest: &str) -> impl Iterator<Item = Dependency<'_>> {
    let mut section = "";
    manifest.lines().filter_map(move |line| {
        if line.starts_with('[') {
            section = line;
            return None;
        }
        let (key, value) = line.split_once('=')?;
        let name = key.trim().split('.').next()?;
        section
            .trim_end_matches(']')
            .ends_with("dependencies")
            .then(|| Dependency {
                section,
                name,
                optional: value.contains("optional = true"),
            })
    })
}

#[test]
fn finds_upward_dependency() {
    let violations = |from: &str, kind: &str, to: &str| {
        let user = format!("[package]\nname = \"user\"\n\n[{kind}]\nused.workspace = true\n");
        let from = format!("{from}/Cargo.toml");
        let to = format!("{to}/Cargo.toml");
        direction(&Tree::of(&[
            (&from, &user),
            (&to, "[package]\nname = \"used\"\n"),
        ]))
    };
    for kind in [
        "dependencies",
        "dev-dependencies",
        "target.'cfg(unix)'.dependencies",
    ] {
        assert_eq!(
            violations("ledger", kind, "p2p"),
            ["ledger must not depend on p2p"]
        );
        assert_eq!(violations("p2p", kind, "ledger").len(), 1);
        assert!(violations("p2p", kind, "p2p/backoff").is_empty());
        assert!(violations("consensus", kind, "ledger").is_empty());
    }
    assert_eq!(
        violations("node/arrival", "dependencies", "testnet/emulator").len(),
        1
    );
    assert!(violations("node/arrival", "dev-dependencies", "testnet/emulator").is_empty());
    crate::finds(
        direction,
        &[("wallet/Cargo.toml", "[package]\n")],
        "wallet: unknown crate",
    );
}

#[test]
fn finds_heavy_dependency() {
    let consensus =
        |text: &str| [("consensus/Cargo.toml", text.to_owned())].map(|(path, text)| (path, text));
    for text in [
        "[dependencies]\nrocksdb.workspace = true\n",
        "[dependencies]\n\
         rocksdb = { workspace = true, optional = true }\n\
         [features]\n\
         default = [\"rocksdb\"]\n",
    ] {
        let [(path, text)] = consensus(text);
        crate::finds(
            light_crates,
            &[(path, &text)],
            "consensus must build without rocksdb",
        );
    }
    let [(path, text)] = consensus(
        "[dependencies]\n\
         rocksdb = { workspace = true, optional = true }\n\
         [dev-dependencies]\n\
         tokio = \"1\"\n",
    );
    crate::passes(light_crates, &[(path, &text)]);
}

#[test]
fn finds_testnet_use_in_other_command() {
    let import = "use mesh30k_testnet::size::Size;";
    crate::passes(
        testnet_from_cli,
        &[
            ("cli/src/cmd/testnet/up.rs", import),
            ("cli/src/a.rs", "// mesh30k_testnet"),
        ],
    );
    crate::finds(
        testnet_from_cli,
        &[("cli/src/cmd/event.rs", import)],
        "cli/src/cmd/event.rs",
    );
}

#[test]
fn finds_indirect_dependency_of_binary_on_simulator() {
    let cli = (
        "cli/Cargo.toml",
        "[dependencies]\ntestnet.workspace = true\n",
    );
    let sim = ("testnet/sim/Cargo.toml", "[package]\nname = \"sim\"\n");
    let testnet = |section: &str| {
        format!("[package]\nname = \"testnet\"\n[{section}]\nsim.workspace = true\n")
    };
    crate::finds(
        simulator_in_binary,
        &[cli, sim, ("testnet/Cargo.toml", &testnet("dependencies"))],
        "testnet is part",
    );
    crate::passes(
        simulator_in_binary,
        &[
            cli,
            sim,
            ("testnet/Cargo.toml", &testnet("dev-dependencies")),
        ],
    );
}
