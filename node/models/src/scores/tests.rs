use mesh30k_api::scores::{Fault, Marks, QUESTIONS_MAX, Score, Verdict};
use mesh30k_ledger::types::Uftns;

use super::schedule::Schedule;
use super::*;
use crate::selection::tests::{OWN, row};

/// Returns the score of a model on node 1 that answers the first `right` of 100 questions.
pub(crate) fn score(set: &str, model: &str, right: usize) -> Score {
    Score {
        set: set.parse().unwrap(),
        questions: Hash::of(set.as_bytes()),
        model: model.to_owned(),
        host: Some(NodeId(1)),
        file: None,
        parameters: None,
        marks: (0..100).map(|number| number < right).collect(),
        answers: vec![None; 100],
        wall_ms: 0,
        tokens: 0,
        cost_uftns: Uftns::ZERO,
        carbon_ug: 0,
    }
}

/// Returns a score of the model `m` on another host.
fn score_on(host: u64, set: &str, right: usize) -> Score {
    Score {
        host: Some(NodeId(host)),
        ..score(set, "m", right)
    }
}

fn request(score: Score) -> ScoreRequest {
    ScoreRequest {
        score,
        is_baseline: false,
    }
}

fn scores_with(
    dir: &tempfile::TempDir,
    name: &str,
    all: impl IntoIterator<Item = Score>,
) -> Scores {
    let scores = Scores::open(dir.path().join(name));
    for score in all {
        scores.record(request(score), TimeMs(0)).unwrap();
    }
    scores
}

fn share(scores: &Scores, set: &str, is_shared: bool) {
    let set = set.parse().unwrap();
    scores.share(ShareRequest { set, is_shared }).unwrap();
}

fn candidate(host: u64) -> Candidate {
    Candidate {
        name: "m".parse().unwrap(),
        host: NodeId(host),
        file: Some(None),
        is_available: true,
    }
}

/// Returns the hosts that a call may use.
fn steered(scores: &Scores, candidates: &[Candidate]) -> Vec<u64> {
    let mut candidates = candidates.to_vec();
    scores.steer(&mut candidates, |candidate| *candidate);
    candidates.iter().map(|it| it.host.0).collect()
}

/// Records a check of the model `m` on the hosts 0, 1 and so on, and returns its verdicts.
fn check(book: &mut ScoreBook, marks: Vec<Marks>) -> Vec<Verdict> {
    let mut servers = Vec::new();
    for (host, marks) in (0..).zip(marks) {
        let score = Score {
            marks,
            ..score_on(host, "lab", 0)
        };
        book.record(request(score), TimeMs(0));
        servers.push(ModelRow {
            host: NodeId(host),
            agent: AgentId(host),
            ..row("m", None, OWN)
        });
    }

    let request = ReviewRequest {
        set: "lab".parse().unwrap(),
        model: "m".to_owned(),
        scored: servers.iter().map(|server| server.host).collect(),
        unanswered: Vec::new(),
    };
    let reviews = book.review(&request, &servers, &BTreeSet::new());
    reviews.iter().map(|review| review.verdict).collect()
}

/// Returns marks that are right 70 % of the time. Each seed gives other ones.
fn random_marks(seed: &str, questions: usize) -> Marks {
    let draw = |question| Hash::of(format!("{seed} {question}").as_bytes()).0[0];
    (0..questions)
        .map(|question| draw(question) < 179)
        .collect()
}

#[test]
fn alert_follows_small_losses_and_stays_until_it_is_accepted() {
    let mut book = ScoreBook::default();
    let checks = [
        (50, false),
        (90, false),
        (87, false),
        (84, false),
        (84, false),
        (84, true),
        (83, false),
    ];
    let alerts = checks.map(|(right, is_baseline)| {
        let request = ScoreRequest {
            score: score("sums", "m", right),
            is_baseline,
        };
        book.record(request, TimeMs(0)).regression().is_some()
    });
    assert_eq!(alerts, [false, false, false, true, true, false, false]);
}

#[test]
fn other_questions_replace_the_set_and_scores_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let edited = Score {
        questions: Hash::of(b"harder"),
        ..score("sums", "a", 10)
    };
    let all = [
        score("sums", "a", 90),
        score("sums", "b", 90),
        score("names", "b", 90),
        edited,
    ];
    assert!(
        scores_with(&dir, "scores", all)
            .alerts(TimeMs(0), &[])
            .is_empty()
    );

    let rows = Scores::open(dir.path().join("scores")).rows();
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| row.score.set.as_str())),
        ["names", "sums"]
    );
}

#[test]
fn inconsistent_score_is_refused() {
    let mut short = score("sums", "m", 1);
    short.answers.pop();
    let mut hostless = score("sums", "m", 1);
    hostless.host = None;
    for score in [short, hostless, score("sums", "council", 1)] {
        assert!(book::validate(&score).is_err(), "{score:?}");
    }
}

#[test]
fn calls_avoid_a_worse_server_only_while_the_better_one_is_available() {
    let dir = tempfile::tempdir().unwrap();
    let all = [(0, 90), (1, 10), (2, 88)].map(|(host, right)| score_on(host, "lab", right));
    let scores = scores_with(&dir, "scores", all);
    assert_eq!(steered(&scores, &[0, 1, 2, 3].map(candidate)), [0, 2, 3]);
    assert_eq!(steered(&scores, &[1, 3].map(candidate)), [1, 3]);

    let failing = Candidate {
        is_available: false,
        ..candidate(0)
    };
    assert_eq!(steered(&scores, &[failing, candidate(1)]), [0, 1]);

    for (file, expected) in [
        (Some(Some(Hash::of(b"replaced"))), vec![0, 1]),
        (None, vec![0]),
    ] {
        let worse = Candidate {
            file,
            ..candidate(1)
        };
        assert_eq!(steered(&scores, &[candidate(0), worse]), expected);
    }
}

#[test]
fn contradicting_sets_leave_a_model_its_servers() {
    let dir = tempfile::tempdir().unwrap();
    for count in [2, 3] {
        let mut all = Vec::new();
        for host in 0..count {
            let set = format!("set{host}");
            all.push(score_on(host, &set, 90));
            all.push(score_on((host + 1) % count, &set, 10));
        }
        let scores = scores_with(&dir, &format!("scores{count}"), all);
        let candidates = Vec::from_iter((0..count).map(candidate));
        assert_eq!(steered(&scores, &candidates), Vec::from_iter(0..count));
    }
}

#[tokio::test]
async fn member_acts_on_shared_sets_until_they_are_withdrawn() {
    let dir = tempfile::tempdir().unwrap();
    let all = [
        score_on(0, "lab", 90),
        score_on(1, "lab", 10),
        score_on(0, "secret", 50),
    ];
    let operator = scores_with(&dir, "operator", all);
    let sender = NodeId(7);
    let poll =
        |member: &Scores| operator.published(member.received_hash(sender), Duration::from_secs(60));

    share(&operator, "lab", true);
    let member = scores_with(&dir, "member", []);
    let json = poll(&member).await.unwrap();
    member.receive(sender, &json).unwrap();
    let restarted = scores_with(&dir, "member", []);
    assert_eq!(restarted.rows().len(), 2);
    assert_eq!(steered(&restarted, &[0, 1].map(candidate)), [0]);
    let known = restarted.received_hash(sender);
    assert_eq!(operator.published(known, Duration::ZERO).await, None);

    // The member's own check is newer.
    let repaired = request(score_on(1, "lab", 90));
    restarted.record(repaired, TimeMs(1)).unwrap();
    assert_eq!(steered(&restarted, &[0, 1].map(candidate)), [0, 1]);

    // A change ends a poll that is already open.
    let withdraw = async { share(&operator, "lab", false) };
    let (json, ()) = futures::join!(poll(&restarted), withdraw);
    restarted.receive(sender, &json.unwrap()).unwrap();
    assert_eq!(restarted.rows().len(), 1);
}

#[test]
fn shared_scores_are_bounded_in_bytes() {
    let mut book = ScoreBook::default();
    book.shared_sets.insert("lab".parse().unwrap());
    for host in 0..20 {
        let score = Score {
            marks: std::iter::repeat_n(true, QUESTIONS_MAX).collect(),
            answers: vec![None; QUESTIONS_MAX],
            ..score_on(host, "lab", 0)
        };
        book.record(request(score), TimeMs(0));
    }

    let Publication {
        mut json, omitted, ..
    } = book.publication();
    assert!((1..20).contains(&omitted), "{omitted}");
    assert!(book::Received::parse(NodeId(0), &json).is_ok());
    json.resize(SHARED_BYTES_MAX + 1, b' ');
    assert!(book::Received::parse(NodeId(0), &json).is_err());
}

#[test]
fn equal_servers_are_not_quarantined_in_200_checks_but_a_wrong_one_is() {
    for questions in [30, 100] {
        let mut book = ScoreBook::default();
        let marks = |round: u32, host: u32| random_marks(&format!("{round} {host}"), questions);
        for round in 0..200 {
            let verdicts = check(&mut book, vec![marks(round, 0), marks(round, 1)]);
            let is_in_service =
                |it: &Verdict| matches!(it, Verdict::Passed | Verdict::Suspected(_));
            assert!(verdicts.iter().all(is_in_service), "{round} {verdicts:?}");
        }

        let wrong: Marks = std::iter::repeat_n(false, questions).collect();
        let verdicts =
            [200, 201].map(|round| check(&mut book, vec![marks(round, 0), wrong.clone()]));
        assert_eq!(
            verdicts[1],
            [Verdict::Passed, Verdict::Quarantined(Fault::WorseScore)]
        );
    }
}

#[test]
fn overdue_check_waits_for_the_hosts_after_a_restart() {
    let day_ms = 86_400_000;
    let daily = Schedule {
        every_ms: day_ms,
        options: Vec::new(),
    };
    assert_eq!(daily.due(TimeMs(0), TimeMs(1_000)), TimeMs(day_ms));
    let restarted = TimeMs(3 * day_ms);
    assert_eq!(daily.due(TimeMs(0), restarted), restarted.plus_ms(120_000));
}
