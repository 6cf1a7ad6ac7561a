//! Decides from a check which servers of one model enter or leave quarantine.
//!
//! A repeated check makes hundreds of comparisons, so at the usual significance level it would
//! quarantine sound servers. A fault therefore needs a much smaller p-value, and must show in two
//! checks in a row.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::score::{Marks, SIGNIFICANCE};

/// Largest p-value at which scoring below another server of the same model (a twin) is a fault. It
/// is divided by the number of twins. With one twin, a fault takes at least 11 lost questions.
const TWIN_P_MAX: f64 = 0.001;
/// Largest p-value at which scoring below the baseline is a fault. It is stricter, because a lucky
/// check can become the baseline, and then skews every later comparison.
const BASELINE_P_MAX: f64 = 0.0001;

/// What is known about one server of a model. All marks are for the same questions.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    pub outcome: Outcome,
    /// The marks of its latest score, which may be from an earlier check.
    pub marks: Option<&'a Marks>,
    pub baseline: Option<&'a Marks>,
    /// The fault that the server's previous check found.
    pub last_fault: Option<Fault>,
    pub is_quarantined: bool,
}

/// How the check of one server has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Scored,
    /// Its host responded, but it failed the questions without any reply.
    Unanswered,
    /// The server is available, but was busy or was not asked.
    Skipped,
    /// It was not asked, and is not available.
    Offline,
}

/// What a check has found wrong with a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ModelServerFault")]
pub enum Fault {
    /// It is clearly worse than another server of its model, or than its baseline.
    WorseScore,
    NoAnswers,
}

/// The consequence of a check for one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ModelServerVerdict")]
pub enum Verdict {
    /// The check says nothing about it.
    Unchecked,
    /// It stays in service.
    Passed,
    /// It stays in service until a second check confirms the fault.
    Suspected(Fault),
    /// It enters quarantine.
    Quarantined(Fault),
    /// The fault is confirmed, but no other server could take its calls.
    LastServer(Fault),
    StillQuarantined,
    /// It leaves quarantine.
    Released,
}

/// A verdict with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Review {
    pub verdict: Verdict,
    /// The [`Server::last_fault`] of the next check.
    pub fault: Option<Fault>,
    /// For a worse score, the indexes of the questions that it has lost.
    pub lost: Vec<usize>,
}

/// The result of one check for a server, before its earlier checks are taken into account.
#[derive(Clone, Copy)]
enum Finding<'a> {
    Unchecked,
    Sound,
    /// Not bad enough to enter quarantine, and not good enough to leave it.
    Doubtful,
    WorseThan(&'a Marks),
    NoAnswers,
}

/// Returns one review for each of a model's `servers`.
pub fn review(servers: &[Server]) -> Vec<Review> {
    let findings: Vec<Finding> = (0..servers.len())
        .map(|index| examine(servers, index))
        .collect();
    let examined = || servers.iter().zip(findings.iter().copied());
    let has_spare = examined().any(|(server, finding)| can_take_over(server, finding));
    examined()
        .map(|(server, finding)| decide(server, finding, has_spare))
        .collect()
}

fn examine<'a>(servers: &[Server<'a>], index: usize) -> Finding<'a> {
    let server = &servers[index];
    let marks = match (server.outcome, server.marks) {
        (Outcome::Scored, Some(marks)) => marks,
        (Outcome::Unanswered, _) => return Finding::NoAnswers,
        _ => return Finding::Unchecked,
    };

    let others = servers.iter().enumerate().filter(|(at, _)| *at != index);
    let twins: Vec<&'a Marks> = others.filter_map(|(_, twin)| twin.marks).collect();
    let best_twin = twins.iter().copied().max_by_key(|twin| twin.right());
    // The best of many servers is ahead by chance more often (Bonferroni correction).
    let twin_p_max = TWIN_P_MAX / twins.len().max(1) as f64;
    if let Some(twin) = best_twin.filter(|twin| has_lost(marks, twin, twin_p_max)) {
        return Finding::WorseThan(twin);
    }

    let is_behind = best_twin.is_some_and(|twin| has_lost(marks, twin, SIGNIFICANCE));
    let lost_baseline = server
        .baseline
        .filter(|baseline| has_lost(marks, baseline, BASELINE_P_MAX));
    match lost_baseline {
        Some(baseline) if is_behind || twins.is_empty() => Finding::WorseThan(baseline),
        // The other servers are no better, so moving its calls to them would not help.
        Some(_) => Finding::Doubtful,
        None if is_behind => Finding::Doubtful,
        None => Finding::Sound,
    }
}

fn has_lost(marks: &Marks, reference: &Marks, p_max: f64) -> bool {
    let change = marks.change_from(reference);
    change.lost > change.gained && change.p_value() <= p_max
}

/// Returns whether a server can take the calls of a quarantined one.
fn can_take_over(server: &Server, finding: Finding) -> bool {
    match finding {
        _ if server.is_quarantined => false,
        Finding::Sound | Finding::Doubtful => true,
        Finding::Unchecked => server.outcome == Outcome::Skipped && server.last_fault.is_none(),
        Finding::WorseThan(_) | Finding::NoAnswers => false,
    }
}

fn decide(server: &Server, finding: Finding, has_spare: bool) -> Review {
    let fault = match finding {
        Finding::Unchecked => server.last_fault,
        Finding::Sound | Finding::Doubtful => None,
        Finding::WorseThan(_) => Some(Fault::WorseScore),
        Finding::NoAnswers => Some(Fault::NoAnswers),
    };

    let verdict = match (finding, fault) {
        (Finding::Unchecked, _) => Verdict::Unchecked,
        (Finding::Sound, _) if server.is_quarantined => Verdict::Released,
        _ if server.is_quarantined => Verdict::StillQuarantined,
        (_, None) => Verdict::Passed,
        (_, Some(fault)) if server.last_fault != Some(fault) => Verdict::Suspected(fault),
        (_, Some(fault)) if has_spare => Verdict::Quarantined(fault),
        (_, Some(fault)) => Verdict::LastServer(fault),
    };

    let lost = match (finding, server.marks) {
        (Finding::WorseThan(reference), Some(marks)) => (0..marks.questions())
            .filter(|question| reference.is_right(*question) && !marks.is_right(*question))
            .collect(),
        _ => Vec::new(),
    };
    Review {
        verdict,
        fault,
        lost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the marks of a server that answers the first `right` of 30 questions.
    fn marks(right: usize) -> Marks {
        (0..30).map(|question| question < right).collect()
    }

    fn scored(marks: &Marks) -> Server<'_> {
        Server {
            outcome: Outcome::Scored,
            marks: Some(marks),
            baseline: Some(marks),
            last_fault: None,
            is_quarantined: false,
        }
    }

    /// Returns the verdicts on the first server in two equal checks.
    fn twice(servers: &[Server]) -> [Verdict; 2] {
        let first = review(servers).remove(0);
        let mut servers = servers.to_vec();
        servers[0].last_fault = first.fault;
        [first.verdict, review(&servers)[0].verdict]
    }

    #[test]
    fn second_check_quarantines_a_worse_or_silent_server() {
        let good = marks(30);
        let bad = marks(10);
        let silent = Server {
            outcome: Outcome::Unanswered,
            ..scored(&good)
        };
        for (server, fault) in [
            (scored(&bad), Fault::WorseScore),
            (silent, Fault::NoAnswers),
        ] {
            assert_eq!(
                twice(&[server, scored(&good)]),
                [Verdict::Suspected(fault), Verdict::Quarantined(fault)]
            );
        }

        let reviews = review(&[scored(&bad), scored(&good)]);
        assert_eq!(reviews[0].lost, Vec::from_iter(10..30));
        assert_eq!(reviews[1].verdict, Verdict::Passed);
    }

    #[test]
    fn loss_against_the_baseline_counts_unless_the_twin_is_as_bad() {
        let good = marks(30);
        let bad = marks(10);
        let fallen = Server {
            baseline: Some(&good),
            ..scored(&bad)
        };
        let unmeasured = Server {
            outcome: Outcome::Skipped,
            marks: None,
            ..scored(&good)
        };
        assert_eq!(
            twice(&[fallen, unmeasured])[1],
            Verdict::Quarantined(Fault::WorseScore)
        );
        assert_eq!(twice(&[fallen, fallen]), [Verdict::Passed; 2]);
    }

    #[test]
    fn last_server_is_never_quarantined() {
        let good = marks(30);
        let bad = marks(0);
        let fallen = Server {
            baseline: Some(&good),
            ..scored(&bad)
        };
        let last = Verdict::LastServer(Fault::WorseScore);
        assert_eq!(twice(&[fallen])[1], last);

        for (outcome, is_quarantined) in [
            (Outcome::Offline, false),
            (Outcome::Unanswered, false),
            (Outcome::Skipped, true),
        ] {
            let twin = Server {
                outcome,
                is_quarantined,
                ..scored(&good)
            };
            assert_eq!(twice(&[fallen, twin])[1], last, "{outcome:?}");
        }
    }

    #[test]
    fn busy_or_sleeping_server_keeps_its_standing() {
        let good = marks(30);
        for outcome in [Outcome::Skipped, Outcome::Offline] {
            let away = Server {
                outcome,
                ..scored(&good)
            };
            assert_eq!(twice(&[away, scored(&good)]), [Verdict::Unchecked; 2]);
        }
    }

    #[test]
    fn only_a_sound_server_leaves_quarantine() {
        let good = marks(30);
        for (right, twin_right, expected) in [
            (29, 30, Verdict::Released),
            (22, 30, Verdict::StillQuarantined),
            (0, 0, Verdict::StillQuarantined),
        ] {
            let own = marks(right);
            let twin = marks(twin_right);
            let server = Server {
                baseline: Some(&good),
                is_quarantined: true,
                ..scored(&own)
            };
            assert_eq!(review(&[server, scored(&twin)])[0].verdict, expected);
        }
    }
}
