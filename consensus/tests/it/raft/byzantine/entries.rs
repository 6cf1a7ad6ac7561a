//! Attacks on the log by a leader that has won a real election.

use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::group::{GroupKind, MemberId};
use mesh30k_consensus::raft::format::{
    AppendRequest, Entry, Membership, Payload, Request, Response, SnapshotMeta, StoredMembership,
    Vote,
};
use mesh30k_consensus::raft::{OffenceKind, Opaque};

use super::in_every_group;
use super::mesh::{FORBIDDEN, Mesh, sleep_ms};
use crate::raft::recorder::Recorded;

pub fn id(term: u64, index: u64) -> LogPosition {
    LogPosition { term, index }
}

fn entry(term: u64, index: u64, bytes: &'static [u8]) -> Entry {
    Entry {
        log_id: id(term, index),
        payload: Payload::Normal(Opaque(bytes.into())),
    }
}

fn membership(voters: impl IntoIterator<Item = MemberId>) -> Membership {
    Membership::of_voters(voters.into_iter().collect())
}

/// An elected leader and the last entry, which every member has committed.
struct Attacker {
    me: MemberId,
    term: u64,
    index: u64,
}

impl Attacker {
    /// Takes over the leader of a term that has earlier terms before it.
    async fn leading(mesh: &mut Mesh) -> Self {
        let (first, _) = mesh.commit().await;
        mesh.groups[&first]
            .transfer_leader(first % 3 + 1)
            .await
            .unwrap();
        let (me, at) = mesh.commit().await;
        mesh.stop(me).await;
        Self {
            me,
            term: at.term,
            index: at.index,
        }
    }

    fn append(&self, prev: LogPosition, entries: Vec<Entry>, commit: LogPosition) -> Request {
        let vote = Vote::new_committed(self.term, self.me);
        Request::Append(AppendRequest {
            vote,
            prev_log_id: Some(prev),
            entries,
            leader_commit: Some(commit),
        })
    }

    /// Returns an append that extends the log and claims to have committed everything.
    fn extend(&self, entries: Vec<Entry>) -> Request {
        self.append(id(self.term, self.index), entries, id(self.term, 1_000))
    }

    fn set_voters(&self, voters: impl IntoIterator<Item = MemberId>) -> Request {
        let payload = Payload::Membership(membership(voters));
        self.extend(vec![Entry {
            log_id: id(self.term, self.index + 1),
            payload,
        }])
    }

    fn snapshot(&self, last: LogPosition, voters: impl IntoIterator<Item = MemberId>) -> Request {
        let last_membership = StoredMembership {
            log_id: Some(id(0, 0)),
            membership: membership(voters),
        };
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership,
            reserved: 0,
        };
        Request::Snapshot {
            vote: Vote::new_committed(self.term, self.me),
            meta,
            bytes: Opaque::default(),
        }
    }

    /// Keeps sending heartbeats, and checks that the others elect another leader and keep their
    /// voters.
    async fn is_deposed(&self, mesh: &Mesh) {
        for _ in 0..100 {
            mesh.send(self.me, &self.extend(vec![]), None).await;
            sleep_ms(100).await;
        }
        assert!(
            mesh.leader().is_some()
                && mesh
                    .groups
                    .values()
                    .all(|group| group.voters() == mesh.voters)
        );
        mesh.commit().await;
    }
}

#[test]
fn leader_cannot_become_only_voter() {
    for by_snapshot in [false, true] {
        in_every_group(async |mut mesh| {
            let attacker = Attacker::leading(&mut mesh).await;
            let Attacker { me, term, .. } = attacker;
            let request = if by_snapshot {
                attacker.snapshot(id(term, 99), [me])
            } else {
                attacker.set_voters([me])
            };
            mesh.is_refused(me, &request, None, "the ledger names")
                .await;
            attacker.is_deposed(&mesh).await;
            mesh.has_offences(&[(me, OffenceKind::InvalidMembership)]);
        });
    }
}

/// openraft cannot represent such a membership, so it must be refused before it is converted.
#[test]
fn voter_that_is_not_a_member_is_refused_and_named() {
    in_every_group(async |mut mesh| {
        let attacker = Attacker::leading(&mut mesh).await;
        let mut membership = membership(mesh.voters.clone());
        membership.members.pop_first();
        let request = attacker.extend(vec![Entry {
            log_id: id(attacker.term, attacker.index + 1),
            payload: Payload::Membership(membership),
        }]);

        mesh.is_refused(attacker.me, &request, None, "the ledger names")
            .await;
        mesh.has_offences(&[(attacker.me, OffenceKind::InvalidMembership)]);
    });
}

#[test]
fn leader_cannot_swap_in_unnamed_voter() {
    in_every_group(async |mut mesh| {
        let attacker = Attacker::leading(&mut mesh).await;
        let voters = mesh.voters.iter().map(|voter| {
            if *voter == attacker.me % 3 + 1 {
                9
            } else {
                *voter
            }
        });
        mesh.is_refused(
            attacker.me,
            &attacker.set_voters(voters),
            None,
            "the ledger names",
        )
        .await;
        attacker.is_deposed(&mesh).await;
        // In a sector, a lagging ledger could explain this membership.
        let named = [(attacker.me, OffenceKind::InvalidMembership)];
        mesh.has_offences(if mesh.id.kind == GroupKind::Global {
            &named[..]
        } else {
            &[]
        });
    });
}

#[test]
fn entry_policy_applies_to_entries_that_leader_calls_committed() {
    in_every_group(async |mut mesh| {
        let attacker = Attacker::leading(&mut mesh).await;
        let request = attacker.extend(vec![entry(attacker.term, attacker.index + 1, FORBIDDEN)]);
        mesh.is_refused(attacker.me, &request, None, "forbidden")
            .await;
        for refused in mesh
            .groups
            .values()
            .map(|group| group.refused_entry().unwrap())
        {
            assert_eq!(
                (refused.leader, refused.term, &refused.entry[..]),
                (attacker.me, attacker.term, FORBIDDEN)
            );
        }
        attacker.is_deposed(&mesh).await;
    });
}

#[test]
fn impossible_log_ids_are_refused_and_named() {
    let attacks: [fn(&Attacker) -> Request; 6] = [
        |it| it.extend(vec![entry(it.term, it.index + 2, b"gap")]),
        |it| it.extend(vec![entry(it.term + 1, it.index + 1, b"later term")]),
        |it| it.extend(vec![entry(it.term - 1, it.index + 1, b"earlier term")]),
        |it| {
            it.append(
                id(it.term, u64::MAX),
                vec![entry(it.term, 0, b"overflow")],
                id(0, 0),
            )
        },
        |it| it.append(id(it.term, 0), vec![], id(0, 0)),
        |it| it.snapshot(id(it.term + 1, 99), 1..=3),
    ];
    for attack in attacks {
        in_every_group(async |mut mesh| {
            let attacker = Attacker::leading(&mut mesh).await;
            mesh.is_refused(attacker.me, &attack(&attacker), None, "entry")
                .await;
            mesh.has_offences(&[(attacker.me, OffenceKind::InvalidFrame)]);
            mesh.commit().await;
        });
    }
}

/// The recorder panics if an index is applied twice or differently, and a panic in Raft would stop
/// the member.
#[test]
fn committed_entries_stay_and_commit_index_stays_within_log() {
    in_every_group(async |mut mesh| {
        let attacker = Attacker::leading(&mut mesh).await;
        let Attacker { me, term, index } = attacker;
        for request in [
            attacker.append(id(0, 0), vec![entry(term, 1, b"rewritten")], id(term, 1)),
            attacker.append(id(term - 1, index), vec![], id(term, index)),
            attacker.append(id(term, index), vec![], id(term - 1, 1_000)),
            attacker.append(id(term, 1_000), vec![], id(term, 1_000)),
            attacker.snapshot(id(term, 1), mesh.voters.clone()),
            attacker.append(
                id(term, index),
                vec![entry(term, index + 1, b"uncommitted")],
                id(0, 0),
            ),
            attacker.append(id(term - 1, index + 1), vec![], id(term, index + 1)),
        ] {
            mesh.send(me, &request, None).await;
            sleep_ms(10).await;
            assert!(
                mesh.groups
                    .values()
                    .all(|group| group.last_applied().map(|at| at.index) == Some(index))
            );
        }
        assert_eq!(
            mesh.commit().await.1.index,
            index + 3,
            "no entry was truncated"
        );
    });
}

#[test]
fn snapshot_cannot_use_up_log_indices() {
    in_every_group(async |mut mesh| {
        let attacker = Attacker::leading(&mut mesh).await;
        let snapshot = attacker.snapshot(id(attacker.term, u64::MAX / 2), mesh.voters.clone());
        mesh.is_refused(attacker.me, &snapshot, None, "skips").await;
        mesh.commit().await;
        mesh.has_offences(&[]);
    });
}

/// Earlier leaders can raise one member's log index in several steps. As the leader, it must pass
/// that on in one.
#[test]
fn leader_can_pass_on_the_log_index_of_earlier_snapshots() {
    in_every_group(async |mut mesh| {
        let leader = Attacker::leading(&mut mesh).await;
        let position = LogPosition {
            term: leader.term,
            index: 3 << 31,
        };
        let state = postcard::to_vec(&Recorded {
            position: Some(position),
            entries: Vec::new(),
        })
        .unwrap();
        let last_membership = StoredMembership {
            log_id: Some(id(0, 0)),
            membership: membership(mesh.voters.clone()),
        };
        let meta = SnapshotMeta {
            last_log_id: Some(id(position.term, position.index)),
            last_membership,
            reserved: 0,
        };
        let snapshot = Request::Snapshot {
            vote: Vote::new_committed(leader.term, leader.me),
            meta,
            bytes: Opaque(state.into()),
        };
        for (response, ..) in mesh.send(leader.me, &snapshot, None).await.values() {
            assert!(matches!(response, Response::Snapshot(_)), "{response:?}");
        }
        assert!(mesh.commit().await.1.index > position.index);
    });
}
