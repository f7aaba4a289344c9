//! `WireGuard` interfaces, over generic netlink, as linux/{genetlink,wireguard}.h describe them.
//!
//! netlink-packet-wireguard 0.5 is not used, because it needs an older, incompatible version of
//! netlink-packet-core.

use std::{collections::BTreeMap, net::SocketAddr};

use aws_lc_rs::agreement::{PrivateKey, X25519};
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use nix::errno::Errno;
use shoal_types::TunnelKey;

use super::{
    Attrs, Batch, KernelError, Net, Socket,
    ip::{family, octets, parse},
};

const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

/// Each message starts with a command, a version and two reserved bytes.
const GENL_HEADER: usize = 4;
const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;

const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;

/// The keepalive interval in seconds. NAT routers drop mappings that are idle for longer.
const KEEP_ALIVE: u16 = 25;

/// The number of peers per message. Each takes about 120 bytes, and an attribute is limited to 64 KiB.
const PEERS_AT_ONCE: usize = 256;

/// A node's private key.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("SecretKey")]
pub(crate) struct SecretKey([u8; 32]);

impl SecretKey {
    pub(crate) fn random() -> Self {
        Self::of(rand::random())
    }

    /// Clamps the key as the kernel does (RFC 7748, section 5).
    fn of(mut bytes: [u8; 32]) -> Self {
        bytes[0] &= 0b1111_1000;
        bytes[31] = bytes[31] & 0b0111_1111 | 0b0100_0000;
        Self(bytes)
    }

    pub(crate) fn public(&self) -> TunnelKey {
        let key = PrivateKey::from_private_key(&X25519, &self.0);
        let public = key.ok().and_then(|key| key.compute_public_key().ok());
        let bytes = public.and_then(|public| public.as_ref().try_into().ok());
        TunnelKey(bytes.expect("any 32 bytes are a key of X25519, and so is its public half"))
    }
}

/// The desired configuration of a WireGuard interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) secret: SecretKey,
    /// The UDP port to listen on.
    pub(crate) port: u16,
    /// Each peer's endpoint. Its IP address is also the peer's only allowed address inside the tunnel.
    /// With port 0, the kernel learns the endpoint from the peer's first packet.
    pub(crate) peers: BTreeMap<TunnelKey, SocketAddr>,
}

/// The current configuration of a WireGuard interface.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) secret: Option<SecretKey>,
    port: u16,
    /// Each peer's allowed IPs. Endpoints are not compared, because the kernel updates them from incoming packets.
    peers: BTreeMap<TunnelKey, Vec<Net>>,
}

/// The changes to apply to a WireGuard interface.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// The secret key and the port.
    own: Option<(SecretKey, u16)>,
    gone: Vec<TunnelKey>,
    set: Vec<(TunnelKey, SocketAddr)>,
}

impl Found {
    pub(crate) fn changes(&self, wanted: &Device) -> Changes {
        let is_own = (self.secret.as_ref(), self.port) == (Some(&wanted.secret), wanted.port);
        let gone = self
            .peers
            .keys()
            .filter(|key| !wanted.peers.contains_key(key));
        let is_new = |(key, at): &(&TunnelKey, &SocketAddr)| {
            self.peers
                .get(key)
                .is_none_or(|from| *from != [Net::host(at.ip())])
        };
        Changes {
            own: (!is_own).then(|| (wanted.secret.clone(), wanted.port)),
            gone: gone.copied().collect(),
            set: wanted
                .peers
                .iter()
                .filter(is_new)
                .map(|(key, at)| (*key, *at))
                .collect(),
        }
    }
}

impl Changes {
    /// Describes each change.
    pub(crate) fn sentences(&self) -> Vec<String> {
        let own = self
            .own
            .iter()
            .map(|_| "the WireGuard interface has the wrong key or port".to_owned());
        let gone = self
            .gone
            .iter()
            .map(|key| format!("the WireGuard peer {key} belongs to no node"));
        let set = self
            .set
            .iter()
            .map(|(_, at)| format!("the WireGuard peer for node {} is missing", at.ip()));
        own.chain(gone).chain(set).collect()
    }

    fn write(&self, batch: &mut Batch, family: u16, name: &str) {
        let mut message = |label: String, inside: &dyn Fn(&mut Batch)| {
            let header = [WG_CMD_SET_DEVICE, 1, 0, 0];
            batch
                .message(label, family, NLM_F_ACK, &header)
                .attr_str(WGDEVICE_A_IFNAME, name);
            inside(batch);
        };
        if let Some((secret, port)) = &self.own {
            message(format!("key and port {port} of interface {name}"), &|b| {
                b.attr(WGDEVICE_A_PRIVATE_KEY, &secret.0)
                    .attr(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes());
            });
        }
        for keys in self.gone.chunks(PEERS_AT_ONCE) {
            message(format!("obsolete peers of interface {name}"), &|b| {
                b.nest(WGDEVICE_A_PEERS, |b| {
                    for key in keys {
                        remove(b, *key);
                    }
                });
            });
        }
        for peers in self.set.chunks(PEERS_AT_ONCE) {
            message(format!("peers of interface {name}"), &|b| {
                b.nest(WGDEVICE_A_PEERS, |b| {
                    for (key, at) in peers {
                        set(b, *key, *at);
                    }
                });
            });
        }
    }
}

fn remove(batch: &mut Batch, key: TunnelKey) {
    batch.nest(0, |b| {
        b.attr(WGPEER_A_PUBLIC_KEY, &key.0)
            .attr_u32(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME);
    });
}

fn set(batch: &mut Batch, key: TunnelKey, at: SocketAddr) {
    batch.nest(0, |b| {
        if at.port() != 0 {
            b.attr(WGPEER_A_ENDPOINT, &sockaddr(at));
        }
        b.attr(WGPEER_A_PUBLIC_KEY, &key.0)
            .attr_u32(WGPEER_A_FLAGS, WGPEER_F_REPLACE_ALLOWEDIPS)
            .attr(
                WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL,
                &KEEP_ALIVE.to_ne_bytes(),
            )
            .nest(WGPEER_A_ALLOWEDIPS, |b| {
                let Net { addr, prefix } = Net::host(at.ip());
                b.nest(0, |b| {
                    b.attr(WGALLOWEDIP_A_FAMILY, &u16::from(family(addr)).to_ne_bytes())
                        .attr(WGALLOWEDIP_A_IPADDR, &octets(addr))
                        .attr(WGALLOWEDIP_A_CIDR_MASK, &[prefix]);
                });
            });
    });
}

/// `sockaddr_in` of ip(7), or `sockaddr_in6` of ipv6(7).
fn sockaddr(at: SocketAddr) -> Vec<u8> {
    let mut bytes = u16::from(family(at.ip())).to_ne_bytes().to_vec();
    bytes.extend(at.port().to_be_bytes());
    match at {
        SocketAddr::V4(at) => {
            bytes.extend(at.ip().octets());
            bytes.resize(16, 0);
        }
        SocketAddr::V6(at) => {
            bytes.extend([0; 4]);
            bytes.extend(at.ip().octets());
            bytes.extend(at.scope_id().to_ne_bytes());
        }
    }
    bytes
}

fn parse_peer(peer: Attrs<'_>) -> Option<(TunnelKey, Vec<Net>)> {
    let key = TunnelKey(peer.array(WGPEER_A_PUBLIC_KEY)?);
    let from = peer.nested(WGPEER_A_ALLOWEDIPS).filter_map(|(_, net)| {
        let net = Attrs::of(net);
        let addr = parse(net.get(WGALLOWEDIP_A_IPADDR)?)?;
        let prefix = *net.get(WGALLOWEDIP_A_CIDR_MASK)?.first()?;
        Some(Net { addr, prefix })
    });
    Some((key, from.collect()))
}

impl Socket {
    /// Returns the generic netlink family of WireGuard, if the kernel supports it. The query loads the module.
    pub(crate) fn wireguard_family(&mut self) -> Result<Option<u16>, KernelError> {
        let answers = self.query(|batch| {
            let header = [CTRL_CMD_GETFAMILY, 1, 0, 0];
            batch
                .message("WireGuard", GENL_ID_CTRL, 0, &header)
                .attr_str(CTRL_ATTR_FAMILY_NAME, "wireguard");
        });
        match answers {
            Ok(answers) => {
                let id = answers
                    .first()
                    .and_then(|answer| answer.attrs(GENL_HEADER).array(CTRL_ATTR_FAMILY_ID));
                Ok(id.map(u16::from_ne_bytes))
            }
            Err(error) if error.errno() == Errno::ENOENT => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn wireguard(&mut self, family: u16, name: &str) -> Result<Found, KernelError> {
        let answers = self.query(|batch| {
            let header = [WG_CMD_GET_DEVICE, 1, 0, 0];
            batch
                .message(format!("interface {name}"), family, NLM_F_DUMP, &header)
                .attr_str(WGDEVICE_A_IFNAME, name);
        })?;
        let mut found = Found::default();
        for answer in &answers {
            let attrs = answer.attrs(GENL_HEADER);
            let secret: Option<[u8; 32]> = attrs.array(WGDEVICE_A_PRIVATE_KEY);
            if let Some(secret) = secret.filter(|key| *key != [0; 32]) {
                found.secret = Some(SecretKey(secret));
            }
            found.port = attrs
                .array(WGDEVICE_A_LISTEN_PORT)
                .map_or(found.port, u16::from_ne_bytes);
            // A peer with many addresses continues in the next message.
            for (key, mut from) in attrs
                .nested(WGDEVICE_A_PEERS)
                .filter_map(|(_, peer)| parse_peer(Attrs::of(peer)))
            {
                found.peers.entry(key).or_default().append(&mut from);
            }
        }
        Ok(found)
    }

    pub(crate) fn change_wireguard(
        &mut self,
        family: u16,
        name: &str,
        changes: &Changes,
    ) -> Result<(), KernelError> {
        let mut batch = Batch::default();
        changes.write(&mut batch, family, name);
        self.apply(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> [u8; 32] {
        hex.parse::<TunnelKey>().expect("a key").0
    }

    #[test]
    fn public_keys_match_the_rfc_7748_vectors() {
        let alice = "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a";
        let public = "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a";
        assert_eq!(SecretKey::of(bytes(alice)).public().to_string(), public);
        assert_ne!(SecretKey::random(), SecretKey::random());
    }

    fn peer(n: u8) -> (TunnelKey, SocketAddr) {
        let at = if n.is_multiple_of(2) {
            SocketAddr::from(([192, 0, 2, n], 4790))
        } else {
            SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, n.into()], 4790))
        };
        (TunnelKey([n; 32]), at)
    }

    fn device(peers: &[u8]) -> Device {
        Device {
            secret: SecretKey::of([7; 32]),
            port: 4790,
            peers: peers.iter().map(|n| peer(*n)).collect(),
        }
    }

    /// Returns the kernel's state after `device` has been applied.
    fn told(device: &Device) -> Found {
        Found {
            secret: Some(device.secret.clone()),
            port: device.port,
            peers: device
                .peers
                .iter()
                .map(|(key, at)| (*key, vec![Net::host(at.ip())]))
                .collect(),
        }
    }

    #[test]
    fn only_changed_wireguard_settings_are_sent_to_the_kernel() {
        let new = device(&[2, 3, 5]);
        assert_eq!(told(&new).changes(&new), Changes::default());
        let all = Found::default().changes(&new);
        assert_eq!((all.own.is_some(), all.set.len()), (true, 3));
        let mut found = told(&device(&[2, 3, 4]));
        found
            .peers
            .insert(peer(3).0, vec![Net::everything(peer(3).1.ip())]);
        let changes = found.changes(&new);
        assert_eq!(
            changes,
            Changes {
                own: None,
                gone: vec![peer(4).0],
                set: vec![peer(3), peer(5)]
            }
        );
        assert_eq!(changes.sentences().len(), 3);
    }

    #[test]
    fn wireguard_peers_survive_netlink_encoding_and_decoding() {
        let wanted = device(&[2, 3]);
        let mut batch = Batch::default();
        for (key, at) in &wanted.peers {
            set(&mut batch, *key, *at);
        }
        let read = Attrs::of(&batch.bytes).filter_map(|(_, peer)| parse_peer(Attrs::of(peer)));
        assert_eq!(read.collect::<BTreeMap<_, _>>(), told(&wanted).peers);
        assert_eq!(
            [sockaddr(peer(2).1).len(), sockaddr(peer(3).1).len()],
            [16, 28]
        );
        // Many peers are split across messages, so that none is too long.
        let many = (0..3000_u32).map(|n| {
            let mut key = [0; 32];
            key[..4].copy_from_slice(&n.to_be_bytes());
            (TunnelKey(key), peer(3).1)
        });
        let many = Device {
            peers: many.collect(),
            ..wanted
        };
        let mut batch = Batch::default();
        Found::default().changes(&many).write(&mut batch, 30, "wg");
        assert_eq!(batch.labels.len(), 1 + 3000_usize.div_ceil(PEERS_AT_ONCE));
    }
}
