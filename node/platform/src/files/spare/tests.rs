//! Tests of spare copies.

use tempfile::TempDir;

use super::*;

/// Returns a data directory with one file, and the path of that file.
fn protected(name: &str, content: &str) -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    assert!(repair(dir.path()).unwrap().is_empty());
    (dir, path)
}

#[test]
fn file_and_copy_repair_each_other() {
    let key = "ab".repeat(32);
    let files = [
        ("keys/account.key", &*key),
        ("checkpoints/own/7", "abc"),
        ("network.json", "[1]"),
        ("node.toml", "a=1"),
    ];
    for (name, content) in files {
        let (dir, path) = protected(name, content);
        for victim in [copy_path(dir.path(), name), path.clone()] {
            for length in [None, Some(0), Some(2)] {
                match length {
                    None => fs::remove_file(&victim).unwrap(),
                    Some(length) => fs::File::options()
                        .write(true)
                        .open(&victim)
                        .unwrap()
                        .set_len(length)
                        .unwrap(),
                }
                let replacement = replacements(dir.path()).unwrap().remove(Path::new(name));
                assert_eq!(
                    replacement.as_deref(),
                    (victim == path).then_some(content.as_bytes()),
                    "{name}"
                );
                assert_eq!(
                    repair(dir.path()).unwrap().len(),
                    usize::from(victim == path),
                    "{name}"
                );
                assert_eq!(fs::read_to_string(&path).unwrap(), content);
            }
        }
    }
}

#[test]
fn repair_never_undoes_a_write_or_a_removal() {
    let (dir, path) = protected("attached/tokens.json", r#"["revoked"]"#);
    crate::files::replace(&path, b"[]", Access::Owner).unwrap();
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    repair(dir.path()).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"[]");
    crate::files::remove(&path).unwrap();
    assert!(repair(dir.path()).unwrap().is_empty() && !path.exists());
}

#[test]
fn possible_edit_is_reported_but_kept() {
    let (dir, path) = protected("plans/policy.toml", "a = 1\nb = 2\n");
    fs::write(&path, "a = 1\n").unwrap();
    let repairs = repair(dir.path()).unwrap();
    let [Repair::Shortened { previous, .. }] = repairs.as_slice() else {
        panic!("{repairs:?}")
    };
    assert_eq!(fs::read(previous).unwrap(), b"a = 1\nb = 2\n");
    assert_eq!(fs::read(&path).unwrap(), b"a = 1\n");
    fs::remove_file(&path).unwrap();
    assert_eq!(repair(dir.path()).unwrap().len(), 1);
    assert!(repair(dir.path()).unwrap().is_empty() && !path.exists());
}

#[test]
fn edit_on_windows_is_no_damage() {
    let utf16 = |text: &str| -> Vec<u8> {
        let units = [0xfeff].into_iter().chain(text.encode_utf16());
        units.flat_map(u16::to_le_bytes).collect()
    };
    let saved = utf16("a = 1\r\nb = 2\r\n");
    for (found, is_kept) in [
        (utf16("a = 1\r\n"), true),
        (utf16("a = 1"), true),
        (utf16("a = 1\r\nb"), false),
        (saved[..5].to_vec(), false),
    ] {
        let (dir, path) = protected("node.toml", "");
        for content in [&saved, &found] {
            fs::write(&path, content).unwrap();
            repair(dir.path()).unwrap();
        }
        let expected = if is_kept { &found } else { &saved };
        assert_eq!(&fs::read(&path).unwrap(), expected);
    }
}

#[test]
fn damaged_and_linked_keys_are_not_copied() {
    let (dir, path) = protected("keys/account.key", "abab");
    fs::write(dir.path().join("secret"), "ab".repeat(32)).unwrap();
    std::os::unix::fs::symlink("../secret", path.with_file_name("transport.key")).unwrap();
    repair(dir.path()).unwrap();
    assert_eq!(dir.path().join(DIR).read_dir().unwrap().count(), 0);
}

#[test]
fn halt_report_survives_truncation_but_not_the_end_of_the_halt() {
    let (dir, path) = protected("halted.json", "[1]");
    for truncated in ["[", ""] {
        fs::write(&path, truncated).unwrap();
        repair(dir.path()).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"[1]");
    }
    fs::rename(&path, path.with_extension("old")).unwrap();
    assert!(repair(dir.path()).unwrap().is_empty() && !path.exists());
}
