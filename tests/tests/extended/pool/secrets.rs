//! A job gets its secrets and its executable scripts, and no secret is left behind.

use std::process::Command;

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, started, write};

use super::freeze::{Sleeper, command_lines};

const SECRET: &str = "swordfish-42";
/// Sets the secret without putting it into the script, whose command line is searched too.
const EXPORT: &str = "export KEY=swordfish-$((6 * 7))";

#[test]
fn secrets_reach_only_the_job_and_scripts_stay_executable() {
    let ana = started("ana", "init", "lab --native-jobs all");
    let mut ben = joined(&ana, "ben", "--native-jobs none");
    let run = format!("{EXPORT}; mesh30k run --host ana --env KEY");
    let job = Sleeper::start(&ben, &run, "printenv KEY | tr a-z A-Z");
    assert_eq!(
        command_lines().find(|(_, line)| line.contains(SECRET)),
        None
    );
    let shown = ok(
        &ben,
        &format!(
            "mesh30k task list --json; mesh30k task show {} --json",
            job.task
        ),
    );
    assert!(!shown.contains(SECRET), "{shown}");
    let holders = files_with_secret([&ana, &ben]);
    assert!(
        holders.lines().count() == 1 && holders.contains("/secrets/"),
        "{holders}"
    );

    ben.node = None;
    ben.resume();
    ben.prints("task list", "running");
    job.wake(&ben);
    assert_eq!(
        ok(&ben, &format!("mesh30k task wait {}", job.task)),
        SECRET.to_uppercase()
    );

    let failed = ok(
        &ben,
        &format!("{run} --detach -- sh -c '[ $KEY = rotated ]'"),
    );
    exits(&ben, 1, &format!("mesh30k task wait {failed}"), &[]);
    exits(
        &ben,
        MESH_FAILED,
        &format!("mesh30k task retry --failed {failed}"),
        &["KEY", "export"],
    );
    ok(
        &ben,
        &format!("KEY=rotated mesh30k task retry --failed {failed}"),
    );
    ok(&ben, &format!("{run} builtin:toolbox -- true"));
    assert_eq!(files_with_secret([&ana, &ben]), "");

    for value in ["first", "second"] {
        let printed = ok(
            &ben,
            &format!("KEY={value} mesh30k run builtin:toolbox --host ana --env KEY -- env"),
        );
        assert!(printed.contains(&format!("KEY={value}")), "{printed}");
    }
    executable_bit_survives(&ben);
}

fn executable_bit_survives(user: &Member) {
    write(
        user,
        "bin/script",
        "#!/bin/sh\ncp bin/script bin/plain out\n",
    );
    write(user, "bin/plain", "");
    ok(
        user,
        "chmod +x bin/script; mesh30k run --host ana --mount bin --out built --keep-names -- bin/script",
    );
    ok(
        user,
        "mesh30k node blob get $(mesh30k node blob put built) --out copy",
    );
    let hash = ok(user, "mesh30k node blob put built");
    let pin = format!("mesh30k node blob pin {hash}");
    ok(user, &format!("mesh30k node blob unpin {hash}"));
    exits(user, 2, &pin, &["--recursive"]);
    ok(user, &format!("{pin} --recursive"));
    assert_eq!(
        ok(user, "find built copy -type f -perm -u+x"),
        "built/script copy/script"
    );
}

/// Searches the home directories, which hold the nodes' data and logs.
fn files_with_secret(members: [&Member; 2]) -> String {
    let homes = members.map(|member| member.shell.home());
    let found = Command::new("grep")
        .args(["-rlsF", SECRET])
        .args(homes)
        .output()
        .unwrap();
    String::from_utf8(found.stdout).unwrap()
}
