//! The text of `mesh30k --version`: the version number and the commit that was built.
//!
//! This is a macro, and not a build script, because cargo recompiles a whole package whenever its
//! build script runs. A new commit recompiles only the file that calls the macro, which is `main.rs`.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod commit;

use std::path::Path;

use proc_macro::{Literal, TokenStream, TokenTree};

/// Expands to a string such as `0.2.0 (6ca77a42d)`. If the source does not record its commit, the
/// string is only the number.
///
/// Call it from a package that lies directly below the root of the repository.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    let root = Path::new(&package).join("..");
    let number = env!("CARGO_PKG_VERSION");
    let text = match commit::find(&root) {
        Some(commit) => format!("{number} ({commit})"),
        None => number.to_owned(),
    };

    // Cargo recompiles the caller when an included file changes.
    let includes: String = commit::files_to_watch(&root)
        .iter()
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    format!("{{ {includes} {text:?} }}")
        .parse()
        .unwrap_or_else(|_| TokenTree::from(Literal::string(&text)).into())
}
