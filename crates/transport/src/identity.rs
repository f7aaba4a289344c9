//! A node's credentials: its key, its certificate and the cluster's root certificate.
//!
//! [`Credentials`] are always consistent: the key matches the certificate, the root signed it, and its subject is an
//! [`Identity`]. The validity period is checked where they are used.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rand::{Rng, RngExt};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer},
};
use shoal_types::Timestamp;

use self::certificate::BACKDATE;
use crate::cluster::tls;

pub(crate) mod certificate;
mod store;

pub(crate) use certificate::Certificate;
pub use certificate::{CertificateError, Identity, Validity};

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the private key does not match the certificate")]
    OtherKey,
    #[error("the certificate is not signed by the root certificate")]
    OtherRoot,
    #[error("{path} is locked; the swarm's unlock key is needed to read it")]
    Locked { path: PathBuf },
    #[error("failed to read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{path} does not contain a valid {what}; leave the swarm and join again to replace the node's \
         certificates"
    )]
    Damaged { path: PathBuf, what: &'static str },
    #[error("invalid credentials in {dir}")]
    Unfit {
        dir: PathBuf,
        #[source]
        source: Box<Self>,
    },
}

/// A private key that has no certificate yet: ECDSA P-256.
#[derive(derive_more::Debug)]
#[debug("NodeKey(..)")]
pub struct NodeKey(KeyPair);

impl NodeKey {
    pub fn generate() -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
        Self(key.expect("a P-256 key can be made whenever there is memory and randomness"))
    }

    /// Returns a signing request (PKCS #10, DER). It has no subject, because the authority determines that.
    pub fn signing_request(&self) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        let request = params.serialize_request(&self.0);
        let request = request.expect("a request without a subject can be signed by a P-256 key");
        request.der().to_vec()
    }

    pub(crate) fn from_pkcs8(der: &[u8]) -> Result<Self, rcgen::Error> {
        KeyPair::from_pkcs8_der_and_sign_algo(
            &PrivatePkcs8KeyDer::from(der),
            &PKCS_ECDSA_P256_SHA256,
        )
        .map(Self)
    }

    fn pkcs8(&self) -> &[u8] {
        self.0.serialized_der()
    }
}

/// A node's key and certificate, and the root certificate of its cluster. Clones share the data.
#[derive(Clone, derive_more::Debug)]
#[debug("Credentials({:?}, {}, ..)", _0.identity, _0.validity)]
pub struct Credentials(Arc<Inner>);

struct Inner {
    identity: Identity,
    validity: Validity,
    key: NodeKey,
    certificate: CertificateDer<'static>,
    /// The root that signed `certificate`, and during a root rotation the other one.
    roots: Vec<CertificateDer<'static>>,
    /// Created on first use, then shared by all handshakes.
    client: OnceLock<Arc<ClientConfig>>,
    server: OnceLock<Arc<ServerConfig>>,
}

impl Credentials {
    /// `roots` is a sequence of the trusted root certificates. All certificates are in DER. Fails unless the key, the
    /// certificate and the first root match.
    pub fn new(
        key: NodeKey,
        certificate: Vec<u8>,
        roots: Vec<u8>,
    ) -> Result<Self, CredentialsError> {
        let parsed = Certificate::parse(&certificate)?;
        if parsed.public_key != key.0.subject_public_key_info() {
            return Err(CredentialsError::OtherKey);
        }
        let certificate = CertificateDer::from(certificate);
        let roots = certificate::split(&roots)?;
        let issuer = roots.first();
        if !issuer.is_some_and(|root| tls::is_signed_by(&certificate, root)) {
            return Err(CredentialsError::OtherRoot);
        }
        Ok(Self(Arc::new(Inner {
            identity: parsed.identity,
            validity: parsed.validity,
            key,
            certificate,
            roots,
            client: OnceLock::new(),
            server: OnceLock::new(),
        })))
    }

    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    pub fn validity(&self) -> Validity {
        self.0.validity
    }

    /// Returns the root certificate that signed the node's certificate, in DER.
    pub fn root_certificate(&self) -> &[u8] {
        &self.0.roots[0]
    }

    /// Returns all trusted root certificates in DER, starting with [`Self::root_certificate`].
    pub fn trusted_roots(&self) -> Vec<&[u8]> {
        self.0.roots.iter().map(|root| &**root).collect()
    }

    /// Returns the node's certificate in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.0.certificate
    }

    /// Returns when to renew the certificate: at a random point between 50 % and 80 % of the time
    /// from issue to expiry, as in SwarmKit, so that nodes that joined together do not renew
    /// together.
    pub fn renew_at(&self, rng: &mut impl Rng) -> Timestamp {
        // Do not measure from `not_before`: the backdating can exceed a short certificate's lifetime.
        let Validity {
            not_before,
            not_after,
        } = self.validity();
        let issued = not_before.after(BACKDATE).min(not_after);
        let life = not_after.since(issued);
        issued.after(life.mul_f64(rng.random_range(0.5..=0.8)))
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.0.key.pkcs8().to_vec()).into()
    }

    /// The chain includes the root, so that a joining node can compare it with its token's digest.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![self.0.certificate.clone(), self.0.roots[0].clone()]
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        let make = || {
            Arc::new(tls::client_config(
                &self.0.roots,
                self.chain(),
                self.private_key(),
            ))
        };
        Arc::clone(self.0.client.get_or_init(make))
    }

    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        let make = || {
            Arc::new(tls::server_config(
                &self.0.roots,
                self.chain(),
                self.private_key(),
            ))
        };
        Arc::clone(self.0.server.get_or_init(make))
    }
}

/// The default validity period of a certificate: 90 days, as in Docker.
pub const DEFAULT_CERTIFICATE_LIFE: Duration = Duration::from_hours(2160);

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};
    use shoal_types::spec::Role;

    use super::*;
    use crate::{
        ca::Authority,
        clock,
        testing::{Swarm, node},
    };

    #[test]
    fn the_identity_of_a_node_is_read_from_its_certificate() {
        let swarm = Swarm::new(1);
        let credentials = swarm.credentials(3, Role::Manager);
        let expected = Identity {
            node: node(3),
            role: Role::Manager,
            cluster: swarm.cluster,
        };
        assert_eq!(*credentials.identity(), expected);
        assert_eq!(credentials.root_certificate(), swarm.root);
        assert!(credentials.validity().contains(clock::now()));
        let shown = format!("{credentials:?}");
        assert!(!shown.contains("key"), "{shown}");
    }

    #[test]
    fn a_node_certificate_must_match_its_key_and_its_ca() {
        let (swarm, other) = (Swarm::new(1), Swarm::new(2));
        let certificate = swarm.credentials(1, Role::Worker).certificate().to_vec();
        let root = swarm.root.clone();
        let error = Credentials::new(NodeKey::generate(), certificate, root.clone());
        assert!(matches!(error, Err(CredentialsError::OtherKey)));
        let (key, certificate) = swarm.key_and_certificate(1, Role::Worker);
        let error = Credentials::new(key, certificate, other.root);
        assert!(matches!(error, Err(CredentialsError::OtherRoot)));
        let (key, _) = swarm.key_and_certificate(1, Role::Worker);
        let error = Credentials::new(key, root.clone(), root.clone());
        assert!(matches!(error, Err(CredentialsError::Certificate(_))));
        let error = Credentials::new(NodeKey::generate(), vec![1, 2], root);
        assert!(matches!(
            error,
            Err(CredentialsError::Certificate(CertificateError::Encoding))
        ));
    }

    #[test]
    fn a_certificate_from_a_different_ca_with_the_same_name_is_rejected() {
        let cluster = Swarm::new(1).cluster;
        let now = clock::now();
        let (true_root, _) = Authority::create(cluster, now);
        let (false_root, false_key) = Authority::create(cluster, now);
        let forger = Swarm::of(cluster, false_root, &false_key);
        let (key, certificate) = forger.key_and_certificate(1, Role::Manager);
        let error = Credentials::new(key, certificate, true_root);
        assert!(matches!(error, Err(CredentialsError::OtherRoot)));
    }

    #[test]
    fn a_certificate_is_renewed_between_50_and_80_percent_of_its_lifetime() {
        let mut rng = StdRng::seed_from_u64(5);
        let now = Timestamp::from_unix(1_800_000_000, 0);
        for life in [DEFAULT_CERTIFICATE_LIFE, Duration::from_mins(1)] {
            let credentials = Swarm::at(1, now).credentials_at(1, Role::Worker, now, life);
            let points: Vec<Duration> = (0..200)
                .map(|_| credentials.renew_at(&mut rng).since(now))
                .collect();
            let (low, high) = (life.mul_f64(0.5), life.mul_f64(0.8));
            assert!(points.iter().all(|point| (low..=high).contains(point)));
            let early = points.iter().any(|point| *point < life.mul_f64(0.52));
            let late = points.iter().any(|point| *point > life.mul_f64(0.78));
            assert!(early && late, "{points:?}");
        }
    }
}
