//! Environments, with a shell script in place of micromamba. The soak tests use the real tools.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_native::{Confinement, Environments, Prefix, Resolved, Runner, RunnerSettings};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::native::Environment;
use mesh30k_types::native::EnvironmentKind::{self, Conda, Python};
use tempfile::TempDir;

/// The name of the only package selects the behaviour. Each build leaves a random `id`, and takes
/// 100 KiB.
const MICROMAMBA: &str = r#"#!/bin/sh
id=$(od -An -N8 -tx8 /dev/urandom)
case "$* $(cat explicit.txt 2>/dev/null)" in
*--dry-run*unsolvable*) echo '{"solver_problems":["x"],"log_history":[{"message":"no such package"}]}'; exit 1;;
*--dry-run*unreachable* | *--download-only*broken*) echo "cannot reach $HTTPS_PROXY $id" >&2; exit 1;;
*--dry-run*) printf '{"actions":{"LINK":[{"name":"a","version":"1","sha256":"%064d",' 0
    echo "\"url\":\"https://me:hunter2@a.org/t/hunter2/$8.conda\"}]}}";;
*--download-only*) echo "$HTTPS_PROXY" > "$HOME/cached";;
*swap*) rm -r prefix; ln -s /etc prefix;;
*) echo "$id" > prefix/id; (env; cat "$HOME/cached") > prefix/seen; head -c 102400 /dev/urandom > prefix/data
    case "$(cat explicit.txt)" in *slow*) until [ -e prefix/go ]; do sleep 0.01; done;; esac;;
esac
"#;
/// Installs a package with a large module and a broken one. The environment's interpreter and its
/// `.pth` file would leave the file `ran`.
const UV: &str = r#"#!/bin/sh
[ "$1" = venv ] || exit 0
site=prefix/lib/$(basename "$(realpath /usr/bin/python3)")/site-packages
mkdir -p prefix/bin "$site/a"
echo 'answer = 42' > "$site/a/__init__.py"
echo 'def' > "$site/a/broken.py"
mkdir "$site/a/large"; echo "text = '$(head -c 200000 /dev/zero | tr '\0' a)'" > "$site/a/large/text.py"
echo "import os; os.mkdir('$PWD/prefix/ran')" > "$site/a.pth"
printf '#!/bin/sh\nmkdir %s\n' "$PWD/prefix/ran" > prefix/bin/python; chmod +x prefix/bin/python
"#;
/// Room for two environments of the fake tool.
const QUOTA_BYTES: u64 = 300 << 10;

struct Host {
    dir: TempDir,
    environments: Environments,
}

impl Host {
    fn open(dir: TempDir, quota_bytes: u64, confinements: &[Confinement]) -> Self {
        let settings = RunnerSettings {
            dir: dir.path().join("runner"),
            private_dirs: vec![dir.path().to_owned()],
            extra_paths: Vec::new(),
            allows_unconfined: false,
            disk_reserve_bytes: 0,
            backs_off_when_busy: true,
            helper: vec![env!("CARGO_BIN_EXE_native-helper").into()],
        };
        let runner = Runner::with_candidates(settings, confinements).unwrap();
        Self {
            environments: Environments::new(runner, dir.path().join("cache"), quota_bytes).unwrap(),
            dir,
        }
    }

    fn fake_in(dir: TempDir, quota_bytes: u64) -> Self {
        let tool = dir.path().join("micromamba");
        fs::write(&tool, MICROMAMBA).unwrap();
        fs::set_permissions(&tool, Permissions::from_mode(0o755)).unwrap();
        let variables = BTreeMap::from([
            ("PATH".to_owned(), dir.path().display().to_string()),
            ("CONDA_CHANNEL_ALIAS".to_owned(), "https://a.org".to_owned()),
            (
                "HTTPS_PROXY".to_owned(),
                "http://me:hunter2@proxy".to_owned(),
            ),
        ]);
        let host = Self::open(
            dir,
            quota_bytes,
            &[Confinement::Bubblewrap, Confinement::Landlock],
        );
        Self {
            environments: host.environments.with_variables(variables),
            dir: host.dir,
        }
    }

    fn fake() -> Self {
        Self::fake_in(TempDir::new().unwrap(), QUOTA_BYTES)
    }

    async fn resolve(&self, package: &str) -> Result<Resolved, Failure> {
        self.environments
            .resolve(Conda, &format!("dependencies: [{package}]"), None)
            .await
    }

    async fn prepare(&self, kind: EnvironmentKind, resolved: &Resolved) -> Result<Prefix, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &resolved.lock).unwrap();
        let environment = Environment {
            kind,
            platform: resolved.platform.clone(),
            lock: BlobRef::of(&resolved.lock),
            wheels: None,
            glibc_minor: None,
        };
        let trees: mesh30k_native::TreeSource =
            Arc::new(|_, _| Err(Failure::internal("there are no wheels")));
        self.environments
            .prepare(&environment, file.path(), trees)
            .await
    }

    async fn build(&self, package: &str) -> Result<Prefix, Failure> {
        self.prepare(Conda, &self.resolve(package).await?).await
    }

    fn cached(&self) -> Vec<PathBuf> {
        fs::read_dir(self.dir.path().join("cache"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect()
    }
}

fn read(prefix: &Prefix, name: &str) -> String {
    fs::read_to_string(prefix.path().join(name)).unwrap()
}

#[tokio::test]
async fn build_is_shared_and_survives_a_cancelled_part() {
    let host = Host::fake();
    let resolved = host.resolve("slow").await.unwrap();
    let started = async {
        while !host
            .cached()
            .iter()
            .any(|dir| dir.join("prefix/data").exists())
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let mut staying = Box::pin(host.prepare(Conda, &resolved));
    tokio::select! {
        biased;
        cancelled = host.prepare(Conda, &resolved) => panic!("{cancelled:?}"),
        early = &mut staying => panic!("{early:?}"),
        () = started => {}
    }

    let id = fs::read_to_string(host.cached()[0].join("prefix/id")).unwrap();
    fs::write(host.cached()[0].join("prefix/go"), "").unwrap();
    let (first, second) = tokio::join!(staying, host.prepare(Conda, &resolved));
    assert_eq!(read(&first.unwrap(), "id"), id);
    assert_eq!(read(&second.unwrap(), "id"), id);
}

/// Returns the environment of [`UV`] once its compilation has ended, and the names of its compiled
/// modules.
async fn compiled(host: &Host) -> (Prefix, Vec<String>) {
    let tool = host.dir.path().join("uv");
    fs::write(&tool, UV).unwrap();
    fs::set_permissions(&tool, Permissions::from_mode(0o755)).unwrap();
    let python = fs::canonicalize("/usr/bin/python3").unwrap();
    let minor = python.extension().unwrap().display();
    let wheel = format!(r#"{{"name":"a","version":"1","sha256":["{:064}"]}}"#, 0);
    let lock =
        format!(r#"{{"conda":[],"pip":{{"python":{{"minor":{minor}}},"wheels":[{wheel}]}}}}"#);
    let resolved = Resolved {
        platform: mesh30k_native::environment::platform(),
        lock: lock.into_bytes(),
    };

    let prefix = host.prepare(Python, &resolved).await.unwrap();
    let ended = async {
        while !prefix.path().with_file_name("compiled").exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), ended)
        .await
        .unwrap();

    let script = "find . -path '*/__pycache__/*' | sed 's|.*/||; s|\\.cpython-[0-9]*||' | sort";
    let mut find = Command::new("sh");
    let found = find
        .args(["-c", script])
        .current_dir(prefix.path())
        .output();
    let names = String::from_utf8(found.unwrap().stdout).unwrap();
    (prefix, names.lines().map(str::to_owned).collect())
}

#[tokio::test]
async fn bytecode_is_added_without_running_the_environment_and_counts_against_the_quota() {
    let host = Host::fake_in(TempDir::new().unwrap(), 500 << 10);
    let unused = host.build("a").await.unwrap().path().to_owned();
    let (prefix, names) = compiled(&host).await;
    assert_eq!(names, ["__init__.pyc", "text.pyc"]);
    assert!(!prefix.path().join("ran").exists() && !unused.exists());

    // An interrupted compilation is repeated after a restart, here with room for only one module.
    let script = "rm ../compiled && find . -name '*.pyc' -delete";
    let mut interrupt = Command::new("sh");
    interrupt.args(["-c", script]).current_dir(prefix.path());
    assert!(interrupt.status().unwrap().success());
    let host = Host::fake_in(host.dir, 500 << 10);
    assert_eq!(compiled(&host).await.1, ["__init__.pyc"]);
}

#[tokio::test]
async fn least_recently_used_is_evicted_unless_it_is_in_use() {
    let host = Host::fake();
    let recent = host.build("a").await.unwrap().path().to_owned();
    let stale = host.build("b").await.unwrap().path().to_owned();
    host.build("a").await.unwrap();
    let _third = host.build("c").await.unwrap();
    assert!(recent.exists() && !stale.exists());
    let _first = host.build("a").await.unwrap();
    assert_eq!(host.build("d").await.unwrap_err().code, FailureCode::Busy);
    assert_eq!(host.cached().len(), 4);
}

#[tokio::test]
async fn restart_keeps_only_complete_environments_within_the_quota() {
    let host = Host::fake();
    let id = read(&host.build("a").await.unwrap(), "id");
    let torn = host.build("b").await.unwrap();
    fs::write(torn.path().parent().unwrap().with_extension("ready"), "").unwrap();
    let host = Host::fake_in(host.dir, QUOTA_BYTES);
    assert!(!torn.path().exists());
    assert_eq!(read(&host.build("a").await.unwrap(), "id"), id);
    let host = Host::fake_in(host.dir, 100 << 10);
    assert_eq!(
        host.build("a").await.unwrap_err().code,
        FailureCode::Declined
    );
    assert!(host.cached().is_empty());
}

#[tokio::test]
async fn failures_are_typed_and_a_failed_build_is_not_repeated() {
    let host = Host::fake();
    let elsewhere = Resolved {
        platform: "win-64".to_owned(),
        lock: Vec::new(),
    };
    let broken = host.build("broken").await.unwrap_err();
    assert_eq!(host.build("broken").await.unwrap_err(), broken);
    for (failure, code, text) in [
        (broken, FailureCode::Failed, "cannot reach http://proxy"),
        (
            host.resolve("unsolvable").await.unwrap_err(),
            FailureCode::Invalid,
            "no such package",
        ),
        (
            host.resolve("unreachable").await.unwrap_err(),
            FailureCode::Unavailable,
            "cannot reach http://proxy",
        ),
        (
            host.environments
                .resolve(Python, "six", None)
                .await
                .unwrap_err(),
            FailureCode::Declined,
            "needs uv",
        ),
        (
            host.prepare(Conda, &elsewhere).await.unwrap_err(),
            FailureCode::Declined,
            "win-64",
        ),
        (
            host.build("swap").await.unwrap_err(),
            FailureCode::Invalid,
            "replaced",
        ),
    ] {
        assert!(
            failure.code == code && failure.detail.contains(text),
            "{failure:?}"
        );
    }
    assert!(host.cached().is_empty());
}

#[tokio::test]
async fn host_declines_code_for_a_newer_glibc() {
    let host = Host::fake();
    let mut environment = Environment {
        kind: Conda,
        platform: mesh30k_native::environment::platform(),
        lock: BlobRef::of(b""),
        wheels: None,
        glibc_minor: Some(17),
    };
    host.environments.check(&environment).await.unwrap();

    environment.glibc_minor = Some(200);
    let failure = host.environments.check(&environment).await.unwrap_err();
    assert_eq!(failure.code, FailureCode::Declined);
    assert!(failure.detail.contains("glibc 2.200"), "{failure}");
}

#[tokio::test]
async fn credentials_reach_neither_the_lock_nor_install_scripts() {
    let host = Host::fake();
    let lock = String::from_utf8(host.resolve("a").await.unwrap().lock).unwrap();
    assert!(lock.contains("https://a.org/a.conda"), "{lock}");
    let seen = read(&host.build("a").await.unwrap(), "seen");
    assert!(
        seen.contains("HOME=") && !seen.contains("hunter2"),
        "{seen}"
    );
}

#[tokio::test]
async fn lock_names_only_standard_and_configured_servers() {
    let host = Host::fake();
    let resolved = host.resolve("a").await.unwrap();
    let text = String::from_utf8_lossy(&resolved.lock);
    let at = |server: &str| Resolved {
        lock: text.replace("https://a.org", server).into_bytes(),
        ..resolved.clone()
    };
    for server in [
        "http://10.0.0.1",
        "http://proxy",
        "https://a.org:8443",
        "https://conda.anaconda.org.b.org",
    ] {
        assert_eq!(
            host.prepare(Conda, &at(server)).await.unwrap_err().code,
            FailureCode::Declined,
            "{server}"
        );
    }
    host.prepare(Conda, &at("https://conda.anaconda.org"))
        .await
        .unwrap();
}

#[tokio::test]
async fn tool_reaches_a_local_server_only_if_the_owner_has_configured_it() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = server.local_addr().unwrap().port();
    let mut host = Host::fake();
    let script = format!("#!/bin/bash\ntrue 3<>/dev/tcp/127.0.0.1/{port} || exit 1\n{MICROMAMBA}");
    fs::write(host.dir.path().join("micromamba"), script).unwrap();
    host.resolve("a").await.unwrap_err();
    host.environments = host.environments.with_variables(BTreeMap::from([
        ("PATH".to_owned(), host.dir.path().display().to_string()),
        ("HTTPS_PROXY".to_owned(), format!("http://localhost:{port}")),
    ]));
    host.resolve("a").await.unwrap();
}

/// Builds a real environment in each confinement, and runs a shell command in its `bin`.
async fn assert_runs(kind: EnvironmentKind, text: &str, python: Option<&str>, command: &str) {
    for confinement in [Confinement::Bubblewrap, Confinement::Landlock] {
        let host = Host::open(TempDir::new().unwrap(), 4 << 30, &[confinement]);
        let resolved = host.environments.resolve(kind, text, python).await.unwrap();
        let prefix = host.prepare(kind, &resolved).await.unwrap();
        let output = Command::new("sh")
            .args(["-c", command])
            .current_dir(prefix.path().join("bin"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{confinement}: {output:?}");
        let conflict = if kind == Conda {
            "- numpy==99"
        } else {
            "numpy==99"
        };
        let unsolvable = host
            .environments
            .resolve(kind, &format!("{text}\n{conflict}"), python)
            .await;
        assert_eq!(unsolvable.unwrap_err().code, FailureCode::Invalid);
    }
}

#[tokio::test]
#[ignore = "needs uv, micromamba and package servers: make soak"]
async fn numpy_from_a_requirements_file() {
    assert_runs(
        Python,
        "numpy",
        None,
        "timeout 300 sh -c 'until [ -e ../../compiled ]; do sleep 1; done' \
         && ls ../lib/*/site-packages/numpy/__pycache__ && ./numpy-config --version",
    )
    .await;
    assert_runs(Python, "", None, "./python -V").await;
    assert_runs(
        Python,
        "numpy",
        Some("3.12"),
        "./python -V | grep 3.12 && ./python -c 'import numpy, ssl'",
    )
    .await;
}

#[tokio::test]
#[ignore = "needs uv, micromamba and package servers: make soak"]
async fn numpy_from_conda_with_a_pip_section() {
    // msgpack-numpy needs msgpack, for which conda has another name.
    let text = "dependencies:\n- python=3.12\n- numpy\n- msgpack-python=1.1.0\n- pip:\n  - tifffile\n  \
                - msgpack-numpy\n";
    assert_runs(
        Conda,
        text,
        None,
        "./python -c 'import numpy, tifffile' && ./tifffile --version && [ -d ../lib/python3.12/*/msgpack-*-info ]",
    )
    .await;
}
