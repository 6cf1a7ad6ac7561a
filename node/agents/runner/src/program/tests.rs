//! Tests of the subprocess backend.

use mesh30k_agents_core::OfferKind;
use mesh30k_ledger::types::SpanMs;

use super::super::attempt::ask;
use super::*;

/// The test binary has no reaper command, so the whole-system tests cover the reaper.
pub(crate) fn shell(script: &str) -> Program {
    Program {
        reaper: None,
        ..Program::find("sh", &["-c".to_owned(), script.to_owned()]).unwrap()
    }
}

#[test]
fn saved_variables_are_those_that_the_program_would_inherit() {
    let token = mesh30k_home::tokens::fresh().unwrap();
    let shell = [
        ("SCALE", "2"),
        ("ANY_NAME", token.as_str()),
        (PASSPHRASE_VARIABLE, "secret"),
        (API_VARIABLE, "http://127.0.0.1:1"),
    ];
    let variables = shell
        .into_iter()
        .map(|(name, value)| (name.into(), value.into()));
    assert_eq!(
        Program::inherited_variables(variables).unwrap(),
        [("SCALE".to_owned(), "2".to_owned())].into()
    );
}

fn answer(script: &str) -> Answer {
    shell(script).answer(
        &Offer::new(OfferKind::Task, Hash::ZERO, Vec::new()),
        &Attempt::begin(SpanMs(60_000)),
    )
}

#[test]
fn tasks_return_bytes_unchanged() {
    assert_eq!(answer("printf 'a\\n\\n'").unwrap().output, b"a\n\n");
    assert_eq!(answer("printf '\\303'").unwrap().output, [0o303]);
    assert_eq!(answer("true").unwrap().output, b"");
}

#[test]
fn non_zero_exit_returns_code_and_end_of_stderr() {
    let failed = answer("seq 9999 >&2; echo a; exit 3").unwrap_err();
    assert_eq!((failed.exit_code, failed.retry), (NonZeroU8::new(3), false));
    assert_eq!(failed.stdout, "a\n");
    assert!(
        failed.reason.len() == STDERR_BYTES_MAX && failed.reason.ends_with("9998\n9999\n"),
        "{failed:?}"
    );
}

#[test]
fn crash_is_the_failure_of_its_input_and_runs_once() {
    let home = tempfile::tempdir().unwrap();
    let runs = home.path().join("runs");
    let script = format!(
        "ulimit -c 0; echo >> {}; printf oops >&2; kill -SEGV $$",
        runs.display()
    );
    let failed = answer(&script).unwrap_err();
    assert_eq!(
        (failed.exit_code, failed.retry),
        (NonZeroU8::new(139), false)
    );
    assert_eq!(failed.reason, "oops\nthe program was killed by SIGSEGV\n");
    assert_eq!(std::fs::read(runs).unwrap().len(), 1);
}

#[test]
fn private_directory_keeps_relative_paths_and_hides_new_files() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("script"), "cat >> scratch; cat scratch").unwrap();
    let program = shell("sh script").with_private_directories(home.path().to_owned());
    for input in ["1", "2"] {
        assert_eq!(ask(&program, input, 60_000), Ok(input.to_owned()));
    }
}

#[test]
fn fingerprint_depends_on_content_and_not_on_location() {
    let [first, moved, changed] = ["v1", "v1", "v2"].map(|content| {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, content).unwrap();
        shell(script.path().to_str().unwrap())
            .fingerprint()
            .unwrap()
    });
    assert!(first == moved && first != changed);
    assert_ne!(
        shell("echo 1").fingerprint().unwrap(),
        shell("echo 2").fingerprint().unwrap()
    );
}

#[test]
fn missing_program_is_refused() {
    for path in ["no-such-command", "./no/such/file", "/"] {
        assert!(Program::find(path, &[]).is_err(), "{path}");
    }
}

#[test]
fn successful_exit_returns_stdout() {
    let input = "x".repeat(300_000);
    assert_eq!(ask(&shell("cat"), &input, 60_000).as_ref(), Ok(&input));
    for script in [
        "printf a",
        "sleep 600 & printf a",
        "head -c 999999 /dev/zero >&2; printf a",
    ] {
        assert_eq!(
            ask(&shell(script), &input, 60_000),
            Ok("a".to_owned()),
            "{script}"
        );
    }
}

#[test]
fn killed_program_restarts_with_original_state() {
    let home = tempfile::tempdir().unwrap();
    let script = "printf x >> $MESH30K_WORK_STATE; mkdir \"$(cat)/once\" && kill -9 $$; cat \
        $MESH30K_WORK_STATE";
    assert_eq!(
        ask(&shell(script), home.path().to_str().unwrap(), 60_000),
        Ok("x".to_owned())
    );
}

#[test]
fn killed_program_is_not_restarted_for_an_at_most_once_call() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("calls");
    let program = shell("echo >> \"$(cat)\"; kill -9 $$");
    let offer = Offer::new(OfferKind::Task, Hash::ZERO, file.to_str().unwrap().into());
    let failed = program.answer(
        &Offer {
            at_most_once: true,
            ..offer
        },
        &Attempt::begin(SpanMs(60_000)),
    );
    assert_eq!(
        (
            failed.unwrap_err().exit_code,
            std::fs::read(file).unwrap().len()
        ),
        (None, 1)
    );
}

#[test]
fn failures_report_reason_and_retryability() {
    for (script, limit_ms, words, retry) in [
        ("yes; sleep 600", 60_000, "more than 2097152 bytes", false),
        (
            "head -c 1048577 /dev/zero > $MESH30K_WORK_STATE; echo a",
            60_000,
            "1048576 bytes",
            true,
        ),
        ("printf hal; kill -9 $$", 60_000, "SIGKILL", false),
        ("echo stuck >&2; sleep 600", 1_000, "(stderr: stuck)", true),
        ("echo a; sleep 600", 200, "timed out after", true),
    ] {
        let failed = ask(&shell(script), "", limit_ms).unwrap_err();
        assert!(
            failed.0.contains(words) && failed.1 == retry,
            "{script}: {failed:?}"
        );
    }
}
