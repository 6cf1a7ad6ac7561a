//! Panic counter, needed because the simulated runtime catches task panics.

use std::cell::Cell;
use std::sync::Once;

thread_local! {
    static PANICS: Cell<u64> = const { Cell::new(0) };
}

static HOOK: Once = Once::new();

/// Returns the number of panics on this thread since the first call. Each simulation runs on one
/// thread.
pub fn so_far() -> u64 {
    HOOK.call_once(|| {
        let tell = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with(|panics| panics.set(panics.get() + 1));
            tell(info);
        }));
    });
    PANICS.with(Cell::get)
}
