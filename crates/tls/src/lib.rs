//! TLS client configurations that replace the standard verification of the server's certificate.
//!
//! A caller supplies only its rule for the certificate. The handshake's signatures are checked here,
//! so that no such rule can omit them.

use std::sync::Arc;

use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, SignatureScheme,
    SupportedProtocolVersion,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

type Builder = ConfigBuilder<ClientConfig, WantsClientCert>;
type Rule = Box<dyn Fn(&Presented<'_>) -> Result<(), Error> + Send + Sync>;

/// The certificates that a server has sent.
pub struct Presented<'a> {
    pub leaf: &'a CertificateDer<'a>,
    pub others: &'a [CertificateDer<'a>],
    /// The name that the client asked for.
    pub name: &'a ServerName<'a>,
    pub now: UnixTime,
}

/// Accepts a server whose certificate passes `rule`, and which has that certificate's key.
pub fn verified_by(
    versions: &[&'static SupportedProtocolVersion],
    rule: impl Fn(&Presented<'_>) -> Result<(), Error> + Send + Sync + 'static,
) -> Builder {
    builder(versions, Some(Box::new(rule)))
}

/// Accepts any server. The signatures are skipped too: they prove nothing about an unverified key,
/// and checking them would refuse the X.509 version 1 certificates that some servers create.
pub fn unverified() -> Builder {
    builder(rustls::DEFAULT_VERSIONS, None)
}

/// Returns the signature algorithms that all connections accept.
pub fn algorithms() -> WebPkiSupportedAlgorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms
}

fn builder(versions: &[&'static SupportedProtocolVersion], rule: Option<Rule>) -> Builder {
    ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(versions)
        .expect("the provider supports every version")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier(rule)))
}

#[derive(derive_more::Debug)]
#[debug("Verifier")]
struct Verifier(Option<Rule>);

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(rule) = &self.0 {
            rule(&Presented {
                leaf,
                others,
                name,
                now,
            })?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.0 {
            Some(_) => crypto::verify_tls12_signature(message, leaf, signature, &algorithms()),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.0 {
            Some(_) => crypto::verify_tls13_signature(message, leaf, signature, &algorithms()),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests;
