//! Runs the market section of docs/guides/accounts.md, then attacks the delivery of blobs on the
//! same mesh.

use std::fs;

use mesh30k_api::market::{ListingRow, ListingsQuery};
use mesh30k_api::routes;
use mesh30k_ledger::features::market::{Content, Impact, Item, ListingTerms};
use mesh30k_ledger::operation::{Buy, Operation, Publish};
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

#[test]
fn guide_works_and_only_buyers_receive_blobs() {
    // Node 1 is the only validator, so it has every transaction first. Node 3 is three times as
    // expensive as node 2.
    let mut mesh = TestMesh::start_with(3, 1, 6, |layout| {
        layout.emulate_launched(Links::Distant).unwrap();
        let config = &layout.nodes[2].config;
        let text = fs::read_to_string(config)
            .unwrap()
            .replace("[tasks]\n", "[tasks]\nprice_percent = 300\n");
        fs::write(config, text).unwrap();
    });
    let home = tempfile::tempdir().unwrap();
    let shell = guide::shell(home.path(), &mesh);
    let said = unwrapped(&guide::run_in(
        &shell,
        "docs/guides/accounts.md#Use the market",
    ));
    println!("{said}");
    downloads_count_for_listings_and_parents(&mesh, &shell, &said);
    tasks_pay_royalties_and_agents(&mesh, &said);
    hosts_compete_on_price(&mesh, &said);
    search_filters_ranks_and_pages(&mesh, &shell);
    forged_listing_delivers_nothing(&mesh, &shell);
    missing_blob_is_not_paid_for(&mesh, &shell);
    purchase_survives_withdrawal_and_restart(&mut mesh, &shell);
}

/// Returns the guide's listing of this kind.
fn listing(mesh: &TestMesh, kind: &str) -> ListingRow {
    let query = ListingsQuery {
        kind: Some(kind.to_owned()),
        all: true,
        ..ListingsQuery::default()
    };
    mesh.api(1)
        .call(routes::LISTINGS.query(&query))
        .unwrap()
        .rows
        .into_iter()
        .min_by_key(|row| row.record.published_at)
        .unwrap()
}

fn nonce(mesh: &TestMesh, name: &str) -> u64 {
    mesh.api(1).account(&mesh.account(name)).unwrap().next_nonce
}

#[track_caller]
fn refused(shell: &Shell, command: &str, words: &str) {
    let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
    assert!(
        answer.code == Some(4) && answer.stderr.contains(words),
        "{command}: {answer:?}"
    );
}

#[track_caller]
fn assert_same_file(shell: &Shell, copy: &str, original: &str) {
    assert!(
        fs::read(shell.home().join(copy)).unwrap()
            == fs::read(shell.home().join(original)).unwrap(),
        "{copy}"
    );
}

fn downloads_count_for_listings_and_parents(mesh: &TestMesh, shell: &Shell, said: &str) {
    assert_same_file(shell, "bought.csv", "rain.csv");
    assert_same_file(shell, "bought-model/weights", "forecast/weights");
    assert!(said.contains("data Rainfall in Kenya yes - alice"));
    assert!(said.contains("rating 5.0 from 1 buyer"));
    let impact = |citations| Impact {
        buyers: 1,
        citations,
        ..Impact::default()
    };
    assert_eq!(
        ["data", "model"].map(|kind| listing(mesh, kind).record.impact),
        [impact(1), impact(0)]
    );
}

fn tasks_pay_royalties_and_agents(mesh: &TestMesh, said: &str) {
    assert!(said.contains("WITH ROYALTY") && said.contains("HELLO, MARKET"));
    // A short part costs about 100 uFTNS on node 2, and 300 on node 3.
    let Impact { runs, earned, .. } = listing(mesh, "program").record.impact;
    let tasks = mesh.api(1).as_owner().unwrap().tasks().unwrap();
    let royalty_uftns: u64 = tasks.iter().map(|task| task.bill.royalty_uftns.0).sum();
    assert!(
        runs == 1 && (5..20).contains(&royalty_uftns),
        "{runs} runs paid {royalty_uftns} uFTNS"
    );
    assert_eq!(earned, Uftns(royalty_uftns));
    assert!(said.contains("agent Converts text to upper case 0.050000 FTNS yes"));
    let agent = listing(mesh, "agent").record;
    assert_eq!(
        (
            agent.impact.runs,
            agent.impact.earned,
            agent.rating.mean_milli()
        ),
        (1, Uftns(50_000), Some(4_000))
    );
    assert_eq!(
        agent.rating.weight,
        Uftns(5_000),
        "half of Alice's premium of 20 %"
    );
}

fn hosts_compete_on_price(mesh: &TestMesh, said: &str) {
    let owner = mesh.api(1).as_owner().unwrap();
    let run_of = |output: &str| {
        let mut tasks = owner.tasks().unwrap().into_iter();
        let task = tasks.find(|task| {
            owner
                .part_stdout(&task.id, 0)
                .is_ok_and(|it| it == output.as_bytes())
        });
        owner
            .task_parts(&task.expect(output).id)
            .unwrap()
            .remove(0)
            .result
            .unwrap()
            .run
            .unwrap()
    };
    assert_eq!(run_of("LOWEST RATE").host, mesh.id(2));
    assert!(
        said.contains("0.003000") && said.contains("0.001250"),
        "node 3 when idle, and node 2 with one job"
    );
}

fn search_filters_ranks_and_pages(mesh: &TestMesh, shell: &Shell) {
    let kinds = |query: ListingsQuery| -> (Vec<&str>, usize) {
        let page = mesh.api(1).call(routes::LISTINGS.query(&query)).unwrap();
        (
            page.rows.iter().map(|row| row.record.item.kind()).collect(),
            page.matches,
        )
    };
    let all = || ListingsQuery {
        all: true,
        ..ListingsQuery::default()
    };
    assert_eq!(
        kinds(ListingsQuery {
            limit: Some(1),
            ..all()
        }),
        (vec!["agent"], 4)
    );
    shell.run_ok(&format!(
        "market rate {} 1 --key bob",
        listing(mesh, "data").id
    ));
    assert_eq!(kinds(all()).0, ["agent", "model", "program", "data"]);
    assert_eq!(
        kinds(ListingsQuery {
            offset: 1,
            seller: Some(mesh.account("carol")),
            ..all()
        }),
        (vec!["program"], 2)
    );
    assert_eq!(
        kinds(ListingsQuery {
            seller: Some(mesh.account("carol")),
            ..all()
        })
        .0,
        ["model", "program"]
    );
    assert_eq!(
        kinds(ListingsQuery {
            words: "kenya RAIN".into(),
            ..all()
        })
        .0,
        ["data"]
    );
    assert_eq!(
        kinds(ListingsQuery {
            words: "kenya".into(),
            ..ListingsQuery::default()
        })
        .1,
        0
    );

    let api = mesh.node(2).api_url();
    let offer = shell.run_ok(&format!(
        "market offer agent shout --description \u{1b}[2J --api {api}"
    ));
    assert!(
        !shell
            .run_ok(&format!("market show {}", &offer[..8]))
            .contains('\u{1b}')
    );
}

/// The thief lists another seller's blob and node, and buys it through an accomplice.
fn forged_listing_delivers_nothing(mesh: &TestMesh, shell: &Shell) {
    fs::write(shell.home().join("secret"), "secret").unwrap();
    let offer = format!("market offer data secret --api {}", mesh.node(2).api_url());
    let content = Content {
        hash: Hash::of(b"secret"),
        size: 6,
    };
    shell.run_ok(&format!("{offer} --dry-run"));
    assert_eq!(
        mesh.api(2)
            .as_owner()
            .unwrap()
            .find_blob(&content.hash)
            .unwrap(),
        None
    );
    shell.run_ok(&offer);

    let item = Item::Data(content);
    let node = Some(mesh.id(2));
    let terms = ListingTerms {
        title: "Loot".into(),
        about: String::new(),
        price: Uftns(0),
        stock: 0,
        royalty_ppm: 0,
        node,
    };
    let listing = item.listing_id(&mesh.account("operator"));
    let publish = Operation::Publish(Publish {
        item,
        terms,
        parents: Vec::new(),
    });
    mesh.wallet("operator", 1)
        .execute(publish, OUTCOME_TIMEOUT)
        .unwrap();
    let buy = Operation::Buy(Buy {
        listing,
        quantity: 1,
        max_price: Uftns(0),
        deliver_to: Some(mesh.id(1)),
    });
    mesh.wallet("carol", 1)
        .execute(buy, OUTCOME_TIMEOUT)
        .unwrap();
    refused(
        shell,
        &format!("market buy {listing} --out loot --key carol"),
        "does not sell it",
    );
    assert_eq!(
        mesh.api(1)
            .as_owner()
            .unwrap()
            .find_blob(&content.hash)
            .unwrap(),
        None
    );
}

fn missing_blob_is_not_paid_for(mesh: &TestMesh, shell: &Shell) {
    let model = listing(mesh, "model");
    let before = nonce(mesh, "alice");
    shell.run_ok(&format!(
        "node blob remove {} --api {}",
        model.record.item.content().unwrap().hash,
        mesh.node(2).api_url()
    ));
    refused(
        shell,
        &format!("market buy {} --out gone --key alice", model.id),
        "no longer has",
    );
    assert_eq!(nonce(mesh, "alice"), before);
}

fn purchase_survives_withdrawal_and_restart(mesh: &mut TestMesh, shell: &Shell) {
    let rain = listing(mesh, "data");
    let before = [nonce(mesh, "alice"), nonce(mesh, "bob")];
    assert!(!rain.record.is_open);
    shell.run_ok(&format!(
        "node blob remove {}",
        rain.record.item.content().unwrap().hash
    ));
    mesh.kill(2);
    refused(
        shell,
        &format!("market buy {} --key alice", listing(mesh, "program").id),
        "nothing was paid",
    );
    mesh.restart(2);
    wait_until("bob downloads again", OUTCOME_TIMEOUT, || {
        let answer = shell.run(&[
            "market",
            "buy",
            &rain.id.short(),
            "--out",
            "again.csv",
            "--key",
            "bob",
        ]);
        if answer.code == Some(0) {
            Ok(())
        } else {
            Err(answer.stderr)
        }
    });
    assert_same_file(shell, "again.csv", "rain.csv");
    assert_eq!([nonce(mesh, "alice"), nonce(mesh, "bob")], before);
}
