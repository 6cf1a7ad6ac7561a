//! The tunnels of split models. The tests stand in for `llama-server` and `rpc-server`, so they
//! need no model.

use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_runtime::access;
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

/// A node forwards the bytes for any agent whose socket exists.
const AGENT: AgentId = AgentId(7);
/// The encoding of `Channel::Rpc`.
const RPC_CHANNEL: u8 = 1;
/// A node checks its tunnels twice a second.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

/// The sockets with which one member borrows from another.
struct Loan<'a> {
    borrower: &'a Member,
    lender: NodeId,
    rpc_server: UnixListener,
}

impl<'a> Loan<'a> {
    fn new(borrower: &'a Member, lender: &Member) -> Self {
        let id = |member: &Member| member.api().status().unwrap().node.unwrap();
        let socket = lender
            .dir()
            .join(format!("rpc/{}-{}.sock", AGENT.0, id(borrower).0));
        let rpc_server = UnixListener::bind(socket).unwrap();
        rpc_server.set_nonblocking(true).unwrap();
        Self {
            borrower,
            lender: id(lender),
            rpc_server,
        }
    }

    /// Asks the borrower's node for a tunnel, and returns the borrower's end.
    fn request(&self) -> UnixStream {
        let mut end = UnixStream::connect(self.borrower.dir().join("rpc/node.sock")).unwrap();
        end.write_all(&encode(&(self.lender, AGENT, RPC_CHANNEL)))
            .unwrap();
        end.set_read_timeout(Some(CLOSED_WITHIN)).unwrap();
        end
    }

    /// Returns the borrower's end and the lender's end of a new tunnel.
    fn open(&self) -> (UnixStream, UnixStream) {
        let near = self.request();
        let accept = || self.rpc_server.accept().map_err(|error| error.to_string());
        (
            near,
            wait_until("the tunnel reaches the lender", OUTCOME_TIMEOUT, accept).0,
        )
    }
}

#[track_caller]
fn assert_closed(mut end: &UnixStream, what: &str) {
    let read = end.read(&mut [0]);
    assert!(matches!(read, Ok(0)), "{what} is open: {read:?}");
}

pub(super) fn are_limited_and_end_with_a_freeze(operator: &Member, other: &Member) {
    let loan = Loan::new(operator, other);
    let tunnels: Vec<_> = (0..access::RPC.quota.at_once)
        .map(|_| loan.open())
        .collect();
    assert_closed(&loan.request(), "a tunnel above the limit");
    // An honest lender refuses that one too. This one is refused only if the borrower counts its
    // outbound tunnels.
    let reverse = Loan::new(other, operator);
    assert_closed(
        &reverse.request(),
        "a tunnel from a lender that has used up its quota",
    );

    operator.shell.run_ok("freeze --reason drill");
    assert_closed(&tunnels[0].0, "the tunnel of a frozen agent");
    operator.shell.run_ok("thaw --reason done");
}

pub(super) fn end_with_the_lenders_removal(operator: &Member) {
    let cleo = operator.add("cleo");
    let (near, _far) = Loan::new(operator, &cleo).open();
    // An honest node would exit, which also closes the tunnel.
    cleo.node.as_ref().unwrap().signal(Signal::STOP);
    operator.shell.run_ok("mesh member remove cleo");
    near.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    assert_closed(&near, "the tunnel to a removed member");
}
