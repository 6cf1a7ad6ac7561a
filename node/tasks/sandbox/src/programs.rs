//! Our own WASI programs, for the demo and the tests. `node/tasks/sandbox/programs` has their C
//! source and usage.

/// Counts the rows of a CSV file and sums one column, grouped by another column.
pub const COLSTATS: &[u8] = include_bytes!("../programs/colstats.wasm");
/// Small commands such as `cat` and `echo`, and commands that exhaust each limit.
pub const TOOLBOX: &[u8] = include_bytes!("../programs/toolbox.wasm");
/// The programs that users can name as `builtin:NAME`.
pub const BUILT_IN: [(&str, &[u8]); 2] = [("toolbox", TOOLBOX), ("colstats", COLSTATS)];

/// Returns the name and the module of the program that `text` names as `builtin:NAME`.
pub fn built_in(text: &str) -> Option<(&'static str, &'static [u8])> {
    BUILT_IN
        .into_iter()
        .find(|(name, _)| text.strip_prefix("builtin:") == Some(name))
}

/// Returns whether a program that a user gives as `text` can only be a local file, and not the name
/// of anything else.
pub fn is_path(text: &str) -> bool {
    text.contains('/') || text.ends_with(".wasm")
}
