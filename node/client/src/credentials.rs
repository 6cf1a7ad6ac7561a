//! Chooses the bearer token for each request, and finds the owner token on the node's machine.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::problem::{Problem, UNAUTHORIZED};
use mesh30k_api::routes::{self, Method, Request};
use mesh30k_api::tokens::{
    API_TOKEN_VARIABLE, HOW_TO_GET_ACCESS, OWNER_TOKEN_FILE, OwnerAnswer, OwnerToken,
};
use parking_lot::Mutex;
use ureq::RequestBuilder;
use ureq::http::StatusCode;
use ureq::typestate::WithBody;

use crate::{Answer, ApiClient, ClientError};

/// Where a client gets its token.
#[derive(Clone)]
pub(crate) enum Credentials {
    /// The client sends this token, or none.
    Fixed(Option<String>),
    /// The client looks up the owner token when it first needs it. Clones share the result.
    Owner(Arc<Mutex<Option<String>>>),
}

/// Hides the token.
impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if matches!(self, Self::Fixed(_)) {
            "Fixed"
        } else {
            "Owner"
        })
    }
}

impl ApiClient {
    /// Returns a client that sends `token` as a bearer token with every request, and never the
    /// owner token. It refuses a local server unless that belongs to the user who issued the token,
    /// to this user or to root.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self {
            credentials: Credentials::Fixed(Some(token.to_owned())),
            ..self.expecting_issuer_of(token)
        }
    }

    /// Returns a client that never sends a token.
    #[must_use]
    pub fn without_token(self) -> Self {
        Self {
            credentials: Credentials::Fixed(None),
            ..self
        }
    }

    /// Looks up the owner token now, unless the client was given a token. Use this to fail before
    /// other work begins.
    ///
    /// # Errors
    /// Same as [`Self::token`].
    pub fn as_owner(&self) -> Result<Self, ClientError> {
        self.token().map(|_| self.clone())
    }

    /// Returns the token that this client sends: the one that it was given, or else the owner
    /// token.
    ///
    /// # Errors
    /// Fails if the node does not answer, or if the token file is unreadable or belongs to another
    /// node.
    pub fn token(&self) -> Result<String, ClientError> {
        self.require_node()?;
        match self.known_token() {
            Some(token) => Ok(token),
            None => self.find_owner_token(),
        }
    }

    /// Sends a request with this client's token.
    pub(crate) fn send(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<Answer, ClientError> {
        self.require_node()?;
        let url = self.url(request.method, &request.target);
        match request.method {
            // The owner token is looked up only if the node asks for it.
            Method::Get => self.send_with_auth_retry(self.known_token(), &|token| {
                let get = authorized(self.agent.get(&url), token);
                get.config().timeout_global(timeout).build().call()
            }),
            // For a POST, look the token up first, because a node does not read the body of an
            // unauthorised request.
            Method::Post => self.send_with_auth_retry(self.token_if_available()?, &|token| {
                let post =
                    authorized(self.agent.post(&url), token).content_type("application/json");
                post.config()
                    .timeout_global(timeout)
                    .build()
                    .send(request.body.as_slice())
            }),
        }
    }

    /// Returns a POST request with the token, for a body that can be sent only once.
    pub(crate) fn post_once(&self, path: &str) -> Result<RequestBuilder<WithBody>, ClientError> {
        Ok(authorized(
            self.agent.post(self.url(Method::Post, path)),
            Some(&self.token()?),
        ))
    }

    /// Like [`Self::token`], but fails only if the node is unreachable.
    pub(crate) fn token_if_available(&self) -> Result<Option<String>, ClientError> {
        match self.token() {
            Err(error @ ClientError::Unreachable { .. }) => Err(error),
            result => Ok(result.ok()),
        }
    }

    /// Sends a request. After status 401, looks up the owner token, which a restart may have
    /// changed, and sends the request again if the token is new.
    fn send_with_auth_retry(
        &self,
        token: Option<String>,
        send: &dyn Fn(Option<&str>) -> Answer,
    ) -> Result<Answer, ClientError> {
        let answer = send(token.as_deref());
        let is_unauthorized = answer
            .as_ref()
            .is_ok_and(|answer| answer.status() == StatusCode::UNAUTHORIZED);
        if !is_unauthorized || matches!(self.credentials, Credentials::Fixed(_)) {
            return Ok(answer);
        }
        let owner_token = self.find_owner_token()?;
        Ok(if token.as_ref() == Some(&owner_token) {
            answer
        } else {
            send(Some(&owner_token))
        })
    }

    fn known_token(&self) -> Option<String> {
        match &self.credentials {
            Credentials::Fixed(token) => token.clone(),
            Credentials::Owner(cached) => cached.lock().clone(),
        }
    }

    /// Asks the node where its owner token is stored, and reads it if it belongs to this client's
    /// address.
    fn find_owner_token(&self) -> Result<String, ClientError> {
        let Credentials::Owner(cached) = &self.credentials else {
            return Err(no_token("this client sends none"));
        };

        let target = routes::OWNER.path();
        let answer = self.agent.get(self.url(Method::Get, target)).call();
        let directory = match self.read::<OwnerAnswer>(target, answer) {
            Err(ClientError::Refused(problem)) if problem.status == 401 => {
                return Err(no_token(&format!(
                    "{} is another user's node, or a proxy",
                    self.base
                )));
            }
            answer => answer?.directory,
        };

        let path = directory.join(OWNER_TOKEN_FILE);
        let (uid, owner) = File::open(&path)
            .and_then(|file| {
                Ok((
                    file.metadata()?.uid(),
                    serde_json::from_str::<OwnerToken>(&io::read_to_string(file)?)?,
                ))
            })
            .map_err(|error| unreadable(&path, &error))?;

        if !owner.is_for(&self.base) {
            let path = path.display();
            let base = &self.base;
            return Err(no_token(&format!(
                "{path} belongs to the node at {}, not to {base}",
                owner.api
            )));
        }

        self.require_server_uid(uid)?;
        *cached.lock() = Some(owner.token.clone());
        Ok(owner.token)
    }
}

fn authorized<B>(request: RequestBuilder<B>, token: Option<&str>) -> RequestBuilder<B> {
    match token {
        Some(token) => request.header("authorization", format!("Bearer {token}")),
        None => request,
    }
}

/// Explains why the owner token at `path` cannot be read.
fn unreadable(path: &Path, error: &io::Error) -> ClientError {
    let is_lost = match error.kind() {
        // If the directory is missing too, the node is probably remote and reached through a
        // tunnel.
        io::ErrorKind::NotFound => path.parent().is_some_and(Path::is_dir),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => true,
        _ => false,
    };
    let path = path.display();
    if !is_lost {
        return no_token(&format!("{path} cannot be read ({error})"));
    }
    unauthorized(format!(
        "the owner token {path} is missing or damaged; restart the node to create a new one"
    ))
}

fn no_token(reason: &str) -> ClientError {
    unauthorized(format!(
        "this request needs a token, but {reason}; run this on the node's machine as the user that \
         runs the node, or run `mesh30k node token owner` there, set {API_TOKEN_VARIABLE} to its \
         output and pass --api; {HOW_TO_GET_ACCESS}"
    ))
}

fn unauthorized(detail: String) -> ClientError {
    let kind = UNAUTHORIZED.to_owned();
    let title = "Unauthorized".to_owned();
    ClientError::Refused(Problem {
        kind,
        title,
        status: 401,
        detail,
        failure_code: None,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{SocketAddr, TcpListener};

    use serde_json::json;

    use super::*;

    fn write_token(folder: &Path, api: SocketAddr, token: &str) {
        let owner = OwnerToken {
            api,
            token: token.to_owned(),
        };
        std::fs::write(
            folder.join(OWNER_TOKEN_FILE),
            serde_json::to_vec(&owner).unwrap(),
        )
        .unwrap();
    }

    /// Starts a node that names `folder` as its own. It echoes the token if that is the one in the
    /// folder.
    #[expect(clippy::disallowed_methods, reason = "a thread of the tests")]
    fn node(folder: &Path) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let folder = folder.to_owned();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let token = head
                    .iter()
                    .find_map(|line| line.strip_prefix("authorization: Bearer "));
                let stored = std::fs::read_to_string(folder.join(OWNER_TOKEN_FILE)).unwrap();
                let (status, body) = match token {
                    _ if head[0].contains(routes::OWNER.path()) => {
                        (200, json!({ "directory": folder }))
                    }
                    Some(token) if stored.contains(token) => (200, json!(token)),
                    _ => (
                        401,
                        json!({ "type": "", "title": "", "status": 401, "detail": "refused" }),
                    ),
                };
                write!(
                    stream,
                    "HTTP/1.1 {status} -\r\nConnection: close\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        address
    }

    #[test]
    fn owner_token_is_found_refreshed_and_sent_only_to_its_node() {
        let folder = tempfile::tempdir().unwrap();
        let own = node(folder.path());
        let impostor = node(folder.path());
        let ask = |client: &ApiClient| {
            client
                .get::<String>("/v1/tasks")
                .map_err(|error| error.to_string())
        };
        let client = ApiClient::new(&own.to_string());
        for token in ["first", "second"] {
            write_token(folder.path(), own, token);
            assert_eq!(ask(&client).unwrap(), token);
        }
        assert!(!format!("{client:?}").contains("second"));
        assert!(
            ask(&ApiClient::new(&impostor.to_string()))
                .unwrap_err()
                .contains(API_TOKEN_VARIABLE)
        );
        for limited in [client.clone().without_token(), client.with_token("spender")] {
            assert_eq!(ask(&limited).unwrap_err(), "refused");
        }
    }

    #[test]
    fn restart_is_advised_only_for_a_lost_token_on_this_machine() {
        let folder = tempfile::tempdir().unwrap();
        let advises_restart = |name: &str, kind: io::ErrorKind| {
            unreadable(&folder.path().join(name), &io::Error::from(kind))
                .to_string()
                .contains("restart the node")
        };
        assert!(advises_restart("token", io::ErrorKind::NotFound));
        assert!(advises_restart("token", io::ErrorKind::UnexpectedEof));
        assert!(!advises_restart("token", io::ErrorKind::PermissionDenied));
        assert!(!advises_restart("remote/token", io::ErrorKind::NotFound));
    }
}
