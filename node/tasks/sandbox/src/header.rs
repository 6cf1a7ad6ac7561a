//! File type detection, which gives advice before a wrong file is uploaded or compiled.

use crate::error::SandboxError;

/// Checks that a file starts like a WebAssembly module. `first_bytes` is the whole file or at least
/// 8 bytes of it.
///
/// # Errors
/// Returns [`SandboxError::BadModule`] with the likely type of the file and what to do.
pub fn check_module_header(first_bytes: &[u8]) -> Result<(), SandboxError> {
    let advice = match first_bytes {
        [0, b'a', b's', b'm', 1, 0, 0, 0, ..] => return Ok(()),
        [0, b'a', b's', b'm', _, _, 1, 0, ..] => {
            "the program is a WebAssembly component (WASI 0.2 or later), but only WASI preview 1 \
             modules can run; build it for wasm32-wasip1"
        }
        [0x7f, b'E', b'L', b'F', ..] | [0xcf, 0xfa, 0xed, 0xfe, ..] | [b'M', b'Z', ..] => {
            "the program is a native executable, not WebAssembly; build it for wasm32-wasip1"
        }
        [b'#', b'!', ..] => {
            "the program is a script, not WebAssembly; run an interpreter such as python.wasm and \
             mount the script"
        }
        _ if matches!(
            first_bytes.trim_ascii_start(),
            [b'(', ..] | [b';', b';', ..]
        ) =>
        {
            "the program is in the WebAssembly text format; convert it with `wat2wasm` or \
             `wasm-tools parse`"
        }
        _ => "the program is not a WebAssembly module; use a .wasm file built for wasm32-wasip1",
    };
    Err(SandboxError::BadModule(advice.to_owned()))
}
