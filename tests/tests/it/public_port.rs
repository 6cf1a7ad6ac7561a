//! The public port of a real node: what its gateway shows, and its rate limits.

use std::fs;

use mesh30k_api::event_log::{Change, EventLogPage};
use mesh30k_api::feeds::IntensityAnswer;
use mesh30k_api::permissions::Scope;
use mesh30k_api::routes::ROUTES;
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::access::{PUBLIC_READS, PUBLIC_TRANSACTIONS};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::public_port::{Answer, Visitor};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

/// Maximum number of requests with which a test tries to reach a rate limit.
const FLOOD_MAX: u64 = 5_000;

#[test]
fn gateway_shows_nothing_private_and_limits_each_prefix() {
    let mut mesh = TestMesh::start_with_gateways(1, 1, 4, |layout| {
        let path = &layout.nodes[0].config;
        let feed = layout.dir.join("grid.json");
        let config = fs::read_to_string(path).unwrap();
        let carbon = format!("[carbon]\nzone = \"DE\"\nsource = {feed:?}\n");
        fs::write(path, format!("{config}\n{carbon}")).unwrap();
    });

    serves_the_network_file_and_its_own_description(&mesh);
    hides_the_feeds_and_the_nodes_own_events(&mesh);
    flood_of_reads_spares_payments_and_other_prefixes(&mesh);
    flood_of_transactions_spares_reads(&mesh);

    let metrics = mesh.api(1).text("/metrics").unwrap();
    for class in ["reads", "transactions"] {
        let series = format!("mesh30k_public_rate_limited_total{{class=\"{class}\"}}");
        assert!(metrics.contains(&series), "{series}");
    }

    // An open connection must not keep the node alive.
    let _idle = Visitor::from_prefix(&mesh.gateway_url(1), 1);
    assert!(mesh.stop(1));
    assert!(mesh.ended(1).unwrap().success());
}

fn serves_the_network_file_and_its_own_description(mesh: &TestMesh) {
    let mut visitor = Visitor::from_prefix(&mesh.gateway_url(1), 1);
    let file = NetworkFile::parse(&visitor.get("/network.json").body).unwrap();
    file.verify(TimeMs(wall_ms())).unwrap();

    let description: Value = serde_json::from_str(&visitor.get("/v1/openapi.json").body).unwrap();
    for route in ROUTES {
        let operation = &description["paths"][route.path][route.method.as_str().to_lowercase()];
        if route.permission.is_granted_to(Scope::Gateway) {
            assert_eq!(operation["security"], json!([]), "{route}");
        } else {
            assert!(operation.is_null(), "{route}");
        }
    }
}

fn hides_the_feeds_and_the_nodes_own_events(mesh: &TestMesh) {
    let mut visitor = Visitor::from_prefix(&mesh.gateway_url(1), 2);
    let local = mesh.api(1);
    wait_until("the owner sees the feed", OUTCOME_TIMEOUT, || {
        match local.get::<IntensityAnswer>("/v1/carbon/intensity") {
            Ok(answer) if !answer.feeds.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let public: IntensityAnswer =
        serde_json::from_str(&visitor.get("/v1/carbon/intensity").body).unwrap();
    assert!(public.feeds.is_empty() && !public.zones.is_empty());

    let newest: Vec<Change> = serde_json::from_str(&visitor.get("/v1/event-log").body).unwrap();
    let page: EventLogPage = serde_json::from_str(&visitor.get("/v1/event-log/next").body).unwrap();
    for change in newest.iter().chain(&page.changes) {
        assert!(change.kind.is_governance(), "{change:?}");
    }

    let home = mesh.layout().dir.to_string_lossy();
    let reads = ROUTES.iter().filter(|route| {
        route.permission.is_granted_to(Scope::Gateway) && route.method.as_str() == "GET"
    });
    for route in reads {
        let answer = visitor.get(&example(route.path, mesh));
        assert!(answer.status < 429, "{route}: {answer:?}");
        for private in [home.as_ref(), &mesh.node(1).api.to_string()] {
            assert!(!answer.body.contains(private), "{route}: {answer:?}");
        }
    }
}

/// Fills the arguments of `path` with the node's own account, or with the first of anything else.
fn example(path: &str, mesh: &TestMesh) -> String {
    let account = mesh.layout().genesis.nodes[0].registration.host_key;
    let account = KeyPolicy::single(account).account();
    let takes_account = path.contains("account");
    let segments = path.split('/').map(|segment| match segment {
        _ if !segment.starts_with('{') => segment.to_owned(),
        _ if takes_account => account.to_string(),
        _ => "1".to_owned(),
    });
    Vec::from_iter(segments).join("/")
}

fn flood_of_reads_spares_payments_and_other_prefixes(mesh: &TestMesh) {
    let url = mesh.gateway_url(1);
    let wallet = mesh.wallet("alice", 1);
    let transfer = Transfer {
        to: mesh.account("bob"),
        amount: Uftns(1),
        memo: String::new(),
    };
    let nonce = wallet.row().unwrap().next_nonce;
    let signed = wallet.sign(nonce, Operation::Transfer(transfer)).unwrap();
    let payment = json!({ "hex": hex::encode(signed.to_bytes()) }).to_string();

    let mut flooder = Visitor::from_prefix(&url, 3);
    let admitted = flood(|| flooder.get("/v1/operators"));
    assert!(admitted >= PUBLIC_READS.of_prefix.requests_burst);

    let paid = flooder.send("POST", "/v1/transactions?wait_ms=60000", &payment);
    assert_eq!(paid.status, 200, "{paid:?}");
    assert_eq!(flooder.get("/network.json").status, 200);
    let read = Visitor::from_prefix(&url, 4).get("/v1/operators");
    assert_eq!(read.status, 200);
}

fn flood_of_transactions_spares_reads(mesh: &TestMesh) {
    let visit = || Visitor::from_prefix(&mesh.gateway_url(1), 5);
    let admitted = flood(|| visit().send("POST", "/v1/transactions", r#"{"hex":"00"}"#));
    assert!(admitted >= PUBLIC_TRANSACTIONS.of_prefix.requests_burst);
    assert_eq!(visit().get("/v1/operators").status, 200);
}

/// Repeats `request` until it gets status 429, and returns how many were admitted.
fn flood(mut request: impl FnMut() -> Answer) -> u64 {
    for admitted in 0..FLOOD_MAX {
        let answer = request();
        if answer.status == 429 {
            assert_eq!(answer.headers["content-type"], "application/problem+json");
            assert_eq!(answer.headers["access-control-allow-origin"], "*");
            assert!(answer.headers["retry-after"].parse::<u64>().unwrap() >= 1);
            assert!(answer.body.contains("/problems/rate-limited"));
            return admitted;
        }
    }
    panic!("{FLOOD_MAX} requests were admitted");
}

#[test]
fn private_mesh_has_no_gateway() {
    let mut founder = Member::new("server");
    founder.shell = founder.shell.with("MESH30K_NETWORK_PUBLISH", "127.0.0.1:0");
    let refused = founder.attempt("init", MESH);
    let said = format!("{refused:?}");
    assert!(said.contains("network.publish is set"), "{said}");
}
