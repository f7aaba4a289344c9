//! Parses node certificates.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use shoal_types::{ClusterId, NodeId, Timestamp, spec::Role};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::clock::Utc;

const MANAGER: &str = "swarm-manager";
const WORKER: &str = "swarm-worker";

/// Certificates are backdated by this much, so that nodes whose clocks are slightly behind can use
/// them. The value is SwarmKit's.
pub(crate) const BACKDATE: Duration = Duration::from_hours(1);

/// The subject of a node certificate, laid out as in SwarmKit: the node in CN, the role in OU (`swarm-manager` or
/// `swarm-worker`), and the cluster in O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    pub role: Role,
    pub cluster: ClusterId,
}

/// The certificate is not a node certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("not an X.509 certificate")]
    Encoding,
    #[error("not a node certificate: its subject has no {0}")]
    Missing(&'static str),
    #[error("not a node certificate: its subject has the invalid {part} {found:?}")]
    Foreign { part: &'static str, found: String },
}

/// A certificate's validity period, inclusive at both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{} to {}", Utc(*not_before), Utc(*not_after))]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    pub fn contains(&self, now: Timestamp) -> bool {
        self.not_before <= now && now <= self.not_after
    }

    /// Returns whether the certificate is not valid yet, and can be replaced safely. If `now` is
    /// the wrong time, the replacement must still be valid after the clocks are corrected.
    pub fn is_premature(&self, now: Timestamp) -> bool {
        let life = self.not_after.since(self.not_before.after(BACKDATE));
        now < self.not_before && self.not_before.after(BACKDATE).since(now) < life.mul_f64(0.9)
    }
}

/// A node's certificate, parsed but not verified.
#[derive(Debug)]
pub(crate) struct Certificate {
    pub(crate) identity: Identity,
    pub(crate) validity: Validity,
    /// The subject's public key: `SubjectPublicKeyInfo` in DER.
    pub(crate) public_key: Vec<u8>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let x509 = parse(der)?;
        let subject = x509.subject();
        let unit = only("OU", subject.iter_organizational_unit(), subject)?;
        let invalid = |part, found: &str| CertificateError::Foreign {
            part,
            found: found.to_owned(),
        };
        let role = match unit {
            MANAGER => Role::Manager,
            WORKER => Role::Worker,
            _ => return Err(invalid("role", unit)),
        };
        let node = only("CN", subject.iter_common_name(), subject)?;
        let cluster = only("O", subject.iter_organization(), subject)?;
        Ok(Self {
            identity: Identity {
                node: node.parse().map_err(|_| invalid("node", node))?,
                role,
                cluster: cluster.parse().map_err(|_| invalid("cluster", cluster))?,
            },
            validity: validity(&x509),
            public_key: x509.public_key().raw.to_vec(),
        })
    }
}

/// How a role is written in a certificate, as organizational unit and as DNS name.
pub(crate) fn unit_of(role: Role) -> &'static str {
    match role {
        Role::Manager => MANAGER,
        Role::Worker => WORKER,
    }
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], x509)) => Ok(x509),
        _ => Err(CertificateError::Encoding),
    }
}

/// Splits a sequence of certificates in DER.
pub(crate) fn split(mut der: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let mut certificates = Vec::new();
    while !der.is_empty() {
        let (rest, _) = X509Certificate::from_der(der).map_err(|_| CertificateError::Encoding)?;
        certificates.push(der[..der.len() - rest.len()].to_vec().into());
        der = rest;
    }
    Ok(certificates)
}

pub(crate) fn validity(x509: &X509Certificate<'_>) -> Validity {
    let at = |time: x509_parser::time::ASN1Time| Timestamp::from_unix(time.timestamp(), 0);
    Validity {
        not_before: at(x509.validity().not_before),
        not_after: at(x509.validity().not_after),
    }
}

/// Returns the only attribute of this kind. With duplicates, two parsers could see different nodes.
fn only<'a>(
    part: &'static str,
    mut attributes: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
    subject: &X509Name<'_>,
) -> Result<&'a str, CertificateError> {
    let first = attributes.next().ok_or(CertificateError::Missing(part))?;
    if attributes.next().is_some() {
        return Err(CertificateError::Foreign {
            part,
            found: subject.to_string(),
        });
    }
    first.as_str().map_err(|_| CertificateError::Encoding)
}
