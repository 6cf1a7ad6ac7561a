//! The I/O of a task with `compare`: it hashes each output, reports a disagreement to the conflict
//! log, and traces it for the node's own clients. The task's record counts the votes.

mod outputs;

use std::fs::File;
use std::io::{self, ErrorKind};

use mesh30k_api::conflicts::{ConflictTrace, Excerpt, TracedPart, TracedSide};
use mesh30k_blobs::BlobLease;
use mesh30k_membership_core::conflict::{Disagreement, Observation, Side, SideMember, Suspicion};
use mesh30k_tasks_core::driver::FetchError;
use mesh30k_tasks_core::record::Event;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use self::outputs::{Output, read_excerpt};
use super::shared_task::SharedTask;
use super::task::Task;
use crate::services::blocking;

impl SharedTask {
    /// Records the digest with which an output votes.
    pub(super) async fn log_digest(&self, output: &BlobLease) -> Result<(), FetchError> {
        let path = output.path().to_owned();
        let digest = blocking(move || Output::open(&path)?.digest()).await;
        let digest = digest.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::InvalidInput => {
                FetchError::Invalid(Failure::failed(error.to_string()))
            }
            _ => FetchError::Obstacle(error.into()),
        })?;

        let archive = output.blob().hash;
        self.task.log(Event::OutputDigest { archive, digest });
        Ok(())
    }

    /// Reports a conflict if the task's outputs differ.
    pub(super) fn report_disagreement(&self) {
        let sides = self.traced_parts();
        if sides.len() < 2 {
            return;
        }

        let spec = &self.task.submission().spec;
        let members: Vec<Vec<SideMember>> = sides
            .iter()
            .map(|parts| parts.iter().map(|part| part.member.clone()).collect())
            .collect();
        let disagreement =
            Disagreement::new(spec.id, spec.parts.len(), &members, &spec.options.callers);

        // A conflict belongs to one agent, whose sector logs it. For a job, use one of its host's.
        let services = &self.context.services;
        let roster = services.ledger.reader().roster();
        let agent = disagreement.dissenters_first().find_map(|member| {
            let of_host = roster.hosted_by(member.host).next();
            member.agent.or(of_host.map(|agent| agent.id))
        });

        tracing::debug!(sides = sides.len(), ?agent, "the outputs differ");
        if let Some(agent) = agent {
            let observation = Observation::Disagreement(Box::new(disagreement));
            services.arrival.suspect(Suspicion::new(agent, observation));
        }
    }

    /// Returns the parts of each side, the largest side first.
    fn traced_parts(&self) -> Vec<Vec<TracedPart>> {
        let sides = self.task.record().sides();
        sides
            .into_iter()
            .map(|parts| {
                let traced = parts.into_iter().filter_map(|part| self.traced_part(part));
                traced.collect()
            })
            .collect()
    }

    fn traced_part(&self, part: u32) -> Option<TracedPart> {
        let submission = self.task.submission();
        let pin = submission.pins.get(part as usize)?;
        let member = self.context.name_of(pin.host);
        let version = self.task.record().version_of(part, &member);
        Some(TracedPart {
            part,
            name: submission.spec.parts.get(part as usize)?.name.clone(),
            member: SideMember {
                host: pin.host,
                agent: pin.agent,
                version: version.map(|version| version.short()),
            },
        })
    }

    /// This function blocks.
    fn trace(&self, logged: &[Side]) -> io::Result<ConflictTrace> {
        // A retry may have changed the order of the sides, but no member has changed its side.
        let current = self.traced_parts();
        let mut sides = Vec::new();
        let mut first_output = None;
        for (index, side) in logged.iter().enumerate() {
            let parts = current.iter().find(|parts| has_member_of(parts, side));
            let parts = parts.cloned().unwrap_or_default();
            let mut output = self.output_of(&parts)?;

            let divergence = match (&mut output, &mut first_output) {
                (Some(output), Some(first)) => output.divergence_from(first)?,
                _ => None,
            };
            sides.push(TracedSide {
                parts,
                stdout: output.as_mut().map(|it| it.excerpt(0)).transpose()?,
                divergence,
            });
            if index == 0 {
                first_output = output;
            }
        }

        let submission = self.task.submission();
        let spec = &submission.spec;
        let stdin = match spec.parts.first() {
            Some(part) => self.excerpt_of(&part.stdin)?,
            None => None,
        };
        Ok(ConflictTrace {
            label: spec.label.clone(),
            command: spec.first_command().map(str::to_owned).collect(),
            stdin,
            token: submission.token_name,
            after: spec.options.after.clone(),
            sides,
        })
    }

    /// Opens the output of a side. Returns `None` if the blob store has evicted all of its copies.
    fn output_of(&self, parts: &[TracedPart]) -> io::Result<Option<Output>> {
        let lease = parts.iter().find_map(|traced| {
            let record = self.task.record();
            let archive = record.parts().get(traced.part as usize)?.result()?.output;
            drop(record);
            self.lease(&archive)
        });
        lease.map(|lease| Output::open(lease.path())).transpose()
    }

    fn excerpt_of(&self, blob: &BlobRef) -> io::Result<Option<Excerpt>> {
        if blob.size == 0 {
            return read_excerpt(io::empty(), 0).map(Some);
        }
        let Some(lease) = self.lease(blob) else {
            return Ok(None);
        };
        read_excerpt(File::open(lease.path())?, blob.size).map(Some)
    }

    fn lease(&self, blob: &BlobRef) -> Option<BlobLease> {
        let services = &self.context.services;
        services.blobs.get(services.me(), blob)
    }
}

impl Task {
    /// Returns the private details of the disagreement that this task has reported.
    ///
    /// # Errors
    /// Fails if the input or an output is stored, but cannot be read.
    pub async fn trace(&self, logged: &Disagreement) -> io::Result<ConflictTrace> {
        let shared = self.0.clone();
        let sides = logged.sides.clone();
        blocking(move || shared.trace(&sides)).await
    }
}

fn has_member_of(parts: &[TracedPart], side: &Side) -> bool {
    side.members.first().is_some_and(|first| {
        let mut members = parts.iter().map(|part| &part.member);
        members.any(|member| member.host == first.host && member.agent == first.agent)
    })
}
