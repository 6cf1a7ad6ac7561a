//! Ordinary programs run unmodified.

use mesh30k_types::output::Exit;

use crate::host::{Host, test_as_each_user};

const MULTIPROCESSING: &str = "
import getpass, multiprocessing
if __name__ == '__main__':
    getpass.getuser()
    with multiprocessing.get_context('forkserver').Pool(1) as pool, multiprocessing.Manager() as manager:
        print(sum(manager.list(pool.map(abs, [-40, -2]))))
";

/// Each prints 42.
const SCRIPTS: &[&str] = &[
    "echo 6 7 | awk '{ print $1 * $2 }'",
    "bash -c 'cat <(echo 42) >~/file; cp ~/file $(mktemp); whoami >/dev/null; cat ~/file'",
    "echo 'int main() { return 42; }' >a.c; make -s a; ./a || echo $?",
    "mkdir a b; touch -d @42 a/f; ln -s f a/l; tar c a | tar xC b; cp -a b c; sed -i 1d pool.py; \
     stat -c %Y c/a/f",
    "timeout 0.01 sleep 9 || { sleep 9 & kill $!; echo 42; }",
    "[ ! -e /sys/fs/cgroup ] || ls /sys/fs/cgroup >/dev/null; echo 42",
    "python3 pool.py",
    "perl -e '$n = q(a); $f = syscall($ENV{MEMFD}, $n, 0); exec qq(echo 42 >&$f; cat \
     /proc/self/fd/$f)'",
];

test_as_each_user!(common_programs_work);
async fn common_programs_work(user: Option<u32>) {
    for host in Host::each_mode_and_old_landlock(user) {
        for script in SCRIPTS {
            let mut run = host.shell(script);
            run.job
                .env
                .insert("MEMFD".to_owned(), libc::SYS_memfd_create.to_string());
            run.job.needs_network = host.user.is_some();
            host.mount(&mut run, "/", "pool.py", MULTIPROCESSING.as_bytes());
            assert_eq!(host.succeed(run).await.stdout, "42\n", "{script}");
        }
    }
}

async fn works_in_each_mode(script: &str) {
    for host in Host::each_mode() {
        host.succeed(host.shell(script)).await;
    }
}

#[tokio::test]
async fn terminals_work_with_bubblewrap() {
    let host = Host::new(mesh30k_native::Confinement::Bubblewrap, None);
    host.succeed(host.command(&[
        "python3",
        "-c",
        "import os; assert os.isatty(os.openpty()[1])",
    ]))
    .await;
}

#[tokio::test]
async fn ffmpeg_works() {
    works_in_each_mode("ffmpeg -v error -f lavfi -i testsrc=d=0.1:s=32x32 a.mp4; test -s a.mp4")
        .await;
}

#[tokio::test]
async fn java_works() {
    let dir = "$(java -XshowSettings -version 2>&1 | sed -n 's/^ *java.io.tmpdir = //p')";
    works_in_each_mode(&format!(
        r#"dir="{dir}"; rm "$(mktemp "${{dir:?}}/XXXXXX")""#
    ))
    .await;
}

#[tokio::test]
async fn numpy_works() {
    works_in_each_mode("python3 -c 'import numpy; numpy.linalg.inv(numpy.eye(99))'").await;
}

test_as_each_user!(environment_comes_first_in_the_path_and_is_read_only);
async fn environment_comes_first_in_the_path_and_is_read_only(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let prefix = host.path("opt/node/prefix");
        std::fs::create_dir_all(prefix.join("bin")).unwrap();
        std::os::unix::fs::symlink("/bin/sh", prefix.join("bin/awk")).unwrap();
        let mut run = host.command(&["awk", "-c", "touch $VIRTUAL_ENV/new; ls $VIRTUAL_ENV"]);
        run.environment = Some(prefix);
        assert_eq!(host.succeed(run).await.stdout, "bin\n");
    }
}

#[tokio::test]
async fn exits_are_those_of_a_shell() {
    let cases: [(&[&str], Exit, &str); 8] = [
        (&["false"], Exit::Code(1), ""),
        (&["sh", "-c", "exit 255"], Exit::Code(255), ""),
        (&["sh", "-c", "exit 139"], Exit::Code(139), ""),
        (&["sh", "-c", "kill -SEGV $$"], Exit::Signal(11), ""),
        (&["sh", "-c", "kill -PIPE $$"], Exit::Signal(13), ""),
        (
            &["--version"],
            Exit::Code(127),
            "--version: command not found",
        ),
        (&["./plain"], Exit::Code(126), "Permission denied"),
        (&["./script"], Exit::Code(126), "No such file"),
    ];
    for host in Host::each_mode() {
        for (args, exit, stderr) in &cases {
            let mut run = host.command(args);
            host.mount(&mut run, "/", "plain", b"text");
            host.mount(&mut run, "/", "script", b"#!/missing\n");
            let outcome = host.run(run).await;
            assert!(
                outcome.index.exit == *exit && outcome.stderr.contains(stderr),
                "{args:?}: {outcome:?}"
            );
        }
    }
}

#[tokio::test]
async fn activation_scripts_run_in_the_confinement() {
    for host in Host::each_mode() {
        let prefix = host.path("opt/node/prefix");
        for name in ["conda-meta", "etc/conda/activate.d"] {
            std::fs::create_dir_all(prefix.join(name)).unwrap();
        }
        let script = "export JAVA_HOME=jvm; echo noise; cat; set -- false; touch $CONDA_PREFIX/new";
        std::fs::write(prefix.join("etc/conda/activate.d/java.sh"), script).unwrap();
        let mut run = host.shell("echo $JAVA_HOME; cat");
        run.environment = Some(prefix.clone());
        assert_eq!(host.succeed(run).await.stdout, "jvm\ninput");
        assert!(!prefix.join("new").exists());
    }
}

#[test]
fn packaged_unit_allows_unix_sockets_and_openat2() {
    let unit = include_str!("../../../../../cli/units/sandbox.conf");
    let families = unit
        .lines()
        .find_map(|line| line.strip_prefix("RestrictAddressFamilies="))
        .unwrap();
    assert!(families.contains("AF_UNIX"), "{families}");
    assert!(!unit.contains("RestrictSUIDSGID="));
}
