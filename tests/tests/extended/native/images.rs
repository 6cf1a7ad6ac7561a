//! `run --image`. The registry is on the laptop's loopback, so the host has no route to it.

use std::env::consts::ARCH;

use mesh30k_tests::cli::{Background, MESH_FAILED};
use mesh30k_tests::internet::{Internet, Machine};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, machine, ok, read, start, write};
use mesh30k_tests::program::program;

const REGISTRY: &str = "127.0.0.1:5000";
const REGISTRY_SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/extended/native/registry.py"
);
/// The size of the incompressible file in the images' base layer.
const BASE_BYTES: u64 = 4 << 20;
const PASSWORD: &str = "hunter2-registry";
/// `ana:PASSWORD` in Base64, as Docker stores and sends it.
const ENCODED_LOGIN: &str = "YW5hOmh1bnRlcjItcmVnaXN0cnk=";
/// Runs the binary `$0` as an ordinary user. A development build and its RocksDB may lie in
/// directories that are closed to that user, so they are mounted in a private namespace.
const AS_ORDINARY_USER: &str = r#"chown 61003:61003 .; mkdir libraries; touch mesh30k; mount --bind "$0" mesh30k
library=$(ldd "$0" | grep -o "/[^ ]*rocksdb[^ ]*" | head -n 1)
case $library in /root/*)
    prefix=${library%/*/*}
    mount --bind "$prefix" libraries; mount -t tmpfs -o mode=755 none /root
    mkdir -p "$prefix"; mount --bind libraries "$prefix"
esac
exec setpriv --reuid 61003 --regid 61003 --clear-groups ./mesh30k "$@""#;

#[test]
fn ordinary_user_runs_images_without_a_route_to_the_registry() {
    let mut internet = Internet::create();
    let [laptop_site, host_site]: [Machine; 2] = internet.lan();
    laptop_site.enter();
    let mut laptop = machine("laptop");
    let logins = laptop.shell.home().join("auth.json").display().to_string();
    let cache = laptop.shell.home().join("cache").display().to_string();
    laptop.shell = laptop
        .shell
        .with("REGISTRY_AUTH_FILE", &logins)
        .with("XDG_CACHE_HOME", &cache)
        .with("R", REGISTRY);
    let registry = start(
        &laptop,
        "registry",
        &format!("exec python3 -B '{REGISTRY_SCRIPT}' ../registry 5000 2>&1"),
    );
    laptop.node =
        Some(
            laptop
                .shell
                .start(&["init", "lab", "--name", "laptop", "--native-jobs", "all"]),
        );
    laptop.wait_ready();
    let token = laptop.invite("");
    host_site.enter();
    let mut host = machine("host");
    let join =
        format!("join {token} --name host --native-jobs all --set native.environments_mib=64");
    let script = format!(
        "exec unshare --mount sh -ec '{AS_ORDINARY_USER}' '{}' {join}",
        program().display()
    );
    host.node = Some(host.shell.paste("node", &script));
    host.wait_ready();
    laptop_site.enter();
    registry.wait_for("listening on");

    exits(
        &laptop,
        MESH_FAILED,
        "mesh30k run --image $R/first -- id",
        &["unauthorized", "docker login"],
    );
    ok(
        &laptop,
        &format!("skopeo login --tls-verify=false --username ana --password {PASSWORD} $R"),
    );
    layers_travel_once(&laptop, &host_site, &registry);
    image_sets_up_the_job(&laptop);
    // A job with tunnels gets generated files in /etc.
    let ranks = "mesh30k run --nodes 2 --image $R/first -- cat /name /etc/hosts";
    assert_eq!(ok(&laptop, ranks).matches("node1").count(), 2);
    archives_run(&laptop);
    bad_images_are_explained(&laptop);

    host_site.enter();
    // Root must not use the ordinary user's data directory.
    host.shell.script_ok(
        "XDG_DATA_HOME=$PWD/root mesh30k node token add laptop --member --api 127.0.0.1:7400",
    );
    laptop_site.enter();
    assert_eq!(
        ok(
            &laptop,
            "mesh30k run --via host --host host --image $R/first -- cat /name"
        ),
        "first"
    );

    // The first search shows that the second one could succeed.
    let search = format!("grep -rlF -e {PASSWORD} -e {ENCODED_LOGIN}");
    assert_eq!(
        ok(&laptop, &format!("{search} ../auth.json")),
        "../auth.json"
    );
    exits(
        &laptop,
        1,
        &format!("{search} ../data '{}'", host.shell.home().display()),
        &[],
    );

    // A digest needs neither the registry nor skopeo.
    let pinned = ok(&laptop, "mesh30k task pull $R/second");
    drop(registry);
    let run = format!(
        "PATH=$(dirname $(command -v mesh30k)); mesh30k run --host host --image {pinned} -- cat \
         /name"
    );
    assert_eq!(ok(&laptop, &run), "second");
    exits(
        &laptop,
        MESH_FAILED,
        "mesh30k run --image $R/second -- id",
        &["connection refused"],
    );
    exits(
        &laptop,
        MESH_FAILED,
        &run.replace(&pinned, "python"),
        &["install the package skopeo"],
    );
}

#[test]
#[ignore = "checks our reading of an index against skopeo's: make soak"]
fn index_yields_the_same_build_as_with_skopeo() {
    let mut internet = Internet::create();
    let [site]: [Machine; 1] = internet.lan();
    site.enter();
    let mut user = machine("ana");
    let home = user.shell.home().display().to_string();
    user.shell = user
        .shell
        .with("REGISTRY_AUTH_FILE", &format!("{home}/auth.json"))
        .with("XDG_CACHE_HOME", &format!("{home}/cache"))
        .with("R", REGISTRY);
    let serve = format!("exec python3 -B '{REGISTRY_SCRIPT}' ../registry 5000 indexes 2>&1");
    let registry = start(&user, "registry", &serve);
    user.start("init", "lab --native-jobs all");
    user.wait_ready();
    registry.wait_for("listening on");
    ok(
        &user,
        &format!("skopeo login --tls-verify=false --username ana --password {PASSWORD} $R"),
    );

    let name_in = |image: &str| ok(&user, &format!("mesh30k run --image {image} -- cat /name"));
    for (image, expected) in [("levels", "plain"), ("unstated", "unstated")] {
        assert_eq!(name_in(&format!("$R/{image}")), expected);

        let copy = "skopeo copy --quiet --src-tls-verify=false";
        ok(
            &user,
            &format!("{copy} docker://$R/{image} oci-archive:{image}.tar"),
        );
        assert_eq!(name_in(&format!("{image}.tar")), expected);
    }

    // The refusal ends with a name that works.
    let run = "mesh30k run --image $R/tuned -- id";
    let refusal = exits(&user, MESH_FAILED, run, &["not every processor"]).stderr;
    assert_eq!(name_in(refusal.split_whitespace().last().unwrap()), "tuned");
}

fn layers_travel_once(laptop: &Member, host_site: &Machine, registry: &Background) {
    let received_for = |name: &str, pulled: &str| {
        let before_bytes = host_site.received_bytes();
        let run = format!("mesh30k run --host host --image $R/{name} -- sh -c 'cat /name; id -u'");
        assert_eq!(
            exits(laptop, 0, &run, &[pulled, "@sha256:"]).stdout,
            format!("{name}\n61003\n")
        );
        host_site.received_bytes() - before_bytes
    };
    let first_bytes = received_for("first", "pulling 2 of 2 layers");
    let second_bytes = received_for("second", "pulling 1 of 2 layers");
    println!(
        "the host has received {first_bytes} bytes for the first image, and {second_bytes} for the \
         second"
    );
    assert!(first_bytes > BASE_BYTES && second_bytes < BASE_BYTES / 10);

    let log = registry.said();
    let written = log
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("http.response.written="));
    assert_eq!(
        written
            .filter(|bytes| bytes.parse::<u64>().unwrap() > BASE_BYTES)
            .count(),
        1
    );
}

fn image_sets_up_the_job(laptop: &Member) {
    write(
        laptop,
        "requirements.txt",
        "a-package-that-the-image-replaces",
    );
    write(
        laptop,
        "job.sh",
        "test ! -e /old; echo $COLOUR $SIZE $SECRET $HOME $(cat /name) >result.txt",
    );
    let run = "SECRET=s mesh30k run --host host --project --out results --env SIZE=small --env \
        SECRET --image $R/first";
    exits(
        laptop,
        0,
        &format!("{run} -- sh -e job.sh"),
        &["--env HOME=/root"],
    );
    assert_eq!(
        read(laptop, "results/result.txt"),
        "red small s /mesh30k-home first\n"
    );

    let run = "mesh30k run --host host --image $R/tool";
    let output = exits(
        laptop,
        0,
        &format!("{run} -- -x"),
        &["`/app/./start with`", "not in the image's /app"],
    );
    assert_eq!(output.stdout, "started with -x\n");
    assert_eq!(
        ok(laptop, &format!("{run} --no-entrypoint -- /bin/id -u")),
        "61003"
    );

    // The result cache tells images apart.
    let run = |name| {
        format!("mesh30k run --host host --idempotent --image $R/{name} -- cat /name /proc/uptime")
    };
    let [first, second, again] = ["first", "second", "first"].map(|name| ok(laptop, &run(name)));
    assert!(
        second.starts_with("second") && first == again,
        "{first}, {second}, {again}"
    );

    let id = ok(
        laptop,
        "mesh30k run --host host --detach --image $R/second -- sh -c 'cat /name; exit 3'",
    );
    exits(laptop, 3, &format!("mesh30k task wait {id}"), &[]);
    assert_eq!(
        exits(laptop, 3, &format!("mesh30k task retry --failed {id}"), &[]).stdout,
        "second\n"
    );
}

fn archives_run(laptop: &Member) {
    let copy = "skopeo copy --quiet --src-tls-verify=false docker://$R/second";
    ok(
        laptop,
        &format!("{copy} docker-archive:docker.tar; gzip -1 docker.tar"),
    );
    ok(
        laptop,
        "skopeo copy --quiet --dest-compress-format zstd --src-tls-verify=false docker://$R/first \
         oci-archive:a.tar",
    );
    assert_eq!(
        ok(
            laptop,
            "mesh30k run --host host --image docker.tar.gz -- cat /name"
        ),
        "second"
    );
    assert_eq!(
        ok(
            laptop,
            "mv a.tar a:1; mesh30k run --host host --image ./a:1 -- cat /name"
        ),
        "first"
    );
    exits(
        laptop,
        MESH_FAILED,
        "tar cf files.tar job.sh; mesh30k run --image files.tar -- id",
        &["docker save"],
    );
}

fn bad_images_are_explained(laptop: &Member) {
    let other = if ARCH == "x86_64" {
        "--platform linux/arm64"
    } else {
        "--platform linux/amd64"
    };
    for (image, words) in [
        ("missing", "manifest unknown"),
        ("foreign", other),
        (&format!("foreign {other}"), "but this machine is"),
        ("cut", "try again"),
        ("forged", "Digest did not match"),
        ("bomb", "native.environments_mib, which is 64"),
        ("hostile", "contains `..`"),
    ] {
        exits(
            laptop,
            MESH_FAILED,
            &format!("mesh30k run --host host --image $R/{image} -- id"),
            &[words],
        );
    }
    ok(laptop, "test ! -e ../cache/mesh30k/images/pull");
}
