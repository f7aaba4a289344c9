//! TLS connections to a manager's `--api-addr`, verified against the authority that the client's token pins.

use std::io;

use rustls::{
    CertificateError, Error, RootCertStore, client::verify_server_cert_signed_by_trust_anchor,
    server::ParsedCertificate,
};
use shoal_tls::{Presented, algorithms};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::{addresses, connection::connect_tcp, tls};
use crate::wire::AccessToken;

/// `list` has one or more addresses, separated by commas.
pub(super) async fn connect(list: &str, token: &AccessToken) -> io::Result<TlsStream<TcpStream>> {
    let token = token.clone();
    let rule = move |server: &Presented<'_>| verify(&token, server);
    let config = shoal_tls::verified_by(rustls::DEFAULT_VERSIONS, rule).with_no_client_auth();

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
fn verify(token: &AccessToken, server: &Presented<'_>) -> Result<(), Error> {
    let root = server.others.iter().find(|root| token.pins(root));
    let mut roots = RootCertStore::empty();
    roots.add(root.ok_or(CertificateError::UnknownIssuer)?.clone())?;
    let leaf = ParsedCertificate::try_from(server.leaf)?;
    verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], server.now, algorithms().all)
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::pki_types::{ServerName, UnixTime};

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
        let token = AccessToken::new(&root.pem(), [1; 20]).unwrap();
        let name = ServerName::try_from("203.0.113.1").unwrap();
        let accepts = |leaf: &Certificate, root: &Certificate| {
            let server = Presented {
                leaf: leaf.der(),
                others: &[root.der().clone()],
                name: &name,
                now: UnixTime::now(),
            };
            verify(&token, &server).is_ok()
        };
        assert!(accepts(&leaf, &root));
        assert!(!accepts(&other_leaf, &other_root));
        // The root certificate is public, so presenting it proves nothing.
        assert!(!accepts(&other_leaf, &root));
    }
}
