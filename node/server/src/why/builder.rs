//! Builder for a [`Diagnosis`].

use mesh30k_api::diagnosis::{Diagnosis, Finding, FindingKind, Severity};
use mesh30k_api::status::Status;

/// Collects the findings about one question.
pub(super) struct DiagnosisBuilder {
    kind: FindingKind,
    diagnosis: Diagnosis,
}

impl DiagnosisBuilder {
    /// Starts a diagnosis of `source`, whose own findings are of the given kind.
    pub(super) const fn new(kind: FindingKind, source: String) -> Self {
        Self {
            kind,
            diagnosis: Diagnosis {
                source,
                findings: Vec::new(),
            },
        }
    }

    /// Starts a diagnosis of the last final block. The node's relevant alerts are its first causes.
    pub(super) fn from_alerts(
        kind: FindingKind,
        status: &Status,
        is_relevant: impl Fn(&Finding) -> bool,
    ) -> Self {
        let source = format!(
            "final block {} of {}",
            status.final_height, status.final_time
        );
        let findings = status
            .alerts
            .iter()
            .filter(|alert| is_relevant(alert))
            .cloned()
            .collect();
        Self {
            kind,
            diagnosis: Diagnosis { source, findings },
        }
    }

    /// Adds a cause of the problem.
    pub(super) fn cause(&mut self, cause: impl Into<String>, command: Option<&str>) {
        self.add(Severity::Warn.of(self.kind, cause), command);
    }

    /// Adds a cause that the user can remove.
    pub(super) fn cause_with_remedy(&mut self, cause: &str, remedy: &str, command: Option<&str>) {
        self.add(
            Severity::Warn.of(self.kind, cause).with_remedy(remedy),
            command,
        );
    }

    /// Adds an observation that is not a cause. If there is no cause, the first one answers the
    /// question.
    pub(super) fn note(&mut self, text: impl Into<String>, command: Option<&str>) {
        self.add(Severity::Ok.of(self.kind, text), command);
    }

    fn add(&mut self, finding: Finding, command: Option<&str>) {
        self.diagnosis.findings.push(Finding {
            command: command.map(str::to_owned),
            ..finding
        });
    }

    /// Returns the causes and then the observations, each in the order in which they were added.
    pub(super) fn build(mut self) -> Diagnosis {
        self.diagnosis
            .findings
            .sort_by_key(|finding| finding.severity == Severity::Ok);
        self.diagnosis
    }
}
