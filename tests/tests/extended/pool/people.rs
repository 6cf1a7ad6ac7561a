//! Several people on one node. One test needs root, to run their commands as other Unix users.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, machine, ok, start, started, write};
use mesh30k_tests::program::program;
use mesh30k_tests::tasks::wasi_program;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Installs the binary `$0` with its libraries, because the build directory and its cache may be
/// closed to other users. A development build names RocksDB by its path, so only preloading
/// replaces that.
const INSTALL: &str = r#"mkdir bin lib
ln "$0" lib/mesh30k || cp "$0" lib/mesh30k
for library in $(ldd "$0" | grep -o '/[^ ]*rocksdb[^ ]*'); do cp "$library" lib; done
printf '#!/bin/sh\nLD_PRELOAD="%s" LD_LIBRARY_PATH=~/lib exec ~/lib/mesh30k "$@"' "$(find "$PWD" -name 'librocksdb*')" >bin/mesh30k
chmod +x bin/mesh30k"#;
const SDK_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/sdk/mesh30k");
const ASK_OWNER: &str = "mesh30k node token add NAME --jobs";
const LIST_WITH_SDK: &str = r#"python3 -c 'from mesh30k._client import Client; print(len(Client().get("/v1/tasks")["tasks"]))'"#;

/// A user who has no node.
struct User {
    home: TempDir,
    uid: u32,
}

impl User {
    fn new(uid: u32) -> Self {
        let home = tempfile::tempdir_in("/tmp").unwrap();
        assert!(
            rustix::process::geteuid().is_root(),
            "this test needs root, to act as other users"
        );
        assert!(
            Command::new("sh")
                .args(["-ec", INSTALL])
                .arg(program())
                .current_dir(&home)
                .status()
                .unwrap()
                .success()
        );
        fs::copy(
            wasi_program("toolbox.wasm"),
            home.path().join("toolbox.wasm"),
        )
        .unwrap();
        assert!(
            Command::new("cp")
                .args(["-r", SDK_DIR])
                .arg(home.path())
                .status()
                .unwrap()
                .success()
        );
        chown(home.path(), Some(uid), Some(uid)).unwrap();
        Self { home, uid }
    }

    /// Follows the instructions that the owner's command prints. Returns a client with the new
    /// token.
    fn log_in(&self, owner: &Member, arguments: &str) -> ApiClient {
        let added = exits(
            owner,
            0,
            &format!("mesh30k node token add {arguments}"),
            &[],
        );
        let command = added
            .stderr
            .lines()
            .find(|line| line.contains("token use"))
            .unwrap();
        fs::write(self.home.path().join("token"), &added.stdout).unwrap();
        self.ok(&format!("{command} <token"));
        owner.api().with_token(added.stdout.trim())
    }

    /// Runs a script, and asserts its exit code and that its stderr has `words`. Returns its stdout
    /// on one line.
    #[track_caller]
    fn exits(&self, code: i32, script: &str, words: &str) -> String {
        let home = self.home.path();
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(home)
            .env_clear()
            .env("HOME", home);
        shell.env(
            "PATH",
            format!("{}/bin:/usr/local/bin:/usr/bin:/bin", home.display()),
        );
        shell.uid(self.uid).gid(self.uid);
        let output = shell.output().unwrap();
        let stderr = unwrapped(&String::from_utf8_lossy(&output.stderr));
        assert!(
            output.status.code() == Some(code) && stderr.contains(words),
            "{script}: {output:?}"
        );
        unwrapped(&String::from_utf8_lossy(&output.stdout))
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.exits(0, script, "")
    }

    #[track_caller]
    fn is_refused(&self, command: &str, words: &str) {
        self.exits(0, &format!("! {command}"), words);
    }
}

#[test]
fn other_users_run_jobs_with_their_own_files_and_see_only_their_own() {
    let mut ana = started(
        "ana",
        "init",
        "lab --native-jobs none --set native.network=false --set resources.cores=1",
    );
    fs::set_permissions(ana.shell.home(), fs::Permissions::from_mode(0o700)).unwrap();
    let bob = User::new(61_001);
    bob.exits(MESH_FAILED, "mesh30k run -- true", ASK_OWNER);
    user_without_a_token_learns_nothing(&ana, &bob);
    let app = ana
        .api()
        .with_token(&ok(&ana, "mesh30k node token add editor"));
    assert!(refusal(&app, BlobRef::of(b""), BlobRef::of(b"")).contains(ASK_OWNER));
    let client = bob.log_in(&ana, "bob --jobs --storage 2MiB");
    jobs_are_confined_and_bounded(&ana, &bob);
    blobs_are_private(&ana.api(), &client);
    tasks_are_private(&ana, &bob);
    revocation_ends_access_and_tasks(&mut ana, &bob, &client);
}

#[test]
fn job_of_a_token_never_runs_unconfined() {
    let mut ana = machine("ana");
    write(&ana, "wrapper.py", include_str!("without_confinement.py"));
    let init = format!(
        "exec python3 wrapper.py mesh30k init lab --listen /ip4/127.0.0.1/tcp/{} --api-listen \
         127.0.0.1:{} --set native.unconfined=true",
        ana.p2p_port, ana.api_port
    );
    ana.node = Some(start(&ana, "node", &init));
    ana.wait_ready();
    ok(&ana, "mesh30k run -- true");

    let run = format!(
        "token=$(mesh30k node token add bob --jobs); MESH30K_API={} MESH30K_API_TOKEN=$token \
         mesh30k run -- true",
        ana.api().base()
    );
    exits(
        &ana,
        MESH_FAILED,
        &run,
        &["never runs those of its tokens unconfined"],
    );

    write(&ana, "job/job.plan", r#"native.run(command="true");"#);
    ok(&ana, "mesh30k plan run job/job.plan --yes");
    let trial = "mesh30k plan run job/job.plan --trial";
    exits(&ana, 4, trial, &["cannot confine native jobs"]);
}

#[test]
fn dashboard_logins_share_an_upload_quota() {
    let ana = started(
        "ana",
        "init",
        "lab --native-jobs none --set blobs.quota_mib=64",
    );
    let owner = ana.api().as_owner().unwrap();
    let upload =
        |client: &ApiClient, byte: u8| client.put_blob_stream(&mut vec![byte; 10 << 20].as_slice());
    let log_in = || {
        let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
        owner.clone().with_token(made["token"].as_str().unwrap())
    };
    upload(&log_in(), 1).unwrap();
    let refusal = upload(&log_in(), 2).unwrap_err();
    assert!(
        refusal.to_string().contains("uploads of dashboard logins"),
        "{refusal}"
    );
    upload(&owner, 2).unwrap();
}

#[test]
fn inputs_of_calls_count_against_their_tokens_quota() {
    let ana = started(
        "ana",
        "init",
        "lab --native-jobs none --set blobs.quota_mib=4",
    );
    let agent = start(
        &ana,
        "slow",
        "exec mesh30k agent attach slow --no-trial -- sleep 60",
    );
    agent.wait_for("ready until Ctrl-C");
    let [editor, other] = ["editor", "other"].map(|name| {
        ana.api().with_token(&ok(
            &ana,
            &format!("mesh30k node token add {name} --spend 5"),
        ))
    });
    let call = |client: &ApiClient, letter: &str| {
        client.post::<_, Value>(
            "/v1/calls",
            &json!({ "agent": "slow", "input": letter.repeat(600 << 10) }),
        )
    };
    call(&editor, "a").unwrap();
    let refusal = call(&editor, "b").unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains("inputs of its unfinished calls"),
        "{refusal}"
    );
    call(&other, "b").unwrap();
}

fn user_without_a_token_learns_nothing(ana: &Member, bob: &User) {
    let api = ana.api().base().to_owned();
    for (path, status) in [
        ("/v1/members", "401"),
        ("/v1/owner", "401"),
        ("/healthz", "200"),
        ("/metrics", "200"),
    ] {
        let curl = format!("curl -s -o /dev/null -w '%{{http_code}}' {api}{path}");
        assert_eq!(bob.ok(&curl), status, "{path}");
    }
    bob.is_refused(&format!("mesh30k status --api {api}"), ASK_OWNER);
}

fn jobs_are_confined_and_bounded(ana: &Member, bob: &User) {
    bob.ok("mesh30k status; mkdir data; echo rain >data/a");
    assert_eq!(bob.ok("mesh30k run --mount data -- cat data/a"), "rain");
    assert_eq!(
        bob.ok("echo snow | mesh30k run toolbox.wasm -- cat"),
        "snow"
    );
    let owner: Value = ana.api().get("/v1/owner").unwrap();
    bob.exits(
        1,
        &format!(
            "mesh30k run -- cat {}/owner.token",
            owner["directory"].as_str().unwrap()
        ),
        "owner.token",
    );
    bob.exits(
        MESH_FAILED,
        "mesh30k run --allow-network -- true",
        "native.network",
    );
    bob.exits(
        MESH_FAILED,
        "mesh30k run --cpus 2 -- true",
        "a part needs --cpus 2",
    );
    let unread = bob.ok("mesh30k run --detach --out saved -- head -c 3000000 /dev/zero");
    // Neither the collector nor the owner reads stdout for bob.
    bob.ok(
        "timeout 60 sh -c 'while ls .local/share/mesh30k/collectors.d/*/ | grep -q [0-9]; do sleep \
         0.1; done'",
    );
    ana.api()
        .get::<Value>(&format!("/v1/tasks/{unread}/results?wait_ms=20000"))
        .unwrap();
    ok(ana, &format!("mesh30k task wait {unread} >/dev/null"));
    bob.exits(MESH_FAILED, "mesh30k run -- true", "unread outputs");
    bob.ok(&format!(
        "mesh30k task wait {unread} >/dev/null; mesh30k run -- true"
    ));
    bob.exits(
        MESH_FAILED,
        "head -c 3000000 /dev/zero >data/b; mesh30k run --mount data -- true",
        "--storage",
    );
    bob.ok("printf 'channels: [https://example.org/x]\\ndependencies: [zlib]' >environment.yml");
    bob.exits(
        MESH_FAILED,
        "mesh30k run --environment environment.yml -- true",
        "does not download from",
    );
}

/// Returns the error for a task with these inputs.
fn refusal(client: &ApiClient, stdin: BlobRef, tree: BlobRef) -> String {
    let program =
        json!({ "native": { "args": ["cat"], "mounts": [{ "path": "/in", "tree": tree }] } });
    let spec = json!({ "id": Hash::of(b"theft"), "label": "", "program": program, "parts": [{ "stdin": stdin }] });
    client
        .post::<_, Value>("/v1/tasks", &spec)
        .unwrap_err()
        .to_string()
}

fn blobs_are_private(owner: &ApiClient, bob: &ApiClient) {
    let private = owner.put_blob_bytes(b"salaries").unwrap();
    let own = bob.put_blob_bytes(b"own").unwrap();
    let listing = |blob| {
        let tree = Tree::new(BTreeMap::from([("file".to_owned(), TreeEntry::File(blob))])).unwrap();
        bob.put_blob_bytes(&tree.to_bytes()).unwrap()
    };
    let wanted = json!({ "blobs": [private] });
    assert_eq!(
        bob.post::<_, Value>("/v1/blob-uploads", &wanted).unwrap(),
        wanted
    );
    let absent = refusal(bob, own, listing(BlobRef::of(b"absent")));
    assert!(absent.contains("not uploaded with this token"), "{absent}");
    assert_eq!(refusal(bob, own, listing(private)), absent);
    assert_eq!(refusal(bob, private, listing(own)), absent);
    assert_eq!(bob.find_blob(&private.hash).unwrap(), None);
    assert!(bob.read_blob(private, &mut Vec::new()).is_err());
    let endless = bob
        .put_blob_stream(&mut vec![1; 3 << 20].as_slice())
        .unwrap_err();
    assert!(endless.to_string().contains("--storage"), "{endless}");
}

fn tasks_are_private(ana: &Member, bob: &User) {
    let id = bob.ok("mesh30k run --detach --out results -- sh -c 'echo hail >out/a.txt; exit 3'");
    bob.exits(3, &format!("mesh30k task wait {id}"), "");
    assert_eq!(bob.ok("cat results/.failed/part-0/a.txt"), "hail");
    bob.exits(3, &format!("mesh30k task retry --failed {id}"), "");
    assert_eq!(ana.api().find_task(&id).unwrap().output_dir, None);
    let eve = User::new(61_002);
    let eves = eve.log_in(ana, "eve --jobs");
    for verb in ["show", "logs", "result", "retry", "cancel"] {
        eve.is_refused(&format!("mesh30k task {verb} {id}"), "has no task");
    }
    assert_eq!(eve.ok(LIST_WITH_SDK), "0");
    let part = json!({ "stdin": eves.put_blob_bytes(b"").unwrap() });
    let spy = json!({
        "id": BlobRef::of(b"spy").hash, "label": "", "program": { "native": { "args": ["ls"] } }, "parts": [part],
        "options": { "after": [id] },
    });
    let refusal = eves.post::<_, Value>("/v1/tasks", &spy).unwrap_err();
    assert!(
        refusal.to_string().contains("not one of your tasks"),
        "{refusal}"
    );
    let cached = "mesh30k run --idempotent -- date +%N";
    assert_eq!(bob.ok(cached), bob.ok(cached));
    assert_ne!(eve.ok(cached), bob.ok(cached));
}

fn revocation_ends_access_and_tasks(ana: &mut Member, bob: &User, client: &ApiClient) {
    let id = bob.ok("mesh30k run --detach -- sleep 600");
    let dana = ana
        .api()
        .with_token(&ok(ana, "mesh30k node token add dana --jobs"));
    let uploaded = dana.put_blob_bytes(b"kept").unwrap();
    bob.is_refused("mesh30k node jobs", "only the node's owner");
    assert!(ok(ana, "mesh30k node token revoke bob").contains("cancelled 1 unfinished task"));
    bob.is_refused("mesh30k task list", "revoked");
    bob.is_refused("mesh30k task list", "no longer valid");
    bob.is_refused(LIST_WITH_SDK, "revoked");
    ana.node = None;
    squatter_gets_no_token(bob, client.base());
    ana.resume();
    ana.wait_ready();
    assert_eq!(dana.find_blob(&uploaded.hash).unwrap(), Some(uploaded));
    let added = exits(ana, 0, "mesh30k node token add bob --jobs", &[]);
    assert!(
        client.find_task(&id).is_err()
            && ana
                .api()
                .with_token(added.stdout.trim())
                .find_task(&id)
                .is_err()
    );
    exits(
        ana,
        MESH_FAILED,
        &format!("mesh30k task wait {id}"),
        &["cancelled"],
    );
}

/// Another user listens on the port of the stopped node.
fn squatter_gets_no_token(bob: &User, api: &str) {
    let (host, port) = api.trim_start_matches("http://").rsplit_once(':').unwrap();
    let mut server = Command::new("python3");
    server
        .args(["-um", "http.server", "--bind", host, port])
        .current_dir("/")
        .uid(61_002);
    let mut squatter = server
        .env("PATH", "/usr/local/bin:/usr/bin")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    squatter
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    let sdk =
        r#"python3 -c 'from mesh30k._client import find_access; find_access().get("/v1/tasks")'"#;
    let clients = format!("mesh30k task list 2>&1 || true; {sdk} 2>&1 || true");
    let errors = bob.ok(&format!(
        "{clients}; export MESH30K_API={api} MESH30K_API_TOKEN=$(cat token); {clients}"
    ));
    squatter.kill().unwrap();
    squatter.wait().unwrap();
    assert_eq!(
        errors.matches("user 61002 listens on the port").count(),
        4,
        "{errors}"
    );
}

#[test]
fn sudo_is_refused_and_unreadable_files_are_not_damage() {
    let mut ana = Member::init("ana");
    ana.node.take().unwrap().interrupt();
    let bob = User::new(61_004);
    let home = bob.home.path().display();
    let dir = format!("{home}/data/mesh30k/lab");
    ana.shell
        .script_ok(&format!("mv data {home}; chown -R 61004 {home}/data"));

    for command in [
        format!("mesh30k node config set resources.cores 1 --dir {dir}"),
        format!("mesh30k join --dir {dir}"),
        format!(
            "XDG_DATA_HOME={home}/data MESH30K_PASSPHRASE=long-enough mesh30k wallet key add k"
        ),
    ] {
        exits(&ana, 1, &command, &["belongs to the user with id 61004"]);
    }
    assert_eq!(bob.ok("find data -user root"), "");

    ana.shell
        .script_ok(&format!("install -m 600 /dev/null {dir}/figures.json"));
    for command in ["join", "doctor"] {
        let script = format!("mesh30k {command} --dir {dir}");
        bob.exits(
            1,
            &script,
            "figures.json, which belongs to the user with id 0",
        );
    }
    assert_eq!(bob.ok("find data -name '*.damaged'"), "");
}
