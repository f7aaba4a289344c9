//! The TLS configuration of the cluster port: TLS 1.3 only, with certificates from the cluster's root on both ends.
//!
//! The verifiers check only the root's signature. Identity and validity period are checked after the handshake, where a
//! failure can be explained in a message instead of a TLS alert. Session resumption is disabled, because a resumed
//! session could outlive its certificate.

use std::{slice, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    RootCertStore, ServerConfig, SignatureScheme,
    client::{
        Resumption, danger::HandshakeSignatureValid, verify_server_cert_signed_by_trust_anchor,
    },
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};

use crate::{ca, identity::certificate};

/// Protocol of the cluster port, for ALPN (RFC 7301).
pub(super) const ALPN: &[u8] = b"shoal/1";

/// Returns the name in every manager's certificate. A specific manager is verified by its node id.
pub(super) fn server_name() -> ServerName<'static> {
    ServerName::try_from("swarm-manager").expect("a DNS name")
}

/// Returns the TLS configuration of a manager's listener.
pub(crate) fn server_config(
    trusted: &[CertificateDer<'_>],
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> ServerConfig {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots(trusted)),
        Arc::clone(&provider),
    )
    .allow_unauthenticated()
    .build()
    .expect("the root verified this node's own certificate");
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(Arc::new(SignedClient(verifier)))
        .with_single_cert(chain, key)
        .expect("the key is the certificate's");
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

/// Returns the TLS configuration for a node's outgoing connections.
pub(crate) fn client_config(
    trusted: &[CertificateDer<'_>],
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> ClientConfig {
    let roots = roots(trusted);
    let config = shoal_tls::verified_by(&[&TLS13], move |it| signed_by_one_of(it.leaf, &roots))
        .with_client_auth_cert(chain, key)
        .expect("the key is the certificate's");
    finish(config)
}

/// Returns the TLS configuration for a joining node, which has no certificate and knows only the
/// root's SHA-256.
pub(super) fn joining_config(digest: [u8; 32]) -> ClientConfig {
    let builder = shoal_tls::verified_by(&[&TLS13], move |server| {
        let root = find_root(server.others, digest)
            .ok_or_else(|| CertificateError::Other(OtherError(Arc::new(OtherDigest))))?;
        signed_by_one_of(server.leaf, &roots(slice::from_ref(root)))
    });
    finish(builder.with_no_client_auth())
}

fn finish(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// Returns whether `root` signed `certificate`, ignoring the validity period.
pub(crate) fn is_signed_by(certificate: &CertificateDer<'_>, root: &CertificateDer<'_>) -> bool {
    signed_by_one_of(certificate, &roots(slice::from_ref(root))).is_ok()
}

/// The certificate of `chain` that has this digest.
pub(super) fn find_root<'c, 'd>(
    chain: &'c [CertificateDer<'d>],
    digest: [u8; 32],
) -> Option<&'c CertificateDer<'d>> {
    chain.iter().find(|root| ca::digest(root) == digest)
}

/// None of the server's certificates has the digest that the join token names.
#[derive(Debug, thiserror::Error)]
#[error("no certificate matches the digest in the join token")]
pub(super) struct OtherDigest;

/// An invalid root leaves the store empty, so no certificate is trusted.
fn roots(trusted: &[CertificateDer<'_>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    roots
}

fn signed_by_one_of(certificate: &CertificateDer<'_>, roots: &RootCertStore) -> Result<(), Error> {
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(certificate)?,
        roots,
        &[],
        valid_time(certificate)?,
        shoal_tls::algorithms().all,
    )
}

/// A time at which the certificate is valid, if there is any.
fn valid_time(certificate: &CertificateDer<'_>) -> Result<UnixTime, Error> {
    let x509 = certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let since = certificate::validity(&x509)
        .not_before
        .since(shoal_types::Timestamp::EPOCH);
    Ok(UnixTime::since_unix_epoch(since))
}

/// Accepts a client without a certificate, and one whose certificate the root signed.
#[derive(Debug)]
struct SignedClient(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for SignedClient {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0
            .verify_client_cert(end_entity, &[], valid_time(end_entity)?)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General(
            "the cluster port speaks TLS 1.3 only".into(),
        ))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
