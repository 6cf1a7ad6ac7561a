//! The handshake of a bulk connection: TLS 1.3 with raw public keys (RFC 7250).
//!
//! libp2p's Noise has only ChaCha20-Poly1305, and AES-GCM is faster on a CPU with AES instructions.
//! Both ends authenticate with the ed25519 key of their peer id, so there are no certificates.
//! Every handshake is a full one, with X25519.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{AsyncRead, AsyncWrite};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use libp2p::PeerId;
use libp2p::identity::{Keypair, PublicKey, ed25519};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, cipher_suite, kx_group};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error,
    ServerConfig, SignatureAlgorithm, SignatureScheme,
};

use super::batched::Batched;

/// Keeps a handshake for another protocol from making a bulk connection.
const ALPN: &[u8] = b"/mesh30k/bulk/2";
/// The DER encoding of an ed25519 `SubjectPublicKeyInfo`, up to the key (RFC 8410).
const KEY_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
/// Limit on the records that wait in rustls for [`Batched`]. A small stream queues behind them.
const UNSENT_BYTES_MAX: usize = 32 << 10;

pub(super) type Secured<S> = TlsStream<Batched<S>>;

/// A node's TLS configuration, for both roles.
pub(super) struct Tls {
    provider: Arc<CryptoProvider>,
    identity: Arc<CertifiedKey>,
    acceptor: TlsAcceptor,
}

impl Tls {
    /// # Errors
    /// Fails if the key is not an ed25519 key.
    pub(super) fn new(keypair: &Keypair) -> io::Result<Self> {
        let keypair = keypair.clone().try_into_ed25519();
        Self::with_cpu(keypair.map_err(io::Error::other)?, cpu_has_aes()).map_err(io::Error::other)
    }

    fn with_cpu(keypair: ed25519::Keypair, has_aes: bool) -> Result<Self, Error> {
        let mut cipher_suites = vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ];
        if !has_aes {
            cipher_suites.reverse();
        }
        let provider = Arc::new(CryptoProvider {
            cipher_suites,
            kx_groups: vec![kx_group::X25519],
            ..aws_lc_rs::default_provider()
        });

        let public_key = [KEY_PREFIX, &keypair.public().to_bytes()].concat();
        let identity = Arc::new(CertifiedKey::new(
            vec![public_key.into()],
            Arc::new(NodeKey(keypair)),
        ));

        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&identity));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(AnyPeer))
            .with_cert_resolver(Arc::new(resolver));
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        // So AES is used only if both ends prefer it.
        server.ignore_client_order = !has_aes;

        Ok(Self {
            provider,
            identity,
            acceptor: Arc::new(server).into(),
        })
    }

    /// Runs the handshake as the dialler. Only `peer` learns this node's identity.
    pub(super) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        peer: PeerId,
        socket: S,
    ) -> io::Result<Secured<S>> {
        let resolver = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.identity));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(OnlyPeer(peer)))
            .with_client_cert_resolver(Arc::new(resolver));
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();

        // rustls requires a name. It does not send one that is an IP address.
        let no_name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let connector = TlsConnector::from(Arc::new(client));
        let mut stream = Box::pin(connector.connect(no_name, Batched::new(socket))).await?;

        let (_, session) = stream.get_mut();
        check_protocol(session)?;
        session.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        Ok(stream.into())
    }

    /// Runs the handshake as the listener. Returns the dialler, which the caller must admit.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> io::Result<(PeerId, Secured<S>)> {
        let mut stream = Box::pin(self.acceptor.accept(Batched::new(socket))).await?;

        let (_, session) = stream.get_mut();
        check_protocol(session)?;
        session.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        let key = match session.peer_certificates() {
            Some([key]) => parse_key(key),
            _ => Err(Error::NoCertificatesPresented),
        };
        Ok((key.map_err(io::Error::other)?.to_peer_id(), stream.into()))
    }
}

fn cpu_has_aes() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq")
        }
        target_arch = "aarch64" => { std::arch::is_aarch64_feature_detected!("aes") }
        _ => { false }
    }
}

/// rustls refuses another protocol, but accepts a peer that names none.
fn check_protocol(session: &CommonState) -> io::Result<()> {
    if session.alpn_protocol() != Some(ALPN) {
        return Err(io::Error::other(Error::NoApplicationProtocol));
    }
    Ok(())
}

fn parse_key(encoded: &[u8]) -> Result<PublicKey, Error> {
    let bytes = encoded.strip_prefix(KEY_PREFIX);
    let key = bytes.and_then(|bytes| ed25519::PublicKey::try_from_bytes(bytes).ok());
    Ok(key.ok_or(CertificateError::BadEncoding)?.into())
}

/// Checks a signature by the same rules as the handshake of a main connection.
fn verify(
    message: &[u8],
    key: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse_key(key)?;
    if signed.scheme != SignatureScheme::ED25519 || !key.verify(message, signed.signature()) {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// Signs handshakes. The `Debug` output of a key pair omits the secret key.
#[derive(Clone, Debug)]
struct NodeKey(ed25519::Keypair);

impl SigningKey for NodeKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if !offered.contains(&SignatureScheme::ED25519) {
            return None;
        }
        Some(Box::new(self.clone()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for NodeKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.sign(message))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// The dialler's verifier.
#[derive(Debug)]
struct OnlyPeer(PeerId);

impl ServerCertVerifier for OnlyPeer {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let peer = parse_key(key)?.to_peer_id();
        if peer != self.0 {
            return Err(Error::General(format!("another peer answered: {peer}")));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// The listener's verifier. The dialler must prove that it has the secret key of a peer id.
#[derive(Debug)]
struct AnyPeer;

impl ClientCertVerifier for AnyPeer {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        parse_key(key).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use rustls::CipherSuite;
    use tokio::io::DuplexStream;
    use tokio_util::compat::{Compat, TokioAsyncReadCompatExt as _};

    use super::*;
    use crate::keypair_from_seed;

    type End = io::Result<Secured<Compat<DuplexStream>>>;

    fn key(n: u8) -> ed25519::Keypair {
        let keypair = keypair_from_seed([n; 32]).unwrap();
        keypair.try_into_ed25519().unwrap()
    }

    fn id(n: u8) -> PeerId {
        keypair_from_seed([n; 32]).unwrap().public().to_peer_id()
    }

    fn tls(n: u8) -> Tls {
        Tls::with_cpu(key(n), true).unwrap()
    }

    /// Returns node 2 with a changed configuration.
    fn listener(change: impl FnOnce(&mut ServerConfig)) -> Tls {
        let mut listener = tls(2);
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&listener.identity));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&listener.provider))
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_client_cert_verifier(Arc::new(AnyPeer))
            .with_cert_resolver(Arc::new(resolver));
        server.alpn_protocols = vec![ALPN.to_vec()];
        // The dialler of a test reads nothing after the handshake.
        server.send_tls13_tickets = 0;
        change(&mut server);
        listener.acceptor = Arc::new(server).into();
        listener
    }

    /// Returns the public key of node `claimed`, with the secret key of node 3.
    fn forged(claimed: u8) -> Arc<CertifiedKey> {
        let public_key = tls(claimed).identity.cert.clone();
        Arc::new(CertifiedKey::new(public_key, Arc::new(NodeKey(key(3)))))
    }

    /// The dialler expects node 2.
    async fn handshake(dialler: Tls, listener: Tls) -> (End, io::Result<PeerId>) {
        // The pipe is smaller than a handshake message.
        let (near, far) = tokio::io::duplex(100);
        let (dialled, accepted) = tokio::join!(
            dialler.connect(id(2), near.compat()),
            listener.accept(far.compat())
        );
        (dialled, accepted.map(|(peer, _)| peer))
    }

    fn message<T>(result: io::Result<T>) -> String {
        result.err().unwrap().to_string()
    }

    #[tokio::test]
    async fn aes_is_used_only_if_both_cpus_have_it() {
        for (dialler_has_aes, listener_has_aes, expected) in [
            (true, true, CipherSuite::TLS13_AES_128_GCM_SHA256),
            (true, false, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
            (false, true, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
            (false, false, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
        ] {
            let dialler = Tls::with_cpu(key(1), dialler_has_aes).unwrap();
            let listener = Tls::with_cpu(key(2), listener_has_aes).unwrap();
            let (dialled, accepted) = handshake(dialler, listener).await;
            assert_eq!(accepted.unwrap(), id(1));
            let suite = dialled.unwrap().get_ref().1.negotiated_cipher_suite();
            assert_eq!(suite.unwrap().suite(), expected);
        }
    }

    #[tokio::test]
    async fn dialler_refuses_another_peer() {
        let (dialled, accepted) = handshake(tls(1), tls(3)).await;
        assert!(message(dialled).ends_with(&format!("another peer answered: {}", id(3))));
        assert!(accepted.is_err());
    }

    #[tokio::test]
    async fn both_ends_need_their_secret_keys() {
        const REFUSAL: &str = "invalid peer certificate: BadSignature";
        let dialler = Tls {
            identity: forged(1),
            ..tls(1)
        };
        assert_eq!(message(handshake(dialler, tls(2)).await.1), REFUSAL);

        let resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(forged(2)));
        let listener = listener(|server| server.cert_resolver = resolver);
        assert_eq!(message(handshake(tls(1), listener).await.0), REFUSAL);
    }

    #[tokio::test]
    async fn listener_of_another_protocol_is_refused() {
        assert!(handshake(tls(1), listener(|_| {})).await.0.is_ok());
        for protocols in [vec![], vec![b"h2".to_vec()]] {
            let listener = listener(|server| server.alpn_protocols = protocols);
            assert!(handshake(tls(1), listener).await.0.is_err());
        }
    }
}
