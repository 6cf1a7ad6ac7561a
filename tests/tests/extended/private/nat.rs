//! Members on separate machines, which are network namespaces. All commands run without flags, as
//! in the README.

use std::fs;
use std::time::Duration;

use mesh30k_api::status::Paths;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::guide;
use mesh30k_tests::internet::{Internet, Machine, Router};
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::native;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::tools::installed;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely, wait_until};

use crate::native::tunnels::{self, Forwarded};
use crate::native::via;

const DEFAULT_API_PORT: u16 = 7_400;
/// Timeout for storing or fetching a large file.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(900);

struct Site {
    member: Member,
    machine: Machine,
}

impl Site {
    /// Moves this thread to the member's machine.
    fn enter(&self) -> &Member {
        self.machine.enter();
        &self.member
    }

    fn start(machine: Machine, mut member: Member, words: [&str; 2]) -> Self {
        machine.enter();
        member.node = Some(
            member
                .shell
                .start(&[words[0], words[1], "--name", member.name]),
        );
        member.api_port = DEFAULT_API_PORT;
        member.wait_ready();
        Self { member, machine }
    }

    /// Invites a new machine, and waits until it has joined.
    fn add(&self, name: &'static str, machine: Machine) -> Self {
        Self::start(
            machine,
            Member::new(name),
            ["join", &self.enter().invite("")],
        )
    }

    /// Runs a shell script that may take long, and returns its standard output.
    fn script(&self, lines: &str) -> String {
        let output = self
            .enter()
            .shell
            .paste("script", lines)
            .ended_within(TRANSFER_TIMEOUT);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout
    }

    fn paths(&self) -> Paths {
        self.enter().api().status().unwrap().paths
    }

    fn bulk_opened(&self) -> u64 {
        let count = self.script(&format!(
            "curl -s --noproxy '*' 127.0.0.1:{DEFAULT_API_PORT}/metrics |
            sed -n 's/^mesh30k_p2p_bulk_opened_total //p'"
        ));
        count.trim().parse().unwrap()
    }

    /// Waits until a task on another machine succeeds.
    fn works_again(&self, text: &str) {
        let since = Stopwatch::start();
        wait_closely(text, OUTCOME_TIMEOUT, || {
            let output = self.enter().shell.run(&[
                "run",
                "toolbox.wasm",
                "--remote",
                "--text",
                text,
                "--",
                "cat",
            ]);
            if output.stdout == text {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        });
        eprintln!("{text}: a task ran after {:.1?}", since.elapsed());
    }
}

/// Founds a mesh on the first machine and invites the others. Returns the time until the last one
/// has run a task.
fn set_up([first, second, third]: [Machine; 3]) -> ([Site; 3], Duration) {
    let [ana, ben, cleo] = ["ana", "ben", "cleo"].map(Member::new);
    let began = Stopwatch::start();
    let ana = Site::start(first, ana, ["init", MESH]);
    let join = |machine, member| Site::start(machine, member, ["join", &ana.enter().invite("")]);
    let ben = join(second, ben);
    let cleo = join(third, cleo);
    cleo.enter().run_remote_task("hello");
    let took = began.elapsed();
    eprintln!("three machines ran their first remote task after {took:.1?}");
    ([ana, ben, cleo], took)
}

fn one_server_and_two_homes(internet: &mut Internet) -> [Machine; 3] {
    [None, Some(Router::PortRestricted), Some(Router::Symmetric)]
        .map(|router| internet.machine(router))
}

#[test]
fn members_behind_nat_work_through_a_reachable_one() {
    let mut internet = Internet::create();
    let ([ana, ben, cleo], _) = set_up(one_server_and_two_homes(&mut internet));
    assert!(
        ana.member
            .node
            .as_ref()
            .unwrap()
            .said()
            .contains("from the LAN")
    );
    cleo.enter()
        .shell
        .run_ok("agent attach shout --save -- tr a-z A-Z");
    assert_eq!(
        ben.enter().shell.run_ok("run shout --text relayed"),
        "RELAYED"
    );
    ben.enter().wait_validators(3);
    ben.enter()
        .wait_members("only the relay must stay", |members| {
            members.iter().all(|it| {
                it.must_stay == (it.name.as_str() == "ana") && it.is_reachable == it.must_stay
            })
        });

    // Hole punching works between two port-restricted NATs, but not with a symmetric one.
    let dora = ana.add("dora", internet.machine(Some(Router::ChangedPort)));
    let paths = "direct to ana, dora; by relay to cleo";
    ben.enter().prints("status", paths);
    assert!(unwrapped(&ben.enter().shell.run(&["doctor"]).stdout).contains(paths));

    // A file needs a second hole, or a circuit on a bulk connection to the relay.
    let hash =
        ben.script("head -c 300000 /dev/urandom | mesh30k node blob put --public --name file");
    let sender = ben.enter().api().status().unwrap().node.unwrap();
    for (site, connections) in [(&dora, 1), (&cleo, 2)] {
        site.script(&format!(
            "mesh30k node blob get {} --from {sender} --out file",
            hash.trim()
        ));
        wait_until(
            "it has its bulk connections",
            OUTCOME_TIMEOUT,
            || match site.bulk_opened() {
                opened if opened >= connections => Ok(()),
                opened => Err(format!("{} has {opened}", site.member.name)),
            },
        );
    }
}

/// Two symmetric NATs leave only the path through the relay.
#[test]
#[ignore = "starts another mesh: make soak"]
fn laptop_behind_nat_fetches_what_finished_while_it_was_off() {
    let mut internet = Internet::create();
    let ana = Site::start(internet.machine(None), Member::new("ana"), ["init", MESH]);
    let mut host = native::machine("server");
    host.shell = host.shell.with("MESH30K_NATIVE_ALLOW", "all");
    let server = Site::start(
        internet.machine(Some(Router::Symmetric)),
        host,
        ["join", &ana.enter().invite("")],
    );
    let mut laptop = ana.add("laptop", internet.machine(Some(Router::Symmetric)));
    for site in [&server, &laptop] {
        site.enter().wait_members("all have met", |members| {
            members.iter().filter(|it| it.is_online).count() == 3
        });
    }
    server.script("mesh30k node token add laptop --member && mesh30k node drain");
    let id = via::submit_parts(laptop.enter());

    laptop.member.node = None;
    via::work_through_the_night(server.enter(), 1);
    laptop.member.node = Some(laptop.enter().shell.start(&["join"]));
    laptop.member.wait_ready();
    via::fetch_parts(laptop.enter(), &id);
    assert_eq!(
        laptop
            .paths()
            .relayed_members
            .iter()
            .map(|name| name.as_str())
            .collect::<Vec<_>>(),
        ["server"]
    );
}

#[test]
#[ignore = "installs JupyterLab, and starts two meshes and a browser: make soak"]
fn notebook_shell_and_ssh_work_between_homes() {
    let tools = tempfile::tempdir().unwrap();
    let venv = tools.path().join("venv").display().to_string();
    // Jobs cannot read the test's own Python.
    let install = format!(
        "/usr/bin/python3 -m venv --without-pip {venv}
        python3 -m pip --python {venv}/bin/python install --quiet jupyterlab==4.7.0"
    );
    let installer = Member::new("installer");
    let output = installer
        .shell
        .paste("install", &install)
        .ended_within(TRANSFER_TIMEOUT);
    assert_eq!(output.code, Some(0), "{output:?}");

    for (router, relayed) in [(Router::PortRestricted, 0), (Router::Symmetric, 1)] {
        let mut internet = Internet::create();
        let ana = Site::start(internet.machine(None), Member::new("ana"), ["init", MESH]);
        let mut host = native::machine("server");
        host.shell = host
            .shell
            .with("MESH30K_NATIVE_ALLOW", "all")
            .with("MESH30K_NATIVE_PATHS", &venv);
        let _server = Site::start(
            internet.machine(Some(router)),
            host,
            ["join", &ana.enter().invite("")],
        );
        let mut laptop = ana.add("laptop", internet.machine(Some(router)));
        wait_until(
            "the laptop has its path to the server",
            OUTCOME_TIMEOUT,
            || {
                let paths = laptop.paths();
                let counts = [paths.direct_members.len(), paths.relayed_members.len()];
                if counts == [2 - relayed, relayed] {
                    Ok(())
                } else {
                    Err(format!("{paths:?}"))
                }
            },
        );
        use_notebook(&mut laptop, &venv);
        use_ssh(&laptop);
    }
}

fn use_notebook(laptop: &mut Site, venv: &str) {
    let user = laptop.enter();
    let kernel = r#""kernelspec":{"name":"python3","display_name":"Python 3"}"#;
    let notebook =
        format!(r#"{{"cells":[],"metadata":{{{kernel}}},"nbformat":4,"nbformat_minor":5}}"#);
    native::write(user, "new.ipynb", notebook);
    native::write(user, "tunnels.py", tunnels::SCRIPT);
    let arguments = format!(
        "run --host server --port 8888 --env JUPYTER_TOKEN=secret --mount new.ipynb -- \
         {venv}/bin/jupyter lab"
    );
    let job = Forwarded::start(user, "jupyter", &arguments);
    job.command.wait_for_stderr("is running at");
    native::ok(
        user,
        &format!(
            "python3 tunnels.py use_terminal mesh30k task shell {}",
            job.id
        ),
    );

    let browse = format!(
        "XDG_CACHE_HOME='{}/../..' exec node '{}/tests/extended/private/notebook.mjs' \
         'http://localhost:8888/lab/tree/new.ipynb?token=secret'",
        installed("browser").display(),
        env!("CARGO_MANIFEST_DIR")
    );
    let browser = user.shell.paste("browser", &browse);
    wait_until(
        "the first cell has run",
        TRANSFER_TIMEOUT,
        || match browser.said() {
            said if said.contains("restart the node now") || said.contains("Error") => Ok(()),
            said => Err(said),
        },
    );
    laptop.member.node = None;
    laptop.member.node = Some(laptop.member.shell.start(&["join"]));
    laptop.member.wait_ready();
    laptop.script("touch restarted");
    let output = browser.ended_within(TRANSFER_TIMEOUT);
    assert_eq!(output.code, Some(0), "{output:?}");
    job.command.interrupt();
}

/// Follows the guide's recipe.
fn use_ssh(laptop: &Site) {
    let page = include_str!("../../../../docs/guides/interactive.md");
    let user = laptop.enter();
    let sshd = native::start(
        user,
        "sshd",
        &guide::block(page, "ssh-keygen").replace("--remote", "--host server"),
    );
    sshd.wait_for_stderr("Server listening");
    // OpenSSH ignores $HOME.
    let config =
        guide::block(page, "Host job").replace('~', &user.shell.home().display().to_string());
    native::write(user, "config", config);
    let copy = "head -c 20000000 /dev/urandom >sent && scp -F config sent job:/job/ && scp -F \
        config job:/job/sent back";
    assert_eq!(
        native::ok(
            user,
            &format!("{copy} && cmp sent back && ssh -F config job id -un")
        ),
        "mesh30k"
    );
    native::ok(user, "python3 tunnels.py use_terminal ssh -F config job");
}

/// The second machine stands for a container, and the LAN for Docker's bridge.
#[test]
fn container_reaches_only_the_models_through_nginx() {
    let mut internet = Internet::create();
    let [host, container] = internet.lan();
    let ana = Site::start(host, Member::new("ana"), ["init", MESH]);
    let shell = &ana.member.shell;
    let address = ana.machine.ip();
    let block = guide::block(
        include_str!("../../../../docs/guides/openai.md"),
        "proxy_pass",
    );
    let server = block.replace("172.17.0.1", &address);
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; \
         {server} }}"
    );
    fs::write(shell.home().join("nginx.conf"), config).unwrap();
    let nginx = shell.paste(
        "nginx",
        r#"PATH=$PATH:/usr/sbin; exec nginx -e stderr -p "$PWD" -c nginx.conf"#,
    );
    let model = StandIn::start(shell, "--model tiny");
    let _agent = model.attach(shell, "--model tiny --no-trial");
    wait_for_servers(&ana.member.api(), "tiny", 1);
    let key = shell.run_ok("node token add webui");

    container.enter();
    let curl = |options: &str, path: &str| {
        let url = format!("http://host.docker.internal:7400{path}");
        let route = format!("--noproxy '*' --resolve host.docker.internal:7400:{address}");
        shell
            .paste(
                "curl",
                &format!("curl -si --path-as-is {route} {options} {url}"),
            )
            .ended()
            .stdout
    };
    let with_key = format!("-H 'Authorization: Bearer {}'", key.trim());
    wait_until(
        "the container lists the models",
        OUTCOME_TIMEOUT,
        || match curl(&with_key, "/openai/v1/models") {
            listed if listed.contains(r#""id":"tiny""#) => Ok(()),
            other => Err(format!("{other}\n{}", nginx.said())),
        },
    );
    let body = r#"{"model":"tiny","stream":true,"messages":[{"role":"user","content":"Hello"}]}"#;
    let streamed = curl(
        &format!("{with_key} --json '{body}'"),
        "/openai/v1/chat/completions",
    );
    assert!(
        streamed.contains("w7 ") && streamed.contains("data: [DONE]"),
        "{streamed}"
    );
    for (options, path, status) in [
        ("", "/openai/v1/models", 401),
        (with_key.as_str(), "/v1/status", 404),
        ("", "/openai/../v1/status", 404),
    ] {
        let said = curl(options, path);
        assert!(
            said.starts_with(&format!("HTTP/1.1 {status}")),
            "{path}: {said}"
        );
    }
}

/// Moves a file between two members behind separate routers, as soon as they have met. Returns the
/// receiver's paths and the share of the file's size that the relay's network interface received
/// meanwhile.
fn move_file_between_homes(router: Router, bytes: u64) -> (Paths, f64) {
    let mut internet = Internet::create();
    let ana = Site::start(internet.machine(None), Member::new("ana"), ["init", MESH]);
    let ben = ana.add("ben", internet.machine(Some(router)));
    let hash = ben.script(&format!(
        "head -c {bytes} /dev/urandom >file && mesh30k node blob put file --public"
    ));
    let sender = ben.enter().api().status().unwrap().node.unwrap();
    let original = ben.member.shell.home().join("file");

    let before = ana.machine.received_bytes();
    let cleo = ana.add("cleo", internet.machine(Some(router)));
    for site in [&ben, &cleo] {
        site.enter().wait_members("all have met", |members| {
            members.iter().filter(|it| it.is_online).count() == 3
        });
    }
    let began = Stopwatch::start();
    cleo.script(&format!(
        "mesh30k node blob get {} --from {sender} --out file",
        hash.trim()
    ));
    let relayed_bytes = ana.machine.received_bytes() - before;
    eprintln!(
        "{router:?}: {bytes} bytes took {:.1?}; the relay received {relayed_bytes}",
        began.elapsed()
    );
    cleo.script(&format!("cmp file {}", original.display()));
    (cleo.paths(), relayed_bytes as f64 / bytes as f64)
}

#[test]
#[ignore = "moves 1 GB: make soak"]
fn gigabyte_between_port_restricted_nats_bypasses_the_relay() {
    let (paths, relayed_share) = move_file_between_homes(Router::PortRestricted, 1_000_000_000);
    assert_eq!((paths.direct_members.len(), paths.relayed_peers), (2, 0));
    assert!(relayed_share < 0.01, "{relayed_share}");
}

#[test]
#[ignore = "moves 200 MB: make soak"]
fn file_between_symmetric_nats_falls_back_to_the_relay() {
    let (paths, relayed_share) = move_file_between_homes(Router::Symmetric, 200_000_000);
    assert_eq!(
        paths
            .relayed_members
            .iter()
            .map(|name| name.as_str())
            .collect::<Vec<_>>(),
        ["ben"]
    );
    assert!(relayed_share >= 1.0, "{relayed_share}");
}

#[test]
#[ignore = "starts another mesh: make soak"]
fn ipv6_only_members_join_and_find_each_other_at_new_addresses() {
    let mut internet = Internet::create();
    let machines: [Machine; 3] = internet.lan();
    for machine in &machines {
        machine.use_only_ipv6(1);
    }
    let (sites, _) = set_up(machines);
    for site in &sites {
        site.enter().wait_validators(3);
    }

    // Only multicast DNS can tell the members the new addresses.
    for site in &sites {
        site.machine.use_only_ipv6(2);
    }
    sites[0].works_again("all addresses changed");
}

#[test]
fn lan_survives_a_partition_and_new_addresses() {
    let mut internet = Internet::create();
    let (mut sites, _) = set_up(internet.lan());
    for site in &sites {
        site.enter().wait_validators(3);
    }
    let [ana, ben, _] = &sites;
    ana.machine.unplug();
    ben.works_again("two against one");
    ana.enter().wait_members("it is alone", |members| {
        members.iter().filter(|it| it.is_online).count() == 1
    });
    let refused = ana.enter().shell.run(&["invite"]);
    assert!(
        refused.code == Some(4) && refused.stderr.contains("ben or cleo"),
        "{refused:?}"
    );

    for site in &mut sites {
        site.machine.reconnect();
    }
    sites[0].works_again("all addresses changed");
    for site in &sites {
        site.enter().wait_validators(3);
    }
}

#[test]
#[ignore = "checks timings: make soak"]
fn set_up_takes_less_than_thirty_seconds() {
    let mut internet = Internet::create();
    let (_sites, took) = set_up(one_server_and_two_homes(&mut internet));
    assert!(took < Duration::from_secs(30), "{took:?}");
}
