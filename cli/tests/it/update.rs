//! Tests of `mesh30k node update`. Test releases are signed with the real minisign tool and served
//! over HTTP. Their binary is a one-line shell script.
#![cfg(target_os = "linux")]

use std::env::consts::ARCH;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::exit_and_output;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const UPDATE: &str =
    "bin/mesh30k node update --from $MESH30K_RELEASE_URL --public-key $(tail -n 1 own.pub)";

/// A test fixture: a directory with the installed binary (`bin`), two key pairs and the web root
/// (`www`).
struct Site {
    home: TempDir,
    url: String,
}

impl Site {
    fn new() -> Self {
        // The binary is too large to copy, so it is hard-linked. That requires a directory on the
        // same file system.
        let binary = Path::new(env!("CARGO_BIN_EXE_mesh30k"));
        let home = tempfile::tempdir_in(binary.parent().unwrap()).unwrap();
        let site = Self {
            url: serve(home.path().join("www")),
            home,
        };
        site.does(
            "mkdir bin; for key in own other; do minisign -G -W -p $key.pub -s $key.key; done",
        );
        fs::hard_link(binary, site.home.path().join("bin/mesh30k")).unwrap();
        site
    }

    fn shell(&self, script: &str) -> (Option<i32>, String, String) {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(&self.home)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap());
        shell.env("HOME", self.home.path()).env(
            "TOOLS",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/release"),
        );
        shell
            .env("MESH30K_RELEASE_URL", &self.url)
            .env("MESH30K_RELEASE_SECRET_KEY", "own.key");
        exit_and_output(&shell.output().unwrap())
    }

    fn does(&self, script: &str) -> String {
        let (code, out, error) = self.shell(script);
        assert_eq!(code, Some(0), "{script}: {out}{error}");
        out
    }

    fn publish(&self, version: &str, program: &str) {
        self.does(&format!(
            r#"name=mesh30k-{version}-{ARCH}-linux; rm -rf www; mkdir -p www $name
            printf '#!/bin/sh\n{program}\n' >$name/mesh30k; "$TOOLS/unit.sh" user >$name/mesh30k.service
            mkdir -p $name/share/man/man1; touch $name/share/man/man1/mesh30k-join.1
            tar -cJf www/$name.tar.xz $name; "$TOOLS/seal.sh" www"#
        ));
    }

    /// Asserts that the update fails with `reason` and that `bin` still contains only the old
    /// binary.
    fn refuses(&self, reason: &str) {
        let (code, _, error) = self.shell(UPDATE);
        assert!(
            code == Some(1) && error.contains(reason),
            "not `{reason}` but {code:?}: {error}"
        );
        self.has(VERSION);
    }

    fn has(&self, version: &str) {
        assert_eq!(
            self.does("ls -A bin; bin/mesh30k --version | cut -d ' ' -f 1,2"),
            format!("mesh30k\nmesh30k {version}\n")
        );
    }
}

fn serve(folder: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: String = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let file = fs::read(folder.join(head.split([' ', '/']).nth(2).unwrap_or_default()));
            let (status, body) =
                file.map_or(("404 Not Found", Vec::new()), |body| ("200 OK", body));
            let head = format!(
                "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.into_bytes(), body].concat()).ok();
        }
    });
    url
}

#[test]
fn installs_newer_release_after_interrupted_update() {
    let site = Site::new();
    site.publish("99.0.0", "echo mesh30k 99.0.0");
    let checked = site.does(&format!("{UPDATE} --check --json"));
    assert!(
        checked.contains(r#""newest":"99.0.0""#) && checked.contains("available"),
        "{checked}"
    );
    site.has(VERSION);
    // A signature by any one trusted key is enough.
    site.does(
        r#"echo half >bin/mesh30k.part; MESH30K_RELEASE_SECRET_KEY=other.key "$TOOLS/seal.sh" www"#,
    );
    site.does(&format!("{UPDATE} --public-key $(tail -n 1 other.pub)"));
    site.has("99.0.0");
}

#[test]
fn refuses_downgrades() {
    let site = Site::new();
    site.publish(VERSION, "false");
    assert_eq!(
        site.does(UPDATE),
        format!("{VERSION} is the newest release.\n")
    );
    site.publish("0.0.9", "echo mesh30k 0.0.9");
    site.refuses("offers 0.0.9, older than");
    site.does("sed -i s/-0.0.9-/-99.0.0-/ www/SHA256SUMS");
    site.refuses("not signed by a trusted key");
    site.publish("99.0.0", "echo mesh30k 0.0.9");
    site.refuses("does not run here as 99.0.0 (mesh30k 0.0.9)");
}

#[test]
fn forged_replayed_or_damaged_release_never_runs() {
    let site = Site::new();
    for (harm, reason) in [
        (
            r#"MESH30K_RELEASE_SECRET_KEY=other.key "$TOOLS/seal.sh" www"#,
            "not signed by a trusted key",
        ),
        (
            "sed -i s/expires:/expires:9/ www/*.minisig",
            "not signed by a trusted key",
        ),
        (
            r#"MESH30K_RELEASE_DAYS=-1 "$TOOLS/seal.sh" www"#,
            "signature expired",
        ),
        (
            "minisign -S -s own.key -m www/SHA256SUMS",
            "not for a mesh30k release",
        ),
        ("echo '<html>' >www/SHA256SUMS.minisig", "captive portal"),
        ("rm www/*.minisig", "HTTP status 404"),
        ("truncate -s 1M www/SHA256SUMS", "is larger than the limit"),
        (
            "truncate -s +1 www/*.tar.xz",
            "does not match its signed checksum",
        ),
        (
            r#"mv www/*.xz www/mesh30k-99.0.0-vax-linux.tar.xz; "$TOOLS/seal.sh" www"#,
            "no binary for",
        ),
        (
            r#"tar -cJf www/*.xz own.pub; "$TOOLS/seal.sh" www"#,
            "contains no mesh30k binary",
        ),
    ] {
        site.publish("99.0.0", "touch ran; echo mesh30k 99.0.0");
        site.does(harm);
        site.refuses(reason);
        assert!(!site.home.path().join("ran").exists(), "{harm}");
    }
}

#[test]
fn files_that_changed_after_the_build_are_not_signed() {
    let site = Site::new();
    site.publish("99.0.0", "echo mesh30k 99.0.0");
    let checksum = site.does(r#""$TOOLS/seal.sh" www 2>&1 | sed -n 's/.* has the checksum //p'"#);
    let seal = format!(r#""$TOOLS/seal.sh" www {checksum}"#);
    site.does(&seal);
    site.does("test -e www/SHA256SUMS.minisig; truncate -s +1 www/*.tar.xz");
    let (code, _, error) = site.shell(&seal);
    assert!(
        code == Some(1) && error.contains("differ from those of the build"),
        "{code:?}: {error}"
    );
    site.does("test ! -e www/SHA256SUMS.minisig");
}

#[test]
fn release_needs_a_valid_public_key() {
    let site = Site::new();
    let check = |keys: &str| {
        site.shell(&format!(
            r#"MESH30K_RELEASE_KEYS="{keys}" "$TOOLS/check-keys.sh""#
        ))
    };
    assert_eq!(check("$(tail -qn 1 own.pub other.pub)").0, Some(0));
    for (keys, reason) in [
        ("", "is empty"),
        (" \n", "is empty"),
        ("$(cat own.pub)", "invalid public key"),
    ] {
        let (code, _, error) = check(keys);
        assert!(code == Some(1) && error.contains(reason), "{keys}: {error}");
    }
}

#[test]
fn failed_or_concurrent_update_keeps_old_binary() {
    let site = Site::new();
    site.publish("99.0.0", "echo GLIBC_9 not found >&2; false");
    site.refuses("GLIBC_9 not found");
    let folder = File::open(site.home.path().join("bin")).unwrap();
    folder.lock().unwrap();
    site.refuses("another update");
}

#[test]
fn install_script_accepts_only_its_own_archive() {
    let site = Site::new();
    site.publish("99.0.0", "echo mesh30k 99.0.0");
    site.does("sh www/install.sh www; truncate -s +1 www/*.tar.xz");
    let (code, _, error) = site.shell("sh www/install.sh www");
    assert!(
        code == Some(1) && error.contains("has the wrong checksum"),
        "{code:?}: {error}"
    );
    assert_eq!(site.does(".local/bin/mesh30k"), "mesh30k 99.0.0\n");
    assert_eq!(site.does("ls .local/share/man/man1"), "mesh30k-join.1\n");
    site.does(
        "grep -x 'ExecStart=%h/.local/bin/mesh30k join' .local/share/systemd/user/mesh30k.service",
    );
}

#[test]
fn update_and_install_script_choose_their_architecture() {
    let site = Site::new();
    site.publish("99.0.0", "echo mesh30k 99.0.0");
    // These sort before and after the real architectures.
    site.does(
        r#"for arch in aaa zzz; do
            name=mesh30k-99.0.0-$arch-linux; cp -R mesh30k-99.0.0-$(uname -m)-linux $name
            echo "echo for $arch" >>$name/mesh30k; tar -cJf www/$name.tar.xz $name
        done
        "$TOOLS/seal.sh" www"#,
    );
    site.does(UPDATE);
    site.has("99.0.0");
    site.does("sh www/install.sh www");
    assert_eq!(site.does(".local/bin/mesh30k"), "mesh30k 99.0.0\n");

    site.does(
        "mkdir fake; echo 'case $1 in -m) echo $MACHINE ;; *) echo Linux ;; esac' >fake/uname; \
         chmod +x fake/*",
    );
    site.does("MACHINE=zzz PATH=$PWD/fake:$PATH sh www/install.sh www");
    assert_eq!(site.does(".local/bin/mesh30k"), "mesh30k 99.0.0\nfor zzz\n");
    let (code, _, error) = site.shell("MACHINE=armv7l PATH=$PWD/fake:$PATH sh www/install.sh www");
    assert!(
        code == Some(1) && error.contains("no program for armv7l-linux"),
        "{code:?}: {error}"
    );
}

#[test]
fn version_names_the_commit_except_to_the_update_that_staged_the_binary() {
    let site = Site::new();
    let printed = site.does("bin/mesh30k --version");
    // A copy of the source may have no repository, and a commit may have followed the build.
    let (code, commits, _) = site.shell(r#"git --git-dir="$TOOLS/../../.git" rev-list HEAD"#);
    if code == Some(0) {
        let mut expected = commits
            .lines()
            .map(|commit| format!("mesh30k {VERSION} ({})\n", &commit[..9]));
        assert!(expected.any(|line| line == printed), "{printed}");
    }

    // Every release stages the new binary under this name, and compares its whole output.
    assert_eq!(
        site.does("mv bin/mesh30k bin/mesh30k.part; bin/mesh30k.part --version"),
        format!("mesh30k {VERSION}\n")
    );
}
