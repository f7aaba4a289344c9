//! The setting that selects a DNS provider, and the records that providers publish.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

/// Parses an IP address with an optional port. The default port is 53.
pub fn parse_server(text: &str) -> Option<SocketAddr> {
    let with_default_port = text.parse::<IpAddr>().map(|ip| (ip, 53).into());
    with_default_port.or_else(|_| text.parse()).ok()
}

/// The TXT record of a challenge.
#[derive(Debug)]
pub struct TxtRecord {
    /// The full name, without a trailing dot.
    pub name: String,
    pub value: String,
}

/// A change of one TXT record. Other records with the same name stay. Repeating an edit has no further effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    Add,
    Remove,
}

/// A DNS provider. `secret` is the name of the secret with its credentials.
#[derive(Debug, PartialEq, Eq)]
pub enum Provider {
    Rfc2136 {
        server: SocketAddr,
        key: String,
        algorithm: TsigAlgorithm,
        secret: String,
    },
    Cloudflare {
        secret: String,
    },
    /// A job that runs the user's image for each edit.
    Job {
        image: String,
        secret: Option<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TsigAlgorithm {
    Sha256,
    Sha512,
}

/// The messages quote no values, because a user may have put a credential in the wrong place.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseProviderError {
    #[error(
        "expected rfc2136,server=ADDRESS,key=NAME,secret=SECRET[,algorithm=hmac-sha512] or \
         cloudflare,secret=SECRET or job,image=IMAGE[,secret=SECRET]"
    )]
    Syntax,
    #[error("the option {0}= is required")]
    Missing(&'static str),
    #[error("server= must be an IP address with an optional port")]
    Server,
    #[error("key= must be the name of the TSIG key")]
    Key,
    #[error("algorithm= must be hmac-sha256 or hmac-sha512")]
    Algorithm,
}

impl Provider {
    pub fn secret(&self) -> Option<&str> {
        match self {
            Self::Rfc2136 { secret, .. } | Self::Cloudflare { secret } => Some(secret),
            Self::Job { secret, .. } => secret.as_deref(),
        }
    }
}

impl FromStr for Provider {
    type Err = ParseProviderError;

    fn from_str(text: &str) -> Result<Self, ParseProviderError> {
        use ParseProviderError::{Algorithm, Key, Missing, Server, Syntax};
        let mut parts = text.split(',');
        let kind = parts.next();
        let mut options = BTreeMap::new();
        for part in parts {
            let (name, value) = part.split_once('=').ok_or(Syntax)?;
            if value.is_empty() || options.insert(name, value.to_owned()).is_some() {
                return Err(Syntax);
            }
        }
        let mut take = |name: &'static str| options.remove(name).ok_or(Missing(name));
        let is_name = |key: &String| hickory_proto::rr::Name::from_ascii(key).is_ok();
        let provider = match kind {
            Some("rfc2136") => Self::Rfc2136 {
                server: parse_server(&take("server")?).ok_or(Server)?,
                key: Some(take("key")?).filter(is_name).ok_or(Key)?,
                algorithm: match take("algorithm").as_deref() {
                    Ok("hmac-sha256") | Err(_) => TsigAlgorithm::Sha256,
                    Ok("hmac-sha512") => TsigAlgorithm::Sha512,
                    Ok(_) => return Err(Algorithm),
                },
                secret: take("secret")?,
            },
            Some("cloudflare") => Self::Cloudflare {
                secret: take("secret")?,
            },
            Some("job") => Self::Job {
                image: take("image")?,
                secret: take("secret").ok(),
            },
            _ => return Err(Syntax),
        };
        options.is_empty().then_some(provider).ok_or(Syntax)
    }
}

#[cfg(test)]
mod tests {
    use super::{ParseProviderError::*, *};

    #[test]
    fn providers_accept_only_their_own_options() {
        let expected = Provider::Rfc2136 {
            server: "192.0.2.1:53".parse().unwrap(),
            key: "acme".to_owned(),
            algorithm: TsigAlgorithm::Sha256,
            secret: "tsig".to_owned(),
        };
        assert_eq!(
            "rfc2136,server=192.0.2.1,key=acme,secret=tsig".parse(),
            Ok(expected)
        );
        for (text, error) in [
            ("route53", Syntax),
            ("cloudflare", Missing("secret")),
            ("cloudflare,secret=a,secret=b", Syntax),
            ("cloudflare,secret=a,token=b", Syntax),
            ("job,image=", Syntax),
            ("rfc2136,server=ns.test,key=a,secret=b", Server),
            ("rfc2136,server=::1,key=a b,secret=b", Key),
            (
                "rfc2136,server=::1,key=a,secret=b,algorithm=hmac-md5",
                Algorithm,
            ),
        ] {
            assert_eq!(text.parse::<Provider>(), Err(error), "{text}");
        }
    }
}
