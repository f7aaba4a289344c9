//! TLS connections to a manager's `--api-addr`, verified against the authority that the client's token pins.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{
        WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::{addresses, connection::connect_tcp, tls};
use crate::wire::AccessToken;

/// `list` has one or more addresses, separated by commas.
pub(super) async fn connect(list: &str, token: &AccessToken) -> io::Result<TlsStream<TcpStream>> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Verifier {
        token: token.clone(),
        algorithms: provider.signature_verification_algorithms,
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();

    let config = &config;
    addresses::first(list, |(name, address)| async move {
        let stream = connect_tcp(&address.to_string()).await?;
        tls::handshake(&name, stream, config.clone())
            .await
            .map_err(explain)
    })
    .await
}

/// Adds the likely cause to the error of a handshake.
fn explain(error: io::Error) -> io::Error {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<Error>());
    let message = match cause {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the server does not belong to the cluster that created the token"
        }
        Some(Error::AlertReceived(_)) => {
            "the server refused the handshake: it is not a manager, is locked, or its cluster has no tokens"
        }
        Some(Error::InvalidMessage(_)) => {
            "the server does not use TLS: connect to the --api-addr of a manager"
        }
        _ => return error,
    };
    io::Error::other(message)
}

/// Ignores the server's name, because the authority signs only for the managers of one cluster.
#[derive(Debug)]
struct Verifier {
    token: AccessToken,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let root = chain.iter().find(|root| self.token.pins(root));
        let mut roots = RootCertStore::empty();
        roots.add(root.ok_or(CertificateError::UnknownIssuer)?.clone())?;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], now, self.algorithms.all)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// Returns a root and a leaf that it has signed.
    fn authority() -> (Certificate, Certificate) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let root = params.self_signed(&key).unwrap();
        let leaf = CertificateParams::new(vec!["m1".to_owned()]).unwrap();
        let issuer = Issuer::new(params, key);
        let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &issuer);
        (root, leaf.unwrap())
    }

    #[test]
    fn only_a_leaf_of_the_pinned_authority_is_accepted() {
        let ((root, leaf), (other_root, other_leaf)) = (authority(), authority());
        let verifier = Verifier {
            token: AccessToken::new(&root.pem(), [1; 20]).unwrap(),
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        };
        let name = ServerName::try_from("203.0.113.1").unwrap();
        let accepts = |leaf: &Certificate, root: &Certificate| {
            let chain = [root.der().clone()];
            let now = UnixTime::now();
            let verified = verifier.verify_server_cert(leaf.der(), &chain, &name, &[], now);
            verified.is_ok()
        };
        assert!(accepts(&leaf, &root));
        assert!(!accepts(&other_leaf, &other_root));
        // The root certificate is public, so presenting it proves nothing.
        assert!(!accepts(&other_leaf, &root));
    }
}
