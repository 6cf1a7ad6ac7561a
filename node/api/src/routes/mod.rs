//! The route table: every route of the API, declared once.
//!
//! The server's router, its access control, the OpenAPI description and the client all follow from
//! this table. A row has this form:
//!
//! ```text
//! /// Summary for the OpenAPI description
//! NAME: METHOD "/path/{argument}", Permission + via, at Argument, query Query, with Body => Answer;
//! ```
//!
//! `at`, `query` and `with` are optional. So is `+ via`, which lets [`GET_VIA`] and [`POST_VIA`]
//! carry the route to another member. Each row becomes an [`Endpoint`] and an entry of [`ROUTES`].
//!
//! To add a route:
//!
//! 1. Add its row here.
//! 2. Register its handler in the server: `.route(routes::REVOKE_TOKEN, revoke)`.
//! 3. Name it in the table "Who may call which route" of docs/SECURITY.md.
//!
//! Tests fail if a step is missing, or if the handler's types are not those of the row. A client
//! fills in the inputs with the methods of the same names, and gets the row's answer:
//!
//! ```text
//! let answer = client.call(routes::REVOKE_TOKEN.at(&name))?;
//! let answer = client.call(routes::CREATE_TOKEN.with(&request))?;
//! ```

#[macro_use]
mod endpoint;
mod lookup;

use mesh30k_agents_core::{LeaseId, Tool};
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::features::policy::Denial;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::types::{AccountId, EscrowId, Hash, NodeId, ProposalId, Scope, TxId};
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_ledger::witness::Witness;
use mesh30k_plans_core::api as plans;
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::connectivity::Target;
use mesh30k_types::evidence::EvidenceRow;
use mesh30k_types::host_dir::DirName;
use serde_json::Value;

pub use self::endpoint::{EncodeError, Endpoint, Method, Raw, Request, Route, Text};
pub use self::lookup::{is_carried_via, via_target};
use crate::wait::Wait;
use crate::{
    accounts, agents, ask, blobs, blocks, calls, carbon, conflicts, conversations, data_sets,
    delegations, diagnosis, earnings, environments, escrows, event_log, events, explorer, feeds,
    freezes, harness, heal, health, jobs, live, market, members, mesh, model_list, models, nodes,
    parameters, pool, proposals, report, reserve, resources, reviews, rewards, roles, runs, scores,
    search, stakes, start_barrier, status, subscribers, tasks, tokens, transactions, trends,
    tuning, validators, views, work,
};

routes! {
    // The node

    /// Check liveness
    LIVENESS: GET "/healthz", Public => Raw;
    /// Check readiness
    READINESS: GET "/readyz", Public => Raw;
    /// Get Prometheus metrics
    METRICS: GET "/metrics", ReadMetrics => Raw;
    /// Get the node's status
    STATUS: GET "/v1/status", ReadMesh => status::Status;
    /// Get this OpenAPI description
    OPENAPI: GET "/v1/openapi.json", ReadLedger => Value;
    /// Explain a problem type
    PROBLEM: GET "/problems/{name}", ReadLedger, at Text => Raw;
    /// Get the history of key metrics
    TRENDS: GET "/v1/trends", ReadMesh, query trends::TrendParams => trends::Trends;
    /// Stream live updates
    LIVE: GET "/v1/live", ReadMesh => Raw;
    /// Get one snapshot of the live state
    LIVE_STATE: GET "/v1/live/state", ReadMesh => live::LiveState;
    /// Get this node's earnings for the last 24 hours
    EARNINGS: GET "/v1/earnings", ReadMesh => earnings::Earnings;
    /// Get the machine's resources and what the node offers to other nodes
    RESOURCES: GET "/v1/resources", ReadMesh => resources::Resources;
    /// Get SLIs and their SLO targets, by hour or day
    REPORT: GET "/v1/report", ReadMesh, query report::SliParams => report::SliReport;
    /// Explain why this node is not ready
    WHY_NOT_READY: GET "/v1/why/not-ready", ReadMesh => diagnosis::Diagnosis;
    /// Explain why this node's agents get no work
    WHY_NO_WORK: GET "/v1/why/no-work", ReadMesh,
        query diagnosis::NoWorkParams => diagnosis::Diagnosis;
    /// Explain who may run native jobs here, and what this machine enforces
    WHY_NATIVE: GET "/v1/why/native", ReadMesh => diagnosis::Diagnosis;
    /// Explain why this node was not paid
    WHY_UNPAID: GET "/v1/why/unpaid", ReadMesh => diagnosis::Diagnosis;
    /// Explain why agents missed T
    WHY_LATE: GET "/v1/why/late", ReadMesh, query diagnosis::LateParams => diagnosis::Diagnosis;
    /// Explain whether a vote was counted
    WHY_VOTE: GET "/v1/why/vote", ReadMesh, query diagnosis::VoteParams => diagnosis::Diagnosis;
    /// Explain a transaction's status
    WHY_TRANSACTION: GET "/v1/why/transaction/{id}", ReadMesh, at TxId => diagnosis::Diagnosis;

    // Tokens and logins

    /// Get the location of the owner token
    OWNER: GET "/v1/owner", FindOwner => tokens::OwnerAnswer;
    /// List spending tokens
    TOKENS: GET "/v1/tokens", Administer => Vec<tokens::TokenRow>;
    /// Create a spending token
    CREATE_TOKEN: POST "/v1/tokens", Administer, with tokens::TokenRequest => tokens::TokenAnswer;
    /// Give a token a new secret
    ROTATE_TOKEN: POST "/v1/tokens/{name}/rotate", Administer, at AgentName => tokens::TokenAnswer;
    /// Let a token spend its whole limit again
    RENEW_TOKEN: POST "/v1/tokens/{name}/renew", Administer, at AgentName => tokens::TokenRow;
    /// Revoke a token, and cancel its tasks
    REVOKE_TOKEN: POST "/v1/tokens/{name}/revoke", Administer, at AgentName => tokens::RevokeAnswer;
    /// Create a login token for the dashboard
    LOG_IN: POST "/v1/logins", Administer => tokens::LoginAnswer;
    /// Revoke all login tokens, and cancel their tasks
    REVOKE_LOGINS: POST "/v1/logins/revoke", Administer => tokens::RevokeAnswer;
    /// Revoke the login token that this request carries
    LOG_OUT: POST "/v1/logout", Operate => work::Accepted;
    /// Get this token's spending limit and spending
    BUDGET: GET "/v1/budget", ReadBudget => calls::BudgetAnswer;

    // Tasks

    /// Submit a task
    SUBMIT_TASK: POST "/v1/tasks", SubmitTasks + via, with tasks::TaskSpec => tasks::TaskStatus;
    /// List tasks and model calls, newest first
    TASKS: GET "/v1/tasks", FollowWork + via, query tasks::ListParams => tasks::TaskPage;
    /// Cancel tasks by id, or all that match a filter
    CANCEL_TASKS: POST "/v1/tasks/cancel", FollowWork + via,
        with tasks::CancelRequest => tasks::CancelAnswer;
    /// Get the status of a task or model call, or wait for it to change
    TASK: GET "/v1/tasks/{id}", FollowWork + via,
        at Text, query tasks::ChangeParams => tasks::TaskStatus;
    /// List a task's parts and their results
    TASK_PARTS: GET "/v1/tasks/{id}/parts", FollowWork + via,
        at Text, query tasks::PartsParams => Vec<tasks::PartRow>;
    /// List a task's parts in the order in which they ended
    ENDED_PARTS: GET "/v1/tasks/{id}/results", FollowWork + via,
        at Text, query tasks::EndedParams => Vec<tasks::PartRow>;
    /// List the parts that are running or queued on a host
    RUNNING_PARTS: GET "/v1/tasks/{id}/running", FollowWork + via, at Text => Vec<tasks::PartRow>;
    /// Summarise a task's parts, and when and where they ran
    TASK_OVERVIEW: GET "/v1/tasks/{id}/overview", FollowWork + via, at Text => tasks::PartsOverview;
    /// Ask the hosts what the running parts have used so far
    TASK_USAGE: GET "/v1/tasks/{id}/usage", FollowWork + via, at Text => Vec<tasks::PartUsage>;
    /// Read the end of a part's stdout and stderr
    PART_TAILS: GET "/v1/tasks/{id}/parts/{part}/tails", FollowWork + via,
        at tasks::PartPath => tasks::PartTails;
    /// Download a part's output archive
    PART_OUTPUT: GET "/v1/tasks/{id}/parts/{part}/output", FollowWork + via,
        at tasks::PartPath, query tasks::OutputParams => Raw;
    /// Hash a range of a part's output archive
    PART_OUTPUT_HASH: GET "/v1/tasks/{id}/parts/{part}/output-hash", FollowWork + via,
        at tasks::PartPath, query tasks::RangeParams => mesh30k_ledger::types::Hash;
    /// Follow the stdout and stderr of a running part
    LIVE_OUTPUT: GET "/v1/tasks/{id}/parts/{part}/live", FollowWork + via,
        at tasks::PartPath, query tasks::LiveParams => Raw;
    /// Send the stdin of a task that is already running
    SEND_STDIN: POST "/v1/tasks/{id}/stdin", SubmitTasks, at Text, with Raw => tasks::TaskStatus;
    /// Read the last output of attempts without a result
    STOPPED_LOGS: GET "/v1/tasks/{id}/stopped-logs", FollowWork + via,
        at Text, query tasks::StoppedParams => tasks::StoppedLogs;
    /// Read the stdout or stderr of a running or finished part
    PART_LOG: GET "/v1/tasks/{id}/parts/{part}/log", FollowWork + via,
        at tasks::PartPath, query tasks::LogParams => tasks::LogChunk;
    /// List the files that a running part has written
    PART_FILES: GET "/v1/tasks/{id}/parts/{part}/files", FollowWork + via,
        at tasks::PartPath, query tasks::FilesParams => tasks::PartFiles;
    /// Read a file of a running part
    PART_FILE: GET "/v1/tasks/{id}/parts/{part}/file", FollowWork + via,
        at tasks::PartPath, query tasks::FileParams => tasks::PartFileChunk;
    /// Let the node evict outputs that the client has stored
    ACKNOWLEDGE_PARTS: POST "/v1/tasks/{id}/acknowledge", StageJobs + via,
        at Text, with tasks::AcknowledgeRequest => tasks::TaskStatus;
    /// Get the command, the commit, the changes and the packages of one revision of a task's code
    TASK_REVISION: GET "/v1/tasks/{id}/revision", StageJobs + via,
        at Text, query tasks::RevisionParams => tasks::RevisionAnswer;
    /// Get a task's timeline, oldest first
    TASK_TIMELINE: GET "/v1/tasks/{id}/timeline", FollowWork + via,
        at Text => Vec<tasks::TimelineEntry>;
    /// Cancel a task and wait up to 20 seconds until its results are paid
    CANCEL_TASK: POST "/v1/tasks/{id}/cancel", FollowWork + via, at Text => tasks::TaskStatus;
    /// Run the unfinished or failed parts of a task again
    RETRY_TASK: POST "/v1/tasks/{id}/retry", SubmitTasks + via,
        at Text, with tasks::RetryRequest => tasks::TaskStatus;
    /// Prove a task's false receipts, which discloses their jobs to the validators
    PROVE_TASK: POST "/v1/tasks/{id}/prove", Administer + via, at Text => Vec<tasks::ProofRow>;
    /// Upgrade the connection to a tunnel into a running part
    OPEN_TUNNEL: POST "/v1/tasks/{id}/parts/{part}/tunnel", StageJobs + via,
        at tasks::PartPath, query tasks::TunnelParams, with Target => Raw;
    /// Ask the hosts for their current rates and load
    QUOTES: GET "/v1/quotes", Administer => tasks::QuotesAnswer;
    /// Resolve a conda or Python environment to exact versions
    RESOLVE_ENVIRONMENT: POST "/v1/environments", StageJobs + via,
        with environments::EnvironmentRequest => environments::Environment;
    /// List this machine's data sets
    DATA_SETS: GET "/v1/data-sets", Administer => Vec<data_sets::DataSet>;
    /// Offer a directory of this machine to native jobs
    ADD_DATA_SET: POST "/v1/data-sets", Administer,
        with data_sets::DataSet => data_sets::AddedDataSet;
    /// Ask the members for their data sets, and which paths their jobs find
    SEARCH_DATA_SETS: POST "/v1/data-sets/search", StageJobs + via,
        with data_sets::DataSearch => Vec<data_sets::MemberData>;
    /// Stop offering a data set
    REMOVE_DATA_SET: POST "/v1/data-sets/{name}/remove", Administer,
        at DirName => data_sets::RemovedDataSet;
    /// List the jobs that run or wait on this machine
    JOBS: GET "/v1/jobs", Administer => jobs::JobList;
    /// Stop jobs on this machine, so that they run again elsewhere
    STOP_JOBS: POST "/v1/jobs/stop", Administer, with jobs::StopJobs => jobs::StoppedJobs;
    /// Let running jobs finish, and take no new ones
    DRAIN_JOBS: POST "/v1/jobs/drain", Administer => jobs::JobList;
    /// Take jobs again, including those that were stopped
    RESUME_JOBS: POST "/v1/jobs/resume", Administer => jobs::JobList;
    /// Forward a GET request to another member
    GET_VIA: GET "/v1/via/{member}/{*path}", Administer, at Raw => Raw;
    /// Forward a POST request to another member
    POST_VIA: POST "/v1/via/{member}/{*path}", Administer, at Raw, with Raw => Raw;

    // Blobs

    /// List pinned blobs and hosted replicas
    BLOBS: GET "/v1/blobs", Administer + via, query blobs::BlobQuery => blobs::BlobList;
    /// Store the request body as a blob
    UPLOAD_BLOB: POST "/v1/blobs", SubmitTasks + via, with Raw => BlobRef;
    /// Get a blob's size and settings
    BLOB: GET "/v1/blobs/{hash}", StageJobs + via, at Text => blobs::BlobRow;
    /// Read a blob
    BLOB_CONTENT: GET "/v1/blobs/{hash}/content", Administer + via,
        at Text, query blobs::ContentQuery => Raw;
    /// Get the progress of a fetch, by the blob's full hash
    FETCH_PROGRESS: GET "/v1/blobs/{hash}/fetch", Administer + via, at Hash => blobs::FetchProgress;
    /// Fetch a file or directory from other nodes, and wait for it
    FETCH_BLOB: POST "/v1/blobs/{hash}/fetch", Administer + via,
        at Text, with blobs::BlobFetch => blobs::BlobRow;
    /// Pin a blob, and set its replicas and readers
    PIN_BLOB: POST "/v1/blobs/{hash}/pin", Administer + via,
        at Text, with blobs::BlobPin => blobs::BlobRow;
    /// Remove a blob's pin and replicas
    UNPIN_BLOB: POST "/v1/blobs/{hash}/unpin", Administer + via, at Text => BlobRef;
    /// Delete a blob and its replicas
    REMOVE_BLOB: POST "/v1/blobs/{hash}/remove", Administer + via, at Text => BlobRef;
    /// Store many small blobs
    UPLOAD_BLOB_BATCH: POST "/v1/blob-batches", StageJobs + via,
        with blobs::BlobBatch => blobs::BlobRefs;
    /// Make room for an upload, and list the blobs that the node lacks
    PREPARE_UPLOAD: POST "/v1/blob-uploads", StageJobs + via,
        with blobs::BlobRefs => blobs::BlobRefs;
    /// Delete another node's blobs, except those that jobs or replicas need
    EVICT_BLOBS: POST "/v1/blob-evictions", Administer + via,
        with blobs::BlobEviction => blobs::EvictedBlobs;

    // Attached agents

    /// List attached agents
    AGENTS: GET "/v1/agents", Operate => Vec<agents::AttachedRow>;
    /// Attach an agent
    ATTACH_AGENT: POST "/v1/agents", Administer, with agents::Declaration => agents::AttachAnswer;
    /// Get an attached agent
    AGENT: GET "/v1/agents/{name}", Administer, at AgentName => agents::AttachedRow;
    /// Get an agent's recent log entries, by its name or id
    AGENT_LOG: GET "/v1/agents/{id}/log", Operate, at AgentName => Vec<agents::LogRow>;
    /// Get an agent's earnings for the last 24 hours
    AGENT_EARNINGS: GET "/v1/agents/{name}/earnings", Administer,
        at AgentName => earnings::AgentEarnings;
    /// Run an unpaid test call on an agent
    TRY_AGENT: POST "/v1/agents/{name}/trial", Administer,
        at AgentName, query agents::TrialParams, with agents::TrialRequest => agents::TrialAnswer;
    /// Replace the tools of an attached MCP server
    SET_AGENT_TOOLS: POST "/v1/agents/{name}/tools", Administer,
        at AgentName, with Vec<Tool> => work::Accepted;
    /// Detach an agent and delete its saved definition
    DETACH_AGENT: POST "/v1/agents/{name}/detach", Administer, at AgentName => work::Accepted;
    /// Detach an agent and delete its state
    FORGET_AGENT: POST "/v1/agents/{name}/forget", Administer, at AgentName => work::Accepted;
    /// Attach subscribers that share one token
    ATTACH_GROUP: POST "/v1/agent-groups", Administer,
        with agents::GroupDeclaration => agents::GroupAnswer;
    /// List the agents that start with the node
    SAVED_AGENTS: GET "/v1/saved-agents", Operate => Vec<agents::SavedRow>;
    /// List agent checkpoints and their replicas
    CHECKPOINTS: GET "/v1/checkpoints", Administer => Vec<agents::CheckpointRow>;
    /// List the shared contexts of one node's agents
    CONTEXTS: GET "/v1/contexts", Administer,
        query agents::ContextParams => Vec<agents::ContextRow>;
    /// Submit a task that sends one text to an agent, or runs one program
    START_CALL: POST "/v1/calls", Call, with calls::CallRequest => calls::CallRow;
    /// Get a call's answer and bill, or wait for them
    CALL: GET "/v1/calls/{id}", Call, at Hash, query Wait => calls::CallRow;
    /// List the questions that wait for this node's human agents
    REVIEWS: GET "/v1/reviews", Operate => Vec<reviews::ReviewRow>;
    /// Answer or decline a question
    ANSWER_REVIEW: POST "/v1/reviews/{id}", Operate,
        at LeaseId, with reviews::ReviewAnswer => work::Accepted;

    // An agent's own requests

    /// Wait for an agent's next call
    NEXT_CALL: POST "/v1/work/next", Work, query Wait => Option<work::LeasedCall>;
    /// Renew a call's lease (heartbeat)
    WORK_HEARTBEAT: POST "/v1/work/{lease}/heartbeat", Work,
        at LeaseId, with work::HeartbeatRequest => work::Accepted;
    /// Report a call as ready at its start barrier, and wait for its start time
    WORK_READY: POST "/v1/work/{lease}/ready", Work,
        at LeaseId, query Wait => Option<start_barrier::StartWindow>;
    /// Report when a call passed its start barrier
    WORK_STARTED: POST "/v1/work/{lease}/started", Work,
        at LeaseId, with start_barrier::StartReport => work::Accepted;
    /// Submit the next part of a result
    WORK_CHUNK: POST "/v1/work/{lease}/chunk", Work,
        at LeaseId, with work::ChunkRequest => work::Accepted;
    /// Submit a result
    WORK_DONE: POST "/v1/work/{lease}/done", Work,
        at LeaseId, with work::DoneRequest => work::Accepted;
    /// Report a call as failed
    WORK_FAIL: POST "/v1/work/{lease}/fail", Work,
        at LeaseId, with work::FailRequest => work::Accepted;
    /// Save the agent's state for later calls
    WORK_STATE: POST "/v1/work/{lease}/state", Work,
        at LeaseId, with work::StateRequest => work::Accepted;
    /// Wait for the next notices to a token's subscribers
    NEXT_NOTICES: POST "/v1/work/events/next", Work,
        query Wait, with subscribers::NoticesRequest => subscribers::NoticesAnswer;
    /// Report what subscribers did in an event
    REPORT_EVENTS: POST "/v1/work/events/report", Work,
        with subscribers::ReportsRequest => work::Accepted;
    /// Check whether a long-running program must be restarted
    SUPERVISE: POST "/v1/work/supervise", Work,
        with work::SuperviseRequest => work::SuperviseAnswer;
    /// Report the state and the abilities of the agent's model
    REPORT_MODEL: POST "/v1/work/model", Work, with work::ModelReport => work::Accepted;
    /// Detach the agent that owns the token
    WORK_DETACH: POST "/v1/work/detach", Work => work::Accepted;

    // Models and conversations

    /// Ask the council or one model a question, and stream the answer
    ASK: POST "/v1/ask", Operate, with ask::AskRequest => Raw;
    /// List the agents that serve a language model, with their speed and price
    MODEL_SERVERS: GET "/v1/model-servers", ReadMesh,
        query models::ModelParams => Vec<models::ModelRow>;
    /// List the models with their files, servers and scores, the best first
    MODEL_LIST: GET "/v1/model-list", ReadMesh,
        query model_list::ModelListParams => model_list::ModelList;
    /// List the scores by which this node ranks models
    MODEL_SCORES: GET "/v1/model-scores", ReadMesh => Vec<scores::ScoreRow>;
    /// Store a server's score on a set of questions, and compare it with its baseline
    RECORD_MODEL_SCORE: POST "/v1/model-scores", Administer,
        with scores::ScoreRequest => scores::ScoreRow;
    /// Start or stop sharing this node's scores on a set with all members
    SHARE_MODEL_SCORES: POST "/v1/model-scores/share", Administer,
        with scores::ShareRequest => work::Accepted;
    /// Quarantine or release the servers of a model after the check of a shared set
    REVIEW_MODEL_SERVERS: POST "/v1/model-scores/review", Administer,
        with scores::ReviewRequest => Vec<scores::ReviewRow>;
    /// List the quarantined agents that serve a language model
    QUARANTINED_MODEL_SERVERS: GET "/v1/model-servers/quarantined", ReadMesh
        => Vec<models::ModelRow>;
    /// Apply the model settings in the node's data directory
    RELOAD_MODELS: POST "/v1/served-models/reload", Administer => Vec<models::ServedModelRow>;
    /// Fetch a served model's files, and wait for them
    FETCH_MODEL: POST "/v1/served-models/{name}/fetch", Administer, at AgentName => work::Accepted;
    /// Get the recent loads, crashes and output of a model's server
    MODEL_LOG: GET "/v1/served-models/{name}/log", Administer, at AgentName => Vec<agents::LogRow>;
    /// Unload a model once its running requests have finished
    UNLOAD_MODEL: POST "/v1/served-models/{name}/unload", Administer,
        at AgentName => models::UnloadAnswer;
    /// List conversations, most recently used first
    CONVERSATIONS: GET "/v1/conversations", Ask => Vec<conversations::ConversationRow>;
    /// Get a conversation's members, token budgets and pinned facts
    CONVERSATION: GET "/v1/conversations/{name}", Ask,
        at AgentName => conversations::ConversationRow;
    /// Create a conversation, or hand it over to other partners
    SET_PARTNERS: POST "/v1/conversations/{name}", Ask,
        at AgentName, with conversations::PartnersRequest => conversations::ConversationRow;
    /// Send new messages and stream the answers
    TAKE_TURN: POST "/v1/conversations/{name}/turns", Ask,
        at AgentName, with conversations::TurnRequest => Raw;
    /// Get a conversation's full transcript
    TRANSCRIPT: GET "/v1/conversations/{name}/transcript", Ask,
        at AgentName => Vec<conversations::TranscriptEntry>;
    /// Pin a fact, so that it is in every prompt
    PIN_FACT: POST "/v1/conversations/{name}/pin", Ask,
        at AgentName, with conversations::FactRequest => conversations::ConversationRow;
    /// Unpin a fact
    UNPIN_FACT: POST "/v1/conversations/{name}/unpin", Ask,
        at AgentName, with conversations::FactRequest => conversations::ConversationRow;
    /// Delete a conversation and its transcript
    DELETE_CONVERSATION: POST "/v1/conversations/{name}/delete", Ask,
        at AgentName => work::Accepted;

    // Plans

    /// List the actions, agents and models that a plan can use
    PLAN_CATALOG: GET "/v1/plans/catalog", ProposePlans => Catalog;
    /// Check a plan without storing it
    CHECK_PLAN: POST "/v1/plans/check", ProposePlans, with plans::PlanRequest => plans::CheckAnswer;
    /// Check, simulate and store a plan
    STORE_PLAN: POST "/v1/plans", ProposePlans, with plans::PlanRequest => plans::PlanDetail;
    /// List the stored plans, newest first
    PLANS: GET "/v1/plans", Operate => Vec<plans::PlanRow>;
    /// Get a plan with its steps, inputs and latest simulation
    PLAN: GET "/v1/plans/{id}", Operate, at Text => plans::PlanDetail;
    /// Approve a plan with a budget and an expiry
    APPROVE_PLAN: POST "/v1/plans/{id}/approve", Operate,
        at Text, with plans::ApproveRequest => plans::PlanRow;
    /// Revoke an approval, stop its schedule and runs, or delete a proposal
    REVOKE_PLAN: POST "/v1/plans/{id}/revoke", Operate, at Text => plans::PlanRow;
    /// Start a run of an approved plan, or activate its schedule
    RUN_PLAN: POST "/v1/plans/{id}/run", Operate,
        at Text, with plans::StartRequest => plans::StartAnswer;
    /// List the runs of plans, newest first
    RUNS: GET "/v1/runs", Operate => Vec<plans::RunRow>;
    /// Get a run's progress and questions, or wait for them to change
    RUN: GET "/v1/runs/{id}", Operate, at Text, query runs::RunChangeParams => plans::RunDetail;
    /// Get up to 1,000 entries of a run's audit log, oldest first
    RUN_LOG: GET "/v1/runs/{id}/log", Operate,
        at Text, query runs::AuditParams => Vec<plans::AuditEntry>;
    /// Download the result of a step
    RUN_OUTPUT: GET "/v1/runs/{id}/output", Operate, at Text, query runs::StepParams => Raw;
    /// Stop a run from starting new calls
    PAUSE_RUN: POST "/v1/runs/{id}/pause", Operate, at Text => plans::RunRow;
    /// Continue a paused or failed run, optionally with a new budget
    RESUME_RUN: POST "/v1/runs/{id}/resume", Operate,
        at Text, with plans::ResumeRequest => plans::RunRow;
    /// End a run and cancel its calls
    CANCEL_RUN: POST "/v1/runs/{id}/cancel", Operate, at Text => plans::RunRow;
    /// List the files that a run has changed or holds back, with their diffs
    RUN_CHANGES: GET "/v1/runs/{id}/changes", Administer, at Text => Vec<plans::FileWrite>;
    /// Write the files that a trial has held back
    APPLY_RUN: POST "/v1/runs/{id}/apply", Administer, at Text => plans::FolderUpdate;
    /// End a run, and restore the files that it has changed
    UNDO_RUN: POST "/v1/runs/{id}/undo", Administer, at Text => plans::FolderUpdate;
    /// Answer a run's question
    ANSWER_RUN: POST "/v1/runs/{id}/answer", Operate,
        at Text, with plans::AnswerRequest => plans::RunRow;

    // Events

    /// Plan an event and get its earliest feasible T
    PLAN_EVENT: POST "/v1/events/plan", Operate, with events::PlanRequest => events::PlanAnswer;
    /// List events started on this node, newest first
    EVENTS: GET "/v1/events", Operate, query events::ListParams => Vec<events::EventReport>;
    /// Start a signed event
    START_EVENT: POST "/v1/events", Operate,
        query events::StartParams, with transactions::HexBody => events::EventAccepted;
    /// Get an event's report
    EVENT: GET "/v1/events/{id}", Operate,
        at EventId, query events::ReportParams => events::EventReport;
    /// List what each agent did in an event
    EVENT_AGENTS: GET "/v1/events/{id}/agents", Operate,
        at EventId, query events::AgentsParams => events::EventAgentsPage;
    /// Cancel an event before T
    CANCEL_EVENT: POST "/v1/events/{id}/cancel", Administer, at EventId => events::EventReport;

    // The mesh and its health

    /// List the members and open invitations of a private mesh
    MEMBERS: GET "/v1/members", ReadMesh => members::MemberList;
    /// Get each member's used and free resources, and the jobs by person
    POOL: GET "/v1/pool", ReadMesh => pool::PoolUsage;
    /// List registered nodes and their software versions
    MESH_NODES: GET "/v1/mesh/nodes", ReadMesh, query nodes::NodeParams => Vec<nodes::NodeRow>;
    /// List the slowest agents (excluding people) and their bottlenecks
    SLOW_AGENTS: GET "/v1/mesh/slow", ReadMesh, query report::SlowParams => Vec<mesh::SlowRow>;
    /// List sectors and clusters with their coordinators and leads
    MESH_TREE: GET "/v1/mesh/tree", ReadMesh => mesh::MeshTree;
    /// Get the placement of all agents
    MESH_LAYOUT: GET "/v1/mesh/layout", ReadMesh => mesh::MeshLayout;
    /// List agents and their states
    MESH_AGENTS: GET "/v1/mesh/agents", ReadMesh, query mesh::AgentParams => Vec<mesh::AgentRow>;
    /// Search for the best matching agents
    FIND_AGENTS: GET "/v1/mesh/find", ReadMesh, query mesh::FindParams => Vec<mesh::FoundRow>;
    /// Search the names and descriptions of attached agents
    SEARCH_AGENTS: GET "/v1/mesh/search", ReadMesh,
        query search::AgentSearch => search::AgentMatches;
    /// Get agent counts, scores and latencies
    MESH_STATISTICS: GET "/v1/mesh/statistics", ReadMesh,
        query mesh::StatisticsParams => Vec<mesh::StatisticsRow>;
    /// Get the impedance history of an agent or sector
    MESH_HISTORY: GET "/v1/mesh/history", ReadMesh,
        query mesh::HistoryParams => mesh::HistoryAnswer;
    /// Get the operating mode, tripped circuit breakers and failures
    HEALTH: GET "/v1/health", ReadMesh => health::HealthReport;
    /// Open or close a circuit breaker with a signed operator command
    COMMAND_BREAKER: POST "/v1/breakers", Administer,
        with transactions::HexBody => health::HealthReport;
    /// List state changes and their reasons, newest first
    EVENT_LOG: GET "/v1/event-log", ReadLedger => Vec<event_log::Change>;
    /// Wait for the next state changes
    EVENT_LOG_NEXT: GET "/v1/event-log/next", ReadLedger,
        query event_log::NextChanges => event_log::EventLogPage;
    /// Preview the repairs for a part of the mesh (dry run)
    PREVIEW_HEAL: GET "/v1/heal/{scope}", ReadMesh, at Scope => heal::HealReport;
    /// Repair a part of the mesh with a signed operator command
    HEAL: POST "/v1/heal", Administer, with transactions::HexBody => heal::HealReport;
    /// List conflicts that are open or keep an agent in quarantine
    CONFLICTS: GET "/v1/conflicts", Administer,
        query conflicts::ConflictParams => conflicts::ConflictList;
    /// Read a sector's conflict log
    CONFLICT_LOG: GET "/v1/conflicts/log", Administer,
        query conflicts::ConflictLogParams => conflicts::ConflictChain;
    /// Get a conflict and its evidence
    CONFLICT: GET "/v1/conflicts/{id}", Administer, at Text => conflicts::ConflictRow;
    /// Resolve a conflict with a signed operator command
    RESOLVE_CONFLICT: POST "/v1/conflicts/resolutions", Administer,
        with transactions::HexBody => conflicts::ConflictRow;

    // The ledger

    /// Get the chain's identity, newest block and health
    CHAIN: GET "/v1/chain", ReadLedger => explorer::ChainRow;
    /// Find the accounts, transactions, blocks, proposals and nodes that a text names
    SEARCH: GET "/v1/search", ReadLedger, query explorer::SearchQuery => Vec<explorer::SearchHit>;
    /// Get the genesis
    GENESIS: GET "/v1/genesis", ReadLedger => Genesis;
    /// Submit a signed transaction
    SUBMIT_TRANSACTION: POST "/v1/transactions", Transact,
        query Wait, with transactions::HexBody => transactions::TransactionRow;
    /// Submit a batch of independent transactions
    SUBMIT_TRANSACTIONS: POST "/v1/transactions/batch", Administer,
        query Wait, with transactions::BatchBody => transactions::BatchAnswer;
    /// Simulate an unsigned transaction (dry run)
    SIMULATE_TRANSACTION: POST "/v1/transactions/simulate", Transact,
        with transactions::DryRunBody => transactions::DryRunRow;
    /// Get a transaction's status and result
    TRANSACTION: GET "/v1/transactions/{id}", ReadLedger,
        at TxId, query Wait => transactions::TransactionRow;
    /// Get what a final transaction says, and the time of its block
    TRANSACTION_CONTENT: GET "/v1/transactions/{id}/content", ReadLedger,
        at TxId => explorer::TransactionContent;
    /// Get an account
    ACCOUNT: GET "/v1/accounts/{id}", ReadLedger, at AccountId => accounts::AccountRow;
    /// Get an account's locked and pending funds, and its open tabs
    ACCOUNT_FUNDS: GET "/v1/accounts/{id}/funds", ReadLedger, at AccountId => accounts::AccountFunds;
    /// List an account's transactions and movements of money
    ACCOUNT_HISTORY: GET "/v1/accounts/{id}/history", ReadLedger,
        at AccountId, query accounts::HistoryQuery => accounts::HistoryPage;
    /// Get an account's signing policy
    ACCOUNT_KEYS: GET "/v1/accounts/{id}/keys", ReadLedger, at AccountId => accounts::KeysAnswer;
    /// Get an account's dividends
    ACCOUNT_REWARDS: GET "/v1/accounts/{id}/rewards", ReadLedger,
        at AccountId => rewards::RewardsAnswer;
    /// Get a transaction's finality proof
    RECEIPT: GET "/v1/receipts/{id}", ReadLedger, at TxId => Receipt;
    /// Prove an account's state or absence
    ACCOUNT_PROOF: GET "/v1/proofs/accounts/{id}", ReadLedger, at AccountId => StateReceipt;
    /// Prove the value of a state key, given in hexadecimal
    KEY_PROOF: GET "/v1/proofs/keys/{key}", ReadLedger, at Text => StateReceipt;
    /// Prove that a block is final
    BLOCK_PROOF: GET "/v1/proofs/blocks/{height}", ReadLedger,
        at blocks::BlockName => FinalityProof;
    /// Prove all records from which a client can compute an answer itself
    WITNESS: POST "/v1/proofs/answers", ReadLedger, with views::Question => Witness;
    /// List the changes of the validator set, oldest first, with their proofs
    VALIDATOR_CHANGES: GET "/v1/proofs/validators", ReadLedger,
        query views::ChangesQuery => Vec<ValidatorSetChange>;
    /// List final blocks, newest first
    BLOCKS: GET "/v1/blocks", ReadLedger, query explorer::BlocksQuery => explorer::BlockPage;
    /// Get a final block
    BLOCK: GET "/v1/blocks/{height}", ReadLedger,
        at blocks::BlockName, query blocks::BlockQuery => blocks::BlockRow;
    /// List registered nodes with their names and records
    NODES: GET "/v1/nodes", ReadLedger, query explorer::NodesQuery => explorer::NodePage;
    /// Get a registered node with its name and record
    NODE: GET "/v1/nodes/{id}", ReadLedger, at NodeId => explorer::NodeEntry;
    /// List evidence against validators
    EVIDENCE: GET "/v1/evidence", ReadLedger => Vec<EvidenceRow>;
    /// List accounts that have bonded stake
    STAKES: GET "/v1/stakes", ReadLedger, query stakes::AccountPage => Vec<stakes::StakeRow>;
    /// Get an account's stake
    STAKE: GET "/v1/stakes/{owner}", ReadLedger, at stakes::Owner => stakes::StakeAnswer;
    /// Get an escrow
    ESCROW: GET "/v1/escrows/{id}", ReadLedger, at EscrowId => escrows::EscrowAnswer;
    /// List awards for contributions
    AWARDS: GET "/v1/awards", ReadLedger, query rewards::AwardCursor => rewards::AwardsPage;
    /// Get the amount to reserve in addition to a part's price
    RESERVE: GET "/v1/reserve", ReadMesh, query reserve::ReserveParams => reserve::ReserveAnswer;
    /// Search the market's listings
    LISTINGS: GET "/v1/listings", ReadMesh,
        query market::ListingsQuery => market::Page<market::ListingRow>;
    /// Get a listing
    LISTING: GET "/v1/listings/{id}", ReadMesh,
        at Text, query market::ListingParams => market::ListingRow;
    /// Ask the seller's node whether it can deliver a listing's blob
    CHECK_LISTING: POST "/v1/listings/{id}/check", Administer, at Hash => market::Deliverable;
    /// Fetch a bought blob from the seller's node, and wait for it
    DOWNLOAD_LISTING: POST "/v1/listings/{id}/download", Administer,
        at Hash, with market::Download => blobs::BlobRow;
    /// Get energy and carbon totals over a block range
    CARBON_REPORT: GET "/v1/carbon/report", ReadLedger, query carbon::PageQuery => carbon::CarbonPage;
    /// Get the effective carbon intensities
    CARBON_INTENSITY: GET "/v1/carbon/intensity", ReadLedger,
        query feeds::ZoneFilter => feeds::IntensityAnswer;
    /// List carbon credits
    CARBON_CREDITS: GET "/v1/carbon/credits", ReadLedger => carbon::CreditsAnswer;
    /// Get a period's emissions and payments, and account balances
    CARBON_SUMMARY: GET "/v1/carbon/summary", ReadLedger,
        query carbon::SummaryQuery => carbon::CarbonSummary;
    /// Get an account's declarations and carbon credits
    CARBON_ACCOUNT: GET "/v1/carbon/accounts/{account}", ReadLedger,
        at AccountId => carbon::CarbonAccount;
    /// List the declarations that wait for the reviewers
    DECLARATIONS: GET "/v1/carbon/declarations", ReadLedger => Vec<carbon::DeclarationRow>;
    /// List emergencies and their signals
    EMERGENCIES: GET "/v1/carbon/emergencies", ReadLedger => Vec<feeds::EmergencyRow>;

    // Governance

    /// List proposals and their tallies
    PROPOSALS: GET "/v1/proposals", ReadLedger,
        query proposals::ProposalsQuery => proposals::ProposalPage;
    /// Show what a proposal would change if executed now
    SIMULATE_PROPOSAL: POST "/v1/proposals/simulate", Transact,
        with proposals::SimulateProposal => proposals::ProposalSimulation;
    /// Get a proposal
    PROPOSAL: GET "/v1/proposals/{id}", ReadLedger,
        at ProposalId, query proposals::ProposalQuery => proposals::ProposalDetail;
    /// List the votes on a proposal
    PROPOSAL_VOTES: GET "/v1/proposals/{id}/votes", ReadLedger,
        at ProposalId, query proposals::VotesQuery => Vec<proposals::BallotRow>;
    /// List an account's delegates and delegators
    DELEGATIONS: GET "/v1/delegations/{account}", ReadLedger,
        at AccountId => delegations::Delegations;
    /// List the current parameters
    PARAMETERS: GET "/v1/parameters", ReadLedger => Vec<parameters::ParameterRow>;
    /// Get the limits that no vote can change
    CONSTITUTION: GET "/v1/constitution", ReadLedger => parameters::ConstitutionAnswer;
    /// List active freezes
    FREEZES: GET "/v1/freezes", ReadLedger => Vec<freezes::FreezeRow>;
    /// List the freezes and thaws that are collecting signatures
    FREEZE_ORDERS: GET "/v1/freezes/orders", ReadLedger => freezes::FreezeOrders;
    /// Open or sign an order, with a transaction that has one operator's signature
    SIGN_FREEZE_ORDER: POST "/v1/freezes/orders", Transact,
        with transactions::HexBody => freezes::FreezeOrderRow;
    /// List the denied modules, agents and skills
    POLICY: GET "/v1/policy", ReadLedger => Vec<Denial>;
    /// List role holders
    ROLES: GET "/v1/roles", ReadLedger => Vec<roles::RoleHolderRow>;
    /// Get the current operator keys
    OPERATORS: GET "/v1/operators", ReadLedger => Operators;
    /// List validators
    VALIDATORS: GET "/v1/validators", ReadLedger => validators::ValidatorsAnswer;
    /// List the running canaries and their reports
    CANARIES: GET "/v1/canaries", ReadLedger => Vec<tuning::CanaryRow>;
    /// Get a proposal's canary, running or decided
    CANARY: GET "/v1/canaries/{id}", ReadLedger, at ProposalId => tuning::CanaryRow;
    /// Get the metrics that have worsened, and a draft proposal
    SUGGESTIONS: GET "/v1/suggestions", ReadMesh => tuning::Suggestions;

    // Test networks

    /// Test networks only: inject faults, suspicions or conflicts
    INJECT_CONFLICT: POST "/v1/harness/conflicts", Administer, with harness::Injection => ();
    /// Test networks only: get the actual times at which agents acted in an event
    HARNESS_RELEASES: GET "/v1/harness/releases", ReadMesh,
        query harness::ReleaseParams => Vec<harness::ReleaseRow>;
    /// Test networks only: get the actual times at which agents were paused
    HARNESS_PAUSES: GET "/v1/harness/pauses", ReadMesh,
        query harness::PauseParams => Vec<harness::PauseRow>;
    /// Test networks only: list long-running tasks
    HARNESS_TASKS: GET "/v1/harness/tasks", ReadMesh => Vec<&'static str>;
    /// Test networks only: inject a panic into a task
    INJECT_PANIC: POST "/v1/harness/tasks/{name}/panic", Administer, at Text => ();

    // The dashboard

    /// Get the dashboard
    DASHBOARD: GET "/", Public => Raw;
    /// Get the explorer
    EXPLORER: GET "/explorer", Public => Raw;
    /// Get a file of the dashboard
    DASHBOARD_FILE: GET "/page/{*file}", Public, at Raw => Raw;
    /// List the keys that sign the dashboard's commands
    SIGNER: GET "/signer", Operate => Raw;
    /// Preview a command of the dashboard
    PREVIEW_COMMAND: POST "/signer/preview", Operate, with Raw => Raw;
    /// Sign and send a command of the dashboard
    EXECUTE_COMMAND: POST "/signer/execute", Operate, with Raw => Raw;

    // The gateways, which follow the specifications of MCP and OpenAI

    /// Send a message to the MCP server
    MCP: POST "/mcp", Ask, with Raw => Raw;
    /// List the models
    OPENAI_MODELS: GET "/openai/v1/models", Ask => Value;
    /// Describe a model
    OPENAI_MODEL: GET "/openai/v1/models/{*id}", Ask, at Raw => Raw;
    /// Complete a chat
    CHAT: POST "/openai/v1/chat/completions", Ask, with Raw => Raw;
    /// Complete a text
    COMPLETE: POST "/openai/v1/completions", Ask, with Raw => Raw;
    /// Answer a request of OpenAI's Responses API
    RESPOND: POST "/openai/v1/responses", Ask, with Raw => Raw;
    /// Answer a request of Anthropic's Messages API
    MESSAGES: POST "/openai/v1/messages", Ask, with Raw => Raw;
    /// Count the tokens of such a request
    COUNT_TOKENS: POST "/openai/v1/messages/count_tokens", Ask, with Raw => Raw;
    /// Compute embeddings
    EMBED: POST "/openai/v1/embeddings", Ask, with Raw => Raw;
    /// Rank documents
    RERANK: POST "/openai/v1/rerank", Ask, with Raw => Raw;
    /// Turn text into speech
    SPEAK: POST "/openai/v1/audio/speech", Ask, with Raw => Raw;
    /// Turn speech into text
    TRANSCRIBE: POST "/openai/v1/audio/transcriptions", Ask, with Raw => Raw;
    /// Turn speech into English text
    TRANSLATE: POST "/openai/v1/audio/translations", Ask, with Raw => Raw;
    /// Complete a text, in llama.cpp's format
    LLAMA_COMPLETION: POST "/openai/completion", Ask, with Raw => Raw;
    /// The same, under its other name
    LLAMA_COMPLETIONS: POST "/openai/completions", Ask, with Raw => Raw;
    /// Fill a gap in source code
    INFILL: POST "/openai/infill", Ask, with Raw => Raw;
    /// Apply a model's chat template
    APPLY_TEMPLATE: POST "/openai/apply-template", Ask, with Raw => Raw;
    /// Turn text into tokens
    TOKENIZE: POST "/openai/tokenize", Ask, with Raw => Raw;
    /// Turn tokens into text
    DETOKENIZE: POST "/openai/detokenize", Ask, with Raw => Raw;
}
