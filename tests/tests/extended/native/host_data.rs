//! What stays on a host: data sets, shared paths and caches. Also inputs above the blob quota.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, started};

#[test]
fn parts_find_the_data_and_the_caches_of_their_host() {
    let disk = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o755))
        .tempdir()
        .unwrap();
    for dir in ["genomes", "images"] {
        fs::create_dir(disk.path().join(dir)).unwrap();
        fs::write(disk.path().join(dir).join("first"), format!("{dir}\n")).unwrap();
    }
    let disk = disk.path().display();
    let flags = "--native-jobs all --set blobs.quota_mib=4";
    let ana = started("ana", "init", &format!("lab {flags}"));
    let ben = joined(
        &ana,
        "ben",
        &format!("{flags} --set native.paths={disk}/genomes"),
    );
    cache_outlives_its_task_and_is_private(&ana, &ben);
    parts_go_to_the_data_set(&ana, &ben, &format!("{disk}/images"));

    let script = format!("mesh30k run --array 1-4 -- sh -c 'ls {disk}/genomes | wc -l'");
    assert_eq!(
        exits(&ana, 0, &script, &["runs only on ben"]).stdout,
        "1\n".repeat(4)
    );

    // A file in `native.paths` is an input that the cache knows nothing about.
    let read = format!("mesh30k run --host ben --idempotent -- cat {disk}/genomes/first");
    let twice = format!("{read}; echo new >{disk}/genomes/first; {read}");
    assert_eq!(ok(&ana, &twice), "genomes new");

    // Ana has no such paths, so she vouches for her results, but only Ben's count for his machine.
    let date = "mesh30k run --idempotent --host $host -- date +%N";
    let dates = ok(&ben, &format!("for host in ana ana ben; do {date}; done"));
    let dates = Vec::from_iter(dates.split(' '));
    assert!(dates[0] == dates[1] && dates[1] != dates[2], "{dates:?}");

    // The input and the result each exceed the quota of both nodes.
    ok(
        &ana,
        "head -c 9M /dev/urandom >large; mesh30k run --host ben -- cat large | cmp - large",
    );
    ok(&ben, "mesh30k node token add ana --member");
    ok(&ana, "mesh30k run --via ben -- cat large | cmp - large");

    // Ben says that this job is Ana's. That must not open the cache of her own jobs.
    let list = "mesh30k run --via ben --host ben --cache hf -- sh -c 'ls ~/.cache'";
    assert_eq!(ok(&ana, list), "");
}

fn cache_outlives_its_task_and_is_private(ana: &Member, ben: &Member) {
    let fetch = "mesh30k run --host ben --cache hf -- sh -c 'mkdir ~/.cache/model && echo \
        downloaded || echo cached'";
    let token = ok(ana, "mesh30k node token add cleo --jobs");
    let with_token = format!(
        "MESH30K_API={} MESH30K_API_TOKEN={token} {fetch}",
        ana.api().base()
    );
    for (user, script) in [(ana, fetch), (ben, fetch), (ana, with_token.as_str())] {
        assert_eq!(
            [ok(user, script), ok(user, script)],
            ["downloaded", "cached"]
        );
    }
}

fn parts_go_to_the_data_set(ana: &Member, ben: &Member, dir: &str) {
    let read = "mesh30k run --array 1-4 --data images:data/images -- cat data/images/first";
    exits(
        ana,
        MESH_FAILED,
        read,
        &[
            "ana, ben: the host has no data set images",
            "mesh30k node data add",
        ],
    );
    exits(
        ben,
        0,
        "! mesh30k node data add keys ~/data/mesh30k/lab/keys",
        &["would expose"],
    );
    exits(
        ben,
        0,
        &format!("mkfifo {dir}/pipe; ! mesh30k node data add images {dir} && rm {dir}/pipe"),
        &["is a socket, a pipe or a device"],
    );
    exits(
        ben,
        0,
        &format!(
            "touch {dir}/.env {dir}/deploy.pem; chmod o-rwx {dir}/deploy.pem; \
             mesh30k node data add images {dir}"
        ),
        &[
            "other users of this machine can read",
            "a secret: .env, deploy.pem",
        ],
    );
    assert!(ok(ana, "mesh30k node data list").contains("images ben"));
    assert_eq!(ok(ana, read), "images images images images");

    ok(
        ben,
        &format!("mv {dir} {dir}.old; ln -s ~/data/mesh30k/lab/keys {dir}"),
    );
    exits(ana, MESH_FAILED, read, &["missing, empty or unmounted"]);
    ok(ben, "mesh30k node data remove images");
    exits(
        ana,
        MESH_FAILED,
        read,
        &["ana, ben: the host has no data set images"],
    );
}
