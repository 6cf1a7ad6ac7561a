//! Built-in WebAssembly task modules, which `POST /v1/tasks/dispatch` accepts by name. A test checks that the binaries
//! match their sources in `node/tasks/sandbox/modules/`.

/// A task module that ships with every node.
#[derive(Debug)]
pub struct Builtin {
    /// The name to use in `mesh30k task run NAME`.
    pub name: &'static str,
    /// The WebAssembly binary.
    pub wasm: &'static [u8],
}

static BUILTINS: [Builtin; 2] = [
    Builtin { name: "hello", wasm: include_bytes!("../../tasks/sandbox/modules/hello.wasm") },
    Builtin { name: "carbon_aggregate", wasm: include_bytes!("../../tasks/sandbox/modules/carbon_aggregate.wasm") },
];

/// Returns all built-in modules.
#[must_use]
pub fn builtins() -> &'static [Builtin] {
    &BUILTINS
}

/// Returns the built-in module with the given name.
#[must_use]
pub fn builtin(name: &str) -> Option<&'static Builtin> {
    BUILTINS.iter().find(|module| module.name == name)
}
