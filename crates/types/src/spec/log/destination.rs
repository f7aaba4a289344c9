//! Log destinations, parsed from the options of Docker's log drivers.

use std::path::PathBuf;

use super::{LogDriver, LogDriverError};

/// Where output is sent, in addition to the node's own files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// The journal of systemd on the node.
    Journald,
    /// The installed plugin with this name.
    Plugin(String),
    Syslog {
        to: Address,
        facility: u8,
        format: SyslogFormat,
    },
    Gelf {
        to: Address,
        packing: Packing,
    },
    Fluentd {
        to: Address,
        /// Timestamps have nanosecond precision.
        precise: bool,
        /// A record counts as delivered only once the server has acknowledged it.
        acknowledged: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    Udp(Host),
    Tcp(Host),
    Tls(Host, Tls),
    /// A stream socket.
    Unix(PathBuf),
    /// A datagram socket.
    Unixgram(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// A hostname or an IP address. An IPv6 address has no brackets.
    pub name: String,
    pub port: u16,
}

/// Paths of PEM files on the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates that verify the server; `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub own: Option<(PathBuf, PathBuf)>,
    pub unchecked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyslogFormat {
    /// Omits the hostname, as syslog(3) does.
    Local,
    Rfc3164,
    Rfc5424 {
        microseconds: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packing {
    Plain,
    Gzip(u32),
    Zlib(u32),
}

/// The options that all drivers accept: the labels, environment variables and tag of each line, and
/// the size of the local cache.
pub(super) const COMMON: [&str; 11] = [
    "cache-compress",
    "cache-disabled",
    "cache-max-file",
    "cache-max-size",
    "env",
    "env-regex",
    "labels",
    "labels-regex",
    "max-buffer-size",
    "mode",
    "tag",
];

const SYSLOG: [&str; 7] = [
    "syslog-address",
    "syslog-facility",
    "syslog-format",
    "syslog-tls-ca-cert",
    "syslog-tls-cert",
    "syslog-tls-key",
    "syslog-tls-skip-verify",
];

const GELF: [&str; 5] = [
    "gelf-address",
    "gelf-compression-level",
    "gelf-compression-type",
    "gelf-tcp-max-reconnect",
    "gelf-tcp-reconnect-delay",
];

const FLUENTD: [&str; 11] = [
    "fluentd-address",
    "fluentd-async",
    "fluentd-async-connect",
    "fluentd-async-reconnect-interval",
    "fluentd-buffer-limit",
    "fluentd-max-retries",
    "fluentd-read-timeout",
    "fluentd-request-ack",
    "fluentd-retry-wait",
    "fluentd-sub-second-precision",
    "fluentd-write-timeout",
];

/// Indexed by facility number, as in RFC 5424.
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
    "local7",
];
const DAEMON: u8 = 3;

type Result<T> = std::result::Result<T, LogDriverError>;

impl Destination {
    /// Returns `None` if the driver stores output only on the node.
    pub(super) fn of(driver: &LogDriver) -> Option<Result<Self>> {
        Some(match driver.name.as_str() {
            "journald" => driver.only(&[]).map(|()| Self::Journald),
            "syslog" => syslog(driver),
            "gelf" => gelf(driver),
            "fluentd" => fluentd(driver),
            _ => return None,
        })
    }
}

fn syslog(driver: &LogDriver) -> Result<Destination> {
    driver.only(&SYSLOG)?;
    let format = match driver.option("syslog-format") {
        "" => SyslogFormat::Local,
        "rfc3164" => SyslogFormat::Rfc3164,
        "rfc5424" => SyslogFormat::Rfc5424 {
            microseconds: false,
        },
        "rfc5424micro" => SyslogFormat::Rfc5424 { microseconds: true },
        _ => {
            let reason = "must be rfc3164, rfc5424 or rfc5424micro";
            return Err(driver.bad("syslog-format", reason));
        }
    };
    let facility = match driver.option("syslog-facility") {
        "" => DAEMON,
        text => {
            let named = FACILITIES.iter().position(|name| *name == text);
            let number = named.or_else(|| text.parse().ok().filter(|n| *n < FACILITIES.len()));
            let reason = "must be the name or number of an RFC 5424 facility, such as daemon, user or local0";
            let number = number.and_then(|number| u8::try_from(number).ok());
            number.ok_or_else(|| driver.bad("syslog-facility", reason))?
        }
    };
    let file = |option| Some(driver.option(option)).filter(|path| !path.is_empty());
    let own = (file("syslog-tls-cert"), file("syslog-tls-key"));
    let tls = Tls {
        ca: file("syslog-tls-ca-cert").map(PathBuf::from),
        own: match own {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            (Some(_), None) => {
                return Err(driver.bad("syslog-tls-cert", "requires syslog-tls-key"));
            }
            (None, Some(_)) => {
                return Err(driver.bad("syslog-tls-key", "requires syslog-tls-cert"));
            }
        },
        // As in Docker, any value enables this option.
        unchecked: file("syslog-tls-skip-verify").is_some(),
    };
    let schemes = ["udp", "tcp", "tcp+tls", "unix", "unixgram"];
    let to = driver.address("syslog-address", &schemes, Some(514), &tls)?;
    Ok(Destination::Syslog {
        to: to.unwrap_or_else(|| Address::Unixgram("/dev/log".into())),
        facility,
        format,
    })
}

fn gelf(driver: &LogDriver) -> Result<Destination> {
    const ADDRESS: &str = "gelf-address";
    driver.only(&GELF)?;
    let tls = Tls::default();
    let to = driver.address(ADDRESS, &["udp", "tcp"], None, &tls)?;
    let to =
        to.ok_or_else(|| driver.bad(ADDRESS, "an address is required, such as udp://HOST:12201"))?;
    let level = match driver.option("gelf-compression-level") {
        "" => Some(1),
        // The value -1 selects the default compression level.
        "-1" => Some(6),
        text => text.parse().ok().filter(|level| *level <= 9),
    };
    let level =
        level.ok_or_else(|| driver.bad("gelf-compression-level", "must be between -1 and 9"))?;
    let packing = match driver.option("gelf-compression-type") {
        _ if matches!(to, Address::Tcp(_)) => Packing::Plain,
        "" | "gzip" => Packing::Gzip(level),
        "zlib" => Packing::Zlib(level),
        "none" => Packing::Plain,
        _ => {
            let reason = "must be gzip, zlib or none";
            return Err(driver.bad("gelf-compression-type", reason));
        }
    };
    for option in ["gelf-tcp-max-reconnect", "gelf-tcp-reconnect-delay"] {
        let value = driver.option(option);
        if !value.is_empty() && value.parse::<u32>().is_err() {
            return Err(driver.bad(option, "must be a non-negative integer"));
        }
    }
    Ok(Destination::Gelf { to, packing })
}

fn fluentd(driver: &LogDriver) -> Result<Destination> {
    const ADDRESS: &str = "fluentd-address";
    driver.only(&FLUENTD)?;
    // Only this driver allows an address without a scheme.
    let mut driver = driver.clone();
    if let Some(address) = driver.options.get_mut(ADDRESS)
        && !address.is_empty()
        && !address.contains("://")
    {
        address.insert_str(0, "tcp://");
    }
    for option in ["fluentd-async", "fluentd-async-connect"] {
        driver.is_on(option)?;
    }
    let schemes = ["tcp", "tls", "unix"];
    let to = driver.address(ADDRESS, &schemes, Some(24224), &Tls::default())?;
    let here = || {
        Address::Tcp(Host {
            name: "127.0.0.1".to_owned(),
            port: 24224,
        })
    };
    Ok(Destination::Fluentd {
        to: to.unwrap_or_else(here),
        precise: driver.is_on("fluentd-sub-second-precision")?,
        acknowledged: driver.is_on("fluentd-request-ack")?,
    })
}

impl LogDriver {
    pub(super) fn option(&self, name: &str) -> &str {
        self.options.get(name).map_or("", String::as_str)
    }

    pub(super) fn bad(&self, option: &'static str, reason: &'static str) -> LogDriverError {
        LogDriverError::Value {
            option,
            value: self.option(option).to_owned(),
            reason,
        }
    }

    /// Rejects options that are neither common to all drivers nor in `own`.
    pub(super) fn only(&self, own: &[&str]) -> Result<()> {
        let is_known = |option: &&String| {
            let option = option.as_str();
            own.contains(&option) || COMMON.contains(&option)
        };
        let Some(option) = self.options.keys().find(|option| !is_known(option)) else {
            return Ok(());
        };
        let mut known = own.to_vec();
        known.extend(COMMON);
        Err(self.unknown(option, &known))
    }

    fn is_on(&self, option: &'static str) -> Result<bool> {
        match self.option(option) {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            _ => Err(self.bad(option, "must be true or false")),
        }
    }

    /// Parses `SCHEME://HOST[:PORT]` or `SCHEME:///PATH`. Returns `None` if the option is not set.
    fn address(
        &self,
        option: &'static str,
        schemes: &[&'static str],
        port: Option<u16>,
        tls: &Tls,
    ) -> Result<Option<Address>> {
        let text = self.option(option);
        if text.is_empty() {
            return Ok(None);
        }
        let bad = |reason| self.bad(option, reason);
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| bad("must look like PROTOCOL://HOST:PORT"))?;
        if !schemes.contains(&scheme) {
            return Err(bad(match schemes {
                ["udp", "tcp"] => "the protocol must be udp or tcp",
                ["tcp", "tls", "unix"] => "the protocol must be tcp, tls or unix",
                _ => "the protocol must be udp, tcp, tcp+tls, unix or unixgram",
            }));
        }
        if scheme.starts_with("unix") {
            if !rest.starts_with('/') {
                return Err(bad("a socket path must be absolute, as in unix:///dev/log"));
            }
            let path = PathBuf::from(rest);
            return Ok(Some(match scheme {
                "unix" => Address::Unix(path),
                _ => Address::Unixgram(path),
            }));
        }
        let host = host(rest.strip_suffix('/').unwrap_or(rest), port);
        let host = host.ok_or_else(|| bad("must look like PROTOCOL://HOST:PORT"))?;
        Ok(Some(match scheme {
            "udp" => Address::Udp(host),
            "tcp" => Address::Tcp(host),
            _ => Address::Tls(host, tls.clone()),
        }))
    }
}

fn host(text: &str, default: Option<u16>) -> Option<Host> {
    let (name, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (name, after) = rest.split_once(']')?;
            (
                name,
                after
                    .strip_prefix(':')
                    .or_else(|| after.is_empty().then_some(""))?,
            )
        }
        None => text.split_once(':').unwrap_or((text, "")),
    };
    let is_name = !name.is_empty() && !name.contains(['/', '@', '?', '#', ' ']);
    let port = match port {
        "" => default,
        port => port.parse().ok().filter(|port| *port > 0),
    };
    is_name.then_some(Host {
        name: name.to_owned(),
        port: port?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str, options: &[(&str, &str)]) -> std::result::Result<Destination, String> {
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let driver = LogDriver {
            name: name.to_owned(),
            options: options.collect(),
        };
        let found = Destination::of(&driver).expect("a driver that sends");
        found.map_err(|error| error.to_string())
    }

    fn at(name: &str, port: u16) -> Host {
        Host {
            name: name.to_owned(),
            port,
        }
    }

    #[test]
    fn what_is_not_said_is_as_in_docker() {
        assert_eq!(read("journald", &[("tag", "x")]), Ok(Destination::Journald));
        assert_eq!(
            read("syslog", &[]),
            Ok(Destination::Syslog {
                to: Address::Unixgram("/dev/log".into()),
                facility: 3,
                format: SyslogFormat::Local
            })
        );
        assert_eq!(
            read("gelf", &[("gelf-address", "udp://graylog:12201")]),
            Ok(Destination::Gelf {
                to: Address::Udp(at("graylog", 12201)),
                packing: Packing::Gzip(1)
            })
        );
        for address in ["", "127.0.0.1", "127.0.0.1:24224", "tcp://127.0.0.1"] {
            assert_eq!(
                read("fluentd", &[("fluentd-address", address)]),
                Ok(Destination::Fluentd {
                    to: Address::Tcp(at("127.0.0.1", 24224)),
                    precise: false,
                    acknowledged: false
                })
            );
        }
    }

    #[test]
    fn addresses_name_a_way_and_a_place() {
        let to = |address| match read("syslog", &[("syslog-address", address)]) {
            Ok(Destination::Syslog { to, .. }) => Ok(to),
            other => Err(format!("{other:?}")),
        };
        assert_eq!(to("udp://logs"), Ok(Address::Udp(at("logs", 514))));
        assert_eq!(to("tcp://[::1]:601"), Ok(Address::Tcp(at("::1", 601))));
        assert_eq!(to("unix:///run/log"), Ok(Address::Unix("/run/log".into())));
        assert_eq!(
            to("tcp+tls://logs:6514/"),
            Ok(Address::Tls(at("logs", 6514), Tls::default()))
        );
        for bad in [
            "logs:514",
            "http://logs",
            "udp://",
            "udp://:514",
            "udp://logs:0",
            "udp://logs:x",
            "udp://a:b:c",
            "udp://[::1]x",
            "unix://run",
            "tcp://u@h:1/path",
        ] {
            assert!(to(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn wrong_options_are_named_with_the_way_out() {
        for (driver, options, words) in [
            ("gelf", &[][..], "gelf-address"),
            ("gelf", &[("gelf-address", "udp://logs")], "HOST:PORT"),
            ("gelf", &[("colour", "blue")], "unknown log opt 'colour'"),
            ("syslog", &[("syslog-facility", "local9")], "local0"),
            ("syslog", &[("syslog-facility", "24")], "local0"),
            ("syslog", &[("syslog-format", "json")], "rfc5424"),
            ("syslog", &[("syslog-tls-key", "/k")], "syslog-tls-cert"),
            ("fluentd", &[("fluentd-async", "maybe")], "true or false"),
            ("journald", &[("max-size", "1m")], "valid options are"),
        ] {
            let said = read(driver, options).unwrap_err();
            assert!(said.contains(words), "{said}");
        }
        let by_number = read("syslog", &[("syslog-facility", "16")]);
        assert_eq!(by_number, read("syslog", &[("syslog-facility", "local0")]));
    }
}
