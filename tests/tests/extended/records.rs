//! Names and signing records, the explorer's routes, and `mesh30k show`.

use mesh30k_api::explorer::{BlocksQuery, NodesQuery, Page, SearchQuery, SigningRecord};
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{Hash, Height, NodeId, ProposalId};
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

fn search(api: &ApiClient, text: &str) -> Result<Vec<Page>, ClientError> {
    let query = SearchQuery {
        text: text.to_owned(),
    };
    let hits = api.call(routes::SEARCH.query(&query))?;
    Ok(hits.into_iter().map(|hit| hit.page).collect())
}

#[track_caller]
fn assert_shows(shell: &Shell, command: &str, phrases: &[&str]) {
    let shown = unwrapped(&shell.run_ok(command));
    for phrase in phrases {
        assert!(shown.contains(phrase), "`{phrase}` is missing: {shown}");
    }
}

fn signing(mesh: &TestMesh, asked: u32, validator: u64) -> SigningRecord {
    let entry = mesh.api(asked).call(routes::NODE.at(&NodeId(validator)));
    entry.unwrap().signing.unwrap()
}

fn node_publishes_a_profile(mesh: &TestMesh, shell: &Shell) {
    let key = mesh.node(1).account_key_file();
    let key = key.to_str().unwrap();
    let command = format!("node profile --key {key}");
    shell.run_ok(&format!("{command} --name Draft --dry-run"));
    assert_shows(shell, &command, &["name - contact -"]);
    for name in ["n".repeat(33), "a\u{202e}b".to_owned()] {
        let refused = shell.run(&["node", "profile", "--key", key, "--name", &name]);
        assert_eq!(refused.code, Some(2), "{}", refused.stderr);
    }

    shell.run_ok(&format!("{command} --name <b>Harbour --contact old"));
    shell.run_ok(&format!("{command} --contact ops@example.org"));
    let profile = "name <b>Harbour contact ops@example.org";
    assert_shows(shell, "show node 1", &["node 1 validator, online", profile]);
    assert_shows(shell, "show validator 1", &[profile, "0 missed", "bonded"]);
    assert_shows(shell, "gov info validators", &["1 <b>Harbour"]);

    let api = mesh.api(1);
    let own = [Page::Validator(NodeId(1)), Page::Node(NodeId(1))];
    assert_eq!(search(&api, " <B>harb ").unwrap(), own);
    assert_eq!(search(&api, &api.status().unwrap().peer_id).unwrap(), own);
}

fn payment_and_proposal_are_found(mesh: &TestMesh, shell: &Shell) {
    let api = mesh.api(1);
    let sent = shell.run_ok("wallet send 2 bob --key alice --memo lunch --json");
    let sent: Value = serde_json::from_str(&sent).unwrap();
    let id: Hash = sent["id"].as_str().unwrap().parse().unwrap();
    let bob = mesh.account("bob");

    let content = api.call(routes::TRANSACTION_CONTENT.at(&id)).unwrap();
    let height = content.result.height.unwrap();
    assert_eq!(content.recipients, [bob]);
    assert_eq!(content.description[1], "  memo: lunch");
    assert_eq!(content.time, api.block(height).unwrap().time);
    assert!(
        api.call(routes::TRANSACTION_CONTENT.at(&Hash::ZERO))
            .is_err()
    );

    shell.run_ok("gov propose text Lighthouse --key alice");
    assert_shows(shell, &format!("show block {height}"), &[&id.to_string()]);
    assert_shows(shell, &format!("show tx {id}"), &["memo: lunch"]);
    assert_shows(shell, "show account bob", &[&bob.to_string()]);
    assert_shows(shell, "show proposal 1", &["Lighthouse"]);

    let found = |text: &str| search(&api, text).unwrap();
    assert_eq!(found(&id.to_string()), [Page::Transaction(id)]);
    assert_eq!(found(&bob.to_string()), [Page::Account(bob)]);
    let first = [
        Page::Block(Height(1)),
        Page::Proposal(ProposalId(1)),
        Page::Validator(NodeId(1)),
        Page::Node(NodeId(1)),
    ];
    assert_eq!(found("1"), first);
    for (text, page) in ["block 1", "Proposal 1", "validator 1", "node:1"]
        .iter()
        .zip(first)
    {
        assert_eq!(found(text), [page]);
    }
    for digits in [8, 9] {
        assert_eq!(found(&id.to_string()[..digits]), [Page::Transaction(id)]);
    }
    for nothing in ["", "0", "999999", "nobody", &Hash::ZERO.to_string()] {
        assert_eq!(found(nothing), [], "{nothing}");
    }
    assert!(search(&api, &"a".repeat(129)).is_err());
}

fn pages_list_everything_once(api: &ApiClient) {
    let chain = api.call(routes::CHAIN).unwrap();
    let mut heights = Vec::new();
    let mut before = Some(chain.height.next());
    while before.is_some() {
        let limit = Some(2);
        let page = api.call(routes::BLOCKS.query(&BlocksQuery { before, limit }));
        let page = page.unwrap();
        heights.extend(page.blocks.iter().map(|block| block.height.0));
        before = page.next;
    }
    assert_eq!(heights, Vec::from_iter((1..=chain.height.0).rev()));

    let nodes = |from, validators| {
        let query = NodesQuery {
            from: Some(NodeId(from)),
            limit: Some(3),
            validators,
            account: None,
        };
        let page = api.call(routes::NODES.query(&query)).unwrap();
        assert!(page.nodes.iter().all(|entry| entry.joined_at.is_some()));
        assert!(page.nodes.iter().all(|entry| entry.days_of_service <= 1));
        let ids: Vec<u64> = page.nodes.iter().map(|entry| entry.node.0).collect();
        (ids, page.next)
    };
    assert_eq!(nodes(0, false), (vec![1, 2, 3], Some(NodeId(4))));
    assert_eq!(nodes(4, false), (vec![4, 5], None));
    assert_eq!(nodes(4, true), (vec![4], None));
}

fn only_a_dead_validator_misses_blocks(mesh: &mut TestMesh) {
    mesh.kill(4);
    wait_until("a missed block is counted", OUTCOME_TIMEOUT, || {
        let record = signing(mesh, 1, 4);
        (record.missed_blocks > 0)
            .then_some(())
            .ok_or(format!("{record:?}"))
    });
    assert_eq!(signing(mesh, 1, 2).missed_blocks, 0);
    assert_eq!(signing(mesh, 5, 4).missed_blocks, 0, "an observer");

    // The next block stores the counts.
    let before = signing(mesh, 1, 4);
    mesh.pay(1);
    mesh.kill(1);
    mesh.restart(1);
    let after = wait_until("node 1 answers", OUTCOME_TIMEOUT, || {
        let entry = mesh.api(1).call(routes::NODE.at(&NodeId(4)));
        entry.map_err(|error| error.to_string())
    });
    let after = after.signing.unwrap();
    assert_eq!(
        (after.since, after.signed_blocks),
        (before.since, before.signed_blocks)
    );
    assert!(after.signed_blocks > 0 && after.missed_blocks >= before.missed_blocks);
}

#[test]
fn names_and_records_are_published_found_and_kept() {
    let mut mesh = TestMesh::start_with(5, 4, 8, |layout| {
        let parameters = &mut layout.genesis.parameters;
        parameters.set(Parameter::ProtocolVersion, NEWEST_VERSION);
        layout.write().unwrap();
    });
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);

    node_publishes_a_profile(&mesh, &shell);
    payment_and_proposal_are_found(&mesh, &shell);
    pages_list_everything_once(&mesh.api(1));
    only_a_dead_validator_misses_blocks(&mut mesh);
}
