//! The parts of a service that have a short and a long syntax: ports, mounts, secrets, configs, networks and ulimits.

use std::collections::BTreeMap;

use shoal_api_types::wire::{Map, PortConfig};

use super::{
    fault::Faults,
    field::{Field, Ignored, list_of, sections},
    node::{Data, Node},
    values::{driver_options, pairs, size},
};
use crate::syntax::port;

sections! {
    /// A service's settings for one network.
    ServiceNetwork {
        aliases: Vec<String> = "aliases";
        driver_opts: Map = "driver_opts" with driver_options;
        ipv4_address: Ignored<String> = "ipv4_address";
        ipv6_address: Ignored<String> = "ipv6_address";
    }

    /// One port of a service.
    Port {
        mode: String = "mode";
        target: u32 = "target";
        published: u32 = "published";
        protocol: String = "protocol";
        host_ip: String = "host_ip";
    }

    /// A secret or config that a service uses.
    FileUse {
        source: String = "source";
        target: String = "target";
        uid: String = "uid";
        gid: String = "gid";
        mode: Option<u32> = "mode";
    }

    Mount {
        kind: String = "type";
        source: String = "source";
        target: String = "target";
        read_only: bool = "read_only";
        consistency: String = "consistency";
        bind: Option<BindOptions> = "bind";
        volume: Option<VolumeOptions> = "volume";
        image: Option<ImageOptions> = "image";
        tmpfs: Option<TmpfsOptions> = "tmpfs";
        cluster: Option<Map> = "cluster" with cluster_options;
    }

    BindOptions {
        propagation: String = "propagation";
        create_host_path: bool = "create_host_path";
        recursive: String = "recursive";
    }
    VolumeOptions {
        labels: Map = "labels" with pairs;
        no_copy: bool = "nocopy";
        subpath: String = "subpath";
    }
    ImageOptions { subpath: String = "subpath"; }
    TmpfsOptions {
        size: i64 = "size" with size;
        mode: u32 = "mode";
    }

    UlimitRange {
        soft: Option<i64> = "soft";
        hard: Option<i64> = "hard";
    }
}

fn cluster_options(node: &Node) -> Result<Option<Map>, Faults> {
    driver_options(node).map(Some)
}

/// A list in which a later Compose file overrides the elements that have the same key. A merged list is sorted by key.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Keyed<T>(pub Vec<T>);

/// An element of a [`Keyed`] list. One entry, such as a port range, can result in several elements.
pub(crate) trait Element: Field {
    type Key: Ord;
    fn key(&self) -> Self::Key;
    /// Parses the short syntax.
    fn short(node: &Node) -> Result<Vec<Self>, Faults>;
    /// Parses the long syntax.
    fn long(node: &Node) -> Result<Vec<Self>, Faults> {
        Ok(vec![Self::read(node)?])
    }
}

impl<T: Element> Field for Keyed<T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        let entries = list_of(node, |item| match &item.data {
            Data::Map(_) => T::long(item),
            _ => T::short(item),
        })?;
        Ok(Self(entries.into_iter().flatten().collect()))
    }

    fn merge(&mut self, over: Self) {
        if self.0.is_empty() {
            *self = over;
            return;
        }
        let both = std::mem::take(&mut self.0).into_iter().chain(over.0);
        let last: BTreeMap<T::Key, T> = both.map(|element| (element.key(), element)).collect();
        self.0 = last.into_values().collect();
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

impl Element for Port {
    /// The key includes the protocol. Docker uses only the published port, and so loses one of `53/tcp` and `53/udp`.
    type Key = (u32, u32, String, String);

    fn key(&self) -> Self::Key {
        let target = if self.published == 0 { self.target } else { 0 };
        (
            self.published,
            target,
            self.protocol.clone(),
            self.host_ip.clone(),
        )
    }

    fn short(node: &Node) -> Result<Vec<Self>, Faults> {
        let number = match &node.data {
            Data::Int(number) => Some(number.to_string()),
            _ => None,
        };
        let text = number.as_deref().or_else(|| node.as_text());
        let text = text.ok_or_else(|| node.fault("must be a number, string or mapping"))?;
        let (host_ip, mut ports) = port::on_address(text)
            .map_err(|error| node.fault(format!("Does not match format 'ports': {error}")))?;
        ports.sort_by_key(|port| port.target_port.to_string());
        let port = |port: PortConfig| Self {
            mode: port.publish_mode,
            target: port.target_port,
            published: port.published_port,
            protocol: port.protocol,
            host_ip: host_ip.to_owned(),
            ..Self::default()
        };
        Ok(ports.into_iter().map(port).collect())
    }

    /// Parses the long syntax. `published` may be a range, because `docker compose config` writes ranges that way.
    fn long(node: &Node) -> Result<Vec<Self>, Faults> {
        // An unset variable leaves the choice of the port to the cluster.
        let range = |own: &Node| {
            if own.as_text() == Some("") {
                Some((0, 0))
            } else {
                range_of(own)
            }
        };
        let Some((first, last)) = node.get("published").and_then(range) else {
            return Ok(vec![Self::read(node)?]);
        };
        let mut node = node.clone();
        node.remove_at(&["published".to_owned()]);
        let port = Self::read(&node)?;
        let each = (first..=last).map(|published| Self {
            published: published.into(),
            ..port.clone()
        });
        Ok(each.collect())
    }
}

/// Parses a port range such as `8000-8010`.
fn range_of(node: &Node) -> Option<(u16, u16)> {
    let (first, last) = node.as_text()?.split_once('-')?;
    let (first, last) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (0 < first && first <= last).then_some((first, last))
}

impl FileUse {
    /// Returns the target, which defaults to the source.
    pub fn target(&self) -> &str {
        match self.target.as_str() {
            "" => &self.source,
            target => target,
        }
    }
}

impl Element for FileUse {
    type Key = String;

    fn key(&self) -> String {
        self.source.clone()
    }

    fn short(node: &Node) -> Result<Vec<Self>, Faults> {
        Ok(vec![Self {
            source: String::read(node).map_err(|_| node.fault("must be a string or mapping"))?,
            ..Self::default()
        }])
    }
}

impl Element for Mount {
    type Key = String;

    fn key(&self) -> String {
        self.target.clone()
    }

    /// Parses `[SOURCE:]TARGET[:OPTIONS]`. As in Docker, a single letter before a colon is a Windows drive.
    fn short(node: &Node) -> Result<Vec<Self>, Faults> {
        let text = String::read(node).map_err(|_| node.fault("must be a string or mapping"))?;
        let bad = |why: &str| node.fault(format!("invalid spec: {text}: {why}"));
        let mut mount = Self {
            kind: "volume".to_owned(),
            ..Self::default()
        };
        if text.is_empty() {
            return Err(node.fault("invalid empty volume spec"));
        }
        if text.chars().count() <= 2 {
            mount.target = text;
            return Ok(vec![mount]);
        }
        let sections = sections_of(&text);
        if sections.iter().any(String::is_empty) {
            return Err(bad("empty section between colons"));
        }
        match sections.as_slice() {
            [target] => mount.target.clone_from(target),
            [source, target, options @ ..] if options.len() <= 1 => {
                mount.source.clone_from(source);
                mount.target.clone_from(target);
                for option in options.iter().flat_map(|options| options.split(',')) {
                    mount.set(option);
                }
            }
            _ => return Err(bad("too many colons")),
        }
        if is_path(&mount.source) {
            "bind".clone_into(&mut mount.kind);
        }
        Ok(vec![mount])
    }

    fn long(node: &Node) -> Result<Vec<Self>, Faults> {
        let mount = Self::read(node)?;
        if mount.kind.is_empty() {
            return Err(node.fault("type is required"));
        }
        Ok(vec![mount])
    }
}

impl Mount {
    fn set(&mut self, option: &str) {
        match option {
            "ro" => self.read_only = true,
            "rw" => self.read_only = false,
            "nocopy" => self.volume.get_or_insert_default().no_copy = true,
            "rprivate" | "private" | "rshared" | "shared" | "rslave" | "slave" => {
                option.clone_into(&mut self.bind.get_or_insert_default().propagation);
            }
            // Docker ignores unknown options, which may be meant for another platform.
            _ => {}
        }
    }
}

/// Splits at colons, except after a drive letter.
fn sections_of(text: &str) -> Vec<String> {
    let mut sections = vec![String::new()];
    for c in text.chars() {
        let section = sections.last_mut().expect("there is always one");
        let mut chars = section.chars();
        let is_drive = chars.next().is_some_and(char::is_alphabetic) && chars.next().is_none();
        if c == ':' && !is_drive {
            sections.push(String::new());
        } else {
            section.push(c);
        }
    }
    sections
}

fn is_path(source: &str) -> bool {
    let mut chars = source.chars();
    source.starts_with(['.', '/', '~'])
        || source.starts_with(r"\\")
        || (chars.next().is_some_and(char::is_alphabetic) && chars.next() == Some(':'))
}

/// The networks of a service, by name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attachments(pub BTreeMap<String, Option<ServiceNetwork>>);

impl Attachments {
    /// Prepares the merge of this over `base`. Compose combines their aliases and options, whereas
    /// `docker stack` takes the later aliases and the earlier options.
    pub(super) fn inherit(&mut self, base: &mut Self) {
        for (name, own) in &mut self.0 {
            if let (Some(own), Some(Some(base))) = (own, base.0.get_mut(name)) {
                base.driver_opts.append(&mut own.driver_opts);
                own.aliases.retain(|alias| !base.aliases.contains(alias));
                own.aliases.splice(0..0, base.aliases.iter().cloned());
            }
        }
    }
}

impl Field for Attachments {
    fn read(node: &Node) -> Result<Self, Faults> {
        if let Data::List(_) = node.data {
            let names = Vec::<String>::read(node)?;
            return Ok(Self(names.into_iter().map(|name| (name, None)).collect()));
        }
        node.as_map("list or mapping")?;
        BTreeMap::read(node).map(Self)
    }

    fn merge(&mut self, over: Self) {
        for (name, over) in over.0 {
            match (self.0.get_mut(&name), over) {
                (Some(Some(base)), Some(over)) => {
                    base.aliases = over.aliases;
                    base.ipv4_address.merge(over.ipv4_address);
                    base.ipv6_address.merge(over.ipv6_address);
                }
                (Some(Some(_)), None) => {}
                (_, over) => drop(self.0.insert(name, over)),
            }
        }
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// The soft and the hard limit. A single number sets both.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Ulimit {
    pub soft: i64,
    pub hard: i64,
    single: bool,
}

impl Field for Ulimit {
    fn read(node: &Node) -> Result<Self, Faults> {
        if !matches!(node.data, Data::Map(_)) {
            let limit = i64::read(node).map_err(|_| node.fault("must be an integer or mapping"))?;
            return Ok(Self {
                soft: limit,
                hard: limit,
                single: true,
            });
        }
        let range = UlimitRange::read(node)?;
        let given = |limit: Option<i64>, key: &str| {
            limit.ok_or_else(|| node.fault(format!("{key} is required")))
        };
        Ok(Self {
            soft: given(range.soft, "soft")?,
            hard: given(range.hard, "hard")?,
            single: false,
        })
    }

    fn write(&self) -> Node {
        if self.single {
            return self.soft.write();
        }
        Node::map([
            ("soft".to_owned(), self.soft.write()),
            ("hard".to_owned(), self.hard.write()),
        ])
    }
}
