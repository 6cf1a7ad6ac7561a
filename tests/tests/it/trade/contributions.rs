//! A contribution from claim to payment, and its effect on the account's standing.

use std::fs;

use mesh30k_ledger::types::Hash;

use super::people::People;

pub(crate) fn attested_work_is_paid(people: &People<'_>) {
    let paper = people.home.join("paper.txt");
    fs::write(&paper, "rain of Kenya, explained").unwrap();
    let (paper, content) = (paper.to_str().unwrap(), Hash::of(b"rain of Kenya, explained").to_string());
    people.done(&["market", "publish", &content, "--price", "1", "--key", "alice"]);
    people.refused(&["market", "rate-content", &content, "4", "--key", "bob"], "has not bought");
    people.done(&["market", "buy", &content, "--max-price", "1", "--key", "bob"]);
    people.misused(&["market", "rate-content", &content, "6", "--key", "bob"], "6");
    people.done(&["market", "rate-content", &content, "4", "--key", "bob"]);
    people.refused(&["market", "rate-content", &content, "5", "--key", "bob"], "already rated the content");

    let claim = ["contribution", "claim", "research", paper, "25", "--key", "alice"];
    let said = people.done(&claim);
    assert!(said.contains(&content), "the file's hash is the evidence: {said}");
    people.refused(&claim, "already claimed");
    people.refused(&["contribution", "claim", "hosting", paper, "25", "--key", "alice"], "paid automatically");
    people.misused(&["contribution", "claim", "charm", paper, "25", "--key", "alice"], "charm");
    people.misused(&["contribution", "claim", "data", "nothing", "25", "--key", "alice"], "neither a hash");
    let (first, second) = (people.operator(1), people.operator(2));
    people.refused(&["contribution", "attest", &content, "--key", "bob"], "does not hold the reviewer role");
    let said = people.done(&["contribution", "attest", paper, "--key", &first]);
    assert!(said.contains("attested by 1"), "{said}");
    assert!(people.done(&["contribution", "list"]).contains("not yet, 1 of 2 attestations"));
    people.refused(&["contribution", "attest", &content, "--key", &first], "already attested the contribution");
    people.done(&["contribution", "attest", &content, "--key", &second]);

    // Bob's purchase gives an impact score of 1,000. The bonus is 250,000 ppm x 1,000 / 101,000 = 2,475 ppm of 25 FTNS.
    let paid = 25_000_000 + 25_000_000_u64 * 2_475 / 1_000_000;
    let shown = people.json(&["contribution", "show", &content]);
    assert_eq!(shown["record"]["paid"], paid, "{shown}");
    let listed = people.json(&["contribution", "list", "--account", "alice"]);
    assert_eq!(listed["contributions"].as_array().unwrap().len(), 1, "{listed}");
    let research = listed["shares"].as_array().unwrap().iter().find(|row| row["kind"] == "research").unwrap();
    assert_eq!((&research["share"], &research["paid"]), (&150_000_000.into(), &paid.into()), "15 % of 1,000 FTNS");
    assert_eq!(
        people.json(&["contribution", "list", "--account", "bob"])["contributions"].as_array().unwrap().len(),
        0
    );

    let alice = people.json(&["contribution", "reputation", "alice"]);
    let own = &alice["contents"][0];
    assert_eq!((&own["impact"], &own["bonus_ppm"]), (&1_000.into(), &2_475.into()), "{alice}");
    assert_eq!(own["impact_by_kind"]["uses"], 1_000, "{alice}");
    assert_eq!((&own["record"]["uses"], &own["record"]["stars"]), (&1.into(), &4.into()), "{alice}");
    let said = people.done(&["contribution", "reputation", "alice"]);
    assert!(said.contains("never changed") && said.contains("4.0") && said.contains("research"), "{said}");
    let roles = people.done(&["contribution", "reputation", &first]);
    assert!(roles.contains("oracle") && roles.contains("reviewer") && said.contains("guardian"), "{roles}{said}");
    assert!(roles.contains("for its validator seat since"), "what a validator is paid next: {roles}");
    let missing = people.run(&["contribution", "show", &Hash::ZERO.to_string()]);
    assert!(missing.code == Some(4) && missing.stderr.contains("no contribution"), "{missing:?}");
}
