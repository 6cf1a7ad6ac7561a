//! A system clock that can be set for one node, with libfaketime.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::cli::Shell;

/// The system clock of the programs that run with its [`variables`](Self::variables).
#[derive(Debug)]
pub struct FakeClock {
    library: String,
    offset_file: PathBuf,
}

impl FakeClock {
    /// Creates a clock that is correct.
    pub fn new(offset_file: PathBuf) -> Self {
        let preload = Command::new("faketime")
            .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
            .output();
        let library = String::from_utf8(preload.expect("apt-get install faketime").stdout).unwrap();
        let clock = Self {
            library: library.trim().to_owned(),
            offset_file,
        };
        clock.set(0);
        clock
    }

    /// Returns the arguments with which `env` runs a program on this clock.
    pub fn variables(&self) -> String {
        self.environment()
            .map(|(name, value)| format!("{name}='{value}'"))
            .join(" ")
    }

    /// Makes all commands of `shell` run on this clock.
    pub fn apply_to(&self, shell: Shell) -> Shell {
        self.environment()
            .into_iter()
            .fold(shell, |shell, (name, value)| shell.with(name, value))
    }

    fn environment(&self) -> [(&str, &str); 4] {
        [
            ("LD_PRELOAD", &self.library),
            (
                "FAKETIME_TIMESTAMP_FILE",
                self.offset_file.to_str().unwrap(),
            ),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]
    }

    /// Steps the clock. A running program sees that within two seconds.
    pub fn set(&self, offset_s: i64) {
        let draft = self.offset_file.with_extension("new");
        fs::write(&draft, format!("{offset_s:+}\n")).unwrap();
        fs::rename(draft, &self.offset_file).unwrap();
    }

    /// Removes the shared memory that some versions of libfaketime leave after SIGKILL.
    pub fn clean_up_after(pid: u32) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
        }
    }
}
