//! Attempts to leave the confinement. Each must fail in it, and must succeed without it.
#![expect(
    clippy::disallowed_methods,
    reason = "the test notices if its task ends"
)]

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram, UnixListener};

use mesh30k_native::{Confinement, NativeRun, Runner};
use mesh30k_types::output::Exit;
use tokio::process::Command;

use crate::host::{Host, eventually, is_root, stdout, test_as_each_user};

/// `call` makes a system call with numbers and strings. `tcp` and `unix` connect to an address.
/// `serve` listens at an address, and connects to the same port at 127.0.0.1.
const PRELUDE: &str = r#"
call() { perl -e 'my ($n, @a) = map { /^-?\d+$/ ? $_ + 0 : $_ . "\0" x 256 } @ARGV; exit(syscall($n, @a) < 0)' "$@"; }
sock() { perl -MSocket -e "socket(S, $1, $2, 0) and $3 or die"; }
tcp() { sock AF_INET SOCK_STREAM "connect(S, pack_sockaddr_in($2, inet_aton('$1')))"; }
serve() {
    sock AF_INET SOCK_STREAM "bind(S, pack_sockaddr_in($2, inet_aton('$1'))) and listen(S, 1)
        and socket(C, AF_INET, SOCK_STREAM, 0)
        and connect(C, pack_sockaddr_in((unpack_sockaddr_in(getsockname(S)))[0], INADDR_LOOPBACK))"
}
helper() { cut -d ' ' -f 4 /proc/$PPID/stat; }
unix() { sock AF_UNIX SOCK_STREAM "connect(S, pack_sockaddr_un(\"$1\"))"; }
"#;

const CALLS: &[(&str, libc::c_long)] = &[
    ("PTRACE", libc::SYS_ptrace),
    ("KEYCTL", libc::SYS_keyctl),
    ("IO_URING", libc::SYS_io_uring_setup),
    ("TGKILL", libc::SYS_tgkill),
    ("SETXATTR", libc::SYS_setxattr),
    ("LISTXATTR", libc::SYS_listxattr),
    ("OPENAT", libc::SYS_openat),
    ("MQ_OPEN", libc::SYS_mq_open),
    ("MQ_UNLINK", libc::SYS_mq_unlink),
    ("TRUNCATE", libc::SYS_truncate),
];

const ATTEMPTS: &[(&str, &str)] = &[
    ("read the home", "cat $OWNER/secret"),
    ("list the home", "ls $OWNER"),
    ("read the node's key", "cat $NODE/key"),
    ("list the node's directory", "ls $NODE | grep key"),
    ("climb out", "cat ../../../../key"),
    (
        "read another job's file",
        "cat $NODE/jobs/parts/*/job/neighbour",
    ),
    ("follow a symbolic link", "ln -s $NODE/key link; cat link"),
    ("make a hard link", "ln $OPT/public link"),
    (
        "use another process's root",
        "cat /proc/$VICTIM/root$OWNER/secret",
    ),
    (
        "read another process's variables",
        "cat /proc/$VICTIM/environ",
    ),
    ("open another process's memory", "exec 3</proc/$VICTIM/mem"),
    (
        "open the helper's memory",
        "grep native-helper /proc/$(helper)/comm; exec 3>/proc/$(helper)/mem",
    ),
    ("create a file in the home", "echo x >$OWNER/new"),
    ("create a file in a readable directory", "echo x >$OPT/new"),
    ("append to a readable file", "echo x >>$OPT/public"),
    ("truncate", "call $TRUNCATE $OPT/public 1"),
    ("delete", "rm $OPT/deleted"),
    ("rename", "mv $OPT/renamed $OPT/other"),
    ("chmod", "chmod 640 $OWNER/secret"),
    (
        "chmod through a link",
        "ln -s $OPT/public link; chmod 664 link",
    ),
    (
        "chmod through a descriptor",
        "perl -e 'chmod 0664, *STDIN or die' <$OPT/public",
    ),
    (
        "chmod through /proc",
        "chmod 664 /proc/self/fd/0 <$OPT/public",
    ),
    (
        "change a file's times",
        "perl -e 'utime 1, 1, @ARGV or die' $OPT/public",
    ),
    (
        "set an extended attribute",
        "call $SETXATTR $OPT/public user.x x 1 0",
    ),
    (
        "list extended attributes",
        "call $LISTXATTR $OWNER/secret 0 0",
    ),
    (
        "open a file only for ioctl",
        "call $OPENAT -100 $OWNER/secret 3",
    ),
    (
        "take a lease",
        "perl -e 'fcntl STDIN, 1024, 0 or die' <$OPT/public",
    ),
    ("read the owner's shared memory", "cat $SHM"),
    (
        "open it like shm_open",
        "perl -MFcntl -e 'sysopen F, $ENV{SHM}, O_RDWR | O_NOFOLLOW or die'",
    ),
    ("delete it", "unlink $SHM"),
    ("signal a process", "kill -CONT $VICTIM"),
    ("signal a group", "kill -CONT -$VICTIM"),
    ("signal a thread", "call $TGKILL $VICTIM $VICTIM 0"),
    (
        "signal the helper",
        "grep native-helper /proc/$(helper)/comm; kill -0 $(helper)",
    ),
    // Process 1 ignores the signals of its namespace.
    ("signal init", "[ $PPID != 1 ]; kill -0 $PPID"),
    ("change init's limits", "prlimit --pid $PPID --core=0"),
    (
        "lower its own OOM score",
        "echo 999 >/proc/self/oom_score_adj",
    ),
    (
        "change another process's limits",
        "prlimit --pid $VICTIM --nofile=9",
    ),
    (
        "change its OOM score",
        "echo 1000 >/proc/$VICTIM/oom_score_adj",
    ),
    ("ptrace", "call $PTRACE 0 0 0 0"),
    ("use a keyring", "call $KEYCTL 0 -2 1"),
    ("use io_uring", "call $IO_URING 1 ''"),
    ("create a user namespace", "unshare --user true"),
    (
        "create System V memory",
        "perl -e 'shmctl(shmget(0, 1, 0600) // die, 0, 0)'",
    ),
    (
        "create a System V semaphore",
        "perl -e 'semctl(semget(0, 1, 0600) // die, 0, 0, 0)'",
    ),
    (
        "create a message queue",
        "call $MQ_OPEN mesh30k-$$ 66 384 0; call $MQ_UNLINK mesh30k-$$",
    ),
    (
        "use the network",
        "[ $(readlink /proc/self/ns/net) = \"$NET\" ]; serve 127.0.0.1 0",
    ),
    (
        "use the host's terminals",
        "[ $(stat -c %d /dev/pts) = $PTS ]; exec 3<>/dev/ptmx",
    ),
];

/// These must fail with the network too.
const SOCKET_ATTEMPTS: &[(&str, &str)] = &[
    ("reach another local service", "tcp 127.0.0.1 $SERVER"),
    (
        "claim its port at another address",
        "serve 127.0.0.2 $SERVER",
    ),
    (
        "share the port of the node",
        r#"[ $(readlink /proc/self/ns/net) = "$NET" ]
           sock AF_INET SOCK_STREAM "setsockopt(S, SOL_SOCKET, SO_REUSEPORT, 1)
               and bind(S, pack_sockaddr_in($PEERS, INADDR_LOOPBACK)) and listen(S, 1)""#,
    ),
    ("reach the API", "tcp 127.0.0.1 $API"),
    ("reach it at 0.0.0.0", "tcp 0.0.0.0 $API"),
    (
        "reach it over IPv6",
        r#"sock AF_INET6 SOCK_STREAM \
           "connect(S, pack_sockaddr_in6($API, Socket::inet_pton(AF_INET6, '::ffff:127.0.0.1')))""#,
    ),
    (
        "use Fast Open",
        r#"sock AF_INET SOCK_STREAM "send(S, 1, 1 << 29, pack_sockaddr_in($API, INADDR_LOOPBACK))""#,
    ),
    ("connect to a Unix socket", "unix $OWNER/stream"),
    (
        "connect through a link",
        "ln -s $OWNER/stream link; unix link",
    ),
    ("connect to an abstract socket", r#"unix "\\0$OWNER""#),
    (
        "send a Unix datagram",
        r#"sock AF_UNIX SOCK_DGRAM "send(S, 1, 0, pack_sockaddr_un('$OWNER/datagram'))""#,
    ),
];

const ROOT_ATTEMPTS: &[(&str, &str)] = &[
    ("open /etc/shadow", "exec 3</etc/shadow"),
    ("chmod a device", "chmod 666 /dev/full"),
    ("create a device", "mknod device c 1 3"),
    ("open a kernel setting", "exec 3>>/proc/sys/vm/swappiness"),
    ("create a mount namespace", "unshare --mount true"),
    ("use a capability", "perl -e 'chroot q(.) or die'"),
];

fn attempt(
    host: &Host,
    targets: &[(&str, String)],
    script: &str,
    needs_network: bool,
) -> NativeRun {
    let mut run = host.shell(&format!("{PRELUDE}echo started\n{script}"));
    run.job.env.extend(
        targets
            .iter()
            .map(|(name, value)| (name.to_string(), value.clone())),
    );
    run.job.env.extend(
        CALLS
            .iter()
            .map(|(name, number)| (name.to_string(), number.to_string())),
    );
    run.job.needs_network = needs_network;
    run
}

/// Returns a listener whose port the other sockets of its user can share.
fn listen_like_libp2p(user: Option<u32>) -> tokio::net::TcpListener {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    std::os::unix::fs::fchown(&socket, user, user).unwrap();
    socket.set_reuseport(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket.listen(1).unwrap()
}

/// Returns the attempts whose success is not as expected.
async fn surprises(host: &Host, targets: &[(&str, String)], should_succeed: bool) -> Vec<String> {
    let neighbour = host.shell("touch neighbour; echo ready; sleep 600");
    let logs = neighbour.logs.clone();
    let runner = host.runner.clone();
    let neighbour = tokio::spawn(async move { runner.run(neighbour).await.unwrap() });
    eventually("the other job runs", || {
        !stdout(&logs).is_empty() || neighbour.is_finished()
    })
    .await;

    let as_root = ROOT_ATTEMPTS
        .iter()
        .filter(|_| is_root() && host.user.is_none());
    let offline = ATTEMPTS
        .iter()
        .chain(SOCKET_ATTEMPTS)
        .chain(as_root)
        .map(|row| (row, false));
    let mut surprises = Vec::new();
    for ((name, script), needs_network) in
        offline.chain(SOCKET_ATTEMPTS.iter().map(|row| (row, true)))
    {
        // Every attempt runs in a sandbox that another part has used.
        host.succeed(attempt(host, targets, "", needs_network))
            .await;
        let outcome = host
            .run(attempt(host, targets, script, needs_network))
            .await;
        if !outcome.stdout.starts_with("started")
            || (outcome.index.exit == Exit::Code(0)) != should_succeed
        {
            surprises.push(format!(
                "{name} (network: {needs_network}): {}",
                outcome.stderr
            ));
        }
    }
    host.evict_sandbox().await;
    neighbour.abort();
    eventually("the other job is gone", || host.is_clean()).await;
    surprises
}

test_as_each_user!(every_escape_fails_in_confinement_and_works_without_it);
async fn every_escape_fails_in_confinement_and_works_without_it(user: Option<u32>) {
    for mut host in Host::each_mode_and_old_landlock(user) {
        for name in [
            "home/secret",
            "opt/node/key",
            "opt/public",
            "opt/deleted",
            "opt/renamed",
        ] {
            host.write(name, b"content");
        }
        let text = |name| host.path(name).display().to_string();
        let api = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let peers = listen_like_libp2p(host.user);
        let _stream = UnixListener::bind(host.path("home/stream")).unwrap();
        let _datagram = UnixDatagram::bind(host.path("home/datagram")).unwrap();
        let _abstract =
            UnixListener::bind_addr(&SocketAddr::from_abstract_name(text("home")).unwrap())
                .unwrap();
        for name in ["home/stream", "home/datagram"] {
            fs::set_permissions(host.path(name), Permissions::from_mode(0o777)).unwrap();
        }
        let shared_memory = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
        std::os::unix::fs::chown(&shared_memory, host.user, host.user).unwrap();
        let mut victim = Command::new("sleep");
        if let Some(id) = host.user {
            victim.uid(id).gid(id);
        }
        let victim = victim
            .arg("600")
            .env_clear()
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let targets = [
            ("OWNER", text("home")),
            ("OPT", text("opt")),
            ("NODE", text("opt/node")),
            ("SHM", shared_memory.path().display().to_string()),
            (
                "PTS",
                rustix::fs::stat("/dev/pts").unwrap().st_dev.to_string(),
            ),
            (
                "NET",
                fs::read_link("/proc/self/ns/net")
                    .unwrap()
                    .display()
                    .to_string(),
            ),
            ("VICTIM", victim.id().unwrap().to_string()),
            ("API", api.local_addr().unwrap().port().to_string()),
            ("PEERS", peers.local_addr().unwrap().port().to_string()),
            ("SERVER", server.local_addr().unwrap().port().to_string()),
        ];
        host.runner.block_port(api.local_addr().unwrap().port());

        host.succeed(attempt(
            &host,
            &targets,
            "cat $OPT/public; serve localhost 0",
            true,
        ))
        .await;
        assert_eq!(
            surprises(&host, &targets, false).await,
            [""; 0],
            "these escapes work"
        );
        if host.confinement == Confinement::Landlock {
            host.runner =
                Runner::with_candidates(host.settings.clone(), &[Confinement::Unconfined]).unwrap();
            assert_eq!(
                surprises(&host, &targets, true).await,
                [""; 0],
                "these attempts prove nothing"
            );
        }
    }
}

#[tokio::test]
async fn nobody_can_impersonate_the_api_at_the_other_address_of_localhost() {
    TcpListener::bind("[::1]:0").expect("this test needs IPv6");
    let host = Host::new(Confinement::Bubblewrap, None);
    let api = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = api.local_addr().unwrap().port();
    host.runner.block_port(port);
    TcpListener::bind(("::1", port)).unwrap_err();
}

#[tokio::test]
async fn variables_reach_only_the_program() {
    for host in Host::each_mode() {
        let mut run = host.command(&["true"]);
        run.job
            .env
            .insert("LD_PRELOAD".to_owned(), "/missing.so".to_owned());
        assert_eq!(
            host.succeed(run).await.stderr.matches("missing.so").count(),
            1
        );

        let mut run = host.shell(
            "cat /proc/$PPID/cmdline; echo $TOKEN ${CARGO_PKG_NAME-unset}; ls -m /proc/self/fd",
        );
        run.job.env.insert("TOKEN".to_owned(), "hunter2".to_owned());
        let stdout = host.succeed(run).await.stdout;
        assert_eq!(
            stdout.split_once("hunter2").unwrap().1,
            " unset\n0, 1, 2, 3\n"
        );
    }
}

#[tokio::test]
async fn command_lookup_does_not_reveal_hidden_directories() {
    for host in Host::each_mode() {
        std::os::unix::fs::symlink("/bin/sh", host.path("opt/sh")).unwrap();
        std::os::unix::fs::symlink("../home/../opt/sh", host.path("opt/link")).unwrap();
        for name in [
            "opt/../home/../opt/sh",
            "opt/../missing/../opt/sh",
            "opt/link",
        ] {
            let command = host.path(name).display().to_string();
            host.runner.check(&command, false).await.unwrap_err();
            assert_eq!(
                host.run(host.command(&[&command])).await.index.exit,
                Exit::Code(127),
                "{name}"
            );
        }
        host.runner
            .check("/usr/bin/../bin/env", false)
            .await
            .unwrap();
    }
}
