//! A stop and the time limit begin with SIGTERM.

use std::time::Duration;

use mesh30k_native::{Confinement, NativeRun, STOP_GRACE};
use mesh30k_platform::launch::Progress;
use mesh30k_types::failure::FailureCode;
use mesh30k_types::output::Exit;
use tokio::sync::watch;

use crate::host::{Host, Outcome, eventually, stdout, test_as_each_user};

/// The outer shell dies at once, while its child in another session takes a moment to save.
const SAVES: &str = r#"echo early >out/early
setsid sh -c 'trap "sleep 0.2; echo saved >>out/state; exit 0" TERM; echo ready; sleep 100 & wait'; true"#;

/// Stops a part once it has printed something.
async fn stop(host: &Host, run: NativeRun, is_suspended: bool) -> Outcome {
    let (stop, stopped) = watch::channel(false);
    let (suspend, suspended) = watch::channel(false);
    let logs = run.logs.clone();
    let (outcome, ()) = tokio::join!(
        host.run(NativeRun {
            stop: stopped,
            suspended,
            ..run
        }),
        async {
            eventually("the job is ready", || !stdout(&logs).is_empty()).await;
            suspend.send_replace(is_suspended);
            stop.send_replace(true);
        }
    );
    outcome
}

test_as_each_user!(stopped_part_saves_its_state_unless_it_is_suspended);
async fn stopped_part_saves_its_state_unless_it_is_suspended(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        for (is_suspended, files) in [(false, &["early\n", "saved\n"][..]), (true, &["early\n"])] {
            let outcome = stop(&host, host.shell(SAVES), is_suspended).await;
            assert_eq!(outcome.index.exit, Exit::Stopped);
            assert_eq!(outcome.stdout, "ready\n");
            assert_eq!(outcome.files, files);
        }
    }
}

#[tokio::test]
async fn time_limit_lets_a_part_save_its_state() {
    for host in Host::each_mode() {
        let mut run = host.shell(SAVES);
        run.job.resources.time_ms = Some(1_000);
        let outcome = host.run(run).await;
        assert_eq!(outcome.index.exit, Exit::TimeLimit);
        assert_eq!(outcome.files, ["early\n", "saved\n"]);
    }
}

#[tokio::test]
async fn grace_ends_in_time_and_at_a_limit() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let deaf = host.shell("trap '' TERM; echo ready; sleep 100");
    let mut writer = host
        .shell("trap 'head -c 2M /dev/zero >large; sleep 100' TERM; echo ready; sleep 100 & wait");
    writer.scratch_bytes = Some(1 << 20);
    let outcomes = tokio::join!(stop(&host, deaf, false), stop(&host, writer, false));
    let [deaf, writer] = <[Outcome; 2]>::from(outcomes).map(|outcome| {
        assert_eq!(outcome.index.exit, Exit::Stopped);
        Duration::from_micros(outcome.execution.wall_us)
    });
    assert!(
        writer < STOP_GRACE && (STOP_GRACE..3 * STOP_GRACE).contains(&deaf),
        "{writer:?}, {deaf:?}"
    );
}

#[tokio::test]
async fn stop_before_the_start_is_a_failure() {
    for host in Host::each_mode() {
        let early = NativeRun {
            stop: watch::channel(true).1,
            ..host.shell("true")
        };
        assert_eq!(
            host.runner.run(early).await.unwrap_err().code,
            FailureCode::Unavailable
        );

        let (stop, stopped) = watch::channel(false);
        let progress = watch::Sender::<Progress>::default();
        let held = NativeRun {
            stop: stopped,
            hold: Some(progress.clone()),
            ..host.shell("true")
        };
        let (ended, ()) = tokio::join!(host.runner.run(held), async {
            drop(
                progress
                    .subscribe()
                    .wait_for(|progress| progress.is_ready)
                    .await,
            );
            stop.send_replace(true);
        });
        assert_eq!(ended.unwrap_err().code, FailureCode::Unavailable);
    }
}
