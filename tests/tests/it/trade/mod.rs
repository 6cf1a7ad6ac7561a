//! Auction and contribution commands against a small mesh of real processes.

mod auctions;
mod contributions;
mod people;

use mesh30k_tests::mesh::TestMesh;

use people::People;

#[test]
fn auctions_and_contributions_are_paid() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start_for_voting(3, 3, 30);
    let people = People::new(home.path(), &mesh);
    let auction = auctions::bids_are_sealed(&people);
    // Test contributions while the bidding phase runs.
    contributions::attested_work_is_paid(&people);
    auctions::bids_are_opened(&people, &auction);
    auctions::best_bidder_runs_task(&people, &auction);
}
