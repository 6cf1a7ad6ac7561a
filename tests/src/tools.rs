//! Locates the third-party tools that the scripts in `.tools` install.

use std::env;
use std::path::PathBuf;

/// Returns the directory that the script of this name has installed.
///
/// # Panics
/// Panics if the installation is missing or incomplete.
#[track_caller]
pub fn installed(name: &str) -> PathBuf {
    let cache = match env::var_os("XDG_CACHE_HOME") {
        Some(cache) => PathBuf::from(cache),
        None => env::home_dir().expect("a home directory").join(".cache"),
    };
    let folder = cache.join("mesh30k").join(name);
    assert!(
        folder.join("complete").is_file(),
        "this test needs tools that are not installed; run .tools/{name}.sh"
    );
    folder
}
