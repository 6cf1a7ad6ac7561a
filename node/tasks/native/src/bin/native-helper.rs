//! The helper process for this crate's tests. A node starts its own binary instead.

fn main() {
    mesh30k_native::helper_main()
}
