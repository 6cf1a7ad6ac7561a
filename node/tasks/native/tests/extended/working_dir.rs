//! A job sees its working directory at the path that it asks for, or is told why not.

use std::fs;

use mesh30k_native::{Confinement, HostLink, NativeRun};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::native::Outputs;

use crate::host::{Host, test_as_each_user};

/// Prints the working directory, and uses it for a file and a socket.
const SCRIPT: &[u8] = br#"#!/bin/sh -e
pwd -P; test ! -e result; echo 1 >"$PWD/result"
python3 -Sc 'from socket import *; s = socket(AF_UNIX); s.bind("s"); s.listen(); socket(AF_UNIX).connect("s")'
"#;

fn project(host: &Host, dir: &str, command: &str) -> NativeRun {
    let mut run = host.command(&[command]);
    host.mount(&mut run, "/", "run", SCRIPT);
    run.job.working_dir = Some(dir.to_owned());
    run.job.outputs = Outputs::Project;
    // The broker then checks the paths of sockets.
    run.job.needs_network = true;
    run
}

test_as_each_user!(job_gets_the_path_that_it_asks_for);
async fn job_gets_the_path_that_it_asks_for(user: Option<u32>) {
    let host = Host::new(Confinement::Bubblewrap, user);
    let beside_host_path = host.path("home").display().to_string();
    for dir in [
        "/home/ana/my fit",
        "/tmp/fit",
        "/var/tmp/a/fit",
        "/job",
        &beside_host_path,
    ] {
        // The second part reuses the sandbox.
        for command in ["./run".to_owned(), format!("{dir}/run")] {
            let outcome = host.succeed(project(&host, dir, &command)).await;
            assert_eq!(outcome.stdout, format!("{dir}\n"));
            assert_eq!(outcome.stderr, "");
            assert_eq!(outcome.files, ["1\n"]);
        }
    }
    assert_eq!(fs::read_dir(beside_host_path).unwrap().count(), 0);
}

#[tokio::test]
async fn job_is_told_if_it_gets_another_path() {
    for host in Host::each_mode() {
        fs::create_dir(host.path("data")).unwrap();
        let wanted = HostDir::parse("data:~/sets/data", None).unwrap();
        let link = HostLink::read_only(wanted, &host.path("data")).unwrap();
        let host_paths = ["", "opt/node/fit", "data/fit"].map(|name| {
            let path = host.path(name).display().to_string();
            path.trim_end_matches('/').to_owned()
        });
        let system = ["/usr/fit", "/etc", "/tmp", "/mesh30k-home/fit", "/proc/1"];

        for dir in host_paths.iter().map(String::as_str).chain(system) {
            let run = NativeRun {
                links: vec![link.clone()],
                ..project(&host, dir, "./run")
            };
            let outcome = host.succeed(run).await;
            let warning = format!("is {:?} instead of {dir:?}", outcome.stdout.trim());
            assert!(outcome.stderr.contains(&warning), "{outcome:?}");
        }
        for dir in ["", "/", "fit", "/home/../etc", "/home//fit", "/a\0--bind"] {
            let refusal = host.runner.run(project(&host, dir, "./run")).await;
            assert_eq!(refusal.unwrap_err().code, FailureCode::Invalid, "{dir:?}");
        }
    }
}
