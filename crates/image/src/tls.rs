//! TLS to third-party servers: trusted certificates, their verification, and client certificates.
//!
//! Verification follows Go's `crypto/x509` where that accepts more than webpki, because registries and log servers are
//! set up to work with Docker.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use rustls::{
    CertificateError, ClientConfig, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{
        CertificateDer, PrivateKeyDer, UnixTime,
        pem::{self, PemObject as _},
    },
    server::ParsedCertificate,
};
use shoal_tls::{Presented, algorithms};
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _};

/// Where distributions put their bundle of certificate authorities. The first one that exists is used.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The default of `SSL_CERT_DIR`.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// A client certificate with its chain, and its key.
pub type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Trusted certificates, in DER.
#[derive(Debug, Default)]
pub struct Roots(BTreeSet<Vec<u8>>);

impl Roots {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Without `roots`, any certificate is accepted.
pub fn config(
    roots: Option<Roots>,
    identity: Option<Identity>,
) -> Result<ClientConfig, rustls::Error> {
    let builder = match roots.map(Verifier::new) {
        Some(own) => shoal_tls::verified_by(rustls::DEFAULT_VERSIONS, move |it| own.verify(it)),
        None => shoal_tls::unverified(),
    };
    match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key),
        None => Ok(builder.with_no_client_auth()),
    }
}

/// Reads PEM files. An error comes with the path of its file.
pub fn identity(certificate: &Path, key: &Path) -> Result<Identity, (PathBuf, pem::Error)> {
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain = chain.map_err(|error| (certificate.to_owned(), error))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| (key.to_owned(), error))?;
    Ok((chain, secret))
}

/// The system's certificate authorities: one bundle (`SSL_CERT_FILE`) and every file of some directories
/// (`SSL_CERT_DIR`). If there are none, each verified connection fails and says why.
pub fn system_roots() -> Roots {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let named = variable("SSL_CERT_FILE").map(PathBuf::from);
    let directories = variable("SSL_CERT_DIR").unwrap_or_else(|| DIRECTORIES.into());
    read_roots(
        named.into_iter().chain(BUNDLES.map(PathBuf::from)),
        std::env::split_paths(&directories),
    )
}

fn read_roots(
    bundles: impl IntoIterator<Item = PathBuf>,
    directories: impl IntoIterator<Item = PathBuf>,
) -> Roots {
    let mut roots = Roots::default();
    for path in bundles {
        add_file(&mut roots, &path);
        if !roots.is_empty() {
            break;
        }
    }
    let entries = directories.into_iter().flat_map(std::fs::read_dir);
    for entry in entries.flatten().flatten() {
        if entry.path().is_file() {
            add_file(&mut roots, &entry.path());
        }
    }
    roots
}

/// Adds the certificates of a PEM file, if it has any.
pub fn add_file(roots: &mut Roots, path: &Path) {
    let Ok(text) = std::fs::read(path) else {
        return;
    };
    let certificates = CertificateDer::pem_slice_iter(&text).flatten();
    roots.0.extend(certificates.map(|der| der.to_vec()));
}

struct Verifier {
    roots: Roots,
    anchors: RootCertStore,
}

impl Verifier {
    fn new(roots: Roots) -> Self {
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(roots.0.iter().map(|der| der.as_slice().into()));
        Self { roots, anchors }
    }

    fn verify(&self, server: &Presented<'_>) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(server.leaf)?;
        let chained = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.anchors,
            server.others,
            server.now,
            algorithms().all,
        );
        if let Err(error) = chained {
            // Unlike webpki, Go accepts a certificate that is itself trusted, and one with CA:TRUE,
            // as `openssl req -x509` creates.
            let Ok((_, leaf)) = X509Certificate::from_der(server.leaf) else {
                return Err(error);
            };
            let is_root = self.roots.0.contains(server.leaf.as_ref());
            if !is_root && !leaf.is_ca() {
                return Err(error);
            }
            if !is_root && !self.is_signed_by_root(&leaf) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            check_leaf(&leaf, server.now)?;
        }
        verify_server_name(&parsed, server.name)
    }

    /// Whether an authority in `roots` signed `leaf` directly. Authorities with name constraints are left to webpki.
    fn is_signed_by_root(&self, leaf: &X509Certificate<'_>) -> bool {
        let roots = self.roots.0.iter();
        let roots = roots.flat_map(|der| X509Certificate::from_der(der));
        let mut issuers = roots.map(|(_, root)| root).filter(|root| {
            root.subject().as_raw() == leaf.issuer().as_raw()
                && root.is_ca()
                && matches!(root.name_constraints(), Ok(None))
        });
        issuers.any(|root| {
            let key = &root.public_key().subject_public_key.data;
            let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
            let mut algorithms = algorithms().all.iter();
            algorithms.any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
        })
    }
}

/// The checks of a server certificate that do not depend on its issuer or the server's name.
fn check_leaf(leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < leaf.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > leaf.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match leaf.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.server_auth || usage.value.any => Ok(()),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

#[cfg(test)]
mod tests {
    use std::{process::Command, time::Duration};

    use super::*;

    /// Creates `NAME.crt` for `registry.test` with CA:TRUE, self-signed unless `more` names an issuer.
    fn create(dir: &Path, name: &str, subject: &str, more: &str) -> PathBuf {
        let words = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN={subject} \
             -addext subjectAltName=DNS:registry.test -keyout {name}.key -out {name}.crt {more}"
        );
        let mut openssl = Command::new("openssl");
        let output = openssl
            .args(words.split_whitespace())
            .current_dir(dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        dir.join(format!("{name}.crt"))
    }

    fn verify(leaf: &Path, root: &Path, name: &str, days: u64) -> Result<(), CertificateError> {
        let verifier = Verifier::new(read_roots([root.to_owned()], []));
        let leaf = CertificateDer::from_pem_file(leaf).unwrap();
        let time = Duration::from_secs(UnixTime::now().as_secs() + days * 86_400);
        let name = name.try_into().unwrap();
        let server = Presented {
            leaf: &leaf,
            others: &[],
            name: &name,
            now: UnixTime::since_unix_epoch(time),
        };
        match verifier.verify(&server) {
            Ok(()) => Ok(()),
            Err(rustls::Error::InvalidCertificate(problem)) => Err(problem),
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn a_registry_can_identify_itself_with_a_trusted_ca_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name, subject, more| create(dir.path(), name, subject, more);
        let root = create("root", "root", "");
        let namesake = create("namesake", "root", "");
        let signed = create("signed", "signed", "-CA root.crt -CAkey root.key");
        let client = create("client", "client", "-addext extendedKeyUsage=clientAuth");
        for leaf in [&root, &signed] {
            assert_eq!(verify(leaf, &root, "registry.test", 0), Ok(()));
            assert_eq!(
                verify(leaf, &namesake, "registry.test", 0),
                Err(CertificateError::UnknownIssuer)
            );
            assert_eq!(
                verify(leaf, &root, "registry.test", 3),
                Err(CertificateError::Expired)
            );
            assert!(matches!(
                verify(leaf, &root, "other.test", 0),
                Err(CertificateError::NotValidForNameContext { .. })
            ));
        }
        assert_eq!(
            verify(&client, &client, "registry.test", 0),
            Err(CertificateError::InvalidPurpose)
        );

        let bundles = [dir.path().join("missing"), root, namesake];
        assert_eq!(read_roots(bundles.clone(), []).0.len(), 1);
        assert_eq!(read_roots(bundles, [dir.path().to_owned()]).0.len(), 4);
    }
}
