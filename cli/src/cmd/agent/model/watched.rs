//! Active health checking of a model server that its owner runs.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use mesh30k_api::models::ModelState;
use mesh30k_api::work::{ModelOrders, ModelReport};
use mesh30k_client::ApiClient;
use mesh30k_tasks_core::attached::Offer;

use super::super::attempt::{Answer, Attempt, Backend};
use super::{Found, Model};

/// The shortest time between two checks. A failing server is checked this often.
const PAUSE: Duration = Duration::from_secs(1);
/// The further wait before a healthy server is checked again, unless an answer ends first.
const IDLE_PAUSE: Duration = Duration::from_secs(4);

/// A model whose server may stop, load or unload it, or be replaced by another at the same address.
pub(in crate::cmd::agent) struct Watched {
    first: Found,
    /// The context size that the owner has set.
    context_tokens: Option<u32>,
    model: Mutex<Arc<Model>>,
    answered: SyncSender<()>,
    answers: Mutex<Receiver<()>>,
}

impl Watched {
    pub(in crate::cmd::agent) fn new(first: Found, context_tokens: Option<u32>) -> Self {
        let model = Mutex::new(Arc::new(Model::new(first.clone())));
        let (answered, answers) = sync_channel(1);
        Self { first, context_tokens, model, answered, answers: Mutex::new(answers) }
    }

    /// Asks the server again, and updates `found`.
    fn check(&self, found: &mut Found) -> ModelReport {
        let previous_id = found.id.clone();
        if let Err(error) = found.refresh() {
            let failure = Some(format!("{error:#}"));
            return ModelReport { state: ModelState::Failing, failure, ..ModelReport::default() };
        }
        if found.id != previous_id {
            *self.model.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(Model::new(found.clone()));
        }
        ModelReport { context_tokens: self.context_tokens.or(found.facts.context_tokens), ..found.report() }
    }
}

impl Backend for Watched {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let model = Arc::clone(&self.model.lock().unwrap_or_else(PoisonError::into_inner));
        let answer = model.answer(offer, attempt);
        // The request may have loaded the model, or found the server dead. One pending message is enough.
        let _ = self.answered.try_send(());
        answer
    }

    fn watch(&self, node: &ApiClient) {
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut found = self.first.clone();
        loop {
            let report = self.check(&mut found);
            // An unchanged report is sent too, because the node forgets it when it restarts.
            let is_reported = node.post::<_, ModelOrders>("/v1/work/model", &report).is_ok();
            thread::sleep(PAUSE);
            if is_reported && report.failure.is_none() {
                let _ = answers.recv_timeout(IDLE_PAUSE);
            }
        }
    }
}
