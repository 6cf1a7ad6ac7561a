//! The configuration of wasmtime. Any change here can alter a job's result or fuel, and needs a new
//! [`ENGINE_VERSION`](mesh30k_types::job::ENGINE_VERSION).

use wasmtime::{Config, Engine, OperatorCost};

use crate::error::SandboxError;

/// Size of the native stack that a program may use, in bytes. This is Linux's default for native
/// programs.
pub(super) const STACK_BYTES: usize = 8 << 20;
/// Additional stack for host calls, in bytes.
const HOST_STACK_BYTES: usize = 1 << 20;

pub(super) fn new() -> Result<Engine, SandboxError> {
    let mut config = Config::new();

    // These instructions call into the runtime, which takes hundreds of times as long as an
    // addition.
    let cost = OperatorCost {
        MemoryGrow: 255,
        TableGrow: 255,
        Throw: 255,
        ThrowRef: 255,
        RefFunc: 255,
        ElemDrop: 255,
        MemoryAtomicNotify: 255,
        ..OperatorCost::new()
    };
    config.consume_fuel(true).operator_cost(cost);

    // On a CPU without FMA, relaxed SIMD calls a library function whose NaN values are not
    // canonical.
    config
        .cranelift_nan_canonicalization(true)
        .wasm_relaxed_simd(false);

    // Copy-on-write initialisation depends on the host's page size, and copying costs fuel.
    config.memory_init_cow(false);

    // C++ needs exceptions. Toolchains for WASI commands do not need the other proposals, which add
    // attack surface.
    config
        .wasm_exceptions(true)
        .wasm_gc(false)
        .wasm_memory64(false)
        .wasm_multi_memory(false);

    // C++ also uses atomic instructions. Without shared memory there are no threads, so they are
    // deterministic.
    config.wasm_threads(true).shared_memory(false);

    config
        .max_wasm_stack(STACK_BYTES)
        .async_stack_size(STACK_BYTES + HOST_STACK_BYTES);
    config
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false)
        .native_unwind_info(false);

    Engine::new(&config).map_err(SandboxError::cannot("start wasmtime"))
}
