//! Rewrites the journal of each task, one at a time.

use mesh30k_home::store::{Epoch, Log, Store, StoreError, Table};
use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use mesh30k_tasks_core::record::{Event, Submission};
use mesh30k_tasks_core::spec::PartSpec;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::task_events::{self, OldEvent};

/// A journal has one submission, then its parts, and then its events.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record<Head, Change> {
    Submission {
        epoch: Epoch,
        parts: usize,
        submission: Head,
    },
    Parts(Vec<PartSpec>),
    Event((TimeMs, Change)),
}

type OldRecord = Record<OldSubmission, OldEvent>;
type NewRecord = Record<Box<Submission>, Event>;

#[derive(Deserialize)]
struct OldSubmission {
    /// The submitter's token, and what it was charged in advance.
    token: Option<(Hash, Uftns)>,
    token_name: Option<AgentName>,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

/// Converts all tasks. Returns the sentences for the owner.
pub(super) fn convert(store: &Store) -> Result<Vec<String>, StoreError> {
    let mut notices = Vec::new();
    for id in Log::ids(store, Table::Tasks)? {
        notices.extend(convert_journal(Log::new(store, Table::Tasks, &id))?);
    }
    Ok(notices)
}

fn convert_journal(mut log: Log) -> Result<Vec<String>, StoreError> {
    if log.read().required_record::<NewRecord>().is_ok() {
        return Ok(Vec::new());
    }

    let mut reader = log.read();
    let (epoch, parts, mut submission) = match reader.required_record::<OldRecord>() {
        Ok(Record::Submission {
            epoch,
            parts,
            submission,
        }) => (
            epoch,
            parts,
            submission.convert().map_err(StoreError::Undecodable)?,
        ),
        Ok(_) => return Err(reader.misplaced()),
        Err(StoreError::MissingRecord { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut records = vec![NewRecord::Submission {
        epoch,
        parts,
        submission: Box::new(submission.clone()),
    }];

    let old_records = match reader.remaining_records::<OldRecord>() {
        Ok(old_records) => old_records,
        // An earlier repair has left a gap. The task stays damaged, and shows only its submission.
        Err(StoreError::MissingRecord { .. }) => return log.append(&records).map(|()| Vec::new()),
        Err(error) => return Err(error),
    };

    let mut old_events = Vec::new();
    for record in old_records {
        match record {
            Record::Submission { .. } => return Err(reader.misplaced()),
            Record::Parts(further) => {
                submission.spec.parts.extend_from_slice(&further);
                records.push(Record::Parts(further));
            }
            Record::Event(entry) => old_events.push(entry),
        }
    }

    let converted = task_events::convert(&submission, old_events);
    records.extend(converted.events.into_iter().map(Record::Event));
    log.replace(&records)?;
    Ok(converted.notices)
}

impl OldSubmission {
    fn convert(self) -> serde_json::Result<Submission> {
        let mut fields = Value::Object(self.fields);
        let options = fields
            .pointer_mut("/spec/options")
            .and_then(Value::as_object_mut);
        let is_delegated = options.and_then(|it| it.remove("is_delegated")) == Some(json!(true));

        let is_member = self.token_name.and_then(AgentName::member).is_some();
        let submitter = match self.token {
            Some((token, _)) if is_member => Caller::Member(token),
            Some((token, _)) => Caller::Token(token),
            None if is_delegated => Caller::Login,
            None => Caller::Owner,
        };

        fields["submitter"] = json!(submitter);
        fields["advance"] = json!(self.token.map_or(Uftns::ZERO, |(_, advance)| advance));
        fields["token_name"] = json!(self.token_name);
        serde_json::from_value(fields)
    }
}
