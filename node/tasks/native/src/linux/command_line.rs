//! Removes secrets from this process's command line, which a job under Landlock can read.
//!
//! Landlock's rules name files that already exist, so they cannot grant each future process only
//! its own `/proc/self`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

/// The position of `arg_start` among the fields after the name (`man 5 proc_pid_stat`).
const START_FIELD: usize = 45;

pub(crate) fn hide(mut is_secret: impl FnMut(&OsStr) -> bool) -> io::Result<()> {
    let mut offset = 0;
    for argument in std::env::args_os() {
        if is_secret(&argument) {
            let memory = File::options()
                .read(true)
                .write(true)
                .open("/proc/self/mem")?;
            let address = start_address()? + offset;
            let mut bytes = vec![0; argument.len()];
            memory.read_exact_at(&mut bytes, address)?;

            // A loader or an emulator may have put its own arguments first.
            if bytes != argument.as_encoded_bytes() {
                return Err(io::Error::other(
                    "the arguments are not where the kernel reports them",
                ));
            }

            bytes.fill(b'x');
            memory.write_all_at(&bytes, address)?;
        }
        offset += argument.len() as u64 + 1;
    }
    Ok(())
}

fn start_address() -> io::Result<u64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let field = stat
        .rsplit_once(") ")
        .and_then(|(_, fields)| fields.split(' ').nth(START_FIELD));
    field
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_argument_leaves_the_command_line() {
        let last = std::env::args().next_back().unwrap();
        hide(|argument| argument == last.as_str()).unwrap();
        let expected = format!("{}\0", "x".repeat(last.len()));
        assert!(
            fs::read_to_string("/proc/self/cmdline")
                .unwrap()
                .ends_with(&expected)
        );
    }
}
