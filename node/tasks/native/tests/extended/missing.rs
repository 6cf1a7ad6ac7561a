//! A part that lacks the network, or one of its submitter's packages, says so.

use std::fs;
use std::net::TcpListener;

use mesh30k_native::environment::{R_LIBRARIES_VARIABLE, UNSENT_VARIABLE};
use mesh30k_types::output::Exit;

use crate::host::Host;

const PRELUDE: &str = "from socket import *
from contextlib import suppress
with suppress(OSError):
    ";
const OWN_SERVER: &str = "s = socket(); s.bind(('127.0.0.1', 0)); a = s.getsockname(); \
    socket().connect_ex(a); s.listen(); create_connection(a)";

#[tokio::test]
async fn only_a_failure_after_an_attempt_names_the_network() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = server.local_addr().unwrap().port();
    let tcp = format!(
        "s = socket(); s.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1); s.connect(('127.0.0.1', {port}))"
    );
    let udp = format!("socket(type=SOCK_DGRAM).sendto(b'', ('127.0.0.1', {port}))");

    for host in Host::each_mode() {
        // The parts share a sandbox, so each follows one with another outcome.
        for (code, exit, is_told) in [
            (&*tcp, 1, true),
            ("pass", 1, false),
            (&*udp, 1, true),
            (&*udp, 0, false),
            ("print('Could not resolve host')", 1, false),
            ("socket(AF_INET6).bind(('::1', 0))", 1, false),
            ("getaddrinfo('localhost', 80)", 1, false),
            (OWN_SERVER, 1, false),
        ] {
            let script = format!("{PRELUDE}{code}\nraise SystemExit({exit})");
            let outcome = host.run(host.command(&["python3", "-Sc", &script])).await;
            assert_eq!(outcome.index.exit, Exit::Code(exit), "{outcome:?}");
            let is_named = outcome.stderr.contains("--allow-network");
            assert_eq!(is_named, is_told, "{code}: {outcome:?}");
        }
    }
}

#[tokio::test]
async fn part_fails_if_it_imports_a_package_that_was_not_sent() {
    const UNSENT: &str = "packages same-1.0 other-2.0\nadvice send it\nmodules same other gone own";
    const TRY: &str = r#"python3 -c "with __import__('contextlib').suppress(BaseException): import $MODULES" | cat"#;

    for host in Host::each_mode() {
        let site = host.path("opt/site-packages");
        for name in ["same", "other"] {
            fs::create_dir_all(site.join(format!("{name}-1.0.dist-info"))).unwrap();
            fs::write(site.join(format!("{name}.py")), "").unwrap();
        }
        fs::write(site.join("sitecustomize.py"), "print('hidden')").unwrap();

        for (setup, modules, problem) in [
            ("", "gone", "was not sent; send it"),
            ("touch own.py", "same, own, json", ""),
            ("", "other", "another version"),
            (
                "python3 -Sm venv --without-pip v; . v/bin/activate",
                "gone",
                "",
            ),
        ] {
            let mut run = host.shell(&format!("{setup}\n{TRY}"));
            let variables = [
                (UNSENT_VARIABLE, UNSENT),
                ("PYTHONPATH", site.to_str().unwrap()),
                ("MODULES", modules),
            ];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            run.job.env.extend(variables);

            let outcome = host.run(run).await;
            let exit = Exit::Code((!problem.is_empty()).into());
            assert_eq!(outcome.index.exit, exit, "{outcome:?}");
            assert!(outcome.stderr.contains(problem), "{outcome:?}");
            assert_eq!(outcome.stdout, "hidden\n");
        }

        let mut run = host.shell(r#"[ "$R_LIBS_USER" = "$PWD/a:$PWD/b" ]"#);
        let name = R_LIBRARIES_VARIABLE.to_owned();
        run.job.env.insert(name, "a:b".to_owned());
        host.succeed(run).await;
    }
}
