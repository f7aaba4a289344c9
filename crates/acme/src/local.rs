//! The keys and certificates that the cluster creates itself, and the local CA.

use std::{fmt::Write as _, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints,
};
use shoal_types::{
    Timestamp,
    object::{CertifiedKey, LOCAL_DOMAINS, Sensitive},
};

use crate::{AcmeError, Validity};

const ROOT_LIFE: Duration = Duration::from_hours(20 * 365 * 24);
const LEAF_LIFE: Duration = Duration::from_hours(90 * 24);
/// The allowance for clients whose clock is behind.
const BACKDATE: Duration = Duration::from_hours(1);

/// Creates a root that can sign only for [`LOCAL_DOMAINS`], so that trusting it exposes no other site.
pub fn create_root(cluster: &str, now: Timestamp) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = root_params(format!("Shoal local CA {cluster}"), now);
    let domains = LOCAL_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned()));
    let addresses = [
        CidrSubnet::from_v4_prefix([0; 4], 0),
        CidrSubnet::from_v6_prefix([0; 16], 0),
    ];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: domains.into(),
        excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
    });
    Ok(certified(&params.self_signed(&key)?, &key))
}

/// Creates the root that signs the managers' certificates for `--api-addr`, under any name or address.
pub fn create_api_root(cluster: &str, now: Timestamp) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let params = root_params(format!("Shoal API CA {cluster}"), now);
    Ok(certified(&params.self_signed(&key)?, &key))
}

fn root_params(name: String, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    set_validity(&mut params, now, ROOT_LIFE);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params
}

/// Issues a router's certificate for `host` with a new key.
pub fn issue(
    root: &CertifiedKey,
    host: &str,
    now: Timestamp,
) -> Result<(CertifiedKey, Validity), AcmeError> {
    issue_as("Shoal router", root, host, now)
}

/// Issues a certificate for `host`, a name or an IP address, with the common name `subject` and a new key.
pub fn issue_as(
    subject: &str,
    root: &CertifiedKey,
    host: &str,
    now: Timestamp,
) -> Result<(CertifiedKey, Validity), AcmeError> {
    let issuer = Issuer::from_ca_cert_pem(&root.chain, KeyPair::from_pem(&root.key.0)?)?;
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    let validity = set_validity(&mut params, now, LEAF_LIFE);
    params.distinguished_name.push(DnType::CommonName, subject);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok((certified(&params.signed_by(&key, &issuer)?, &key), validity))
}

/// Derives a key for `purpose` from `secret`. The result does not reveal `secret`.
pub fn derive_key(secret: &[u8], purpose: &str) -> Sensitive {
    let mut text = String::new();
    for byte in digest(&SHA256, &[purpose.as_bytes(), &[0], secret].concat()).as_ref() {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    Sensitive(text)
}

/// Creates the certificate for a TLS-ALPN-01 challenge (RFC 8737).
pub(crate) fn alpn_challenge(host: &str, authorization: &str) -> Result<CertifiedKey, AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    let hash = digest(&SHA256, authorization.as_bytes());
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(hash.as_ref())];
    Ok(certified(&params.self_signed(&key)?, &key))
}

/// Returns the signing request for `host`, in DER.
pub(crate) fn signing_request(host: &str, key: &Sensitive) -> Result<Vec<u8>, AcmeError> {
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&KeyPair::from_pem(&key.0)?)?;
    Ok(request.der().to_vec())
}

fn certified(certificate: &rcgen::Certificate, key: &KeyPair) -> CertifiedKey {
    CertifiedKey {
        chain: certificate.pem(),
        key: Sensitive(key.serialize_pem()),
    }
}

fn set_validity(params: &mut CertificateParams, now: Timestamp, life: Duration) -> Validity {
    let (not_before, not_after) = (now.before(BACKDATE), now.after(life));
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let at = |time: Timestamp| epoch + Duration::from_secs(time.since(Timestamp::EPOCH).as_secs());
    (params.not_before, params.not_after) = (at(not_before), at(not_after));
    Validity {
        not_before,
        not_after,
    }
}

#[cfg(test)]
mod tests {
    use rustls::{
        RootCertStore,
        client::verify_server_cert_signed_by_trust_anchor,
        pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
        server::ParsedCertificate,
    };

    use super::*;

    #[test]
    fn the_root_is_valid_only_for_local_names() {
        let now = Timestamp::from_unix(1_800_000_000, 0);
        let root = create_root("c", now).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(&root.chain)).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let is_trusted = |host| {
            let leaf = der(&issue(&root, host, now).unwrap().0.chain);
            let verified = verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(&leaf).unwrap(),
                &roots,
                &[],
                UnixTime::since_unix_epoch(now.since(Timestamp::EPOCH)),
                provider.signature_verification_algorithms.all,
            );
            verified.is_ok()
        };
        for host in ["a.test", "*.a.internal", "localhost", "nas.home.arpa"] {
            assert!(is_trusted(host), "{host}");
        }
        for host in ["example.com", "contest", "192.0.2.1", "2001:db8::1"] {
            assert!(!is_trusted(host), "{host}");
        }
    }
}
