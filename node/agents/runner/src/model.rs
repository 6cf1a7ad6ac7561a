//! Active health checking of a model server that its owner runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_agents_core::Offer;
use mesh30k_api::models::ModelState;
use mesh30k_api::routes;
use mesh30k_api::work::ModelReport;
use mesh30k_client::ApiClient;
use mesh30k_models::upstream::{Found, Model};
use parking_lot::Mutex;

use super::attempt::{Answer, Attempt, Backend};

/// The shortest time between two checks. A failing server is checked this often.
const PAUSE: Duration = Duration::from_secs(1);
/// Additional wait before a healthy server is checked again. The end of an answer cuts it short.
const IDLE_PAUSE: Duration = Duration::from_secs(4);

/// A model whose server may stop, load or unload it, or be replaced by another at the same address.
pub struct Watched {
    first: Found,
    /// The context size that the owner has set.
    context_tokens: Option<u32>,
    model: Mutex<Arc<Model>>,
    /// Number of answers in progress.
    answering: AtomicUsize,
    answered: SyncSender<()>,
    answers: Mutex<Receiver<()>>,
}

impl Watched {
    /// Starts from the model that was found when the agent was attached.
    pub fn new(first: Found, context_tokens: Option<u32>) -> Self {
        let model = Mutex::new(Arc::new(Model::new(first.clone())));
        let (answered, answers) = sync_channel(1);
        Self {
            first,
            context_tokens,
            model,
            answering: AtomicUsize::new(0),
            answered,
            answers: Mutex::new(answers),
        }
    }

    /// Returns whether the server may be checked now, given the `last` report.
    ///
    /// A server of an unknown kind may handle only one request at a time. A health check during an
    /// answer would then time out, or even abort the answer, as in llama-cpp-python.
    fn may_check(&self, last: &ModelReport) -> bool {
        last.state != ModelState::Unknown || self.answering.load(Ordering::Relaxed) == 0
    }

    /// Asks the server again, and updates `found`.
    fn check(&self, found: &mut Found) -> ModelReport {
        let previous_id = found.id.clone();
        let previous = found.facts;
        let refreshed = found.refresh();
        if found.id != previous_id
            || (found.facts.kind, found.facts.ollama) != (previous.kind, previous.ollama)
        {
            *self.model.lock() = Arc::new(Model::new(found.clone()));
        }

        if let Err(error) = refreshed {
            let failure = Some(error.to_string());
            return ModelReport {
                state: ModelState::Failing,
                failure,
                ..ModelReport::default()
            };
        }
        self.report_of(found)
    }

    fn report_of(&self, found: &Found) -> ModelReport {
        ModelReport {
            context_tokens: self.context_tokens.or(found.facts.context_tokens),
            ..found.report()
        }
    }
}

impl Backend for Watched {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let model = Arc::clone(&self.model.lock());
        self.answering.fetch_add(1, Ordering::Relaxed);
        let answer = model.answer(offer, attempt);
        self.answering.fetch_sub(1, Ordering::Relaxed);
        // The request may have loaded the model, or found the server dead. One pending message is
        // enough.
        let _ = self.answered.try_send(());
        answer
    }

    fn watch(&self, node: &ApiClient) {
        let answers = self.answers.lock();
        let mut found = self.first.clone();
        let mut report = self.report_of(&found);

        loop {
            if self.may_check(&report) {
                report = self.check(&mut found);
            }

            // An unchanged report is sent too, because the node forgets it when it restarts.
            let is_reported = node.call(routes::REPORT_MODEL.with(&report)).is_ok();

            // This limits the rate of checks, because each answer ends the wait below.
            thread::sleep(PAUSE);
            if is_reported && report.failure.is_none() {
                let _ = answers.recv_timeout(IDLE_PAUSE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Finds a model on a server that answers only `/v1/models`, and then stops.
    fn plain_model() -> Found {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            drop(listener);
            let _ = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let body = r#"{"data":[{"id":"m"}]}"#;
            write!(
                stream,
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .unwrap();
        });
        Found::look_up("m", Some(address.as_str()), None).unwrap()
    }

    #[test]
    fn server_of_an_unknown_kind_is_not_checked_while_it_answers() {
        let found = plain_model();
        let report = found.report();
        let watched = Watched::new(found, None);
        assert!(watched.may_check(&report));
        watched.answering.store(1, Ordering::Relaxed);
        assert!(!watched.may_check(&report));
        for state in [ModelState::Unloaded, ModelState::Failing] {
            assert!(watched.may_check(&ModelReport {
                state,
                ..ModelReport::default()
            }));
        }
    }
}
