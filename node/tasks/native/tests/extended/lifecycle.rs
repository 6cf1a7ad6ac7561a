//! Probing, cancellation, crashes and cleanup.

use std::fs;
use std::process::Stdio;

use mesh30k_ledger::types::Hash;
use mesh30k_native::{Confinement, Runner, RunnerSettings};
use mesh30k_types::failure::FailureCode;
use tokio::process::Command;

use crate::host::{HELPER, Host, eventually, test_as_each_user};

/// Starts three processes that hide from their parent, and waits for them to name themselves
/// `$MARK`.
const DAEMONS: &str = r#"
daemon='$0 = $ENV{MARK}; $SIG{$_} = "IGNORE" for qw(HUP TERM); mkdir "out/$$"; sleep 100'
perl -e "$daemon" & (perl -e "$daemon" &); (setsid perl -e "$daemon" &)
until [ $(ls out | wc -l) = 3 ]; do sleep 0.02; done
"#;

fn daemons(mark: &str) -> usize {
    let lines = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok());
    lines
        .filter(|line| line.starts_with(mark.as_bytes()))
        .count()
}

test_as_each_user!(no_process_survives_the_end_or_the_cancellation_of_its_part);
async fn no_process_survives_the_end_or_the_cancellation_of_its_part(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let mark = host.path("daemon").display().to_string();
        host.succeed(host.shell(&format!("export MARK={mark} {DAEMONS}")))
            .await;
        assert_eq!(daemons(&mark), 0);
        tokio::select! {
            outcome = host.run(host.shell(&format!("export MARK={mark} {DAEMONS} wait"))) => panic!("{outcome:?}"),
            () = eventually("the daemons run", || daemons(&mark) == 3) => {}
        }
        eventually("nothing is left", || daemons(&mark) == 0 && host.is_clean()).await;
    }
}

/// The test starts itself again as the node.
#[tokio::test]
async fn no_process_survives_a_killed_node() {
    if let Ok(mark) = std::env::var("NATIVE_TEST_MARK") {
        let hosts: Vec<_> = Host::each_mode().collect();
        let script = format!("export MARK={mark} {DAEMONS} wait");
        tokio::join!(
            hosts[0].run(hosts[0].shell(&script)),
            hosts[1].run(hosts[1].shell(&script))
        );
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mark = dir.path().join("daemon").display().to_string();
    let mut node = Command::new(std::env::current_exe().unwrap());
    node.arg("no_process_survives_a_killed_node")
        .env("NATIVE_TEST_MARK", &mark)
        .env("TMPDIR", dir.path());
    let mut node = node
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    eventually("the daemons run", || daemons(&mark) == 6).await;
    node.kill().await.unwrap();
    eventually("the daemons are gone", || daemons(&mark) == 0).await;
}

#[tokio::test]
async fn killed_helper_fails_only_its_part() {
    let host = Host::new(Confinement::Unconfined, None);
    let mark = host.path("daemon").display().to_string();
    // The program's parent is init, whose parent is the helper.
    for victim in ["$PPID", "$(cut -d ' ' -f 4 /proc/$PPID/stat)"] {
        let run = host.shell(&format!(
            "export MARK={mark} {DAEMONS} kill -9 {victim}; sleep 100"
        ));
        assert_eq!(
            host.runner.run(run).await.unwrap_err().code,
            FailureCode::Failed
        );
        assert_eq!(daemons(&mark), 0);
        eventually("its directory is gone", || host.is_clean()).await;
    }
    host.succeed(host.shell("true")).await;
}

#[tokio::test]
async fn stale_directories_are_removed_at_start() {
    let mut host = Host::new(Confinement::Bubblewrap, None);
    let kept = host.write("home/kept", b"");
    let script =
        "for (1..3000) { mkdir 0; chdir 0; chmod 0, '..' if $_ > 2 } symlink $ARGV[0], 'link'";
    let mut nest = Command::new("perl");
    nest.args(["-e", script])
        .arg(host.path("home"))
        .current_dir(host.settings.dir.join("parts"));
    assert!(nest.status().await.unwrap().success());
    host.runner = Runner::new(host.settings.clone()).unwrap();
    host.succeed(host.shell("true")).await;
    // The idle sandbox ends by itself.
    eventually("they are gone", || host.is_clean()).await;
    assert!(kept.exists());
}

#[tokio::test]
async fn bubblewrap_that_fails_silently_selects_landlock() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let script = "exec bwrap --dev-bind / / --unshare-user --uid 1 --ro-bind /bin/false $(command \
        -v bwrap) $0";
    let settings = RunnerSettings {
        helper: ["sh", "-c", script, HELPER].map(Into::into).into(),
        ..host.settings.clone()
    };
    let enforcement = Runner::new(settings).unwrap().enforcement().await;
    assert_eq!(
        enforcement.confinement,
        Some(Confinement::Landlock),
        "{enforcement:?}"
    );
}

#[tokio::test]
async fn blocked_user_namespaces_select_landlock_or_a_refusal() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let blocked = "bwrap --dev-bind / / --unshare-user --uid 1 --disable-userns"
        .split(' ')
        .chain([HELPER]);
    let settings = RunnerSettings {
        helper: blocked.map(Into::into).collect(),
        ..host.settings.clone()
    };
    let enforcement = Runner::new(settings.clone()).unwrap().enforcement().await;
    assert_eq!(
        enforcement.confinement,
        Some(Confinement::Landlock),
        "{enforcement:?}"
    );
    assert!(
        enforcement.obstacles[0].contains("namespace"),
        "{enforcement:?}"
    );

    let strict = Runner::with_candidates(settings.clone(), &[Confinement::Bubblewrap]).unwrap();
    assert_eq!(
        strict.check("sh", false).await.unwrap_err().code,
        FailureCode::Declined
    );
    assert_eq!(
        strict.run(host.shell("true")).await.unwrap_err().code,
        FailureCode::Declined
    );
    let settings = RunnerSettings {
        allows_unconfined: true,
        ..settings
    };
    let lenient = Runner::with_candidates(settings, &[Confinement::Bubblewrap]).unwrap();
    assert_eq!(
        lenient.enforcement().await.confinement,
        Some(Confinement::Unconfined)
    );
}

#[tokio::test]
async fn check_finds_only_commands_that_a_job_can_read() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let private = host.path("opt/node/tool");
    fs::copy("/bin/sh", &private).unwrap();
    std::os::unix::fs::symlink(&private, host.path("opt/linked")).unwrap();
    assert_eq!(
        host.runner.check("sh", false).await,
        Ok(Some(Hash::of(&fs::read("/bin/sh").unwrap())))
    );
    assert_eq!(host.runner.check("./script", false).await, Ok(None));
    assert_eq!(host.runner.check("missing", true).await, Ok(None));
    for command in [
        "missing",
        "linked",
        "/etc/passwd",
        private.to_str().unwrap(),
    ] {
        assert_eq!(
            host.runner.check(command, false).await.unwrap_err().code,
            FailureCode::Declined
        );
    }
}

#[tokio::test]
async fn background_process_finishes_or_is_reported() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let outcome = host.succeed(host.shell("(sleep 0.1; echo late) &")).await;
    assert_eq!([outcome.stdout, outcome.stderr], ["late\n", ""]);
    assert!(
        host.succeed(host.shell("sleep 100 &"))
            .await
            .stderr
            .contains("killed the background processes")
    );
}
