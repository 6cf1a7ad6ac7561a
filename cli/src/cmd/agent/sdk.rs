//! `mesh30k agent sdk`: the part of the Python package that agents use, as a single file.

/// The modules for agents, in dependency order.
const MODULES: [&str; 10] = [
    include_str!("../../../sdk/mesh30k/__init__.py"),
    include_str!("../../../sdk/mesh30k/_errors.py"),
    include_str!("../../../sdk/mesh30k/_node.py"),
    include_str!("../../../sdk/mesh30k/_call.py"),
    include_str!("../../../sdk/mesh30k/_timing.py"),
    include_str!("../../../sdk/mesh30k/_attempt.py"),
    include_str!("../../../sdk/mesh30k/_event.py"),
    include_str!("../../../sdk/mesh30k/_listener.py"),
    include_str!("../../../sdk/mesh30k/_subscriber.py"),
    include_str!("../../../sdk/mesh30k/_agent.py"),
];

/// Joins the modules and drops their imports of each other. Python accepts `from __future__` only
/// at the top.
pub(super) fn single_file() -> String {
    let mut file = String::new();
    for (number, module) in MODULES.iter().enumerate() {
        let is_dropped = |line: &str| {
            let needs_package = line.starts_with("from .") || line.starts_with("__all__ +=");
            needs_package || number > 0 && line.starts_with("from __future__")
        };
        file.extend(
            module
                .split_inclusive('\n')
                .filter(|line| !is_dropped(line))
                .chain(["\n"]),
        );
    }
    file
}
