//! Finds a model on a server, and queries its properties. No query loads or wakes a model.

use std::time::Duration;

use mesh30k_agents::one_line;
use mesh30k_api::models::{Endpoint, ModelKind, ModelState};
use mesh30k_api::work::ModelReport;
use mesh30k_client::urls::percent_encode;
use mesh30k_types::json::parse_untrusted;
use serde_json::{Value, json};

use super::facts::{Facts, OllamaPlace};
use super::http::{API_KEY_VARIABLE, Address, error_message};

/// Default addresses of Ollama, llama.cpp and vLLM.
const DEFAULT_SERVERS: [&str; 3] = [
    "http://127.0.0.1:11434",
    "http://127.0.0.1:8080",
    "http://127.0.0.1:8000",
];
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of models that an error lists.
const LISTED_MAX: usize = 20;
/// llama.cpp does not report whether it runs with `--reranking`, so it is probed with an empty
/// rerank request. A reranker answers with this status, and any other server with 501. It logs
/// neither.
pub(super) const RERANKER_STATUS: u16 = 400;

/// The reason why a model cannot be found on a server, as a sentence for its owner.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LookupError(String);

/// A model on a server.
#[derive(Clone)]
pub struct Found {
    pub(crate) address: Address,
    /// The name that the owner gave.
    wanted: String,
    /// The server's name for the model.
    pub id: String,
    pub facts: Facts,
    /// The entry of `/v1/models` from which `facts` come. It is null after a failure, which may be
    /// a restart.
    entry: Value,
}

impl Found {
    /// Looks for `wanted` on `server`, or else on the default servers. Only `server` gets the API
    /// key. Blocks.
    ///
    /// # Errors
    /// Fails if no server answers, the name matches no model or several, or the model runs in
    /// Ollama's cloud.
    pub fn look_up(
        wanted: &str,
        server: Option<&str>,
        api_key: Option<&str>,
    ) -> Result<Self, LookupError> {
        let addresses = match server {
            Some(url) => vec![Address::new(url, api_key)],
            None => DEFAULT_SERVERS.map(|url| Address::new(url, None)).to_vec(),
        };

        let mut models = Vec::new();
        let mut problems = Vec::new();
        for address in &addresses {
            match list(address) {
                Ok(listed) => models.extend(listed.into_iter().map(|entry| (address, entry))),
                Err(error) => problems.push(error.0),
            }
        }

        let problems = problems.join("; ");
        if models.is_empty() {
            let hint = if server.is_none() {
                "; start a model server, or pass its URL with --server"
            } else {
                ""
            };
            return Err(LookupError(format!("{problems}{hint}")));
        }

        let ids: Vec<_> = models
            .iter()
            .map(|(_, entry)| entry["id"].as_str().unwrap_or_default())
            .collect();
        let explain = |error| {
            if problems.is_empty() {
                error
            } else {
                LookupError(format!("{error}; {problems}"))
            }
        };
        let index = choose(wanted, &ids).map_err(explain)?;

        let (address, entry) = &models[index];
        let facts = describe(address, ids[index], entry, None)?;
        check_place(ids[index], facts.ollama)?;
        Ok(Self {
            address: Address::clone(address),
            wanted: wanted.to_owned(),
            id: ids[index].to_owned(),
            facts,
            entry: entry.clone(),
        })
    }

    /// Returns the name of the first model that runs on `server` and may chat, or `None` if there is
    /// no such model or server. Blocks.
    pub fn first_chat_model(server: &str) -> Option<String> {
        let address = Address::new(server, None);
        let models = list(&address).ok()?;
        models.iter().take(LISTED_MAX).find_map(|entry| {
            let id = entry["id"].as_str()?;
            let Facts { kind, ollama, .. } = describe(&address, id, entry, None).ok()?;
            check_place(id, ollama).ok()?;
            kind.is_none_or(|kind| kind == ModelKind::Chat)
                .then(|| id.to_owned())
        })
    }

    /// Asks the same address again. Another server may answer there now, with its own name for the
    /// model.
    ///
    /// # Errors
    /// As for [`Self::look_up`].
    pub fn refresh(&mut self) -> Result<(), LookupError> {
        let previous = std::mem::take(&mut self.entry);
        let models = list(&self.address)?;
        let ids: Vec<_> = models
            .iter()
            .map(|entry| entry["id"].as_str().unwrap_or_default())
            .collect();
        let index = ids
            .iter()
            .position(|id| *id == self.id)
            .map_or_else(|| choose(&self.wanted, &ids), Ok)?;
        let entry = &models[index];
        self.facts = describe(
            &self.address,
            ids[index],
            entry,
            (*entry == previous).then_some(self.facts),
        )?;
        self.id = ids[index].to_owned();
        self.entry = entry.clone();
        check_place(&self.id, self.facts.ollama)
    }

    pub(super) fn is_llama_cpp(&self) -> bool {
        is_llama_cpp(&self.entry)
    }

    /// Returns the facts as a report to the node.
    pub const fn report(&self) -> ModelReport {
        let Facts {
            state,
            kind,
            context_tokens,
            parameters,
            abilities,
            ..
        } = self.facts;
        ModelReport {
            state,
            kind,
            file: None,
            context_tokens,
            parameters,
            abilities,
            failure: None,
        }
    }

    /// Returns a sentence that says which model was found, and where.
    pub fn summary(&self) -> String {
        let alias = if self.id == self.wanted {
            String::new()
        } else {
            format!(" as {}", one_line(&self.id))
        };
        format!("{} is served at {}{alias}", self.wanted, self.address.url)
    }
}

/// Queries the server for the facts that `entry` lacks. `cached` holds the previous facts, if the
/// entry has not changed since.
fn describe(
    address: &Address,
    id: &str,
    entry: &Value,
    cached: Option<Facts>,
) -> Result<Facts, LookupError> {
    let listed = Facts::of_entry(entry);
    if is_llama_cpp(entry) {
        return describe_llama_cpp(address, id, listed, cached);
    }
    if listed.context_tokens.is_some() {
        return Ok(listed);
    }

    // Ollama reads the model's file for `/api/show`, so that answer is reused.
    let facts = cached.unwrap_or_else(|| describe_ollama(address, id, listed));
    if facts.state == ModelState::Unknown {
        return Ok(facts);
    }
    Ok(facts.with_running(&ask(address, "/api/ps", None)?, id))
}

/// Asks the routes that only Ollama has. Returns `listed` for any other server.
fn describe_ollama(address: &Address, id: &str, listed: Facts) -> Facts {
    // For a cloud model, `/api/show` may forward the cloud's own answer, which names no other host.
    let tags = ask(address, "/api/tags", None).unwrap_or_default();
    let mut tagged = tags["models"].as_array().into_iter().flatten();
    let ollama = tagged.find(|it| it["name"] == id).map(OllamaPlace::of);
    let listed = Facts { ollama, ..listed };
    if ollama == Some(OllamaPlace::Cloud) {
        return listed;
    }

    match ask(address, "/api/show", Some(json!({ "model": id }))) {
        Ok(shown) if shown["details"].is_object() => Facts::of_shown(&shown),
        _ => listed,
    }
}

/// Refuses a model that only seems to run on its server.
pub(super) fn check_place(id: &str, ollama: Option<OllamaPlace>) -> Result<(), LookupError> {
    if ollama == Some(OllamaPlace::Cloud) {
        return Err(LookupError(format!(
            "{} runs in Ollama's cloud, so every caller's prompts would leave the mesh; attach a \
             local model, or name the cloud's own URL with --server",
            one_line(id)
        )));
    }
    Ok(())
}

impl Address {
    /// Returns the context size with which Ollama has loaded a model. Blocks.
    pub(super) fn ollama_context_tokens(&self, id: &str) -> Option<u32> {
        let running = ask(self, "/api/ps", None).ok()?;
        Facts::default().with_running(&running, id).context_tokens
    }
}

/// Like [`describe`]. `listed` holds what the model's entry says.
fn describe_llama_cpp(
    address: &Address,
    id: &str,
    listed: Facts,
    cached: Option<Facts>,
) -> Result<Facts, LookupError> {
    // llama.cpp lists its models without a key, so a wrong key first shows here.
    let properties = ask(address, "/props", None)?;
    if properties["role"] == "router" {
        if matches!(listed.state, ModelState::Unloaded | ModelState::Loading) {
            return Ok(listed);
        }
        let escaped = percent_encode(id);
        return Ok(listed.with_properties(&ask(
            address,
            &format!("/props?model={escaped}&autoload=false"),
            None,
        )?));
    }

    let facts = listed.with_properties(&properties);
    // The rerank probe would wake a sleeping server.
    if facts.state == ModelState::Unloaded {
        return Ok(Facts {
            kind: cached.and_then(|cached| cached.kind),
            ..facts
        });
    }

    let (status, _) = send(
        address,
        &Endpoint::Rerank.server_path(),
        Some(json!({ "model": id })),
    )?;
    Ok(if status == RERANKER_STATUS {
        Facts {
            kind: Some(ModelKind::Reranker),
            ..facts
        }
    } else {
        facts
    })
}

fn is_llama_cpp(entry: &Value) -> bool {
    entry["owned_by"] == "llamacpp"
}

/// Returns the index of the exact name, or else of the only name that matches loosely.
fn choose(wanted: &str, ids: &[&str]) -> Result<usize, LookupError> {
    if let Some(exact) = ids.iter().position(|id| *id == wanted) {
        return Ok(exact);
    }

    let shown = |ids: &[&str]| {
        ids.iter()
            .take(LISTED_MAX)
            .map(|id| one_line(id))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let (indices, loose): (Vec<_>, Vec<_>) = ids
        .iter()
        .enumerate()
        .filter(|(_, id)| abbreviates(wanted, id))
        .unzip();
    match indices[..] {
        [only] => Ok(only),
        [] => Err(LookupError(format!(
            "model {wanted} not found; available models: {}",
            shown(ids)
        ))),
        _ => Err(LookupError(format!(
            "model {wanted} is ambiguous; give one of these names: {}",
            shown(&loose)
        ))),
    }
}

/// Returns whether `wanted` is `id`, apart from case, leading directories of `id`, `.gguf` and
/// `:latest`.
fn abbreviates(wanted: &str, id: &str) -> bool {
    let plain = |name: &str| {
        format!(
            "/{}",
            name.to_lowercase()
                .trim_end_matches(".gguf")
                .trim_end_matches(":latest")
        )
    };
    plain(id).ends_with(&plain(wanted))
}

/// Returns a server's models. An empty list is an error.
fn list(address: &Address) -> Result<Vec<Value>, LookupError> {
    let url = &address.url;
    let listed = ask(address, "/v1/models", None)?;
    let data = listed
        .get("data")
        .ok_or_else(|| LookupError(format!("{url}/v1/models did not return a list of models")))?;

    let mut models: Vec<_> = data
        .as_array()
        .into_iter()
        .flatten()
        .filter(|it| it["id"].is_string())
        .cloned()
        .collect();
    if models.is_empty() {
        return Err(LookupError(format!(
            "the model server at {url} has no models"
        )));
    }

    // llama.cpp gives the current time, so an entry would never equal the previous one.
    for entry in models.iter_mut().filter(|entry| is_llama_cpp(entry)) {
        entry["created"] = Value::Null;
    }
    Ok(models)
}

/// Sends a GET request, or a POST request if there is a `body`. Returns the answer's status and
/// body.
fn send(address: &Address, path: &str, body: Option<Value>) -> Result<(u16, Vec<u8>), LookupError> {
    let http = address.client(Some(TIMEOUT));
    let url = &address.url;
    let answer = match body {
        Some(body) => address
            .authorized(http.post(format!("{url}{path}")))
            .send_json(body),
        None => address.authorized(http.get(format!("{url}{path}"))).call(),
    };

    let unreachable =
        |error| LookupError(format!("cannot reach a model server at {url} ({error})"));
    let mut answer = answer.map_err(unreachable)?;
    let status = answer.status().as_u16();
    Ok((
        status,
        answer.body_mut().read_to_vec().map_err(unreachable)?,
    ))
}

/// Like [`send`], but only a success in JSON is an answer.
fn ask(address: &Address, path: &str, body: Option<Value>) -> Result<Value, LookupError> {
    let url = &address.url;
    let (status, bytes) = send(address, path, body)?;
    match status {
        200..=299 => parse_untrusted(&bytes)
            .map_err(|_| LookupError(format!("{url}{path} did not return JSON"))),
        401 | 403 if address.has_key() => Err(LookupError(format!(
            "the model server at {url} refused the API key (HTTP {status})"
        ))),
        401 | 403 => Err(LookupError(format!(
            "the model server at {url} needs an API key (HTTP {status}); pass its URL with \
             --server, and the key with --api-key-file or {API_KEY_VARIABLE}"
        ))),
        300..=399 => Err(LookupError(format!(
            "{url}{path} redirects (HTTP {status}); pass the final URL with --server"
        ))),
        _ => Err(LookupError(format!(
            "{url}{path} returned HTTP {status}: {}",
            one_line(&error_message(&bytes))
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::fake_server;
    use super::*;

    #[test]
    fn llama_cpp_reveals_its_kind_without_being_woken() {
        let find = |vocab_type: u32, rerank_status: u16, is_sleeping: bool| {
            let address = fake_server(move |path| match path {
                "/v1/models" => {
                    let entry = json!({ "id": "m", "owned_by": "llamacpp", "meta": { "vocab_type": vocab_type } });
                    (200, json!({ "data": [entry] }))
                }
                "/props" => (200, json!({ "is_sleeping": is_sleeping })),
                _ => (rerank_status, json!({})),
            });
            Found::look_up("m", Some(address.url.as_str()), None).unwrap()
        };
        assert_eq!(find(3, 400, false).facts.kind, Some(ModelKind::Reranker));
        assert_eq!(find(3, 501, false).facts.kind, Some(ModelKind::Embedding));
        assert_eq!(
            find(2, 501, false).facts.kind,
            None,
            "a decoder may both chat and embed"
        );
        let mut asleep = find(3, 400, true);
        assert_eq!(asleep.facts.kind, None);
        asleep.facts.kind = Some(ModelKind::Reranker);
        asleep.refresh().unwrap();
        assert_eq!(asleep.facts.kind, Some(ModelKind::Reranker));
    }

    #[test]
    fn cloud_model_is_neither_offered_nor_attached() {
        let address = fake_server(|path| match path {
            "/v1/models" => (200, json!({ "data": [{ "id": "far" }, { "id": "near" }] })),
            "/api/tags" => {
                let far = json!({ "name": "far", "remote_host": "https://ollama.example" });
                (200, json!({ "models": [far, { "name": "near" }] }))
            }
            _ => (200, json!({ "details": {} })),
        });
        assert_eq!(Found::first_chat_model(&address.url).unwrap(), "near");
        let find = |name| Found::look_up(name, Some(address.url.as_str()), None);
        assert_eq!(find("near").unwrap().facts.ollama, Some(OllamaPlace::Local));
        assert!(find("far").is_err_and(|error| error.0.contains("cloud")));
    }

    #[test]
    fn exact_name_wins_and_a_loose_match_must_be_unique() {
        let ids = [
            "someone/llama3:latest",
            "llama3:latest",
            "/models/SmolLM2.gguf",
            "qwen3:8b",
        ];
        for (wanted, index) in [("llama3:latest", 1), ("someone/llama3", 0), ("smollm2", 2)] {
            assert_eq!(choose(wanted, &ids).unwrap(), index, "{wanted}");
        }
        for (wanted, words) in [
            ("llama3", "ambiguous"),
            ("other/qwen3:8b", "not found"),
            ("lm2", "not found"),
        ] {
            assert!(
                choose(wanted, &ids)
                    .unwrap_err()
                    .to_string()
                    .contains(words),
                "{wanted}"
            );
        }
    }
}
