//! Tests of `mesh30k node service` with stand-ins for `systemctl`, `loginctl` and the node.
#![cfg(target_os = "linux")]

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::{exit_and_output, mesh30k};

/// Holds the lock of the data directory, as a node does.
const NODE: &str =
    "exec 9>> 'my node/lock'; flock 9; echo $$ > 'my node/lock'; echo ready; exec sleep 60";
const SYSTEMCTL: &str = r#"echo "$*" >> calls
test "$2" != "$(cat fails)" || { echo 'Failed to connect to bus' >&2; exit 1; }
case $2 in
    restart) test ! -e pid || kill "$(cat pid)"; node > /dev/null 2>&1 & echo $! > pid ;;
    show) case $4 in
        mesh30k) cat "packaged$1" ;;
        user@*) echo "TimeoutStopUSec=$(cat shutdown-limit || echo infinity)" ;;
        *) echo "MainPID=$(cat pid)" ;;
    esac ;;
    disable) kill "$(cat pid)" ;;
esac"#;

/// Creates the stand-ins, and a node's directory whose API answers.
fn prepare(home: &Path) {
    fs::create_dir(home.join("bin")).unwrap();
    for (name, script) in [
        ("node", NODE),
        ("systemctl", SYSTEMCTL),
        ("loginctl", r#"echo "$*" >> calls"#),
    ] {
        let file = home.join("bin").join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let api = TcpListener::bind("127.0.0.1:0").unwrap();
    fs::create_dir(home.join("my node")).unwrap();
    fs::write(
        home.join("my node/node.toml"),
        format!("[api]\nlisten = \"{}\"\n", api.local_addr().unwrap()),
    )
    .unwrap();
    fs::write(home.join("my node/network.json"), "").unwrap();
    std::thread::spawn(move || {
        for mut stream in api.incoming().flatten() {
            let _ = stream.read(&mut [0; 1_024]);
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    });
}

/// Runs `mesh30k node service`, with a `systemctl` whose command `fails` fails.
fn run_service(home: &Path, words: &[&str], fails: &str) -> (Option<i32>, String, String) {
    let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
    fs::write(home.join("fails"), fails).unwrap();
    let mut command = mesh30k(home, &["node", "service"]);
    command
        .args(words)
        .args(["--user", "--dir", "my node"])
        .env("PATH", &path)
        .env_remove("XDG_CONFIG_HOME");
    exit_and_output(&command.output().unwrap())
}

#[test]
fn enabled_packaged_unit_is_noticed_while_it_is_stopped() {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path();
    prepare(home);
    let owner = fs::metadata(home).unwrap().uid();
    let own_dir = format!(" --dir {}/my node", home.display());
    for (scope, state, user, flags, advice) in [
        (
            "--user",
            "enabled",
            String::new(),
            "",
            Some("`systemctl --user disable"),
        ),
        (
            "--user",
            "enabled",
            String::new(),
            own_dir.as_str(),
            Some("`systemctl --user disable"),
        ),
        (
            "--system",
            "enabled",
            owner.to_string(),
            "",
            Some("`sudo systemctl disable"),
        ),
        ("--user", "disabled", String::new(), "", None),
        ("--user", "enabled", String::new(), " --dir /", None),
        ("--system", "enabled", (owner + 1).to_string(), "", None),
    ] {
        // Written by hand, in the format of `systemctl show`.
        let command = format!(
            "{{ path=/usr/bin/mesh30k ; argv[]=/usr/bin/mesh30k join{flags} ; ignore_errors=no }}"
        );
        let shown = format!("ExecStart={command}\nUser={user}\nUnitFileState={state}\n");
        let file = home.join(format!("packaged{scope}"));
        fs::write(&file, &shown).unwrap();
        let (_, out, _) = run_service(home, &["status"], "");
        assert_eq!(
            out.contains("The packaged unit is enabled"),
            advice.is_some(),
            "{shown}{out}"
        );
        if let Some(advice) = advice {
            let (code, _, error) = run_service(home, &["install"], "");
            assert!(
                code == Some(2) && error.contains(advice) && !home.join(".config").exists(),
                "{shown}{error}"
            );
        }
        fs::remove_file(file).unwrap();
    }
}

#[test]
fn service_takes_over_the_node_and_leaves_nothing_behind() {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path();
    prepare(home);
    let service = |words: &[&str], fails: &str| run_service(home, words, fails);
    let units = || {
        Vec::from_iter(
            home.join(".config/systemd/user")
                .read_dir()
                .into_iter()
                .flatten()
                .flatten(),
        )
    };

    let mut terminal = Command::new("sh")
        .arg("bin/node")
        .current_dir(home)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    terminal
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 6])
        .unwrap();
    for (fails, words) in [
        ("show-environment", "mesh30k join --dir"),
        ("enable", "Failed to connect"),
    ] {
        let (code, _, error) = service(&["install"], fails);
        assert!(code == Some(1) && error.contains(words), "{error}");
        assert!(units().is_empty() && terminal.try_wait().unwrap().is_none());
    }

    for _ in 0..2 {
        let (code, out, error) = service(&["install"], "");
        assert!(
            code == Some(0) && out.contains("is running as pid"),
            "{out}{error}"
        );
    }
    assert_eq!(terminal.wait().unwrap().signal(), Some(15));
    let calls = fs::read_to_string(home.join("calls")).unwrap();
    assert!(
        calls.matches("--user restart").count() == 1 && calls.contains("enable-linger"),
        "{calls}"
    );
    assert_eq!(
        fs::read_to_string(units()[0].path()).unwrap(),
        service(&["install", "--print"], "").1
    );

    let holder = || fs::read_to_string(home.join("my node/lock")).unwrap();
    let old_holder = holder();
    let (code, out, error) = service(&["restart"], "");
    assert!(code == Some(0) && holder() != old_holder, "{out}{error}");

    for (command, words) in [
        ("uninstall", "Removed"),
        ("uninstall", "No service"),
        ("status", "No service"),
    ] {
        let (code, out, error) = service(&[command], "");
        assert!(
            code == Some(0) && out.starts_with(words) && units().is_empty(),
            "{out}{error}"
        );
    }
    let (code, _, error) = service(&["restart"], "");
    assert!(
        code == Some(2) && error.contains("no service is installed"),
        "{error}"
    );
}

#[test]
fn install_asks_for_root_only_where_the_system_needs_a_change() {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path();
    prepare(home);
    // Without polkit, loginctl answers questions, but refuses every change.
    let loginctl = "#!/bin/sh\ntest $1 = show-user && cat linger\n";
    fs::write(home.join("bin/loginctl"), loginctl).unwrap();

    let notes = [("no", "2min"), ("yes", "5min")].map(|(linger, limit)| {
        fs::write(home.join("linger"), format!("Linger={linger}\n")).unwrap();
        fs::write(home.join("shutdown-limit"), limit).unwrap();
        run_service(home, &["install"], "")
    });
    run_service(home, &["uninstall"], "");

    let [(_, _, before), (code, _, after)] = notes;
    assert!(
        before.contains("enable-linger") && before.contains("after 120 s"),
        "{before}"
    );
    assert!(code == Some(0) && !after.contains("sudo"), "{after}");
}
