//! Checks that the generated reference pages in the repository match the code.

use std::fs;
use std::path::Path;

#[test]
fn committed_reference_is_current() {
    let home = tempfile::tempdir().unwrap();
    assert!(
        crate::mesh30k(home.path(), &["manual", "--markdown", "--out", "pages"])
            .status()
            .unwrap()
            .success()
    );
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    for name in [
        "commands.md",
        "configuration.md",
        "ledger-parameters.md",
        "errors.md",
    ] {
        let generated = fs::read_to_string(home.path().join("pages").join(name)).unwrap();
        assert!(
            fs::read_to_string(committed.join(name)).unwrap() == generated,
            "{name} is out of date; run `make docs`"
        );
    }
}
