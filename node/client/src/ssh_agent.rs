//! Client for the SSH agent protocol (draft-ietf-sshm-ssh-agent), limited to listing keys and
//! signing.
//!
//! An `ssh-ed25519` signature is a plain Ed25519 signature over the given bytes (RFC 8709), so the
//! ledger verifies it like any other. FIDO (`sk-`) keys sign a different message, and are not
//! supported.
//!
//! `ssh-encoding` parses the responses. The complete clients, `ssh-agent-client-rs` 1.1 and
//! `ssh-agent-lib` 0.6, depend on `rsa` (RUSTSEC-2023-0071) and on three elliptic curves that we do
//! not use. They also parse every key in the agent with `ssh-key` 0.6, which rejects a certificate
//! that never expires.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mesh30k_ledger::keys::{PublicKey, Signature, verify};
use mesh30k_ledger::types::{Hash, SpanMs};
use ssh_encoding::{Decode as _, Decoder};

use crate::clock::wall_ms;

/// The environment variable that names the agent's socket.
pub const SOCKET_VARIABLE: &str = "SSH_AUTH_SOCK";
const KEY_TYPE: &str = "ssh-ed25519";
const FAILURE: u8 = 5;
const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
/// Maximum size of a response. OpenSSH has the same limit.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
const LIST_TIMEOUT_MS: u64 = 5_000;
/// Leaves time to enter a PIN or touch a token, but ends before the transaction that is being
/// signed expires.
const SIGN_TIMEOUT_MS: u64 = 45_000;

/// Error returned when ssh-agent does not sign.
#[derive(Debug, thiserror::Error)]
pub enum SshAgentError {
    #[error(
        "the key is in ssh-agent, but {SOCKET_VARIABLE} is not set; start an agent with \
         `eval $(ssh-agent)`"
    )]
    NoAgent,
    #[error("cannot reach ssh-agent at {} ({reason}); check {SOCKET_VARIABLE}", socket.display())]
    Unreachable { socket: PathBuf, reason: String },
    #[error("ssh-agent did not answer within {}; if it asks for a confirmation, try again and give it", SpanMs(*.0))]
    Timeout(u64),
    #[error("ssh-agent does not hold the key `{}`; add it with `ssh-add`, or unlock the agent", format_public_key(.0))]
    MissingKey(PublicKey),
    #[error(
        "ssh-agent refused to sign; confirm the request when it asks, and check that the token is \
         connected"
    )]
    Refused,
    #[error("ssh-agent sent an invalid response: {0}")]
    Invalid(&'static str),
}

/// Error returned when a text is not a supported OpenSSH public key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SshKeyError {
    #[error(
        "this is a FIDO (`sk-`) key, whose signatures the ledger cannot verify; use a plain \
         {KEY_TYPE} key, such as one on the token's PIV or OpenPGP applet"
    )]
    Fido,
    #[error(
        "this is an {0} key, but only {KEY_TYPE} is supported; create one with \
         `ssh-keygen -t ed25519`"
    )]
    OtherType(String),
    #[error(
        "this is not an OpenSSH public key; use a `.pub` file with one line, as printed by \
         `ssh-add -L`"
    )]
    Malformed,
}

/// An Ed25519 key that an agent holds.
#[derive(Clone, Debug)]
pub struct SshAgentKey {
    socket: PathBuf,
    public: PublicKey,
}

impl SshAgentKey {
    /// Finds `public` in the agent that [`SOCKET_VARIABLE`] names.
    ///
    /// # Errors
    /// Fails if there is no agent, or if it does not hold the key.
    pub fn find(public: PublicKey) -> Result<Self, SshAgentError> {
        let socket = std::env::var_os(SOCKET_VARIABLE)
            .filter(|path| !path.is_empty())
            .ok_or(SshAgentError::NoAgent)?;
        let key = Self {
            socket: socket.into(),
            public,
        };
        key.check_is_listed()?;
        Ok(key)
    }

    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// Asks the agent to sign `hash`, and verifies the signature.
    ///
    /// # Errors
    /// Fails if the agent is unreachable, refuses, times out or returns an invalid signature.
    pub fn sign(&self, hash: &Hash) -> Result<Signature, SshAgentError> {
        let request = [
            &[SIGN_REQUEST][..],
            &framed(&blob(&self.public.0)),
            &framed(hash.as_bytes()),
            &[0; 4],
        ]
        .concat();

        let Some(response) = exchange(&self.socket, &request, SIGN_RESPONSE, SIGN_TIMEOUT_MS)?
        else {
            // The protocol gives no reason for a failure. The key may have been removed since it
            // was found.
            self.check_is_listed()?;
            return Err(SshAgentError::Refused);
        };

        let signature = decode_signature(&response);
        let valid = signature.filter(|signature| verify(&self.public, hash.as_bytes(), signature));
        valid.ok_or(SshAgentError::Invalid(
            "the signature does not match the key",
        ))
    }

    fn check_is_listed(&self) -> Result<(), SshAgentError> {
        let response = exchange(
            &self.socket,
            &[REQUEST_IDENTITIES],
            IDENTITIES_ANSWER,
            LIST_TIMEOUT_MS,
        )?;
        match response.map(|body| decode_identities(&body)) {
            Some(Ok(keys)) if keys.contains(&self.public) => Ok(()),
            Some(Err(_)) => Err(SshAgentError::Invalid("the list of keys is malformed")),
            _ => Err(SshAgentError::MissingKey(self.public)),
        }
    }
}

/// Parses one OpenSSH public key: `ssh-ed25519 AAAA... comment`.
///
/// # Errors
/// Fails for any other key type, and for several keys.
pub fn parse_public_key(text: &str) -> Result<PublicKey, SshKeyError> {
    let mut words = Some(text.trim())
        .filter(|line| !line.contains('\n'))
        .unwrap_or_default()
        .split_whitespace();

    match (words.next(), words.next()) {
        (Some(KEY_TYPE), Some(encoded)) => {
            let key = STANDARD
                .decode(encoded)
                .ok()
                .and_then(|bytes| unblob(&bytes))
                .map(PublicKey);
            key.filter(PublicKey::is_valid)
                .ok_or(SshKeyError::Malformed)
        }
        (Some(kind), Some(_)) if kind.starts_with("sk-") => Err(SshKeyError::Fido),
        (Some(kind), Some(_)) if kind.starts_with("ssh-") || kind.starts_with("ecdsa-") => {
            Err(SshKeyError::OtherType(kind.chars().take(64).collect()))
        }
        _ => Err(SshKeyError::Malformed),
    }
}

/// Formats a key as `ssh-add -L` does.
fn format_public_key(key: &PublicKey) -> String {
    format!("{KEY_TYPE} {}", STANDARD.encode(blob(&key.0)))
}

/// Sends one request. Returns the body of a response of type `expected`, or `None` if the agent
/// reports a failure.
fn exchange(
    socket: &Path,
    request: &[u8],
    expected: u8,
    timeout_ms: u64,
) -> Result<Option<Vec<u8>>, SshAgentError> {
    let failed = |error: io::Error| match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => SshAgentError::Timeout(timeout_ms),
        _ => SshAgentError::Unreachable {
            socket: socket.to_owned(),
            reason: error.to_string(),
        },
    };

    let deadline_ms = wall_ms().saturating_add(timeout_ms);
    // The request is far smaller than the socket's buffer, so writing it does not block.
    let mut stream = UnixStream::connect(socket).map_err(failed)?;
    stream.write_all(&framed(request)).map_err(failed)?;

    let mut length = [0; 4];
    read_before(&mut stream, &mut length, deadline_ms).map_err(failed)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > RESPONSE_BYTES_MAX {
        return Err(SshAgentError::Invalid("it is larger than 256 KiB"));
    }
    let mut response = vec![0; length];
    read_before(&mut stream, &mut response, deadline_ms).map_err(failed)?;

    match response.split_first() {
        Some((&kind, body)) if kind == expected => Ok(Some(body.to_vec())),
        Some((&FAILURE, _)) => Ok(None),
        _ => Err(SshAgentError::Invalid("it has the wrong message type")),
    }
}

/// Fills `buffer`. The deadline applies to the whole read, so an agent cannot extend it by sending
/// single bytes.
fn read_before(stream: &mut UnixStream, buffer: &mut [u8], deadline_ms: u64) -> io::Result<()> {
    let mut filled = 0;
    while let Some(rest @ [_, ..]) = buffer.get_mut(filled..) {
        let left_ms = deadline_ms
            .checked_sub(wall_ms())
            .filter(|ms| *ms > 0)
            .ok_or(ErrorKind::TimedOut)?;
        stream.set_read_timeout(Some(Duration::from_millis(left_ms)))?;
        match stream.read(rest) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Prefixes `bytes` with their length. Messages and strings have this form.
fn framed(bytes: &[u8]) -> Vec<u8> {
    [
        &u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()[..],
        bytes,
    ]
    .concat()
}

/// Returns the Ed25519 keys in the agent's list. Other keys, certificates and comments are skipped
/// without parsing.
fn decode_identities(body: &[u8]) -> ssh_encoding::Result<Vec<PublicKey>> {
    let mut decoder = Decoder::from_bytes(body)?;
    let count = u32::decode(&mut decoder)?;
    let mut keys = Vec::new();
    for _ in 0..count {
        let key = decoder.read_string_bytes_ref()?;
        let _comment = decoder.read_string_bytes_ref()?;
        keys.extend(unblob(key).map(PublicKey));
    }
    Ok(keys)
}

fn decode_signature(body: &[u8]) -> Option<Signature> {
    let mut decoder = Decoder::from_bytes(body).ok()?;
    unblob(decoder.read_string_bytes_ref().ok()?).map(Signature)
}

/// Encodes an Ed25519 key or signature: the type name, then the bytes.
fn blob(bytes: &[u8]) -> Vec<u8> {
    [framed(KEY_TYPE.as_bytes()), framed(bytes)].concat()
}

fn unblob<const N: usize>(blob: &[u8]) -> Option<[u8; N]> {
    let mut decoder = Decoder::from_bytes(blob).ok()?;
    let kind = decoder.read_string_ref().ok()?;
    let bytes = decoder.read_string_bytes_ref().ok()?;
    if kind != KEY_TYPE || !decoder.is_finished() {
        return None;
    }
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use mesh30k_ledger::keys::SecretKey;

    use super::*;

    #[test]
    fn parses_only_plain_ed25519_keys() {
        let key = SecretKey::from_seed([1; 32]).public();
        let line = format_public_key(&key);
        assert_eq!(parse_public_key(&format!("{line} ana@laptop\n")), Ok(key));
        assert_eq!(
            parse_public_key("sk-ssh-ed25519@openssh.com AAAA"),
            Err(SshKeyError::Fido)
        );
        assert_eq!(
            parse_public_key("ssh-rsa AAAA"),
            Err(SshKeyError::OtherType("ssh-rsa".into()))
        );
        let several = format!("{line}\n{line}");
        for malformed in [
            "",
            "ssh-ed25519 AAAA",
            "-----BEGIN OPENSSH PRIVATE KEY-----",
            several.as_str(),
        ] {
            assert_eq!(
                parse_public_key(malformed),
                Err(SshKeyError::Malformed),
                "{malformed}"
            );
        }
    }

    #[test]
    fn other_key_types_are_skipped() {
        let key = SecretKey::from_seed([1; 32]).public();
        let other = framed(&framed(b"ssh-rsa-cert-v01@openssh.com"));
        let body = [
            vec![0, 0, 0, 2],
            other,
            framed(&[0xff]),
            framed(&blob(&key.0)),
            framed(b"ana"),
        ]
        .concat();
        assert_eq!(decode_identities(&body), Ok(vec![key]));
        assert!(decode_identities(&body[..body.len() - 1]).is_err());
    }

    #[test]
    fn faulty_agent_causes_an_error() {
        let home = tempfile::tempdir().unwrap();
        let socket = home.path().join("agent");
        let listener = UnixListener::bind(&socket).unwrap();
        let key = SshAgentKey {
            socket: socket.clone(),
            public: SecretKey::from_seed([1; 32]).public(),
        };
        let forged = framed(&[&[SIGN_RESPONSE][..], &framed(&blob(&[7; 64]))].concat());
        for response in [
            forged,
            vec![0xff; 4],
            framed(&[]),
            framed(&[SIGN_RESPONSE, 0xff, 0xff, 0xff, 0xff]),
        ] {
            std::thread::scope(|scope| {
                let signing = scope.spawn(|| key.sign(&Hash::ZERO));
                let (mut stream, _) = listener.accept().unwrap();
                stream.write_all(&response).unwrap();
                assert!(
                    matches!(signing.join().unwrap(), Err(SshAgentError::Invalid(_))),
                    "{response:?}"
                );
            });
        }
        let silent = exchange(&socket, &[REQUEST_IDENTITIES], IDENTITIES_ANSWER, 20);
        assert!(matches!(silent, Err(SshAgentError::Timeout(20))));
    }
}
