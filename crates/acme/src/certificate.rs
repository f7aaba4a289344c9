//! Reads and checks certificates in PEM.

use rustls::{
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use shoal_types::{
    Timestamp,
    object::{CertifiedKey, Sensitive},
};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _};

/// The host of the default certificate, which may be valid for any names.
pub const ANY_HOST: &str = "*";

/// The reason why a certificate cannot serve a host. The messages never quote the key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("no valid PEM certificate found: provide the chain, leaf first, and the private key")]
    NoCertificate,
    #[error("no unencrypted PEM private key found: append the key to the chain")]
    NoKey,
    #[error("the private key does not match the first certificate, or has an unsupported type")]
    WrongKey,
    #[error("the certificate is valid for [{names}], not for {host}")]
    WrongHost { host: String, names: String },
    #[error("the certificate has expired")]
    Expired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// Returns the validity of the first certificate in `pem`.
pub fn validity(pem: &[u8]) -> Option<Validity> {
    let leaf = CertificateDer::from_pem_slice(split_pem(pem).chain.as_bytes()).ok()?;
    let (_, leaf) = X509Certificate::from_der(&leaf).ok()?;
    Some(validity_of(&leaf))
}

/// Checks that `pem` holds a chain and its key, and that the leaf covers `host` and has not expired. Returns the expiry.
pub fn check_own(pem: &[u8], host: &str, now: Timestamp) -> Result<Timestamp, CertificateError> {
    let not_after = check(pem, host)?.not_after;
    if not_after <= now {
        return Err(CertificateError::Expired);
    }
    Ok(not_after)
}

/// Like [`check_own`], but accepts any validity.
pub(crate) fn check(pem: &[u8], host: &str) -> Result<Validity, CertificateError> {
    let CertifiedKey { chain, key } = split_pem(pem);
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.map_err(|_| CertificateError::NoCertificate)?;
    let leaf = chain.first().ok_or(CertificateError::NoCertificate)?;
    let (_, leaf) = X509Certificate::from_der(leaf).map_err(|_| CertificateError::NoCertificate)?;
    let key =
        PrivateKeyDer::from_pem_slice(key.0.as_bytes()).map_err(|_| CertificateError::NoKey)?;
    rustls::sign::CertifiedKey::from_der(chain.clone(), key, &aws_lc_rs::default_provider())
        .map_err(|_| CertificateError::WrongKey)?;

    let extension = leaf.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|san| &san.value.general_names);
    let names: Vec<&str> = names
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
        .collect();
    if host != ANY_HOST && !names.iter().any(|name| covers(name, host)) {
        let shown = names[..names.len().min(5)].join(", ");
        let (host, names) = (host.to_owned(), shown.escape_debug().to_string());
        return Err(CertificateError::WrongHost { host, names });
    }
    Ok(validity_of(&leaf))
}

/// Separates the certificates in `pem` from its other sections. Each section gets its own lines,
/// even if files with a byte-order mark or without a final newline were concatenated.
pub fn split_pem(pem: &[u8]) -> CertifiedKey {
    const BEGIN: &str = "-----BEGIN ";
    let (mut chain, mut key) = (String::new(), String::new());
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "");
    for section in text.split(BEGIN).skip(1) {
        let is_certificate = section.starts_with("CERTIFICATE-");
        let part = if is_certificate { &mut chain } else { &mut key };
        part.extend([BEGIN, section.trim_end(), "\n"]);
    }
    let key = Sensitive(key);
    CertifiedKey { chain, key }
}

/// Returns whether the certificate's `name` matches `host`. A wildcard matches exactly one label.
fn covers(name: &str, host: &str) -> bool {
    let parents = name.strip_prefix("*.").zip(host.split_once('.'));
    name.eq_ignore_ascii_case(host) || parents.is_some_and(|(a, (_, b))| a.eq_ignore_ascii_case(b))
}

fn validity_of(leaf: &X509Certificate<'_>) -> Validity {
    Validity {
        not_before: Timestamp::from_unix(leaf.validity().not_before.timestamp(), 0),
        not_after: Timestamp::from_unix(leaf.validity().not_after.timestamp(), 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

    fn issue(host: &str) -> CertifiedKey {
        let root = local::create_root("c", NOW).unwrap();
        local::issue(&root, host, NOW).unwrap().0
    }

    #[test]
    fn an_own_certificate_needs_its_key_its_host_and_a_future_expiry() {
        let CertifiedKey { chain, key } = issue("*.a.test");
        let pem = format!("{}{chain}", key.0);
        let check = |pem: &str, host, now| check_own(pem.as_bytes(), host, now);
        let expiry = check(&pem, "*.a.test", NOW).unwrap();
        assert_eq!(check(&pem, "b.a.test", NOW), Ok(expiry));
        assert_eq!(
            check(&pem, "b.a.test", expiry),
            Err(CertificateError::Expired)
        );
        for host in ["a.test", "c.b.a.test", "*.b.a.test", "b.xa.test"] {
            let message = check(&pem, host, NOW).unwrap_err().to_string();
            assert!(message.ends_with(&format!("[*.a.test], not for {host}")));
        }
        let other_key = chain.clone() + &issue("*.a.test").key.0;
        for (pem, error) in [
            (&chain, CertificateError::NoKey),
            (&key.0, CertificateError::NoCertificate),
            (&other_key, CertificateError::WrongKey),
        ] {
            assert_eq!(check(pem, "b.a.test", NOW), Err(error));
        }
    }

    #[test]
    fn byte_order_marks_and_missing_newlines_are_accepted() {
        let certified = issue("a.test");
        let (chain, key) = (certified.chain.trim_end(), certified.key.0.trim_end());
        for pem in [
            format!("{chain}{key}"),
            format!("\u{feff}{chain}\n{key}\n"),
            format!("\u{feff}{key}\u{feff}{chain}"),
        ] {
            let expiry = check_own(pem.as_bytes(), "a.test", NOW).unwrap();
            assert_eq!(validity(pem.as_bytes()).unwrap().not_after, expiry);
            assert_eq!(split_pem(pem.as_bytes()), certified);
        }
    }

    #[test]
    fn splitting_keeps_the_key_out_of_the_chain() {
        let certified = issue("a.test");
        let (chain, key) = (&certified.chain, &certified.key.0);
        for pem in [format!("comment\n{key}{chain}"), format!("{chain}\n{key}")] {
            assert_eq!(split_pem(pem.as_bytes()), certified);
        }
    }
}
