//! Task submission and results.
//!
//! The node owns a task: it places the parts, verifies the results and pays for them, whether or
//! not the client stays connected. The client stores the program and its input as blobs, submits a
//! [`TaskSpec`] and reads the results. Every request needs a token; see [`ApiClient::as_owner`].
//!
//! # Example
//!
//! ```no_run
//! use mesh30k_client::ApiClient;
//! use mesh30k_client::tasks::wasm_task;
//!
//! let node = ApiClient::new("http://127.0.0.1:7400").as_owner()?;
//! let module = node.put_blob_file("sqlite.wasm".as_ref())?;
//! let query = node.put_blob_bytes(b"select 6*7;")?;
//! let task = node.submit_task(&wasm_task("sqlite", module, &[], &[query]))?;
//! assert_eq!(node.part_stdout(&task.id, 0)?, b"42\n");
//! # Ok::<(), mesh30k_client::ClientError>(())
//! ```

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufReader, Read};
use std::time::Duration;

use borsh::BorshDeserialize as _;
use mesh30k_api::routes;
use mesh30k_api::tasks::{
    AcknowledgeRequest, AgentQuery, CancelAnswer, CancelRequest, ChangeParams, EndedParams,
    ListParams, LiveFrame, LiveParams, LogChunk, LogParams, OutputParams, PartRow, PartSpec,
    PartsParams, Program, ProofRow, RESULTS_PAGE_MAX, RangeParams, RetryRequest, TASKS_PAGE_MAX,
    TaskFilter, TaskOptions, TaskPage, TaskSpec, TaskState, TaskStatus, TimelineEntry, WasmProgram,
};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Limits;
use mesh30k_types::output::{LogStream, OutputIndex};

use crate::clock::wall_us;
use crate::{ApiClient, ClientError};

/// Duration of one long poll. It is shorter than any request timeout that callers use.
pub const POLL: Duration = Duration::from_millis(500);
/// Timeout of a proof, for which the validators compile the module and run the job again.
const PROVE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Timeout of a bulk cancellation, which syncs one journal for each task.
const BULK_CANCEL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Returns a new, unique task id.
pub fn random_id() -> Hash {
    // An id must be unique, but not secret. The standard library seeds `RandomState` from the
    // operating system.
    let words = [(); 4].map(|()| RandomState::new().hash_one(wall_us()).to_le_bytes());
    Hash::of(words.as_flattened())
}

/// Returns a task that runs `module` once for each of `stdins`. The program's name is `label`, and
/// `args` follow it.
pub fn wasm_task(label: &str, module: BlobRef, args: &[&str], stdins: &[BlobRef]) -> TaskSpec {
    let args = [label]
        .iter()
        .chain(args)
        .map(|arg| (*arg).to_owned())
        .collect();
    let program = WasmProgram {
        module,
        args,
        env: BTreeMap::new(),
        mounts: Vec::new(),
        limits: Limits::default(),
    };
    task(label.to_owned(), Program::Wasm(program), stdins)
}

/// Returns a task that sends each of `stdins` to an attached agent that matches `query`.
pub fn agent_task(query: AgentQuery, stdins: &[BlobRef]) -> TaskSpec {
    task(query.to_string(), Program::Agent(query), stdins)
}

/// Returns a task with a random id that runs `program` once for each of `stdins`.
pub fn task(label: String, program: Program, stdins: &[BlobRef]) -> TaskSpec {
    let part = |&stdin: &BlobRef| PartSpec {
        name: String::new(),
        stdin,
        args: Vec::new(),
        mounts: Vec::new(),
        values: Vec::new(),
    };
    let parts = stdins.iter().map(part).collect();
    TaskSpec {
        id: random_id(),
        label,
        program,
        parts,
        options: TaskOptions::default(),
    }
}

impl ApiClient {
    /// Submits a task and returns once the node has stored it. Submitting the same task again
    /// returns the first one.
    pub fn submit_task(&self, spec: &TaskSpec) -> Result<TaskStatus, ClientError> {
        self.record_via(spec)?;
        self.sanitise_status(spec.id, self.call(routes::SUBMIT_TASK.with(spec))?)
    }

    /// Lists the tasks, newest first.
    pub fn tasks(&self) -> Result<Vec<TaskStatus>, ClientError> {
        Ok(self.list_tasks(&TaskFilter::default(), usize::MAX)?.tasks)
    }

    /// Lists the newest `limit` tasks that match a filter, with as many requests as that takes.
    pub fn list_tasks(&self, filter: &TaskFilter, limit: usize) -> Result<TaskPage, ClientError> {
        join_pages(limit, |before, wanted| {
            let page = self.call(routes::TASKS.query(&ListParams {
                state: filter.state,
                name: filter.name.clone(),
                named: filter.named,
                token: filter.token,
                own: filter.own,
                before: before.map(|id| id.to_string()),
                limit: Some(wanted),
            }))?;
            let tasks = page
                .tasks
                .into_iter()
                .map(|task| self.sanitise_status("", task))
                .collect::<Result<_, _>>()?;
            Ok(TaskPage { tasks, ..page })
        })
    }

    /// Returns the status of a task.
    pub fn task(&self, id: &Hash) -> Result<TaskStatus, ClientError> {
        self.find_task(&id.to_string())
    }

    /// Returns the status of the only task whose id starts with the hexadecimal digits in `prefix`.
    pub fn find_task(&self, prefix: &str) -> Result<TaskStatus, ClientError> {
        self.sanitise_status(prefix, self.call(routes::TASK.at(prefix))?)
    }

    /// Returns the status of a task once its version exceeds `after`, or after [`POLL`].
    pub fn poll_task(&self, id: &Hash, after: u64) -> Result<TaskStatus, ClientError> {
        let query = ChangeParams {
            after: Some(after),
            wait_ms: POLL.as_millis() as u64,
        };
        self.sanitise_status(id, self.call(routes::TASK.at(id).query(&query))?)
    }

    /// Waits until a task has ended and is paid, so that its bill is final. A failed task is not an
    /// error. A damaged task never settles, so it is returned at once.
    pub fn wait_task(&self, id: &Hash) -> Result<TaskStatus, ClientError> {
        let mut status = self.task(id)?;
        while !status.state.has_ended()
            || (!status.is_settled && status.state != TaskState::Damaged)
        {
            status = self.poll_task(id, status.version)?;
        }
        Ok(status)
    }

    /// Lists all parts of a task with their results.
    pub fn task_parts(&self, id: &Hash) -> Result<Vec<PartRow>, ClientError> {
        let mut rows = Vec::new();
        loop {
            let from = rows
                .last()
                .map_or(0, |row: &PartRow| row.part.saturating_add(1));
            let page = self.task_parts_page(id, from, RESULTS_PAGE_MAX)?;
            let is_last = page.len() < RESULTS_PAGE_MAX;
            rows.extend(page);
            if is_last {
                return Ok(rows);
            }
        }
    }

    /// Lists up to `limit` parts, starting with the index `from`.
    pub fn task_parts_page(
        &self,
        id: &Hash,
        from: u32,
        limit: usize,
    ) -> Result<Vec<PartRow>, ClientError> {
        let query = PartsParams {
            from,
            limit: Some(limit),
            status: None,
        };
        self.call(routes::TASK_PARTS.at(id).query(&query))
    }

    /// Lists the next parts in the order in which they ended, skipping `after` of them. The list is
    /// empty if no further part ends within `wait`. The rows include the small archives, which
    /// still need [`Self::acknowledge_parts`].
    pub fn ended_parts(
        &self,
        id: &Hash,
        after: usize,
        wait: Duration,
    ) -> Result<Vec<PartRow>, ClientError> {
        let query = EndedParams {
            after,
            wait_ms: wait.as_millis() as u64,
            inline: true,
        };
        self.call(routes::ENDED_PARTS.at(id).query(&query))
    }

    /// Reads a piece of a running or finished part's stream, from the byte `offset`.
    pub fn part_log(
        &self,
        id: &Hash,
        part: u32,
        stream: LogStream,
        offset: u64,
    ) -> Result<LogChunk, ClientError> {
        self.call(
            routes::PART_LOG
                .at(id, part)
                .query(&LogParams { stream, offset }),
        )
    }

    /// Follows the current or the next attempt of a native part, from these bytes of its stdout and
    /// stderr. The frames end with that attempt, or with the connection.
    pub fn live_output(
        &self,
        id: &Hash,
        part: u32,
        [stdout, stderr]: [u64; 2],
    ) -> Result<impl Iterator<Item = LiveFrame> + use<>, ClientError> {
        let query = LiveParams { stdout, stderr };
        let request = routes::LIVE_OUTPUT.at(id, part).query(&query);
        let mut body = BufReader::new(self.open_body(&request.into_request()?, None)?);
        Ok(std::iter::from_fn(move || {
            LiveFrame::deserialize_reader(&mut body).ok()
        }))
    }

    /// Sends the stdin of a task with `streams_stdin`, as it is read. The job sees end-of-file only
    /// if `stdin` ends without an error. Otherwise the task fails.
    pub fn send_stdin(&self, id: &Hash, stdin: &mut dyn Read) -> Result<TaskStatus, ClientError> {
        let path = routes::SEND_STDIN.path().replace("{id}", &id.to_string());
        let request = self
            .post_once(&path)?
            .content_type("application/octet-stream")
            .config()
            .timeout_global(None)
            .build();
        let answer = request.send(ureq::SendBody::from_reader(stdin));
        self.sanitise_status(id, self.read(&path, answer)?)
    }

    /// Returns the hash of `bytes` bytes of a part's output archive, from `offset`.
    pub fn hash_output(
        &self,
        id: &Hash,
        part: u32,
        offset: u64,
        bytes: u64,
    ) -> Result<Hash, ClientError> {
        let query = RangeParams { offset, bytes };
        self.call_without_timeout(routes::PART_OUTPUT_HASH.at(id, part).query(&query))
    }

    /// Returns a task's timeline, oldest entry first.
    pub fn task_timeline(&self, id: &Hash) -> Result<Vec<TimelineEntry>, ClientError> {
        self.call(routes::TASK_TIMELINE.at(id))
    }

    /// Opens a part's output archive, which the node may evict afterwards. Returns `None` if the
    /// part has no result after [`POLL`].
    pub fn part_output(
        &self,
        id: &Hash,
        part: u32,
    ) -> Result<Option<Box<dyn Read + '_>>, ClientError> {
        self.open_output(id, part, OutputParams::default())
    }

    /// Like [`Self::part_output`], but the node keeps the archive until
    /// [`Self::acknowledge_parts`].
    pub fn peek_output(
        &self,
        id: &Hash,
        part: u32,
    ) -> Result<Option<Box<dyn Read + '_>>, ClientError> {
        self.peek_output_from(id, part, 0, None)
    }

    /// Like [`Self::peek_output`], from the byte `offset`. With a `hash`, it fails if the part has
    /// another result by now.
    pub fn peek_output_from(
        &self,
        id: &Hash,
        part: u32,
        offset: u64,
        hash: Option<Hash>,
    ) -> Result<Option<Box<dyn Read + '_>>, ClientError> {
        let query = OutputParams {
            keep: true,
            offset,
            hash,
            ..OutputParams::default()
        };
        self.open_output(id, part, query)
    }

    /// Tells the node that these outputs are stored elsewhere, so that it may evict them.
    pub fn acknowledge_parts(&self, id: &Hash, parts: &[u32]) -> Result<(), ClientError> {
        for batch in parts.chunks(RESULTS_PAGE_MAX) {
            let request = AcknowledgeRequest {
                parts: batch.to_vec(),
            };
            self.call(routes::ACKNOWLEDGE_PARTS.at(id).with(&request))?;
        }
        Ok(())
    }

    fn open_output(
        &self,
        id: &Hash,
        part: u32,
        query: OutputParams,
    ) -> Result<Option<Box<dyn Read + '_>>, ClientError> {
        let query = OutputParams {
            wait_ms: POLL.as_millis() as u64,
            ..query
        };
        let body = self.call_stream(routes::PART_OUTPUT.at(id, part).query(&query))?;
        Ok(body.map(|body| body as Box<dyn Read>))
    }

    /// Waits for a part's result and returns its stdout. Fails if the task ends without that
    /// result.
    pub fn part_stdout(&self, id: &Hash, part: u32) -> Result<Vec<u8>, ClientError> {
        let path = routes::PART_OUTPUT.at(id, part).into_request()?.target;
        let mut state = TaskState::Running;
        loop {
            if let Some(archive) = self.part_output(id, part)? {
                return read_stdout(archive)
                    .map_err(|error| self.unexpected(&path, &error.to_string()));
            }
            if state.has_ended() {
                return Err(self.unexpected(
                    &path,
                    &format!("the part has no result, and the task's state is `{state}`"),
                ));
            }
            state = self.task(id)?.state;
        }
    }

    /// Cancels a task. It keeps the results that it has, and this waits until they are paid.
    pub fn cancel_task(&self, id: &Hash) -> Result<TaskStatus, ClientError> {
        self.sanitise_status(id, self.call(routes::CANCEL_TASK.at(id))?)
    }

    /// Cancels many tasks, and returns once that is on the node's disk. It does not wait for
    /// payments.
    pub fn cancel_tasks(&self, request: &CancelRequest) -> Result<CancelAnswer, ClientError> {
        self.call_within(routes::CANCEL_TASKS.with(request), BULK_CANCEL_TIMEOUT)
    }

    /// Runs the unfinished parts of a failed or cancelled task.
    pub fn retry_task(&self, id: &Hash, request: &RetryRequest) -> Result<TaskStatus, ClientError> {
        if let Some(origin) = request.code.as_ref().and_then(|code| code.origin.as_ref()) {
            self.record_command_via(*id, origin)?;
        }
        let status = self.call(routes::RETRY_TASK.at(id).with(request))?;
        if request.code.is_some() {
            self.record_secrets_via(*id, request.secrets.names())?;
        }
        self.sanitise_status(id, status)
    }

    /// Proves a task's false receipts to the validators. This discloses the input of the affected
    /// parts.
    pub fn prove_task(&self, id: &Hash) -> Result<Vec<ProofRow>, ClientError> {
        self.call_within(routes::PROVE_TASK.at(id), PROVE_TIMEOUT)
    }
}

/// Returns the usual name of a stream.
pub const fn stream_name(stream: LogStream) -> &'static str {
    match stream {
        LogStream::Stdout => "stdout",
        LogStream::Stderr => "stderr",
    }
}

fn read_stdout(mut archive: impl Read) -> io::Result<Vec<u8>> {
    let index = OutputIndex::read(&mut archive)?;
    let mut stdout = Vec::new();
    if archive
        .by_ref()
        .take(index.stdout_bytes)
        .read_to_end(&mut stdout)? as u64
        != index.stdout_bytes
    {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    // Only a response that was read to its end leaves the connection open for the next request.
    io::copy(&mut archive, &mut io::sink())?;
    Ok(stdout)
}

/// Joins pages until there are `limit` tasks. `fetch` takes the id of the last task so far, and a
/// page size.
fn join_pages(
    limit: usize,
    mut fetch: impl FnMut(Option<Hash>, usize) -> Result<TaskPage, ClientError>,
) -> Result<TaskPage, ClientError> {
    let mut list = fetch(None, limit.min(TASKS_PAGE_MAX))?;
    while list.older > 0 && list.tasks.len() < limit {
        let before = list.tasks.last().map(|task| task.id);
        match fetch(before, (limit - list.tasks.len()).min(TASKS_PAGE_MAX)) {
            // The node has forgotten that task meanwhile, so continue from the previous one.
            Err(ClientError::Refused(problem)) if problem.status == 404 && before.is_some() => {
                drop(list.tasks.pop())
            }
            Err(error) => return Err(error),
            Ok(page) if page.tasks.is_empty() => list.older = 0,
            Ok(page) => {
                list.older = page.older;
                list.tasks.extend(page.tasks);
            }
        }
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, TimeMs};
    use mesh30k_types::output::{Exit, archive};

    use super::*;

    #[test]
    fn listing_survives_a_task_that_is_forgotten_between_pages() {
        let [newest, forgotten, oldest] = [1, 2, 3].map(|byte| Hash([byte; 32]));
        let payer = AccountId([0; 20]);
        let status = |id| TaskStatus::without_parts(id, TaskState::Done, TimeMs(0), payer);
        let not_found = r#"{ "type": "", "title": "", "status": 404, "detail": "" }"#;
        let list = join_pages(usize::MAX, |before, _| match before {
            None => Ok(TaskPage {
                tasks: vec![status(newest), status(forgotten)],
                older: 1,
                ..TaskPage::default()
            }),
            Some(id) if id == newest => Ok(TaskPage {
                tasks: vec![status(oldest)],
                ..TaskPage::default()
            }),
            Some(_) => Err(ClientError::Refused(
                serde_json::from_str(not_found).unwrap(),
            )),
        });
        assert_eq!(
            list.unwrap()
                .tasks
                .iter()
                .map(|task| task.id)
                .collect::<Vec<_>>(),
            [newest, oldest]
        );
    }

    #[test]
    fn equal_tasks_have_distinct_ids_and_equal_jobs() {
        let blob = BlobRef::of(b"");
        let [first, second] = [(); 2].map(|()| wasm_task("echo", blob, &["a"], &[blob]));
        assert_ne!(first.id, second.id);
        assert_eq!(
            (&first.program, &first.parts),
            (&second.program, &second.parts)
        );
        assert!(matches!(first.program, Program::Wasm(program) if program.args == ["echo", "a"]));
    }

    #[test]
    fn truncated_stdout_is_an_error() {
        let bytes = archive(Exit::Code(0), b"out", b"!");
        assert_eq!(read_stdout(bytes.as_slice()).unwrap(), b"out");
        assert!(read_stdout(&bytes[..bytes.len() - 2]).is_err());
    }
}
