//! The cluster's own certificate authority: one root, no intermediates. Generated keys are ECDSA P-256.
//!
//! The authority determines every field of a certificate except the public key. A signing request only proves that its
//! sender holds the private key.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use sha2::{Digest, Sha256};
use shoal_types::{ClusterId, Timestamp, spec::Role};

use crate::identity::certificate::{self, BACKDATE, Identity, Validity};

/// The root certificate's name, as in SwarmKit. Every manager's certificate also has it as a DNS name.
const ROOT_NAME: &str = "swarm-ca";
/// 20 years.
const ROOT_LIFE: Duration = Duration::from_hours(24 * 365 * 20);
const INTERIM_LIFE: Duration = Duration::from_hours(24);
/// The size of an uncompressed point on P-256: a tag byte and two coordinates.
const POINT_BYTES: usize = 65;

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("failed to parse the cluster's root certificate")]
    RootCertificate,
    #[error("failed to load the cluster's root key")]
    RootKey(#[source] rcgen::Error),
    #[error("the cluster's root key does not match its root certificate")]
    OtherRootKey,
    #[error("the cluster's root certificate is valid from {validity}, but the current time is {now}", now = crate::clock::Utc(*now))]
    RootExpired { validity: Validity, now: Timestamp },
    #[error("the signing request is malformed or has an invalid signature")]
    Request(#[source] rcgen::Error),
    #[error("the signing request must be for a P-256 key")]
    RequestKey,
    #[error("failed to sign the certificate of node {node}")]
    Sign {
        node: shoal_types::NodeId,
        #[source]
        source: rcgen::Error,
    },
}

/// Signs the certificates of a cluster's nodes.
#[derive(derive_more::Debug)]
#[debug("Authority({validity}, ..)")]
pub struct Authority {
    validity: Validity,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a root, and returns its certificate (DER) and its key (PKCS #8, DER).
    pub fn create(cluster: ClusterId, now: Timestamp) -> (Vec<u8>, Vec<u8>) {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .expect("a P-256 key can be made whenever there is memory and randomness");
        let mut params = CertificateParams::default();
        params.distinguished_name = name(&[
            (DnType::OrganizationName, cluster.as_str()),
            (DnType::CommonName, ROOT_NAME),
        ]);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(serial());
        set_validity(&mut params, validity(now, ROOT_LIFE));
        let root = params.self_signed(&key);
        let root = root.expect("a root of these fields can be signed by a P-256 key");
        (root.der().to_vec(), key.serialize_der())
    }

    /// Opens an authority from the certificate and key that [`create`](Self::create) or
    /// [`custom_root::import`](crate::custom_root::import) returned.
    pub fn open(root_certificate: &[u8], root_key: &[u8]) -> Result<Self, AuthorityError> {
        let x509 = certificate::parse(root_certificate);
        let x509 = x509.map_err(|_| AuthorityError::RootCertificate)?;
        let key = KeyPair::try_from(root_key).map_err(AuthorityError::RootKey)?;
        if x509.public_key().raw != key.subject_public_key_info() {
            return Err(AuthorityError::OtherRootKey);
        }
        let issuer = Issuer::from_ca_cert_der(&CertificateDer::from(root_certificate), key)
            .map_err(|_| AuthorityError::RootCertificate)?;
        Ok(Self {
            validity: certificate::validity(&x509),
            issuer,
        })
    }

    /// Issues a certificate (DER) with `identity` for the key in `signing_request` (PKCS #10, DER). It is valid from an
    /// hour before `now` until `life` after it, or until the root expires.
    pub fn issue(
        &self,
        signing_request: &[u8],
        identity: &Identity,
        now: Timestamp,
        life: Duration,
    ) -> Result<Vec<u8>, AuthorityError> {
        self.sign(signing_request, identity, now, validity(now, life))
    }

    /// Issues the certificate with which a manager reaches the others until a leader renews its
    /// own. It is recognized by its date; see [`is_interim`].
    pub fn issue_interim(
        &self,
        signing_request: &[u8],
        identity: &Identity,
        now: Timestamp,
    ) -> Result<Vec<u8>, AuthorityError> {
        let validity = Validity {
            not_before: Timestamp::EPOCH,
            not_after: now.after(INTERIM_LIFE),
        };
        self.sign(signing_request, identity, now, validity)
    }

    fn sign(
        &self,
        signing_request: &[u8],
        identity: &Identity,
        now: Timestamp,
        mut validity: Validity,
    ) -> Result<Vec<u8>, AuthorityError> {
        // A root from the future is usable, because a wrong clock may have created it.
        if now > self.validity.not_after {
            return Err(AuthorityError::RootExpired {
                validity: self.validity,
                now,
            });
        }
        let request = CertificateSigningRequestDer::from(signing_request);
        let request = CertificateSigningRequestParams::from_der(&request);
        let key = request.map_err(AuthorityError::Request)?.public_key;
        let is_p256 = *key.algorithm() == PKCS_ECDSA_P256_SHA256;
        if !is_p256 || key.der_bytes().len() != POINT_BYTES {
            return Err(AuthorityError::RequestKey);
        }

        let mut params = CertificateParams::default();
        params.distinguished_name = name(&[
            (DnType::OrganizationName, identity.cluster.as_str()),
            (
                DnType::OrganizationalUnitName,
                certificate::unit_of(identity.role),
            ),
            (DnType::CommonName, identity.node.as_str()),
        ]);
        params.subject_alt_names = names(identity)
            .into_iter()
            .map(|name| SanType::DnsName(name.try_into().expect("ids and roles are ASCII")))
            .collect();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial());
        validity.not_after = validity.not_after.min(self.validity.not_after);
        set_validity(&mut params, validity);
        let signed = params.signed_by(&key, &self.issuer);
        let signed = signed.map_err(|source| AuthorityError::Sign {
            node: identity.node,
            source,
        })?;
        Ok(signed.der().to_vec())
    }
}

/// Returns whether a certificate with this time of issue came from [`Authority::issue_interim`].
pub fn is_interim(issued: Timestamp) -> bool {
    issued == Timestamp::EPOCH.after(BACKDATE)
}

/// Returns the SHA-256 of the root certificate (DER), which join tokens contain.
pub fn digest(root_certificate: &[u8]) -> [u8; 32] {
    Sha256::digest(root_certificate).into()
}

/// Returns the [`digest`] in hexadecimal, with which nodes report the roots that they trust.
pub fn fingerprint(root_certificate: &[u8]) -> String {
    hex::encode(digest(root_certificate))
}

/// Returns SwarmKit's DNS names: the role, the node id and, for managers, the CA's name.
fn names(identity: &Identity) -> Vec<String> {
    let mut names = vec![
        certificate::unit_of(identity.role).to_owned(),
        identity.node.to_string(),
    ];
    if identity.role == Role::Manager {
        names.push(ROOT_NAME.to_owned());
    }
    names
}

fn name(parts: &[(DnType, &str)]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    for (kind, value) in parts {
        name.push(kind.clone(), *value);
    }
    name
}

/// Returns a random 127-bit serial number, which is positive and in practice unique.
fn serial() -> SerialNumber {
    let mut bytes: [u8; 16] = rand::random();
    bytes[0] = bytes[0] & 0x7f | 0x40;
    SerialNumber::from_slice(&bytes)
}

fn validity(now: Timestamp, life: Duration) -> Validity {
    Validity {
        not_before: now.before(BACKDATE),
        not_after: now.after(life),
    }
}

fn set_validity(params: &mut CertificateParams, validity: Validity) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    // X.509 times are whole seconds. Dates before the epoch do not occur in practice, and are clamped.
    let at = |time: Timestamp| epoch + Duration::from_secs(time.since(Timestamp::EPOCH).as_secs());
    params.not_before = at(validity.not_before);
    params.not_after = at(validity.not_after);
}

#[cfg(test)]
mod tests {
    use rcgen::PKCS_ECDSA_P384_SHA384;
    use x509_parser::extensions::{GeneralName, ParsedExtension};

    use super::*;
    use crate::{
        identity::{Certificate, NodeKey},
        testing::{Swarm, node},
    };

    const LIFE: Duration = Duration::from_hours(24);

    fn now() -> Timestamp {
        Timestamp::from_unix(1_800_000_000, 123)
    }

    fn worker(swarm: &Swarm) -> Identity {
        Identity {
            node: node(1),
            role: Role::Worker,
            cluster: swarm.cluster,
        }
    }

    #[test]
    fn the_ca_ignores_identity_claims_in_a_csr() {
        let swarm = Swarm::at(1, now());
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut wish = CertificateParams::default();
        wish.distinguished_name = name(&[
            (DnType::OrganizationName, swarm.cluster.as_str()),
            (DnType::OrganizationalUnitName, "swarm-manager"),
            (DnType::CommonName, node(9).as_str()),
        ]);
        wish.subject_alt_names = vec![SanType::DnsName("swarm-manager".try_into().expect("dns"))];
        wish.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        wish.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let request = wish.serialize_request(&key).expect("signed");

        let decided = worker(&swarm);
        let issued = swarm.authority.issue(request.der(), &decided, now(), LIFE);
        let issued = issued.expect("issued");
        let read = Certificate::parse(&issued).expect("a node's certificate");
        assert_eq!(read.identity, decided);
        assert_eq!(read.public_key, key.subject_public_key_info());

        let x509 = certificate::parse(&issued).expect("X.509");
        assert!(!x509.is_ca());
        assert_eq!(x509.subject().iter().count(), 3);
        let mut names = Vec::new();
        for extension in x509.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(found) => {
                    names.extend(found.general_names.iter().map(|name| match name {
                        GeneralName::DNSName(name) => (*name).to_owned(),
                        other => panic!("{other:?}"),
                    }));
                }
                ParsedExtension::KeyUsage(usage) => {
                    assert!(usage.digital_signature() && !usage.key_cert_sign());
                }
                _ => {}
            }
        }
        assert_eq!(names, ["swarm-worker", node(1).as_str()]);
    }

    #[test]
    fn a_node_certificate_never_outlives_the_root_certificate() {
        let cluster = ClusterId::from_random([1; 17]);
        let (root, key) = Authority::create(cluster, now());
        let authority = Authority::open(&root, &key).expect("opens");
        let request = NodeKey::generate().signing_request();
        let identity = Identity {
            node: node(1),
            role: Role::Manager,
            cluster,
        };
        let validity = |at, life| {
            let issued = authority.issue(&request, &identity, at, life)?;
            let read = Certificate::parse(&issued).expect("a node's certificate");
            Ok::<_, AuthorityError>(read.validity)
        };
        let whole = |seconds: i64| Timestamp::from_unix(1_800_000_000 + seconds, 0);
        let ordinary = validity(now(), LIFE).expect("issued");
        assert_eq!(ordinary.not_before, whole(-3600));
        assert_eq!(ordinary.not_after, whole(24 * 3600));
        let end = whole(20 * 365 * 24 * 3600);
        let late = validity(Timestamp(end.0 - 1), LIFE).expect("issued");
        assert_eq!(late.not_after, end);
        let after = end.after(Duration::from_secs(1));
        let error = validity(after, LIFE).expect_err("the root has expired");
        assert!(matches!(error, AuthorityError::RootExpired { .. }));
        assert!(error.to_string().contains("2047"), "{error}");
    }

    #[test]
    fn the_ca_rejects_a_corrupt_csr_or_an_unsupported_key_type() {
        let swarm = Swarm::at(1, now());
        let issue = |request: &[u8]| {
            let issued = swarm.authority.issue(request, &worker(&swarm), now(), LIFE);
            issued.expect_err("must be refused")
        };
        let mut request = NodeKey::generate().signing_request();
        // The signature is at the end.
        *request.last_mut().expect("not empty") ^= 1;
        assert!(matches!(issue(&request), AuthorityError::Request(_)));
        assert!(matches!(issue(b""), AuthorityError::Request(_)));
        assert!(matches!(issue(&[0x30; 4000]), AuthorityError::Request(_)));
        let other = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).expect("a key");
        let request = CertificateParams::default().serialize_request(&other);
        let request = request.expect("signed");
        assert!(matches!(issue(request.der()), AuthorityError::RequestKey));
    }

    #[test]
    fn loading_a_ca_fails_if_its_key_does_not_match_its_certificate() {
        let cluster = ClusterId::from_random([1; 17]);
        let (root, _) = Authority::create(cluster, now());
        let (_, other) = Authority::create(cluster, now());
        let open = |root: &[u8], key: &[u8]| Authority::open(root, key).expect_err("must fail");
        assert!(matches!(open(&root, &other), AuthorityError::OtherRootKey));
        assert!(matches!(open(&root, b"x"), AuthorityError::RootKey(_)));
        assert!(matches!(
            open(b"x", &other),
            AuthorityError::RootCertificate
        ));
    }

    #[test]
    fn generated_certificates_have_unique_serial_numbers() {
        let swarm = Swarm::at(1, now());
        assert_ne!(digest(&swarm.root), digest(&Swarm::at(1, now()).root));
        let serials: std::collections::BTreeSet<Vec<u8>> = (0..64)
            .map(|_| {
                let bytes = serial().to_bytes();
                assert!(bytes.len() == 16 && bytes[0] & 0x80 == 0);
                bytes
            })
            .collect();
        assert_eq!(serials.len(), 64);
    }
}
