//! The tutorial from `make up` to the end, with the real demo.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::guide::{Commands, block};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

use super::{REPOSITORY, TUTORIAL};

/// The timeout for the demo, and for the rest of the page.
const STAGE_MAX: Duration = Duration::from_secs(300);
/// The options with which `make` neither installs tools nor builds.
const SKIP_BUILD: &str = "--old-file=optional-tools --old-file=build";
const NEWEST_TASK: &str = "$(mesh30k task list | awk 'NR == 2 { print $1 }')";

/// A reader in a clone of the repository that is already built. Dropping it stops the mesh, also
/// after a failure.
struct Reader(Shell);

impl Reader {
    fn new(home: &Path) -> Self {
        for name in ["Makefile", "testnet"] {
            symlink(Path::new(REPOSITORY).join(name), home.join(name)).unwrap();
        }
        fs::create_dir_all(home.join("target/debug")).unwrap();
        symlink(program(), home.join("target/debug/mesh30k")).unwrap();
        // `make soak ARGS=...` passes its variables on.
        Self(
            Shell::new(home)
                .with("CARGO_TARGET_DIR", "target")
                .with("ARGS", ""),
        )
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.run(&["testnet", "down"]);
    }
}

#[test]
#[ignore = "runs the demo first: make soak"]
fn tutorial_works_as_written() {
    let home = tempfile::tempdir().unwrap();
    let reader = Reader::new(home.path());
    let mut commands = Commands::of(TUTORIAL);
    let demo = reader.0.paste(
        "demo",
        &format!("exec {} {SKIP_BUILD}", commands.take("make up")),
    );
    wait_until("the demo ends", STAGE_MAX, || {
        let said = unwrapped(&demo.said());
        if said.contains("Press Ctrl-C to stop the testnet") {
            Ok(())
        } else {
            Err(said)
        }
    });

    let script = commands.script().replace(" ID", &format!(" {NEWEST_TASK}"));
    let output = reader.0.paste("tutorial", &script).ended_within(STAGE_MAX);
    assert_eq!(output.code, Some(0), "{output:?}");
    for words in [block(TUTORIAL, "AZPS"), "HELLO"] {
        assert!(
            output.stdout.contains(words),
            "`{words}` is not in: {output:?}"
        );
    }
    assert_eq!(demo.ended().code, Some(0));
}
