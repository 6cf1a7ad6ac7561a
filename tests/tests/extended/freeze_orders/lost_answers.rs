//! The node takes a freeze, but its answer never reaches the command.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

use super::assert_says;

/// Returns a shell that reaches a node through a proxy, which closes the connection when the node
/// answers a POST.
pub(super) fn lossy_shell(home: &Path, mesh: &TestMesh, number: u32) -> Shell {
    let node = mesh.node(number).api;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    // The thread exits with the test process.
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let node = TcpStream::connect(node).unwrap();
            thread::spawn(move || relay(&client, &node));
        }
    });

    Shell::of(home, mesh)
        .with("MESH30K_API", &url)
        .with("MESH30K_API_TOKEN", &mesh.api(number).token().unwrap())
}

fn relay(client: &TcpStream, node: &TcpStream) {
    let has_posted = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| copy_while(node, client, |_| !has_posted.load(Ordering::SeqCst)));
        copy_while(client, node, |request| {
            has_posted.fetch_or(request.starts_with(b"POST "), Ordering::SeqCst);
            true
        });
    });
}

fn copy_while(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 4_096];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let bytes = &buffer[..length];
        if !passes(bytes) || to.write_all(bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

#[test]
fn sole_operators_command_follows_an_unanswered_freeze_to_its_block() {
    let mesh = TestMesh::start(1, 1, 2);
    let home = tempfile::tempdir().unwrap();
    let shell = lossy_shell(home.path(), &mesh, 1);

    assert_says(&shell, "freeze --reason leak", 0, "recorded in block");
    assert!(mesh.status(1).unwrap().freezes[0].recorded);
    assert_says(&shell, "thaw --reason over", 0, "global thawed");
}
