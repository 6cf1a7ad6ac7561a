//! The helper process for this crate's tests. A node starts its own binary instead.

#[expect(unsafe_code, reason = "the helper takes over the process")]
fn main() {
    // SAFETY: The process has just started.
    unsafe { mesh30k_native::helper_main() }
}
