//! Which crate may know which.

use crate::mask::mask;
use crate::tree::Tree;

/// Folder, package and the packages of this workspace it may depend on, in tests too.
const CRATES: &[(&str, &str, &[&str])] = &[
    ("ledger", "mesh30k-ledger", &[]),
    ("p2p", "mesh30k-p2p", &[]),
    ("consensus", "mesh30k-consensus", &["mesh30k-ledger"]),
    ("consensus/base2histogram", "base2histogram", &[]),
    ("node/core", "mesh30k-core", &["mesh30k-ledger"]),
    ("node/chain", "mesh30k-chain", &["mesh30k-ledger", "mesh30k-consensus"]),
    ("node/runtime", "mesh30k-runtime", &["mesh30k-ledger", "mesh30k-p2p", "mesh30k-consensus", "mesh30k-chain"]),
    ("node/execution", "mesh30k-execution", &["mesh30k-ledger", "mesh30k-runtime", "mesh30k-api"]),
    ("node/grid", "mesh30k-grid", &["mesh30k-api", "mesh30k-config", "mesh30k-ledger", "mesh30k-runtime"]),
    ("node/keys", "mesh30k-keys", &["mesh30k-ledger", "mesh30k-p2p"]),
    ("node/config", "mesh30k-config", &["mesh30k-ledger", "mesh30k-consensus", "mesh30k-runtime", "mesh30k-execution"]),
    (
        "node/ledger",
        "mesh30k-ledger-service",
        &[
            "mesh30k-ledger",
            "mesh30k-p2p",
            "mesh30k-consensus",
            "mesh30k-chain",
            "mesh30k-runtime",
            "mesh30k-config",
            "mesh30k-keys",
        ],
    ),
    ("node/api", "mesh30k-api", &["mesh30k-ledger", "mesh30k-core"]),
    ("node/gateway", "mesh30k-gateway", &["mesh30k-api", "mesh30k-core", "mesh30k-ledger", "mesh30k-runtime"]),
    (
        "node/arrival",
        "mesh30k-arrival",
        &["mesh30k-ledger", "mesh30k-p2p", "mesh30k-core", "mesh30k-api", "mesh30k-runtime"],
    ),
    (
        "node",
        "mesh30k-node",
        &[
            "mesh30k-arrival",
            "mesh30k-api",
            "mesh30k-gateway",
            "mesh30k-arrival",
            "mesh30k-ledger",
            "mesh30k-p2p",
            "mesh30k-consensus",
            "mesh30k-core",
            "mesh30k-chain",
            "mesh30k-runtime",
            "mesh30k-execution",
            "mesh30k-grid",
            "mesh30k-keys",
            "mesh30k-config",
            "mesh30k-ledger-service",
        ],
    ),
    ("testnet/sim", "mesh30k-sim", &["mesh30k-ledger", "mesh30k-core"]),
    (
        "testnet",
        "mesh30k-testnet",
        &[
            "mesh30k-api",
            "mesh30k-ledger",
            "mesh30k-core",
            "mesh30k-config",
            "mesh30k-execution",
            "mesh30k-keys",
            "mesh30k-grid",
            "mesh30k-runtime",
            "mesh30k-sim",
            "mesh30k-terminal",
        ],
    ),
    (
        "testnet/bench",
        "mesh30k-bench",
        &[
            "mesh30k-api",
            "mesh30k-consensus",
            "mesh30k-core",
            "mesh30k-ledger",
            "mesh30k-node",
            "mesh30k-p2p",
            "mesh30k-runtime",
            "mesh30k-sim",
            "mesh30k-terminal",
            "mesh30k-testnet",
        ],
    ),
    ("cli/terminal", "mesh30k-terminal", &["mesh30k-ledger"]),
    (
        "cli",
        "mesh30k",
        &[
            "mesh30k-api",
            "mesh30k-gateway",
            "mesh30k-ledger",
            "mesh30k-core",
            "mesh30k-runtime",
            "mesh30k-execution",
            "mesh30k-keys",
            "mesh30k-config",
            "mesh30k-ledger-service",
            "mesh30k-node",
            "mesh30k-terminal",
            "mesh30k-testnet",
        ],
    ),
    (
        "tests",
        "mesh30k-tests",
        &[
            "mesh30k",
            "mesh30k-api",
            "mesh30k-consensus",
            "mesh30k-core",
            "mesh30k-config",
            "mesh30k-keys",
            "mesh30k-ledger",
            "mesh30k-ledger-service",
            "mesh30k-node",
            "mesh30k-p2p",
            "mesh30k-runtime",
            "mesh30k-sim",
            "mesh30k-terminal",
            "mesh30k-testnet",
        ],
    ),
    ("tests/tidy", "mesh30k-tidy", &[]),
    (
        "tests/fuzz",
        "mesh30k-fuzz",
        &["mesh30k-ledger", "mesh30k-consensus", "mesh30k-core", "mesh30k-chain", "mesh30k-api"],
    ),
];

/// What the deciding crates must build without: folder, dependency.
const TOO_HEAVY: [(&str, &str); 19] = [
    ("ledger", "tokio"),
    ("ledger", "libp2p"),
    ("ledger", "rocksdb"),
    ("node/core", "tokio"),
    ("node/core", "libp2p"),
    ("node/core", "rocksdb"),
    ("node/api", "tokio"),
    ("node/api", "axum"),
    ("node/api", "libp2p"),
    ("node/api", "rocksdb"),
    ("node/chain", "tokio"),
    ("node/chain", "libp2p"),
    ("node/chain", "rocksdb"),
    ("consensus", "tokio"),
    ("consensus", "libp2p"),
    ("consensus", "rocksdb"),
    ("testnet/sim", "tokio"),
    ("testnet/sim", "libp2p"),
    ("testnet/sim", "rocksdb"),
];

/// An edge between crates that the table does not have, or a crate that it does not know.
pub(crate) fn direction(tree: &Tree) -> Vec<String> {
    let mut breaches = Vec::new();
    for (path, manifest) in tree.ending("/Cargo.toml") {
        let folder = path.trim_end_matches("/Cargo.toml");
        let Some((_, package, allowed)) = CRATES.iter().find(|(known, _, _)| *known == folder) else {
            breaches
                .push(format!("{folder}: a crate this test does not know; add it with the crates it may depend on"));
            continue;
        };
        if !manifest.contains(&format!("name = \"{package}\"\n")) {
            breaches.push(format!("{folder}: its package is not {package}"));
        }
        for dependency in dependencies(manifest).filter(|dependency| dependency.name.starts_with("mesh30k")) {
            if !allowed.contains(&dependency.name) {
                breaches.push(format!("{package} must not depend on {}", dependency.name));
            }
        }
    }
    breaches
}

/// A heavy dependency of a crate that must build without it; optional ones and those of tests do not count.
pub(crate) fn light_crates(tree: &Tree) -> Vec<String> {
    let mut breaches = Vec::new();
    for (folder, heavy) in TOO_HEAVY {
        let Some(manifest) = tree.files.get(&format!("{folder}/Cargo.toml")) else { continue };
        let pulled = dependencies(manifest).any(|dependency| {
            dependency.name == heavy && !dependency.optional && !dependency.section.starts_with("[dev-")
        });
        let by_default = manifest.lines().any(|line| line.starts_with("default = ") && line.contains(heavy));
        if pulled || by_default {
            breaches.push(format!("{folder} must build without {heavy}"));
        }
    }
    breaches
}

/// A file of the command line that knows how local networks are made, without being of `mesh30k testnet`.
pub(crate) fn testnet_from_cli(tree: &Tree) -> Vec<String> {
    tree.ending(".rs")
        .filter(|(path, text)| path.starts_with("cli/src/") && mask(text).contains("mesh30k_testnet"))
        .filter(|(path, _)| !path.starts_with("cli/src/cmd/testnet"))
        .map(|(path, _)| format!("{path}: only `mesh30k testnet` may use mesh30k_testnet; a client is in mesh30k_api"))
        .collect()
}

struct Dependency<'a> {
    section: &'a str,
    name: &'a str,
    optional: bool,
}

/// The dependencies of a manifest, of every kind and target.
fn dependencies(manifest: &str) -> impl Iterator<Item = Dependency<'_>> {
    let mut section = "";
    manifest.lines().filter_map(move |line| {
        if line.starts_with('[') {
            section = line;
            return None;
        }
        let (key, value) = line.split_once('=')?;
        let name = key.trim().split('.').next()?;
        section.trim_end_matches(']').ends_with("dependencies").then(|| Dependency {
            section,
            name,
            optional: value.contains("optional = true"),
        })
    })
}

#[test]
fn an_edge_that_points_up_is_found() {
    let manifest = |package: &str, kind: &str, dependency: &str| {
        format!("[package]\nname = \"{package}\"\n\n[{kind}]\n{dependency}\n\n[lints]\nworkspace = true\n")
    };
    let ledger = |kind: &str, dependency: &str| manifest("mesh30k-ledger", kind, dependency);
    for kind in ["dependencies", "dev-dependencies", "target.'cfg(unix)'.dependencies"] {
        crate::finds(direction, &[("ledger/Cargo.toml", &ledger(kind, "mesh30k-p2p.workspace = true"))], "mesh30k-p2p");
    }
    crate::passes(
        direction,
        &[(
            "consensus/Cargo.toml",
            &manifest("mesh30k-consensus", "dependencies", "mesh30k-ledger = { path = \"a\" }"),
        )],
    );
    crate::finds(direction, &[("wallet/Cargo.toml", "[package]\n")], "wallet: a crate this test does not know");
}

#[test]
fn a_heavy_dependency_is_found() {
    let consensus = |text: &str| [("consensus/Cargo.toml", text.to_owned())].map(|(path, text)| (path, text));
    for text in [
        "[dependencies]\nrocksdb.workspace = true\n",
        "[dependencies]\nrocksdb = { workspace = true, optional = true }\n[features]\ndefault = [\"rocksdb\"]\n",
    ] {
        let [(path, text)] = consensus(text);
        crate::finds(light_crates, &[(path, &text)], "consensus must build without rocksdb");
    }
    let [(path, text)] = consensus(
        "[dependencies]\nrocksdb = { workspace = true, optional = true }\n[dev-dependencies]\ntokio = \"1\"\n",
    );
    crate::passes(light_crates, &[(path, &text)]);
}

#[test]
fn a_command_that_needs_the_testnet_is_found() {
    let import = "use mesh30k_testnet::size::Size;";
    crate::passes(testnet_from_cli, &[("cli/src/cmd/testnet/up.rs", import), ("cli/src/a.rs", "// mesh30k_testnet")]);
    crate::finds(testnet_from_cli, &[("cli/src/cmd/event.rs", import)], "cli/src/cmd/event.rs");
}
