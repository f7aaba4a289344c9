//! Validates a root certificate and key that a user supplies.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use shoal_types::{ClusterId, NodeId, Timestamp, spec::Role};

use crate::{
    ca::{Authority, AuthorityError},
    identity::{Credentials, Identity, NodeKey, Validity, certificate},
};

/// The size limit of the certificate and of the key, in PEM.
const MAX_PEM_BYTES: usize = 16 << 10;
/// The minimum remaining validity of a new root, as in Docker.
const MIN_LIFE: Duration = Duration::from_hours(24 * 365);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error("the CA certificate must be exactly one X.509 certificate in PEM, of at most 16 KiB")]
    Certificate,
    #[error(
        "the certificate is not a CA certificate: it needs the basic constraint CA:TRUE, and its key usage must allow \
         signing certificates"
    )]
    NotCa,
    #[error(
        "the CA certificate must be valid now and for at least one more year, but it is valid from {0}"
    )]
    Validity(Validity),
    #[error(
        "the CA certificate cannot sign node certificates: use one without name constraints, whose subject has each \
         attribute only once"
    )]
    Unusable,
    #[error(
        "the CA key must be an unencrypted ECDSA, Ed25519 or RSA (2048 bits or more) private key in PEM, of at most 16 KiB"
    )]
    Key,
    #[error("the CA key does not match the CA certificate")]
    OtherKey,
}

/// Converts a CA certificate and its key from PEM to DER. Fails unless nodes would accept the certificates that they sign.
pub fn import(
    certificate_pem: &str,
    key_pem: &str,
    now: Timestamp,
) -> Result<(Vec<u8>, Vec<u8>), ImportError> {
    if certificate_pem.len() > MAX_PEM_BYTES {
        return Err(ImportError::Certificate);
    }
    if key_pem.len() > MAX_PEM_BYTES {
        return Err(ImportError::Key);
    }
    let mut blocks = CertificateDer::pem_slice_iter(certificate_pem.as_bytes());
    let (Some(Ok(root)), None) = (blocks.next(), blocks.next()) else {
        return Err(ImportError::Certificate);
    };
    check_certificate(&root, now)?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| ImportError::Key)?;
    let authority = Authority::open(&root, key.secret_der()).map_err(|error| match error {
        AuthorityError::RootKey(_) => ImportError::Key,
        AuthorityError::OtherRootKey => ImportError::OtherKey,
        _ => ImportError::Unusable,
    })?;
    // Issue and verify a certificate now, because a rotation cannot be undone once the new root signs.
    let identity = Identity {
        node: NodeId::from_random([0; 17]),
        role: Role::Manager,
        cluster: ClusterId::from_random([0; 17]),
    };
    let node_key = NodeKey::generate();
    let issued = authority.issue(&node_key.signing_request(), &identity, now, MIN_LIFE);
    let issued = issued.map_err(|_| ImportError::Unusable)?;
    Credentials::new(node_key, issued, root.to_vec()).map_err(|_| ImportError::Unusable)?;
    Ok((root.to_vec(), key.secret_der().to_vec()))
}

fn check_certificate(root: &[u8], now: Timestamp) -> Result<(), ImportError> {
    let x509 = certificate::parse(root).map_err(|_| ImportError::Certificate)?;
    let usage = x509.key_usage().map_err(|_| ImportError::Certificate)?;
    if !x509.is_ca() || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(ImportError::NotCa);
    }
    let validity = certificate::validity(&x509);
    if !validity.contains(now) || !validity.contains(now.after(MIN_LIFE)) {
        return Err(ImportError::Validity(validity));
    }
    // rcgen panics on an empty part of a name.
    let has_empty_part = (x509.subject().iter()).any(|part| part.iter().next().is_none());
    if has_empty_part || !matches!(x509.name_constraints(), Ok(None)) {
        return Err(ImportError::Unusable);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose,
        NameConstraints, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
        SignatureAlgorithm, date_time_ymd,
    };

    use super::*;

    /// 2027-01-15.
    fn now() -> Timestamp {
        Timestamp::from_unix(1_800_000_000, 0)
    }

    fn root(
        algorithm: &'static SignatureAlgorithm,
        edit: fn(&mut CertificateParams),
    ) -> (String, String) {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        edit(&mut params);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn a_root_ca_with_a_p384_or_ed25519_key_can_be_imported() {
        for algorithm in [&PKCS_ECDSA_P384_SHA384, &PKCS_ED25519] {
            let (certificate, key) = root(algorithm, |_| {});
            let (certificate, key) = import(&certificate, &key, now()).unwrap();
            assert!(Authority::open(&certificate, &key).is_ok());
        }
    }

    #[test]
    fn an_unsuitable_certificate_cannot_become_the_root_ca() {
        let error = |edit: fn(&mut CertificateParams)| {
            let (certificate, key) = root(&PKCS_ECDSA_P256_SHA256, edit);
            import(&certificate, &key, now()).unwrap_err()
        };
        assert_eq!(error(|p| p.is_ca = IsCa::NoCa), ImportError::NotCa);
        let usage = error(|p| p.key_usages = vec![KeyUsagePurpose::CrlSign]);
        assert_eq!(usage, ImportError::NotCa);
        let expiring = error(|p| p.not_after = date_time_ymd(2028, 1, 1));
        assert!(matches!(expiring, ImportError::Validity(_)));
        let future = error(|p| p.not_before = date_time_ymd(2027, 2, 1));
        assert!(matches!(future, ImportError::Validity(_)));
        let constrained = error(|p| {
            p.name_constraints = Some(NameConstraints {
                permitted_subtrees: Vec::new(),
                excluded_subtrees: vec![GeneralSubtree::DnsName("swarm-worker".to_owned())],
            });
        });
        assert_eq!(constrained, ImportError::Unusable);
    }

    #[test]
    fn importing_a_root_ca_requires_one_certificate_and_its_matching_key() {
        let (certificate, key) = root(&PKCS_ECDSA_P256_SHA256, |_| {});
        let (_, other_key) = root(&PKCS_ECDSA_P256_SHA256, |_| {});
        let error = |certificate: &str, key: &str| import(certificate, key, now()).unwrap_err();
        let padded = |text: &str| "\n".repeat(MAX_PEM_BYTES) + text;
        for wrong in ["", &key, &certificate.repeat(2), &padded(&certificate)] {
            assert_eq!(error(wrong, &key), ImportError::Certificate);
        }
        for wrong in ["", &certificate, &padded(&key)] {
            assert_eq!(error(&certificate, wrong), ImportError::Key);
        }
        assert_eq!(error(&certificate, &other_key), ImportError::OtherKey);
    }
}
