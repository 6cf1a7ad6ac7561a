//! Held parts, which wait in their sandbox for a start time.

use std::fs;

use mesh30k_native::{Confinement, NativeRun};
use mesh30k_platform::launch::{BootTimeUs, Progress};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::output::Exit;
use tokio::sync::watch;

use crate::host::{Host, test_as_each_user};

fn hold(run: &mut NativeRun) -> watch::Sender<Progress> {
    run.hold.insert(watch::Sender::default()).clone()
}

async fn start_in(progress: &watch::Sender<Progress>, lead_us: i64) -> BootTimeUs {
    drop(
        progress
            .subscribe()
            .wait_for(|progress| progress.is_ready)
            .await,
    );
    let at = BootTimeUs::now().plus_us(lead_us);
    progress.send_modify(|progress| progress.at = Some(at));
    at
}

test_as_each_user!(held_part_starts_at_its_time_in_its_environment);
async fn held_part_starts_at_its_time_in_its_environment(user: Option<u32>) {
    for host in Host::each_mode_as(user).chain([Host::new(Confinement::Unconfined, None)]) {
        for dir in ["opt/env/conda-meta", "opt/env/etc/conda/activate.d"] {
            fs::create_dir_all(host.path(dir)).unwrap();
        }
        host.write("opt/env/etc/conda/activate.d/a.sh", b"export MARK=active");
        let mut run = host.shell("cat /proc/uptime; test ! -e /proc/self/fd/3; echo $MARK; cat");
        run.environment = Some(host.path("opt/env"));
        let progress = hold(&mut run);
        let (outcome, at) = tokio::join!(host.succeed(run), start_in(&progress, 250_000));
        let uptime_cs: i64 = outcome
            .stdout
            .split(' ')
            .next()
            .unwrap()
            .replace('.', "")
            .parse()
            .unwrap();
        assert!(
            uptime_cs >= at.0 / 10_000 && outcome.stdout.ends_with("active\ninput"),
            "{outcome:?}"
        );
        assert!(progress.borrow().started.unwrap() >= at);
        assert!(outcome.execution.wall_us.cast_signed() <= BootTimeUs::now().since_us(at));
    }
}

#[tokio::test]
async fn late_or_suspended_part_never_starts() {
    for host in Host::each_mode() {
        for lead_us in [-2_000_000, 30_000_000] {
            let (suspend, suspended) = watch::channel(false);
            let mut run = NativeRun {
                suspended,
                ..host.command(&["true"])
            };
            let progress = hold(&mut run);
            let (ended, ()) = tokio::join!(host.runner.run(run), async {
                start_in(&progress, lead_us).await;
                suspend.send_replace(lead_us > 0);
            });
            assert_eq!(ended.unwrap_err().code, FailureCode::Unavailable);
            assert_eq!(progress.borrow().started, None);
        }
    }
}

#[tokio::test]
async fn unusable_command_is_not_a_start() {
    for host in Host::each_mode() {
        let mut missing = host.command(&["./missing"]);
        let progress = hold(&mut missing);
        assert_eq!(host.run(missing).await.execution.exit, Exit::Code(127));
        assert!(!progress.borrow().is_ready);

        let mut data = host.command(&["./data"]);
        host.mount(&mut data, "/", "data", b"text");
        let progress = hold(&mut data);
        let (outcome, _) = tokio::join!(host.run(data), start_in(&progress, 0));
        assert_eq!(outcome.execution.exit, Exit::Code(126));
        assert_eq!(progress.borrow().started, None);
    }
}
