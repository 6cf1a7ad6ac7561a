//! Unmodified programs give the same files on three machines, which are network namespaces, as in a local run.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use mesh30k_tests::internet::{Internet, Machine};

use super::{machine, start, write};
use crate::private::Member;

const PROXY: &str = "127.0.0.1:3128";
const SCRIPT_MAX: Duration = Duration::from_secs(900);

const SIMULATION: &str = "import sys, numpy
seed = int(sys.argv[2])
numpy.save(f'out/{seed}.npy', numpy.random.default_rng(seed).integers(0, 100, 1000).cumsum())";

/// The encoder's output depends on its number of threads.
const LOCAL_RUN: &str = "mkdir videos out
for n in 1 2 3 4; do
  ffmpeg -v error -f lavfi -i testsrc=duration=$n:size=160x120 \"videos/clip $n.mov\"
  ffmpeg -v error -i \"videos/clip $n.mov\" -threads 1 \"out/clip $n.mp4\"
  xz -T1 <\"videos/clip $n.mov\" >\"out/clip $n.xz\"
done
python3 -m venv venv
venv/bin/pip install -r requirements.txt
for seed in $(seq 20); do venv/bin/python simulate.py --seed $seed; done
make -C src
rm src/*.o
mv out local";

const MESH_RUN: &str = "run='mesh30k run --remote --out mesh'
$run --each videos/ -- ffmpeg -i {} -threads 1 out/{name}.mp4
$run --each videos/ -- sh -c 'xz -T1 >\"out/$1.xz\"' sh {name}
$run --environment requirements.txt --array 1-20 -- python simulate.py --seed {index}
$run --mount src/ -- make -C src
diff -r local mesh
mesh/answer";

#[test]
#[ignore = "needs root, ffmpeg, xz, uv and PyPI: make soak"]
fn ffmpeg_numpy_make_and_xz_match_a_local_run() {
    let mut internet = Internet::new().expect("root, iproute2 and nftables");
    let sites: [Machine; 3] = internet.lan();
    sites.iter().for_each(start_proxy);
    let ana = machine("ana");
    write(&ana, "requirements.txt", "numpy==2.3.4\n");
    write(&ana, "simulate.py", SIMULATION);
    write(&ana, "src/Makefile", "../out/answer: main.o answer.o\n\tcc -o $@ $^\n");
    write(&ana, "src/main.c", "int answer(void);\nint main(void) { return answer() != 42; }\n");
    write(&ana, "src/answer.c", "int answer(void) { return 42; }\n");
    succeeds(&ana, LOCAL_RUN);

    let ana = start_node(&sites[0], ana, ["init", "lab"]);
    let token = ana.invite("--uses 2");
    let _ben = start_node(&sites[1], machine("ben"), ["join", &token]);
    let _cleo = start_node(&sites[2], machine("cleo"), ["join", &token]);
    sites[0].enter();
    succeeds(&ana, MESH_RUN);
}

#[track_caller]
fn succeeds(user: &Member, script: &str) {
    let output = start(user, "script", script).ended_within(SCRIPT_MAX);
    assert_eq!(output.code, Some(0), "{output:?}");
}

/// Moves this thread to `site`, and starts the member's node there.
fn start_node(site: &Machine, mut member: Member, [command, argument]: [&str; 2]) -> Member {
    site.enter();
    member.shell = member.shell.with("HTTPS_PROXY", &format!("http://{PROXY}"));
    member.node = Some(member.shell.start(&[command, argument, "--name", member.name, "--native-jobs", "all"]));
    member.wait_ready();
    member
}

/// Lets an isolated machine reach package servers. The proxy listens in its namespace, and connects from this thread's.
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
    let head: Vec<_> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let target = head.first().and_then(|line| line.split(' ').nth(1)).ok_or(io::ErrorKind::InvalidData)?;
    let server = TcpStream::connect(target)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut reader, &mut &server).and(server.shutdown(Shutdown::Write)));
        io::copy(&mut &server, &mut client).and(client.shutdown(Shutdown::Both))
    })
}
