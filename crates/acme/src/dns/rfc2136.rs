//! Dynamic DNS updates (RFC 2136), signed with TSIG (RFC 8945).

use std::net::SocketAddr;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hickory_proto::{
    op::{Message, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType, rdata::TXT},
};
use shoal_types::Timestamp;

use super::{
    provider::{Edit, TsigAlgorithm, TxtRecord},
    resolver::{exchange, name, query},
};
use crate::{AcmeError, BoxFuture};

const TTL: u32 = 60;
/// The permitted difference between the clocks, in seconds.
const FUDGE: u16 = 300;
const TYPE_TSIG: [u8; 2] = [0, 250];
/// The class ANY, followed by a TTL of zero.
const CLASS_AND_TTL: [u8; 6] = [0, 255, 0, 0, 0, 0];

/// A TSIG key.
pub struct Key {
    name: Name,
    algorithm: &'static [u8],
    secret: hmac::Key,
}

impl Key {
    /// `secret` is base64.
    pub fn new(key: &str, algorithm: TsigAlgorithm, secret: &[u8]) -> Result<Self, AcmeError> {
        let secret = BASE64_STANDARD.decode(secret.trim_ascii());
        let secret = secret.map_err(|_| AcmeError::unavailable("the TSIG secret is not base64"))?;
        let (algorithm, hash) = match algorithm {
            TsigAlgorithm::Sha256 => (b"\x0bhmac-sha256\0", hmac::HMAC_SHA256),
            TsigAlgorithm::Sha512 => (b"\x0bhmac-sha512\0", hmac::HMAC_SHA512),
        };
        Ok(Self {
            name: name(key)?.to_lowercase(),
            algorithm,
            secret: hmac::Key::new(hash, &secret),
        })
    }

    /// Appends the TSIG record to an encoded message that has no additional records.
    fn sign(&self, mut message: Vec<u8>, now: Timestamp) -> Vec<u8> {
        let mut name = Vec::new();
        for label in &self.name {
            name.push(label.len().to_le_bytes()[0]);
            name.extend(label);
        }
        name.push(0);
        let seconds = now.since(Timestamp::EPOCH).as_secs().to_be_bytes();
        let head = [self.algorithm, &seconds[2..], &FUDGE.to_be_bytes()].concat();
        // No error, and no other data.
        let tail = [0; 4];
        let signed = [&message[..], &name, &CLASS_AND_TTL, &head, &tail].concat();
        let mac = hmac::sign(&self.secret, &signed);
        let data = [&head[..], &with_length(mac.as_ref()), &message[..2], &tail].concat();
        // The low byte of the number of additional records.
        message[11] = 1;
        [
            &message[..],
            &name,
            &TYPE_TSIG,
            &CLASS_AND_TTL,
            &with_length(&data),
        ]
        .concat()
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), bytes].concat()
}

/// Edits `record` on the zone's primary `server`.
///
/// The response's signature is not verified: a forged success can only make the validation fail.
pub fn update<'a>(
    server: SocketAddr,
    key: &'a Key,
    edit: Edit,
    record: &'a TxtRecord,
    now: Timestamp,
) -> BoxFuture<'a, Result<(), AcmeError>> {
    Box::pin(async move {
        let action = format!("update {} on the DNS server {server}", record.name);
        let failed = |cause: &str| AcmeError::unavailable(&format!("failed to {action}: {cause}"));
        let name = name(&record.name)?;
        let soa = query(server, &name, RecordType::SOA).await?;
        let soa = soa
            .all_sections()
            .find(|r| r.record_type() == RecordType::SOA);
        let zone = &soa.ok_or_else(|| failed("the server lacks the zone"))?.name;

        let data = RData::TXT(TXT::new(vec![record.value.clone()]));
        let mut change = Record::from_rdata(name, TTL, data);
        if edit == Edit::Remove {
            (change.dns_class, change.ttl) = (DNSClass::NONE, 0);
        }
        let mut message = Message::query();
        message.metadata.op_code = OpCode::Update;
        message.add_query(Query::query(zone.clone(), RecordType::SOA));
        message.add_authority(change);
        let request = message
            .to_vec()
            .map_err(|e| AcmeError::failed_to(&action, &e))?;
        let response = exchange(server, &key.sign(request, now)).await;
        let response = response.map_err(|e| AcmeError::failed_to(&action, &e))?;
        let flags = response
            .get(3)
            .ok_or_else(|| failed("the response is too short"))?;
        match ResponseCode::from_low(flags & 0xf) {
            ResponseCode::NoError => Ok(()),
            code => Err(failed(&format!(
                "{code}; check the TSIG key's name, algorithm, secret and permissions"
            ))),
        }
    })
}
