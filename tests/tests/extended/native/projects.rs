//! A host keeps the files of a project between its runs.

use std::fs;

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, started};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const SUMS: &str = "find . -name .git -prune -o -type f -exec cksum {} + | LC_ALL=C sort | cksum";

/// Runs the project on Ben's machine, and checks that the job has found Ana's files. Returns the
/// inode and the change time of a file that no edit touches.
fn run(ana: &Member) -> String {
    let job = format!("stat -c %i/%.Z 1.txt; {SUMS}; rm 2.txt; echo >>3.txt; touch left");
    let output = ok(
        ana,
        &format!("mesh30k run --host ben --project -- sh -c '{job}'"),
    );
    let (identity, sums) = output.split_once(' ').unwrap();
    assert_eq!(sums, ok(ana, SUMS));
    identity.to_owned()
}

fn received_bytes(member: &Member) -> String {
    let metrics = member.api().text("/metrics").unwrap();
    let mut lines = metrics.lines();
    let line = lines.find(|line| line.starts_with("mesh30k_blob_received_bytes_total"));
    line.unwrap().to_owned()
}

fn wait_until_deleted(host: &Member, what: &str) {
    wait_until(what, OUTCOME_TIMEOUT, || {
        match fs::read_dir(host.dir().join("jobs/parts")).unwrap().next() {
            None => Ok(()),
            Some(entry) => Err(format!("{entry:?}")),
        }
    });
}

#[test]
fn project_runs_again_at_the_cost_of_its_edit() {
    let ben = started("ben", "init", "lab --native-jobs all");
    let ana = joined(&ben, "ana", "");
    ok(
        &ana,
        "for n in $(seq 500); do seq $n >$n.txt; done; git init -q; git add .; sleep 0.02",
    );
    let file_system = ok(&ben, "stat -f -c %T .");
    let is_kept = ["ext2/ext3", "xfs", "btrfs", "f2fs"].contains(&file_system.as_str());

    let first = run(&ana);
    let received = received_bytes(&ben);
    ok(
        &ana,
        "cp -p 9.txt ../old; tr 1 0 <../old >9.txt; touch -r ../old 9.txt; git mv 8.txt moved",
    );
    assert_eq!(run(&ana) == first, is_kept);
    assert_eq!(received_bytes(&ben), received, "the order lacked the edit");

    ben.shell.run_ok("freeze --reason drill");
    wait_until_deleted(&ben, "a freeze has deleted the files");
    ben.shell.run_ok("thaw --reason over");

    run(&ana);
    ben.shell.run_ok("node blob remove --from ana");
    wait_until_deleted(&ben, "the owner has deleted the files");

    run(&ana);
    ben.shell.run_ok("mesh member remove ana");
    wait_until_deleted(&ben, "the removal has deleted the files");
}
