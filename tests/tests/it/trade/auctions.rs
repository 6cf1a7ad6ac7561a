//! A reverse auction, from opening it to paying the winner.

use std::fs;
use std::time::Duration;

use mesh30k_tests::wait::wait_until;
use serde_json::Value;

use super::people::{People, made, words};
use crate::tasks::MESH_FAILED;

/// The timeout for the auction to close after its reveal phase has started.
const CLOSED_MAX: Duration = Duration::from_secs(90);

fn show(people: &People<'_>, auction: &str) -> Value {
    people.json(&["market", "auction", "show", auction])
}

/// Returns the number of unrevealed bids that are stored next to a key file.
fn kept(people: &People<'_>, key: &str) -> usize {
    people.json(&["market", "auction", "saved", "--key", key]).as_array().unwrap().len()
}

/// Submits bids from nodes 1 to 3 and checks that their prices stay hidden. Returns the auction id.
pub(crate) fn bids_are_sealed(people: &People<'_>) -> String {
    let open = ["market", "auction", "open", "toolbox.wasm", "--max-price", "2", "--key", "alice"];
    let auction = made(&people.json(&[&open[..], &["--bid-time", "20s", "--reveal-time", "20s"]].concat()));
    let bid = |price: &str, key: &str| {
        ["market", "auction", "bid", &auction, "--price", price, "--carbon", "1g", "--key", key].map(str::to_owned)
    };
    for (number, price) in [(1, "0.9"), (2, "0.4"), (3, "0.3")] {
        let said = people.done(&words(&bid(price, &people.operator(number))));
        assert!(said.contains("sealed: final in block") && said.contains("reveal"), "{said}");
    }
    let key = people.operator(1);
    // The bid's price and salt are stored locally, next to the key file.
    let folder = people.mesh.node(1).data_dir.join("keys/bids");
    let file = fs::read_dir(&folder).unwrap().next().unwrap().unwrap().path();
    let text = fs::read_to_string(&file).unwrap();
    let salt = serde_json::from_str::<Value>(&text).unwrap()["salt"].as_str().unwrap().to_owned();
    let shown = people.done(&["market", "auction", "show", &auction]);
    assert!(shown.contains("takes bids, ends in") && shown.contains("sealed"), "{shown}");
    assert!(!shown.contains("0.9") && !shown.contains(&salt), "{shown}");
    assert_eq!(show(people, &auction)["bids"].as_array().unwrap().len(), 3);
    assert!(people.done(&["market", "auction", "list"]).contains(&auction));

    people.misused(&words(&bid("0.8", &key)), "can't be changed");
    people.refused(&words(&bid("0.9", &key)), "already bid");
    assert_eq!(fs::read_to_string(&file).unwrap(), text, "the existing bid is kept");
    people.misused(&words(&bid("2.1", &people.operator(2))), "2.000000 FTNS");
    people.refused(&words(&bid("1", "alice")), "its own auction");
    assert_eq!(kept(people, "alice"), 0, "what the ledger refused is forgotten");
    people.refused(&["market", "auction", "reveal", &auction, "--key", &key], "too early");
    people.misused(&["market", "auction", "reveal", &auction, "--key", "bob"], "no bid of this key");
    auction
}

/// Reveals two of the three bids and checks their order.
pub(crate) fn bids_are_opened(people: &People<'_>, auction: &str) {
    for number in [1, 2] {
        let key = people.operator(number);
        assert_eq!(kept(people, &key), 1);
        let said = people.done(&["market", "auction", "reveal", auction, "--wait", "--key", &key]);
        assert!(said.contains("opened: final in block"), "{said}");
        assert_eq!(kept(people, &key), 0, "an opened bid is no secret");
    }
    let bids = show(people, auction)["bids"].clone();
    let prices: Vec<Option<u64>> = bids.as_array().unwrap().iter().map(|bid| bid["opened"]["price"].as_u64()).collect();
    assert_eq!(prices, [Some(400_000), Some(900_000), None], "the best first, the sealed last: {bids}");
    // The score is (a price of 0.4 FTNS + 1 g of carbon at 0.1 FTNS) / (reputation 0.5 x confidence 0.5).
    assert_eq!((&bids[0]["confidence_ppm"], &bids[0]["score_uftns"]), (&500_000.into(), &2_000_000.into()), "{bids}");
}

/// Checks that the winner runs the task for at most its bid, and that an unrevealed bid costs reputation.
pub(crate) fn best_bidder_runs_task(people: &People<'_>, auction: &str) {
    let closed = wait_until("the auction is closed", CLOSED_MAX, || {
        let shown = show(people, auction);
        if shown["record"]["closed"] == true { Ok(shown) } else { Err(shown.to_string()) }
    });
    assert_eq!(closed["escrow"]["amount_per_part"], 400_000, "{closed}");
    assert!(!people.done(&["market", "auction", "list"]).contains(auction));
    assert!(people.done(&["market", "auction", "list", "--all"]).contains("over, won"));
    let said = people.done(&["market", "auction", "show", auction]);
    assert!(said.contains("won by") && said.contains("0.400000 FTNS") && said.contains("expecting 1"), "{said}");
    let work = ["--json", "task", "run", "toolbox.wasm", "--escrow", auction, "--key", "alice", "--", "true"];
    let done: Value = serde_json::from_str(&people.done(&work)).unwrap();
    let run = &done["parts"][0]["result"]["run"];
    assert_eq!(people.number_of(run["host"].as_u64().unwrap()), 2, "{done}");
    assert_eq!(run["is_verified"], true, "{done}");
    assert_eq!(show(people, auction)["escrow"]["status"], "settled");
    let again = people.run(&work);
    assert!(again.code == Some(MESH_FAILED) && again.stderr.contains("escrow"), "{again:?}");
    assert_eq!(kept(people, &people.operator(3)), 1);
    let reputations = [1, 2, 3].map(|number| people.reputation(&people.operator(number)));
    assert_eq!(
        reputations,
        [500, 500, 480],
        "a part paid: +2, a gram expected of almost nothing: -2; a bid never opened: -20"
    );
    let served = people.json(&["contribution", "reputation", &people.operator(2)]);
    let confidence = served["confidence_ppm"].as_u64().unwrap();
    assert!((437_500..440_000).contains(&confidence), "an eighth of what it was is gone: {served}");
    assert_eq!(served["calibrated"]["because"], auction, "{served}");
    let said = people.done(&["contribution", "reputation", &people.operator(2)]);
    assert!(said.contains("confidence") && said.contains(auction), "{said}");
}
