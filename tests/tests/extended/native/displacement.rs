//! Jobs that give way to more important ones, on a mesh from `init`.

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, started, write};

use super::checkpoints::wait_for;

/// Computes a chain of 11 hashes. With the argument `pause`, it waits after each of the first ten
/// until it is stopped.
const CHAIN: &str = r#"
trap 'exit 0' TERM
step=0 value=seed
[ ! -e state ] || read step value <state
while [ $step -lt 11 ]; do
    step=$((step + 1)) value=$(echo $value | sha256sum | cut -c 1-16)
    echo $step $value >state.new && mv state.new state
    if [ $step -lt 11 ] && [ "$1" = pause ]; then echo "step $step;" >&2; sleep 1000 & wait; fi
done
echo $value"#;

/// Starts Ana, who submits the jobs, and two hosts that offer one core each.
fn pool() -> [Member; 3] {
    let ana = started("ana", "init", "lab");
    let flags = "--native-jobs all --set resources.cores=1";
    let [ben, cleo] = ["ben", "cleo"].map(|name| joined(&ana, name, flags));
    for host in ["ben", "cleo"] {
        ok(&ana, &format!("mesh30k run --host {host} -- true"));
    }
    [ana, ben, cleo]
}

/// Starts a job that never ends, and returns its id once it runs.
fn occupy(user: &Member, options: &str) -> String {
    let script = "trap \"exit 0\" TERM; echo running; sleep 1000 & wait";
    let id = ok(
        user,
        &format!("mesh30k run {options} --detach -- sh -c '{script}'"),
    );
    wait_for(user, &format!("task logs {id}"), "running");
    id
}

fn displacements(user: &Member, id: &str) -> usize {
    let shown = ok(user, &format!("mesh30k task show {id} --json"));
    shown.matches("gave way to a job of ana").count()
}

#[test]
fn luxury_job_gives_way_ten_times_and_has_the_output_of_a_local_run() {
    let [ana, _ben, _cleo] = pool();
    write(&ana, "chain.sh", CHAIN);
    let local = ok(&ana, "sh chain.sh; rm state");

    let options = "--host ben --purpose luxury --checkpoint state --detach";
    let submit = format!("mesh30k run {options} -- sh chain.sh pause");
    let submitted = exits(&ana, 0, &submit, &["stops for other work"]);
    let id = submitted.stdout.trim();
    for step in 1..=10 {
        wait_for(
            &ana,
            &format!("task logs {id} 2>&1"),
            &format!("step {step};"),
        );
        // While Cleo has a free core, the job stays.
        if step == 1 {
            assert_eq!(ok(&ana, "mesh30k run --remote -- echo 1"), "1");
            assert_eq!(displacements(&ana, id), 0);
        }
        assert_eq!(ok(&ana, "mesh30k run --host ben -- echo 2"), "2");
    }

    assert_eq!(ok(&ana, &format!("mesh30k task wait {id}")), local);
    assert_eq!(displacements(&ana, id), 10);
}

#[test]
fn flood_displaces_one_job_with_a_checkpoint_and_none_without() {
    let [ana, _ben, _cleo] = pool();
    let plain = occupy(&ana, "--host ben");
    let saved = occupy(&ana, "--host cleo --checkpoint state");

    let urgent = "mesh30k run --remote --purpose disaster-response --detach -- echo forecast";
    let id = ok(&ana, urgent);
    wait_for(&ana, &format!("task show {id}"), "waiting for its turn");
    assert_eq!(displacements(&ana, &saved), 0);

    ok(&ana, "mesh30k gov carbon signal BD flood");
    assert_eq!(ok(&ana, &format!("mesh30k task wait {id}")), "forecast");
    wait_for(&ana, &format!("task show {saved}"), "disaster-response");
    assert_eq!([&plain, &saved].map(|id| displacements(&ana, id)), [0, 1]);
}
