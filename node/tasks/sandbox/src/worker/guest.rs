//! Connects a module to our WASI implementation, runs it, and decides whether the way it ended is a
//! result.

use std::io;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use mesh30k_platform::launch::{BootTimeUs, Window};
use mesh30k_types::job::Limits;
use mesh30k_types::output::Exit;
use wasmtime::{
    CallHook, Caller, Error, Extern, FuncType, InstancePre, Linker, Memory, Module, Store,
    StoreContextMut, ThrownException, Trap, Val, ValType,
};

use super::limiter::Limiter;
use super::{channel, engine};
use crate::error::SandboxError;
use crate::meter::{FUEL_SLICE, PROGRESS_FUEL};
use crate::protocol::Reply;
use crate::wasi::{self, Function, Halt, Wasi};

/// The exports of a WASI command.
pub(super) const START: &str = "_start";
pub(super) const MEMORY: &str = "memory";

/// The host's state for one running program.
pub(super) struct Guest {
    wasi: Wasi,
    limiter: Limiter,
    memory: Option<Memory>,
    fuel_limit: u64,
    granted: u64,
    reported: u64,
}

/// Resolves the imports of a module.
pub(super) fn link(module: &Module) -> Result<InstancePre<Guest>, SandboxError> {
    let mut linker = Linker::new(module.engine());
    linker.allow_shadowing(true);
    for import in module.imports() {
        let namespace = import.module();
        let name = import.name();
        let function = Function::find(namespace, name).ok_or_else(|| {
            SandboxError::BadModule(format!(
                "the module imports {namespace:.80}.{name:.80}, but only the functions of {} are \
                 available; build it for wasm32-wasip1, without threads or JavaScript bindings",
                wasi::NAMESPACE
            ))
        })?;

        let params = function.params.chars().map(|kind| {
            if kind == 'I' {
                ValType::I64
            } else {
                ValType::I32
            }
        });
        let ty = FuncType::new(
            module.engine(),
            params,
            function.returns_errno().then_some(ValType::I32),
        );
        linker
            .func_new(namespace, name, ty, move |caller, params, results| {
                call(function, caller, params, results)
            })
            .map_err(SandboxError::cannot("define a host function"))?;
    }

    linker
        .instantiate_pre(module)
        .map_err(|error| SandboxError::BadModule(format!("invalid import: {error:#}")))
}

fn call(
    function: &Function,
    mut caller: Caller<Guest>,
    params: &[Val],
    results: &mut [Val],
) -> wasmtime::Result<()> {
    let mut args = wasi::Args::default();
    for (arg, param) in args.iter_mut().zip(params) {
        *arg = param
            .i32()
            .map(|value| u64::from(value as u32))
            .or(param.i64().map(|value| value as u64))
            .unwrap_or(0);
    }

    let memory = caller
        .data()
        .memory
        .or_else(|| caller.get_export(MEMORY).and_then(Extern::into_memory));
    caller.data_mut().memory = memory;

    let mut fuel_left = caller.get_fuel()?;
    let (bytes, guest) = match memory {
        Some(memory) => memory.data_and_store_mut(&mut caller),
        None => (Default::default(), caller.data_mut()),
    };
    let outcome = guest.wasi.call(function, bytes, args, &mut fuel_left);
    caller.set_fuel(fuel_left)?;
    results.fill(Val::I32(outcome.map_err(Error::new)?.into()));
    Ok(())
}

/// Runs the program and sends its result.
pub(super) fn run(
    module: &Module,
    wasi: Wasi,
    limits: Limits,
    granted: u64,
    is_held: bool,
) -> Result<(), SandboxError> {
    let linked = link(module)?;
    let fuel = limits.fuel.saturating_sub(wasi.setup_fuel());
    let limiter = Limiter::new(limits.memory_bytes);
    let guest = Guest {
        wasi,
        limiter,
        memory: None,
        fuel_limit: limits.fuel,
        granted,
        reported: 0,
    };

    let mut store = Store::new(module.engine(), guest);
    store.limiter(|guest| &mut guest.limiter);
    // The yield makes the program leave WebAssembly after each slice, and the hook then sees its
    // exact fuel. This happens whatever the grant is, so a pause cannot change the result.
    store.call_hook(check_grant);

    let ended = block_on(async {
        store.fuel_async_yield_interval(Some(FUEL_SLICE))?;
        store.set_fuel(fuel)?;
        let instance = linked.instantiate_async(&mut store).await?;
        let start = instance.get_typed_func::<(), ()>(&mut store, START)?;
        if is_held {
            await_start().map_err(|error| Error::new(Halt::Failed(error)))?;
        }
        start.call_async(&mut store, ()).await
    });

    // After a trap, this is the fuel at the last function call or slice boundary, which is the same
    // on every host.
    let fuel = limits.fuel
        - store
            .get_fuel()
            .map_err(SandboxError::cannot("read the fuel"))?;
    let Guest { wasi, limiter, .. } = store.data();
    let exit = classify(ended, limiter, limits)?;

    // A program can pass its limit after the last fuel check. wasmtime then reports that no fuel is
    // left.
    let archive = wasi.archive(if fuel == limits.fuel {
        Exit::OutOfFuel
    } else {
        exit
    });
    channel::send_with(
        &Reply::Finished {
            fuel,
            peak_memory_bytes: limiter.used_bytes,
        },
        |out| archive.write(out),
    )
}

/// Says that the program is ready, and blocks until its start time.
fn await_start() -> Result<(), SandboxError> {
    channel::send(&Reply::Ready)?;
    let window = Window::opening_at(BootTimeUs(channel::receive()?));
    let started = window
        .wait(io::stdin().as_fd())
        .map_err(|error| SandboxError::NotStarted(error.to_string()))?;
    channel::send(&Reply::Started { boot_us: started.0 })
}

/// Reports progress, and blocks while the program has used more fuel than it was granted.
fn check_grant(mut store: StoreContextMut<Guest>, transition: CallHook) -> wasmtime::Result<()> {
    if matches!(transition, CallHook::ReturningFromWasm) {
        return Ok(());
    }

    let used = store.data().fuel_limit - store.get_fuel()?;
    let guest = store.data_mut();
    let failed = |error| Error::new(Halt::Failed(error));
    while used > guest.granted {
        guest.granted = channel::send(&Reply::Paused(used))
            .and_then(|()| channel::receive())
            .map_err(failed)?;
    }

    if used.saturating_sub(guest.reported) >= PROGRESS_FUEL {
        guest.reported = used;
        channel::send(&Reply::Progress(used)).map_err(failed)?;
    }
    Ok(())
}

/// Runs a future that only yields and never waits.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return value;
        }
    }
}

/// Returns an exit only for endings that are known to be the same on every host.
fn classify(
    ended: wasmtime::Result<()>,
    limiter: &Limiter,
    limits: Limits,
) -> Result<Exit, SandboxError> {
    if limiter.has_host_failed {
        return Err(Halt::out_of_host_memory());
    }
    let Err(error) = ended else {
        return Ok(Exit::Code(0));
    };

    let trap = match (error.downcast_ref::<Halt>(), error.downcast_ref::<Trap>()) {
        (Some(Halt::Exit(exit)), _) => return Ok(exit.clone()),
        (Some(Halt::Failed(error)), _) => return Err(error.clone()),
        (_, Some(Trap::OutOfFuel)) => return Ok(Exit::OutOfFuel),
        (_, Some(Trap::StackOverflow)) => {
            return Err(SandboxError::Stopped(format!(
                "stack overflow: the program used more than {} MiB of stack; look for endless \
                 recursion",
                engine::STACK_BYTES >> 20
            )));
        }
        (_, Some(trap)) => trap_name(*trap),
        _ if error.is::<ThrownException>() => Some("uncaught exception"),
        _ => (limiter.has_refused && is_refusal(&error)).then_some("out of memory"),
    };
    let trap = trap.ok_or_else(|| {
        SandboxError::Stopped(format!("the program cannot run on this host: {error:#}"))
    })?;

    Ok(Exit::Trap(if limiter.has_refused {
        format!(
            "{trap}, after reaching the memory limit of {} bytes; raise --memory",
            limits.memory_bytes
        )
    } else {
        trap.to_owned()
    }))
}

/// Returns whether the limiter refused an initial memory or table, or the heap of exception
/// objects. wasmtime has no error type for the first two.
fn is_refusal(error: &Error) -> bool {
    let text = format!("{error:#}");
    [
        "exceeds memory limits",
        "exceeds table limits",
        "GC heap out of memory",
    ]
    .iter()
    .any(|known| text.contains(known))
}

/// Returns the name of a trap. Names are part of the result, so they must not change with
/// wasmtime's wording.
const fn trap_name(trap: Trap) -> Option<&'static str> {
    Some(match trap {
        Trap::UnreachableCodeReached => "abort or `unreachable` instruction",
        Trap::MemoryOutOfBounds => "out-of-bounds memory access",
        Trap::TableOutOfBounds => "out-of-bounds table access",
        Trap::IndirectCallToNull | Trap::NullReference => "null reference",
        Trap::BadSignature => "indirect call with the wrong type",
        Trap::IntegerOverflow => "integer overflow",
        Trap::IntegerDivisionByZero => "integer division by zero",
        Trap::BadConversionToInteger => "invalid conversion to integer",
        Trap::HeapMisaligned => "unaligned atomic access",
        Trap::AtomicWaitNonSharedMemory => "atomic wait without threads",
        Trap::AllocationTooLarge => "allocation too large",
        _ => return None,
    })
}
