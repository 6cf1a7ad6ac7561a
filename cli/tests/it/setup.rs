//! Tests that `make up` and `make install` offer bubblewrap, with a stand-in for apt.
#![cfg(target_os = "linux")]

use std::process::Command;

use crate::exit_and_output;

/// Leaves only the programs that the offer needs on the PATH, so bubblewrap is missing.
const BARE_MACHINE: &str = r#"
    for program in bash env id uname; do ln -s "$(command -v $program)" .; done
    printf '#!/bin/sh\nexec "$@"\n' >sudo
    printf '#!/bin/sh\necho "apt-get $*"; exit $APT_EXIT\n' >apt-get
    chmod +x sudo apt-get
    export PATH=$PWD CARGO_HOME=$PWD CI=
"#;
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn bubblewrap_is_offered_but_never_stops_the_build() {
    for (variables, expected) in [
        ("YES=1 APT_EXIT=0", "--no-install-recommends bubblewrap"),
        ("YES=1 APT_EXIT=1", "continuing without it"),
        ("YES=", "continuing without it"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let script = format!(r#"{BARE_MACHINE} {variables} "$0/.tools/setup.sh" --optional"#);
        let output = Command::new("sh")
            .args(["-ec", &script, REPOSITORY])
            .current_dir(&folder)
            .output();
        let (code, _, error) = exit_and_output(&output.unwrap());
        assert!(code == Some(0) && error.contains(expected), "{error}");
    }

    for target in ["up", "install"] {
        let output = Command::new("make")
            .args(["--dry-run", target])
            .current_dir(REPOSITORY)
            .output();
        let (_, recipe, _) = exit_and_output(&output.unwrap());
        assert!(recipe.contains("setup.sh --optional"), "{recipe}");
    }
}
