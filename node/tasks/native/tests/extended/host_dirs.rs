//! Data sets and caches, with each kind of confinement and user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::process::Command;

use mesh30k_ledger::types::Hash;
use mesh30k_native::{Caches, HostLink, NativeRun};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::host_dir::{CACHE_HOME, HostDir};
use mesh30k_types::native::Outputs;

use crate::host::{Host, test_as_each_user};

test_as_each_user!(data_set_is_read_only_and_only_for_those_who_ask);
test_as_each_user!(data_set_exposes_no_private_file);
test_as_each_user!(cache_belongs_to_one_person_and_has_a_quota);

fn linked(host: &Host, link: &HostLink, script: &str) -> NativeRun {
    let mut run = NativeRun {
        links: vec![link.clone()],
        ..host.shell(script)
    };
    run.job.outputs = Outputs::Project;
    run
}

async fn data_set_is_read_only_and_only_for_those_who_ask(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        fs::create_dir(host.path("images")).unwrap();
        chown(host.path("images"), user, user).unwrap();
        let file = host.write("images/cat", b"meow");
        let wanted = HostDir::parse("images:data/images", None).unwrap();
        let link = HostLink::read_only(wanted, &host.path("images")).unwrap();
        host.succeed(linked(&host, &link, "rm -r data")).await;
        let script = "cd data/images; touch new || rm cat || (echo x >cat) || chmod 0 cat || cat *";
        let mut run = linked(&host, &link, script);
        host.mount(&mut run, "/data/images", "placeholder", b"hidden");
        let outcome = host.succeed(run).await;
        assert_eq!((outcome.stdout.as_str(), outcome.files.len()), ("meow", 0));
        assert_eq!(
            host.run(host.shell(&format!("cat {}", file.display())))
                .await
                .stdout,
            ""
        );

        let mut blocked = linked(&host, &link, "true");
        host.mount(&mut blocked, "/", "data", b"a file");
        assert_eq!(
            host.runner.run(blocked).await.unwrap_err().code,
            FailureCode::Invalid
        );
    }
}

async fn data_set_exposes_no_private_file(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let dir = host.path("data");
        for (name, mode) in [("", 0o755), ("closed", 0o700)] {
            fs::create_dir(dir.join(name)).unwrap();
            fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).unwrap();
            chown(dir.join(name), user, user).unwrap();
        }
        let write = |name: &str, mode: u32| {
            fs::write(dir.join(name), name).unwrap();
            fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).unwrap();
            chown(dir.join(name), user, user).unwrap();
        };
        write("open", 0o644);
        write("own", 0o640);
        write(".env", 0o644);
        write("closed/inner", 0o644);
        symlink(dir.join("open"), dir.join("alias")).unwrap();
        let link = HostLink::read_only(HostDir::parse("data", None).unwrap(), &dir).unwrap();

        // The late file appears after the job has started, and before it reads.
        let script = "set -e; mkdir a b; echo >a/moved; ln a/moved b; cat b/moved >~/copy; set +e
            until [ -e data/late ]; do sleep 0.05; done
            cd data; cat open alias own .env closed/inner late; true";
        let run = linked(&host, &link, script);
        let mut usage = run.usage.subscribe();
        let add_late_file = async {
            usage.wait_for(Option::is_some).await.unwrap();
            write("late", 0o600);
        };
        let (outcome, ()) = tokio::join!(host.succeed(run), add_late_file);
        assert_eq!(outcome.stdout, "openopen");
    }
}

async fn cache_belongs_to_one_person_and_has_a_quota(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let dir = host.path("opt/node/caches");
        let caches = Caches::open(&dir, 1 << 20).unwrap();
        let lease = |person: &[u8]| {
            let lease = caches.lease(
                Hash::of(person),
                HostDir::parse("hf", Some(CACHE_HOME)).unwrap(),
            );
            if let Some(id) = user {
                assert!(
                    Command::new("chown")
                        .args(["-R", &format!("{id}:{id}")])
                        .arg(&dir)
                        .status()
                        .unwrap()
                        .success()
                );
            }
            lease
        };
        let ana = lease(b"ana").unwrap();
        let script = "echo secret >~/new; mv ~/new ~/.cache/model; chmod a+r ~/.cache/model; echo \
            $XDG_CACHE_HOME/model";
        let path = host.succeed(linked(&host, &ana.link, script)).await.stdout;
        let ben = lease(b"ben").unwrap();
        assert_eq!(
            host.run(linked(
                &host,
                &ben.link,
                &format!("cat ~/.cache/model {path}")
            ))
            .await
            .stdout,
            ""
        );

        let script = "head -c 2M /dev/zero >~/.cache/large; sleep 0.2; echo result";
        let outcome = host.succeed(linked(&host, &ben.link, script)).await;
        assert!(
            outcome.stdout == "result\n" && outcome.stderr.contains("the cache hf is full"),
            "{outcome:?}"
        );
        assert_eq!(lease(b"ben").err().unwrap().code, FailureCode::Unavailable);
        drop((ana, ben));
        let ben = lease(b"ben").unwrap();
        assert_eq!(
            host.succeed(linked(&host, &ben.link, "cd ~/.cache; touch new; ls"))
                .await
                .stdout,
            "new\n"
        );
        let ana = lease(b"ana").unwrap();
        assert_eq!(
            host.succeed(linked(&host, &ana.link, "cat ~/.cache/model"))
                .await
                .stdout,
            "secret\n"
        );
    }
}
