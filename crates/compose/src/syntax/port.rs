//! `--publish`: `[PUBLISHED:]TARGET[/PROTOCOL]` with ranges, or `published=,target=,protocol=,mode=`.

use std::str::FromStr;

use shoal_api_types::wire::PortConfig;

use super::PROTOCOL;
use super::{BadValue, csv, without_brackets};

/// The ports of one `--publish` flag of a service. A range results in several.
#[derive(Debug, Clone, PartialEq)]
pub struct Ports(pub Vec<PortConfig>);

/// If `published` is 0, the cluster chooses the port.
fn ingress(protocol: &str, target: u16, published: u16) -> PortConfig {
    PortConfig {
        name: String::new(),
        protocol: protocol.to_owned(),
        target_port: target.into(),
        published_port: published.into(),
        publish_mode: "ingress".to_owned(),
    }
}

impl FromStr for Ports {
    type Err = BadValue;

    fn from_str(text: &str) -> Result<Self, BadValue> {
        if is_long(text) {
            long(text)
        } else {
            match on_address(text)? {
                ("", ports) => Ok(ports),
                _ => Err(BadValue::new("hostip is not supported: a service's ports are published on all addresses; remove the address")),
            }
        }
        .map(Self)
    }
}

/// Whether `\w+=\w+` occurs anywhere, which is how Docker tells the two forms apart.
pub fn is_long(text: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.match_indices('=')
        .any(|(at, _)| text[..at].ends_with(word) && text[at + 1..].starts_with(word))
}

fn long(text: &str) -> Result<Vec<PortConfig>, BadValue> {
    let mut port = ingress("tcp", 0, 0);
    for field in csv::fields(text)? {
        let lower = field.to_lowercase();
        let (key, value) = lower
            .split_once('=')
            .filter(|(key, _)| !key.is_empty())
            .ok_or_else(|| BadValue::new(format!("invalid field: {field}")))?;
        let number = |what: &str| {
            let why = match value.parse::<u16>() {
                Ok(number) if !value.starts_with('+') => return Ok(number),
                Err(error) if *error.kind() == std::num::IntErrorKind::PosOverflow => {
                    "value out of range"
                }
                _ => "invalid syntax",
            };
            Err(BadValue::new(format!(
                "invalid {what} port ({value}): value must be an integer: {why}"
            )))
        };
        match key {
            "protocol" if matches!(value, "tcp" | "udp" | "sctp") => port.protocol = value.into(),
            "protocol" => {
                return Err(BadValue::new(format!(
                    "invalid protocol value '{value}': must be tcp, udp or sctp"
                )));
            }
            "mode" if matches!(value, "ingress" | "host") => port.publish_mode = value.into(),
            "mode" => {
                return Err(BadValue::new(format!(
                    "invalid publish mode value ({value}): must be either 'ingress' or 'host'"
                )));
            }
            "target" => port.target_port = number("target")?.into(),
            "published" => port.published_port = number("published")?.into(),
            _ => {
                return Err(BadValue::new(format!(
                    "invalid field key: {key}. The keys are published, target, protocol and mode"
                )));
            }
        }
    }
    if port.target_port == 0 {
        return Err(BadValue::new("missing mandatory field 'target'"));
    }
    Ok(vec![port])
}

/// The parsed short form.
struct Short<'a> {
    ip: &'a str,
    /// The inclusive range of host ports, or `None` to let the daemon choose.
    published: Option<(u16, u16)>,
    target: (u16, u16),
    protocol: String,
}

impl<'a> Short<'a> {
    fn parse(text: &'a str) -> Result<Self, BadValue> {
        let (front, container) = text.rsplit_once(':').unwrap_or(("", text));
        let (ip, host) = front.rsplit_once(':').unwrap_or(("", front));
        let mut parts = container.split('/');
        let (container, protocol) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
        let protocol = if protocol.is_empty() { "tcp" } else { protocol };
        let bare = without_brackets(ip);
        if !ip.is_empty() && bare.parse::<std::net::IpAddr>().is_err() {
            return Err(BadValue::new(format!("invalid IP address: {bare}")));
        }
        if container.is_empty() {
            return Err(BadValue::new(format!("no port specified: {text}<empty>")));
        }
        let target = range(container)
            .ok_or_else(|| BadValue::new(format!("invalid containerPort: {container}")))?;
        let published = if host.is_empty() {
            None
        } else {
            Some(range(host).ok_or_else(|| BadValue::new(format!("invalid hostPort: {host}")))?)
        };
        let spans = |(first, last): (u16, u16)| last - first;
        if let Some(published) = published
            && spans(target) != spans(published)
            && spans(target) != 0
        {
            return Err(BadValue::new(format!(
                "invalid ranges specified for container and host Ports: {container} and {host}"
            )));
        }
        let lower = protocol.to_lowercase();
        if !matches!(lower.as_str(), "tcp" | "udp" | "sctp") {
            return Err(BadValue::new(format!(
                "invalid proto: {protocol}{PROTOCOL}"
            )));
        }
        Ok(Self {
            ip: bare,
            published,
            target,
            protocol: lower,
        })
    }
}

/// Parses the short form for a service. The host address is returned separately, because services listen on all addresses.
pub fn on_address(text: &str) -> Result<(&str, Vec<PortConfig>), BadValue> {
    let short = Short::parse(text)?;
    let (first, last) = short.target;
    let port = |target, published| ingress(&short.protocol, target, published);
    let ports = match short.published {
        // One target under several published ports.
        Some((begin, end)) if first == last => {
            (begin..=end).map(|host| port(first, host)).collect()
        }
        Some((begin, end)) => (first..=last)
            .zip(begin..=end)
            .map(|(target, host)| port(target, host))
            .collect(),
        None => (first..=last).map(|target| port(target, 0)).collect(),
    };
    Ok((short.ip, ports))
}

/// A published port of a standalone container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// The container's port: `80/tcp`.
    pub port: String,
    pub ip: String,
    /// The host port. If it is empty, the daemon chooses one; if it is a range, the first free port is used.
    pub host: String,
}

/// Parses `--publish` for a container, in the short form or as `published=,target=,protocol=`.
pub fn bindings(text: &str) -> Result<Vec<Binding>, BadValue> {
    let (mut published, mut target, mut protocol) = ("", "", "tcp");
    let long = text.contains('=');
    for field in text.split(',').filter(|_| long) {
        match field.split_once('=') {
            Some(("published", value)) => published = value,
            Some(("target", value)) => target = value,
            Some(("protocol", value)) => protocol = value,
            Some((key, _)) if !key.is_empty() => {}
            _ => {
                return Err(BadValue::new(format!(
                    "invalid publish opts format (should be name=value but got '{field}')"
                )));
            }
        }
    }
    let text = if long {
        format!("{published}:{target}/{protocol}")
    } else {
        text.to_owned()
    };
    let short = Short::parse(&text)?;
    let (first, last) = short.target;
    let binding = |port: u16, host: String| Binding {
        port: format!("{port}/{}", short.protocol),
        ip: short.ip.to_owned(),
        host,
    };
    Ok(match short.published {
        Some((begin, end)) if first == last && begin != end => {
            vec![binding(first, format!("{begin}-{end}"))]
        }
        Some((begin, end)) => (first..=last)
            .zip(begin..=end)
            .map(|(port, host)| binding(port, host.to_string()))
            .collect(),
        None => (first..=last)
            .map(|port| binding(port, String::new()))
            .collect(),
    })
}

/// Parses `--expose` into entries like `80/tcp`.
pub fn exposed(text: &str) -> Result<Vec<String>, BadValue> {
    if text.contains(':') {
        let message = format!("invalid port format for --expose: {text}");
        return Err(BadValue::new(message));
    }
    let invalid = |why: String| {
        BadValue::new(format!(
            "invalid range format for --expose: {text}, error: {why}"
        ))
    };
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let number = |text: &str| {
        text.parse::<u16>()
            .map_err(|_| invalid(format!("{text:?} is not a port")))
    };
    let (first, last) = (number(first)?, number(last)?);
    if last < first {
        return Err(invalid(format!(
            "invalid range specified for port: {ports}"
        )));
    }
    let protocol = if protocol.is_empty() { "tcp" } else { protocol };
    Ok((first..=last)
        .map(|port| format!("{port}/{protocol}"))
        .collect())
}

fn range(text: &str) -> Option<(u16, u16)> {
    let number = |text: &str| text.parse::<u16>().ok().filter(|_| !text.starts_with('+'));
    let (first, last) = match text.split_once('-') {
        Some((first, rest)) => (number(first)?, number(rest.split('-').next()?)?),
        None => (number(text)?, number(text)?),
    };
    (first <= last).then_some((first, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(text: &str) -> Vec<(u32, u32, String, &'static str)> {
        let Ports(ports) = text.parse().unwrap();
        let mode = |mode: &str| {
            ["ingress", "host"]
                .into_iter()
                .find(|known| *known == mode)
                .unwrap()
        };
        let tuple = |p: PortConfig| {
            (
                p.published_port,
                p.target_port,
                p.protocol,
                mode(&p.publish_mode),
            )
        };
        ports.into_iter().map(tuple).collect()
    }

    #[test]
    fn short_form_takes_ranges_and_protocols() {
        let tcp = || "tcp".to_owned();
        assert_eq!(ports("80"), [(0, 80, tcp(), "ingress")]);
        assert_eq!(ports("8080:80"), [(8080, 80, tcp(), "ingress")]);
        assert_eq!(ports("53:53/UDP"), [(53, 53, "udp".into(), "ingress")]);
        assert_eq!(
            ports("8080-8081:80-81"),
            [(8080, 80, tcp(), "ingress"), (8081, 81, tcp(), "ingress")]
        );
        assert_eq!(
            ports("8080-8081:80"),
            [(8080, 80, tcp(), "ingress"), (8081, 80, tcp(), "ingress")]
        );
        assert_eq!(ports("80/"), [(0, 80, tcp(), "ingress")]);
        assert_eq!(ports("65535:65535").len(), 1);
        assert_eq!(ports("65534-65535:65534-65535").len(), 2);
    }

    #[test]
    fn a_container_s_ports_are_bound_one_by_one() {
        let bound = |text: &str| -> Vec<String> {
            let bindings = bindings(text).unwrap().into_iter();
            bindings
                .map(|b| format!("{} {} {}", b.port, b.ip, b.host))
                .collect()
        };
        assert_eq!(bound("80"), ["80/tcp  "]);
        assert_eq!(bound("[::1]:1-2:3-4/UDP"), ["3/udp ::1 1", "4/udp ::1 2"]);
        // Any of the host's ports will do.
        assert_eq!(bound("5-6:7"), ["7/tcp  5-6"]);
        assert_eq!(bound("published=1,target=2,mode=host"), ["2/tcp  1"]);
        assert!(bindings("a=b").is_err() && bindings("target=1,x").is_err());
        assert_eq!(exposed("1-2/udp").unwrap(), ["1/udp", "2/udp"]);
        assert!(exposed("1:2").is_err() && exposed("2-1").is_err() && exposed("a").is_err());
    }

    #[test]
    fn long_form_takes_every_field() {
        assert_eq!(
            ports("published=8080,target=80,protocol=udp,mode=host"),
            [(8080, 80, "udp".into(), "host")]
        );
        assert_eq!(ports("target=80"), [(0, 80, "tcp".into(), "ingress")]);
    }

    #[test]
    fn bad_ports_say_what_docker_says() {
        let cases = [
            ("x:y", "invalid containerPort: y"),
            ("x:80", "invalid hostPort: x"),
            ("", "no port specified: <empty>"),
            ("80/http", &*format!("invalid proto: http{PROTOCOL}")),
            (
                "127.0.0.1:80:80",
                "hostip is not supported: a service's ports are published on all addresses; remove the address",
            ),
            ("a:80:80", "invalid IP address: a"),
            (
                "8080-8082:80-81",
                "invalid ranges specified for container and host Ports: 80-81 and 8080-8082",
            ),
            ("published=80", "missing mandatory field 'target'"),
            (
                "target=x",
                "invalid target port (x): value must be an integer: invalid syntax",
            ),
            (
                "target=80,published=70000",
                "invalid published port (70000): value must be an integer: value out of range",
            ),
            (
                "target=80,protocol=http",
                "invalid protocol value 'http': must be tcp, udp or sctp",
            ),
            (
                "target=80,mode=x",
                "invalid publish mode value (x): must be either 'ingress' or 'host'",
            ),
            (
                "foo=bar",
                "invalid field key: foo. The keys are published, target, protocol and mode",
            ),
            ("target=80,foo", "invalid field: foo"),
            ("70000:80", "invalid hostPort: 70000"),
            ("81-80", "invalid containerPort: 81-80"),
        ];
        for (text, message) in cases {
            assert_eq!(
                text.parse::<Ports>().unwrap_err().to_string(),
                message,
                "{text}"
            );
        }
    }
}
