//! The `mesh30k` binary. Its code is in the library, which cargo compiles in parallel with the
//! other crates.

fn main() -> std::process::ExitCode {
    mesh30k::main(mesh30k_version::version!())
}
