//! The version of glibc that compiled code needs, and the one that this machine has.

use std::env::consts::ARCH;
use std::fs;
use std::sync::LazyLock;

use mesh30k_types::failure::Failure;

const SYMBOL_VERSION: &[u8] = b"\0GLIBC_2.";

static OWN_MINOR: LazyLock<Option<u8>> = LazyLock::new(|| {
    let debian = format!("/lib/{ARCH}-linux-gnu/libc.so.6");
    [debian.as_str(), "/lib64/libc.so.6", "/usr/lib/libc.so.6"]
        .into_iter()
        .find_map(|path| glibc_minor(&fs::read(path).ok()?))
});

/// Returns the minor version of this machine's glibc, or `None` if the library is in none of the
/// usual places. The loader then reports any mismatch.
pub fn own_glibc_minor() -> Option<u8> {
    *OWN_MINOR
}

/// Returns the highest N among the symbol versions `GLIBC_2.N` of an ELF file, or `None` for any
/// other content.
pub fn glibc_minor(content: &[u8]) -> Option<u8> {
    if !content.starts_with(b"\x7fELF") {
        return None;
    }
    memchr::memmem::find_iter(content, SYMBOL_VERSION)
        .filter_map(|start| {
            let rest = content.get(start + SYMBOL_VERSION.len()..)?;
            let digits = rest.split(|byte| !byte.is_ascii_digit()).next()?;
            str::from_utf8(digits).ok()?.parse().ok()
        })
        .max()
}

/// Declines code that needs glibc 2.`needed` if this machine's is older.
pub(super) fn check(needed: u8) -> Result<(), Failure> {
    match own_glibc_minor() {
        Some(own) if own < needed => Err(Failure::declined(format!(
            "the environment has compiled code that needs glibc 2.{needed}, but this machine has \
             2.{own}; use a newer host, or --image"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_symbol_version_counts() {
        let versions = "\0GLIBC_2.2.5\0GLIBC_2.34\0GLIBC_2.4\0GLIBCXX_3.4.99\0GLIBC_2.";
        assert_eq!(
            glibc_minor(format!("\x7fELF{versions}").as_bytes()),
            Some(34)
        );
        assert_eq!(glibc_minor(versions.as_bytes()), None);
    }
}
