use rcgen::{CertificateParams, KeyPair};
use rustls::{
    CertificateError, ClientConnection, Connection, ServerConfig, ServerConnection,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::*;

/// Connects to a server that signs with its certificate's key, or with another one.
fn handshake(client: Builder, has_key: bool) -> Result<(), Error> {
    let own = KeyPair::generate().unwrap();
    let leaf = CertificateParams::default().self_signed(&own).unwrap();
    let key = if has_key {
        own
    } else {
        KeyPair::generate().unwrap()
    };
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = aws_lc_rs::default_provider();
    let key = provider.key_provider.load_private_key(key).unwrap();
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![leaf.der().clone()], key));
    let server = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));

    let (client, name) = (Arc::new(client.with_no_client_auth()), "a.test".try_into());
    let mut from = Connection::from(ClientConnection::new(client, name.unwrap())?);
    let mut to = Connection::from(ServerConnection::new(Arc::new(server))?);
    while from.is_handshaking() || to.is_handshaking() {
        let mut bytes = Vec::new();
        from.write_tls(&mut bytes).unwrap();
        assert!(!bytes.is_empty(), "the handshake is stuck");
        to.read_tls(&mut bytes.as_slice()).unwrap();
        to.process_new_packets()?;
        std::mem::swap(&mut from, &mut to);
    }
    Ok(())
}

#[test]
fn a_verified_server_must_pass_the_rule_and_have_the_key() {
    for version in rustls::ALL_VERSIONS {
        let client = |result: Result<(), Error>| verified_by(&[*version], move |_| result.clone());
        let refusal = Err(CertificateError::UnknownIssuer.into());
        assert_eq!(handshake(client(Ok(())), true), Ok(()));
        assert_eq!(handshake(client(refusal.clone()), true), refusal);
        let forged = Err(CertificateError::BadSignature.into());
        assert_eq!(handshake(client(Ok(())), false), forged);
    }
}

#[test]
fn an_unverified_server_needs_no_valid_signature() {
    assert_eq!(handshake(unverified(), false), Ok(()));
}
