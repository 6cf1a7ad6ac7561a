//! Attacks on terms and leadership.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mesh30k_consensus::group::{GroupKind, MemberId};
use mesh30k_consensus::raft::format::{
    AppendRequest, AppendResponse, Request, Response, TransferRequest, Vote, VoteRequest,
    VoteResponse,
};
use mesh30k_consensus::raft::{OffenceKind, Proof, Stage};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::entries::id;
use super::mesh::{Mesh, rejecting_term, sleep_ms};
use super::{SECTOR, in_every_group};
use crate::raft::sim::net::now_ms;

/// Stops a follower, so that the test can act in its name. Returns that member, the leader and its
/// term.
async fn corrupt_follower(mesh: &mut Mesh) -> (MemberId, MemberId, u64) {
    let (leader, at) = mesh.commit().await;
    let attacker = leader % 3 + 1;
    mesh.stop(attacker).await;
    (attacker, leader, at.term)
}

async fn is_undisturbed(mesh: &Mesh, leader: MemberId, term: u64) {
    let (now_leading, at) = mesh.commit().await;
    assert_eq!((now_leading, at.term), (leader, term));
}

fn heartbeat(term: u64, leader: MemberId) -> Request {
    let vote = Vote::new_committed(term, leader);
    Request::Append(AppendRequest {
        vote,
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    })
}

#[test]
fn leadership_without_majority_is_refused_and_named() {
    in_every_group(async |mut mesh| {
        let (attacker, leader, term) = corrupt_follower(&mut mesh).await;
        for term in term + 1..term + 8 {
            let grants = [(attacker, mesh.sign(Stage::Vote, term, attacker, attacker))].into();
            let proof = Proof {
                stage: Stage::Vote,
                term,
                candidate: attacker,
                grants,
                resignation: None,
            };
            mesh.is_refused(
                attacker,
                &heartbeat(term, attacker),
                (term % 2 == 0).then_some(&proof),
                "",
            )
            .await;
            sleep_ms(500).await;
        }
        is_undisturbed(&mesh, leader, term).await;
        mesh.has_offences(&[(attacker, OffenceKind::UnprovenTerm)]);
    });
}

#[test]
fn signatures_for_anything_else_prove_no_election() {
    in_every_group(async |mut mesh| {
        let (attacker, leader, term) = corrupt_follower(&mut mesh).await;
        let proof = |sign: &dyn Fn(MemberId) -> _| {
            let grants = mesh
                .voters
                .iter()
                .map(|voter| (*voter, sign(*voter)))
                .collect();
            Proof {
                stage: Stage::Vote,
                term: term + 1,
                candidate: attacker,
                grants,
                resignation: None,
            }
        };
        for forged in [
            proof(&|voter| mesh.sign(Stage::PreVote, term + 1, attacker, voter)),
            proof(&|voter| mesh.sign(Stage::Vote, term, attacker, voter)),
            proof(&|voter| mesh.sign(Stage::Vote, term + 1, leader, voter)),
            proof(&|_| mesh.sign(Stage::Vote, term + 1, attacker, attacker)),
        ] {
            mesh.is_refused(
                attacker,
                &heartbeat(term + 1, attacker),
                Some(&forged),
                "valid signatures",
            )
            .await;
        }
        is_undisturbed(&mesh, leader, term).await;
        // Control case: the same frame is accepted with real votes.
        let real = proof(&|voter| mesh.sign(Stage::Vote, term + 1, attacker, voter));
        mesh.send(attacker, &heartbeat(term + 1, attacker), Some(&real))
            .await;
        sleep_ms(10).await;
        assert!(
            mesh.groups
                .values()
                .all(|group| group.leader() == Some(attacker))
        );
    });
}

#[test]
fn forced_elections_and_transfers_do_not_raise_term() {
    in_every_group(async |mut mesh| {
        let (attacker, leader, term) = corrupt_follower(&mut mesh).await;
        let vote = Vote::new(term + 1, attacker);
        let last_log_id = Some(id(term, 1_000));
        let forced = Request::Vote(VoteRequest {
            vote,
            last_log_id,
            leadership_transfer: true,
        });
        let resignation = Some(mesh.sign(Stage::Resignation, term, leader, attacker));
        let forged = Proof {
            resignation,
            ..mesh.groups[&leader].election_proof().unwrap()
        };
        let transfer = TransferRequest {
            vote: Vote::new_committed(term, attacker),
            to: leader,
            last_log_id: None,
        };
        mesh.is_refused(attacker, &forced, None, "valid signatures")
            .await;
        mesh.is_refused(attacker, &forced, Some(&forged), "valid signatures")
            .await;
        mesh.is_refused(
            attacker,
            &Request::TransferLeader(transfer),
            Some(&forged),
            "valid signatures",
        )
        .await;
        let far = Request::PreVote(VoteRequest::new(Vote::new(term + 2, attacker), last_log_id));
        mesh.is_refused(attacker, &far, None, "highest proven term")
            .await;
        let impossible = Request::Vote(VoteRequest::new(vote, Some(id(term + 1, 9))));
        mesh.is_refused(attacker, &impossible, None, "claims to have")
            .await;
        is_undisturbed(&mesh, leader, term).await;
        mesh.has_offences(&[(attacker, OffenceKind::InvalidFrame)]);
    });
}

/// Rejects every request with a committed vote of the next term.
fn higher_vote(request: &Request) -> Response {
    let above = |term: u64| Vote::new_committed(term + 1, 1);
    let rejection = |term| VoteResponse {
        vote: above(term),
        vote_granted: false,
        last_log_id: None,
    };
    match request {
        Request::Vote(asked) => Response::Vote(rejection(asked.vote.term)),
        Request::PreVote(asked) => Response::PreVote(rejection(asked.vote.term)),
        Request::Append(append) => {
            Response::Append(AppendResponse::HigherVote(above(append.vote.term)))
        }
        Request::Snapshot { .. } | Request::TransferLeader(_) => Response::Refused(String::new()),
    }
}

#[test]
fn higher_votes_in_responses_do_not_keep_deposing_leaders() {
    in_every_group(async |mut mesh| {
        let (attacker, leader, term) = corrupt_follower(&mut mesh).await;
        mesh.network.liars.lock().insert(attacker, higher_vote);
        // Each member of a sector accepts one unproven term per hour.
        sleep_ms(40_000).await;
        let (settled, at) = mesh.commit().await;
        if mesh.id.kind == GroupKind::Global {
            assert_eq!((settled, at.term), (leader, term));
            assert!(mesh.groups[&leader].is_suspended(attacker));
        }
        sleep_ms(60_000).await;
        is_undisturbed(&mesh, settled, at.term).await;
        assert!(
            mesh.groups
                .values()
                .flat_map(|group| group.offences())
                .all(|offence| offence.member == attacker)
        );
    });
}

#[test]
fn higher_votes_in_responses_do_not_prevent_election() {
    in_every_group(async |mut mesh| {
        let (attacker, _) = mesh.commit().await;
        mesh.stop(attacker).await;
        mesh.network.liars.lock().insert(attacker, higher_vote);
        mesh.commit().await;
    });
}

/// The attacker takes one voter to a higher term, with a signature that the other voter's ledger no
/// longer accepts. It can do that with each rotation of its key.
#[test]
fn outdated_proofs_do_not_keep_sector_without_leader() {
    SimRuntime::with_seed(1).block_on(async {
        let mut mesh = Mesh::start(SECTOR, 3).await;
        sleep_ms(32_000).await;
        let (attacker, behind, mut term) = corrupt_follower(&mut mesh).await;
        let deceived = 6 - attacker - behind;
        for successor in [4, 5] {
            mesh.ledgers
                .lock()
                .insert(behind, [behind, deceived, successor].into());
            let false_term = term + 5;
            let vote = |voter| (voter, mesh.sign(Stage::Vote, false_term, attacker, voter));
            let grants = [attacker, deceived].map(vote).into();
            let proof = Proof {
                stage: Stage::Vote,
                term: false_term,
                candidate: attacker,
                grants,
                resignation: None,
            };
            let left_out = mesh.groups.remove(&behind).unwrap();
            mesh.send(attacker, &heartbeat(false_term, attacker), Some(&proof))
                .await;
            mesh.groups.insert(behind, left_out);
            term = mesh.commit().await.1.term;
            assert!(term > false_term);
        }
    });
}

#[test]
fn false_conflicts_and_matches_do_not_stop_leader() {
    let lies: [fn(&Request) -> Response; 2] = [
        |_| Response::Append(AppendResponse::Conflict),
        |_| Response::Append(AppendResponse::PartialSuccess(Some(id(u64::MAX, u64::MAX)))),
    ];
    for lie in lies {
        in_every_group(async |mut mesh| {
            let (attacker, leader, term) = corrupt_follower(&mut mesh).await;
            mesh.network.liars.lock().insert(attacker, lie);
            is_undisturbed(&mesh, leader, term).await;
            is_undisturbed(&mesh, leader, term).await;
        });
    }
}

#[test]
fn leader_resends_acknowledged_entries_that_a_follower_has_lost() {
    in_every_group(async |mut mesh| {
        let (follower, leader, _) = corrupt_follower(&mut mesh).await;
        // The follower returns with an empty disk.
        mesh.add(follower, mesh.voters.clone()).await;
        sleep_ms(5_000).await;
        assert_eq!(mesh.commit().await.0, leader);
    });
}

/// The attacker asks for votes as soon as the leases expire, before any honest member does. It
/// never leads, and it repeats each vote request, which would restart the election timers.
#[test]
fn candidate_that_begins_term_after_term_is_rate_limited() {
    in_every_group(async |mut mesh| {
        // The first election must no longer count against the attacker's rate limit.
        sleep_ms(32_000).await;
        let (attacker, at) = mesh.commit().await;
        mesh.stop(attacker).await;
        let start_ms = now_ms();
        let mut held = None::<Proof>;
        let mut begun = 0;
        while mesh.leader().is_none() {
            assert!(
                now_ms() - start_ms < 15_000,
                "no leader after {begun} terms"
            );
            let term = held.as_ref().map_or(at.term, |proof| proof.term) + 1;
            let ask = |term| VoteRequest::new(Vote::new(term, attacker), Some(id(at.term, 1_000)));
            let answers = mesh
                .send(attacker, &Request::PreVote(ask(term)), held.as_ref())
                .await;
            let granted = answers
                .into_iter()
                .filter(|(_, (response, ..))| rejecting_term(response).is_none());
            let grants = granted.filter_map(|(member, (.., grant))| Some((member, grant?)));
            let grants = grants
                .chain([(
                    attacker,
                    mesh.sign(Stage::PreVote, term, attacker, attacker),
                )])
                .collect();
            let proof = Proof {
                stage: Stage::PreVote,
                term,
                candidate: attacker,
                grants,
                resignation: None,
            };
            if proof.grants.len() > mesh.voters.len() / 2 {
                held = Some(proof);
                begun += 1;
            }
            if let Some(proof) = &held {
                mesh.send(attacker, &Request::Vote(ask(proof.term)), Some(proof))
                    .await;
            }
            sleep_ms(100).await;
        }
        assert!((1..=3).contains(&begun), "{begun} terms");
    });
}

/// Pre-votes for a later term than the new leader's would let the attacker depose that leader at
/// any time.
#[test]
fn pre_votes_cannot_be_collected_for_later_use() {
    in_every_group(async |mut mesh| {
        sleep_ms(32_000).await;
        let (attacker, at) = mesh.commit().await;
        mesh.stop(attacker).await;
        let own = |term| {
            let grants = [(
                attacker,
                mesh.sign(Stage::PreVote, term, attacker, attacker),
            )]
            .into();
            Proof {
                stage: Stage::PreVote,
                term,
                candidate: attacker,
                grants,
                resignation: None,
            }
        };
        let mut held = None;
        let mut next = own(at.term + 1);
        while mesh.leader().is_none() {
            let ask = VoteRequest::new(Vote::new(next.term, attacker), Some(id(at.term, 1_000)));
            let answers = mesh
                .send(attacker, &Request::PreVote(ask), held.as_ref())
                .await;
            let granted = answers
                .into_iter()
                .filter(|(_, (response, ..))| rejecting_term(response).is_none());
            next.grants
                .extend(granted.filter_map(|(member, (.., grant))| Some((member, grant?))));
            if next.grants.len() > mesh.voters.len() / 2 {
                let after = own(next.term + 1);
                held = Some(std::mem::replace(&mut next, after));
            }
            sleep_ms(1).await;
        }
        assert!(held.unwrap().term <= mesh.commit().await.1.term);
    });
}

#[test]
fn suspended_leader_is_replaced_but_still_follows() {
    in_every_group(async |mesh| {
        let (offender, at) = mesh.commit().await;
        for group in mesh.groups.values() {
            group.suspend(offender, OffenceKind::Stalled, at.term, String::new());
        }
        let (leader, _) = mesh.commit().await;
        assert_ne!(leader, offender);
        mesh.groups[&leader]
            .transfer_leader(offender)
            .await
            .unwrap();
        assert_ne!(
            mesh.commit().await.0,
            offender,
            "it gets no vote, even after a transfer"
        );
        mesh.has_offences(&[(offender, OffenceKind::Stalled)]);
    });
}

#[test]
fn group_recovers_if_only_suspended_member_can_win() {
    SimRuntime::with_seed(1).block_on(async {
        let mut mesh = Mesh::start(SECTOR, 3).await;
        let (_, leader, term) = corrupt_follower(&mut mesh).await;
        for group in mesh.groups.values() {
            group.suspend(leader, OffenceKind::Stalled, term, String::new());
        }
        // The leader's log is now longer than that of the only other member, which refuses its
        // entries.
        let proposed = SimRuntime::timeout(
            Duration::from_secs(60),
            mesh.groups[&leader].propose(&b"x"[..]),
        );
        proposed.await.unwrap().unwrap();
    });
}

#[test]
fn established_leader_sends_no_proofs() {
    in_every_group(async |mesh| {
        let before = mesh.network.proofs.load(Ordering::Relaxed);
        mesh.commit().await;
        assert!(before > 0 && mesh.network.proofs.load(Ordering::Relaxed) == before);
    });
}

#[test]
fn voter_is_replaced_without_offence_while_ledgers_lag() {
    SimRuntime::with_seed(1).block_on(async {
        let mut mesh = Mesh::start(SECTOR, 3).await;
        let (gone, leader, _) = corrupt_follower(&mut mesh).await;
        let lagging = 6 - gone - leader;
        let named = BTreeSet::from([leader, lagging, 4]);
        mesh.ledgers.lock().insert(leader, named.clone());
        mesh.add(4, named.clone()).await;
        let group = mesh.groups[&leader].clone();
        let wanted = named.clone();
        group.add_learner(4).await.unwrap();
        let changed = SimRuntime::spawn(async move { group.set_voters(&wanted).await });
        sleep_ms(30_000).await;
        assert_eq!(
            mesh.groups[&lagging].voters(),
            mesh.voters,
            "its ledger has not named the new voter"
        );
        mesh.ledgers.lock().insert(lagging, named.clone());
        changed.await.unwrap().unwrap();
        mesh.commit().await;
        assert!(mesh.groups.values().all(|group| group.voters() == named));
        mesh.has_offences(&[]);
        // A leader whose votes are no longer a majority of the named voters notices that.
        assert!(mesh.groups[&leader].election_proof().is_some());
        mesh.ledgers.lock().insert(leader, [leader, 4, 5].into());
        assert_eq!(mesh.groups[&leader].election_proof(), None);
    });
}

/// A newcomer that was promoted without the log would count towards the quorum, but could not help
/// to commit.
#[test]
fn add_learner_waits_until_newcomer_has_the_log() {
    SimRuntime::with_seed(1).block_on(async {
        let mut mesh = Mesh::start(SECTOR, 3).await;
        let (leader, at) = mesh.commit().await;
        mesh.add(4, mesh.voters.clone()).await;
        mesh.network
            .liars
            .lock()
            .insert(4, |_| Response::Refused("starting".to_owned()));

        let group = mesh.groups[&leader].clone();
        let mut added = SimRuntime::spawn(async move { group.add_learner(4).await });
        let early = SimRuntime::timeout(Duration::from_secs(30), &mut added).await;
        assert!(early.is_err(), "returned although the newcomer has nothing");

        mesh.network.liars.lock().clear();
        added.await.unwrap().unwrap();
        sleep_ms(1_500).await;
        assert!(mesh.groups[&4].last_applied() > Some(at));
    });
}
