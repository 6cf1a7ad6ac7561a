//! `join`, `doctor` and `status` say which machine to update if a peer's version is too far from
//! their own.

use std::path::Path;

use mesh30k_home::config::NetworkFile;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_membership::private::InvitationToken;
use mesh30k_membership::probe::network_name;
use mesh30k_p2p::{Config, Control, Events, Inbox, PeerClass, PeerClassifier, Release, Version};
use mesh30k_runtime::lanes;
use mesh30k_testnet::layout::Layout;
use mesh30k_testnet::size::Size;
use mesh30k_tests::cli::{CommandOutput, Shell, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use tokio::runtime::Runtime;

use super::recovery::refuses;

const LATER: Version = Version {
    release: Release([9, 0, 0]),
    oldest_peer: Release([8, 0, 0]),
};
const EARLIER: Version = Version {
    release: Release([0, 0, 1]),
    oldest_peer: Release([0, 0, 1]),
};
const LATER_PROBLEM: &str = concat!(
    "runs mesh30k 9.0.0, which needs 8.0.0 or later, but this machine has ",
    env!("CARGO_PKG_VERSION")
);

/// The network layer of a stopped node, which announces another version until it is dropped.
struct StandIn {
    _admission: Inbox,
    _events: Events,
    _control: Control,
    _runtime: Runtime,
}

impl StandIn {
    fn start(
        data_dir: &Path,
        port: u16,
        context: &ChainContext,
        version: Version,
        is_membership_closed: bool,
    ) -> Self {
        let keypair = NodeIdentity::load(&data_dir.join("keys"))
            .unwrap()
            .transport()
            .unwrap();
        let mut config = Config::new(network_name(context), keypair, 0);
        config.listen = vec![format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap()];
        config.classifier = PeerClassifier::new(|_| PeerClass::Member);
        config.is_membership_closed = is_membership_closed;
        config.version = version;
        let runtime = Runtime::new().unwrap();
        let (control, events) = runtime
            .block_on(async { mesh30k_p2p::spawn(config) })
            .unwrap();
        let admission = runtime
            .block_on(async { control.accept(lanes::ADMISSION) })
            .unwrap();
        wait_until("the stand-in listens", OUTCOME_TIMEOUT, || {
            control
                .listen_addresses()
                .pop()
                .ok_or_else(|| "it has no address".to_owned())
        });
        Self {
            _admission: admission,
            _events: events,
            _control: control,
            _runtime: runtime,
        }
    }

    fn replace(member: &mut Member, context: &ChainContext) -> Self {
        member.node = None;
        Self::start(&member.dir(), member.p2p_port, context, LATER, true)
    }
}

/// Returns whether a command has printed all `parts`, in any case and with any line breaks.
fn says(output: &CommandOutput, parts: &[&str]) -> bool {
    let said = unwrapped(&format!("{} {}", output.stdout, output.stderr)).to_lowercase();
    parts.iter().all(|part| said.contains(*part))
}

/// Checks that `operator` refuses a recovery while `validator` runs an incompatible version.
/// Together they must be a majority. `token` is an invitation to their mesh. Leaves `validator`
/// stopped.
pub(super) fn validator_is_not_lost(operator: &Member, validator: &mut Member, token: &str) {
    let context = token.parse::<InvitationToken>().unwrap().context;
    let name = validator.name;
    let _later_validator = StandIn::replace(validator, &context);
    operator.prints(
        "mesh member list",
        &format!("9.0.0 on {name} (incompatible)"),
    );
    refuses(
        operator,
        "node recover --yes",
        4,
        &format!("validator {name} is reachable"),
    );
}

#[test]
fn doctor_names_an_incompatible_bootstrap_node() {
    let home = tempfile::tempdir().unwrap();
    let layout = Layout::create(&home.path().join("net"), Size::new(1, 1, 1).unwrap()).unwrap();
    let context = NetworkFile::read(&layout.network_file())
        .unwrap()
        .genesis()
        .context();
    let bootstrap = &layout.nodes[0];
    let _stand_in = StandIn::start(
        &bootstrap.data_dir,
        bootstrap.p2p_port,
        &context,
        EARLIER,
        false,
    );

    let shell = Shell::new(home.path());
    shell.run_ok("node init --network net/network.json --dir mine");
    let output = shell.run(&["doctor", "--dir", "mine"]);
    let problem = format!(
        "fail bootstrap 127.0.0.1:{} runs mesh30k 0.0.1, but this machine's",
        bootstrap.p2p_port
    );
    assert!(
        says(&output, &[&problem, "update that machine"]),
        "{output:?}"
    );
}

#[test]
#[ignore = "starts its own mesh: make soak"]
fn status_doctor_and_join_name_an_incompatible_member() {
    let mut ana = Member::init("ana");
    let mut ben = ana.add("ben");
    let token = ana.invite("");
    let context = token.parse::<InvitationToken>().unwrap().context;

    let _later_ben = StandIn::replace(&mut ben, &context);
    let problem = format!("member ben {LATER_PROBLEM}");
    for command in ["status", "doctor"] {
        wait_until(command, OUTCOME_TIMEOUT, || {
            let output = ana.shell.run(&[command]);
            if says(&output, &[&problem, "update this machine"]) {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        });
    }
    ana.prints("mesh member list", "9.0.0 on ben (incompatible)");

    let _later_ana = StandIn::replace(&mut ana, &context);
    let mut cleo = Member::new("cleo");
    cleo.start("join", &token);
    let refused = cleo.node.take().unwrap().ended();
    assert!(
        refused.code == Some(4) && says(&refused, &[LATER_PROBLEM, "update this machine"]),
        "{refused:?}"
    );
}
