//! Three members in network namespaces, which reach package servers through a proxy.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use mesh30k_tests::internet::{Internet, Machine};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::machine;

const PROXY: &str = "127.0.0.1:3128";

/// A founder and the hosts Ben and Cleo, each on a machine of their own.
pub(crate) struct Lan {
    pub(crate) founder: Member,
    _hosts: [Member; 2],
    _sites: [Machine; 3],
    _internet: Internet,
}

impl Lan {
    /// Starts the mesh, and moves this thread to the founder's machine.
    pub(crate) fn start(founder: Member) -> Self {
        let mut internet = Internet::create();
        let sites: [Machine; 3] = internet.lan();
        for site in &sites {
            start_proxy(site);
        }
        let founder = start_node(&sites[0], founder, ["init", "lab"]);
        let token = founder.invite("--uses 2");
        let ben = start_node(&sites[1], machine("ben"), ["join", &token]);
        let cleo = start_node(&sites[2], machine("cleo"), ["join", &token]);
        sites[0].enter();
        Self {
            founder,
            _hosts: [ben, cleo],
            _sites: sites,
            _internet: internet,
        }
    }
}

/// Moves this thread to `site`, and starts the member's node there.
fn start_node(site: &Machine, mut member: Member, [command, argument]: [&str; 2]) -> Member {
    site.enter();
    member.shell = member.shell.with("HTTPS_PROXY", &format!("http://{PROXY}"));
    member.node = Some(member.shell.start(&[
        command,
        argument,
        "--name",
        member.name,
        "--native-jobs",
        "all",
    ]));
    member.wait_ready();
    member
}

/// Lets an isolated machine reach package servers. The proxy listens in its namespace, and connects
/// from this thread's.
fn start_proxy(site: &Machine) {
    let listen = || {
        site.enter();
        TcpListener::bind(PROXY).unwrap()
    };
    let listener = thread::scope(|scope| scope.spawn(listen).join().unwrap());
    thread::spawn(move || {
        for client in listener.incoming() {
            thread::spawn(move || tunnel(&client?));
        }
    });
}

/// Serves one HTTP `CONNECT` request.
fn tunnel(mut client: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head: Vec<_> = (&mut reader)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let target = head
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .ok_or(io::ErrorKind::InvalidData)?;
    let server = TcpStream::connect(target)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut reader, &mut &server).and(server.shutdown(Shutdown::Write)));
        io::copy(&mut &server, &mut client).and(client.shutdown(Shutdown::Both))
    })
}
