//! Our own WASI programs, for the demo and the tests. `node/tasks/sandbox/programs` has their C source and usage.

/// Counts the rows of a CSV file and sums one column, grouped by another column.
pub const COLSTATS: &[u8] = include_bytes!("../programs/colstats.wasm");
/// Small commands such as `cat` and `echo`, and commands that exhaust each limit.
pub const TOOLBOX: &[u8] = include_bytes!("../programs/toolbox.wasm");
