//! Access tokens. Docker lacks these objects.

use std::str::FromStr;

use rustls::pki_types::{CertificateDer, pem::PemObject};
use sha2::{Digest, Sha256};
pub use shoal_types::object::AccessRole;

use super::{common::object, time::Time};

/// Lets secret scanners recognize a token.
const PREFIX: &str = "shoal_";

object! {
    TokenSpec {
        name: String = "Name";
        /// `discover`, `read`, `deploy` or `admin`.
        role: String = "Role";
        /// A name or a pattern such as `pr-*`, or up to 200 of them with commas.
        stack: String = "Stack" omitempty;
        allow: Vec<String> = "Allow" omitempty;
        /// The name of the user who creates the token. It is not verified.
        user: String = "User" omitempty;
        /// The token's lifetime in nanoseconds. With -1, it does not expire. The default is 90 days
        /// for the role `admin`, and no expiry for the others.
        expires_in: i64 = "ExpiresIn" omitempty;
        /// The default and the longest lifetime of a pattern's stacks, in nanoseconds.
        stack_lifetime: i64 = "StackLifetime" omitempty;
    }

    /// A token as listed, without its text.
    Token {
        id: String = "ID";
        name: String = "Name";
        role: AccessRole = "Role";
        stack: String = "Stack" omitempty;
        allow: Vec<String> = "Allow" omitempty;
        created_at: Time = "CreatedAt";
        /// The token or person that created it, or else the user name that its client reported.
        /// Absent if a node ran a release before 0.6.0 at that time.
        creator: String = "Creator" omitempty;
        /// Up to ten minutes before the last request.
        used_at: Time = "UsedAt" omitempty;
        expires_at: Option<Time> = "ExpiresAt" omitempty;
        /// The default and the longest lifetime of a pattern's stacks, in nanoseconds.
        stack_lifetime: i64 = "StackLifetime" omitempty;
    }

    /// The CA that signs the certificates of `--api-addr`.
    ApiAuthority {
        /// In PEM.
        certificate: String = "Certificate";
    }

    /// The caller of a request.
    Identity {
        /// The name of the caller's token. Empty without a token.
        name: String = "Name" omitempty;
        role: AccessRole = "Role";
        /// Empty if the caller is not limited to a stack.
        stack: String = "Stack" omitempty;
        allow: Vec<String> = "Allow" omitempty;
        can_exec: bool = "CanExec";
        expires_at: Option<Time> = "ExpiresAt" omitempty;
    }
}

impl TokenSpec {
    /// The value of `ExpiresIn` for a token that does not expire.
    pub const NEVER: i64 = -1;
}

/// The only response that has the text of a token.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct TokenCreated {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Token")]
    pub token: String,
}

/// The text of a token: `shoal_AUTHORITY_SECRET`, in hexadecimal. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("AccessToken(..)")]
pub struct AccessToken {
    /// The SHA-256 of the certificate of the cluster's API authority.
    authority: [u8; 32],
    secret: [u8; 20],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid token: expected the complete output of \"shoal token create\", which starts with {PREFIX}"
)]
pub struct ParseTokenError;

impl AccessToken {
    /// Returns `None` unless `authority` is a certificate in PEM.
    pub fn new(authority: &str, secret: [u8; 20]) -> Option<Self> {
        let certificate = CertificateDer::from_pem_slice(authority.as_bytes()).ok()?;
        let authority = Sha256::digest(&certificate[..]).into();
        Some(Self { authority, secret })
    }

    /// Returns whether `certificate`, in DER, is the authority of the token's cluster.
    pub fn pins(&self, certificate: &[u8]) -> bool {
        Sha256::digest(certificate)[..] == self.authority
    }

    /// Returns the digest by which the cluster knows the token.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(self.reveal().as_bytes()).into()
    }

    /// Returns the token with its secret XORed with `key`. Repeating that restores it.
    #[must_use]
    pub fn masked(&self, key: &[u8; 20]) -> Self {
        Self {
            authority: self.authority,
            secret: std::array::from_fn(|index| self.secret[index] ^ key[index]),
        }
    }

    /// Returns the token's text.
    pub fn reveal(&self) -> String {
        let (authority, secret) = (hex::encode(self.authority), hex::encode(self.secret));
        format!("{PREFIX}{authority}_{secret}")
    }
}

impl FromStr for AccessToken {
    type Err = ParseTokenError;

    /// Ignores surrounding whitespace, because tokens are often read from files.
    fn from_str(text: &str) -> Result<Self, ParseTokenError> {
        let parts = text.trim().strip_prefix(PREFIX);
        let parts = parts.and_then(|rest| rest.split_once('_'));
        let (authority, secret) = parts.ok_or(ParseTokenError)?;
        let mut token = Self {
            authority: [0; 32],
            secret: [0; 20],
        };
        hex::decode_to_slice(authority, &mut token.authority).map_err(|_| ParseTokenError)?;
        hex::decode_to_slice(secret, &mut token.secret).map_err(|_| ParseTokenError)?;
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_pins_its_authority_and_is_parsed_only_if_complete() {
        let pem = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
        let token = AccessToken::new(pem, [0xab; 20]).unwrap();
        assert!(token.pins(&[1, 2, 3]) && !token.pins(&[1, 2]));
        let text = token.reveal();
        assert_eq!(format!("{text}\n").parse(), Ok(token.clone()));
        for bad in [
            "",
            &text[1..],
            &text[..text.len() - 2],
            &format!("{text}00"),
        ] {
            assert_eq!(bad.parse::<AccessToken>(), Err(ParseTokenError));
        }
        assert!(!format!("{token:?}").contains("abab"));
        let other = AccessToken::new(pem, [0xac; 20]).unwrap();
        assert_ne!(token.digest(), other.digest());
    }
}
