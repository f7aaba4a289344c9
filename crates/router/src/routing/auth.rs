//! HTTP basic authentication against an htpasswd file.

use std::net::IpAddr;
use std::sync::Arc;

use aws_lc_rs::digest::{self, Digest, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use foldhash::{HashMap, HashSet};
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::failure::Failure;

/// The highest bcrypt cost. One verification at this cost takes about 250 ms.
const MAX_COST: u32 = 12;
/// The most requests that wait for a verification against one file.
const QUEUE: usize = 128;
/// The most cached logins of one user.
const CACHED_CLIENTS: usize = 4096;
/// The longest `Authorization` header in bytes.
const MAX_HEADER: usize = 1024;

/// Limits bcrypt to one CPU, so that a flood of logins does not slow other requests.
static CPU: Semaphore = Semaphore::const_new(1);

struct User {
    hash: String,
    /// Salted digests of the client addresses and passwords that bcrypt has accepted.
    ///
    /// Without the address, anybody could test guesses against this cache at full speed.
    verified: Mutex<HashSet<Vec<u8>>>,
}

impl User {
    fn digest(&self, client: IpAddr, password: &[u8]) -> Digest {
        let client = match client {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let mut context = digest::Context::new(&SHA256);
        for part in [self.hash.as_bytes(), &client.octets(), password] {
            context.update(part);
        }
        context.finish()
    }

    fn is_cached(&self, client: IpAddr, password: &[u8]) -> bool {
        let digest = self.digest(client, password);
        self.verified.lock().contains(digest.as_ref())
    }

    fn cache(&self, client: IpAddr, password: &[u8]) {
        let mut verified = self.verified.lock();
        if verified.len() >= CACHED_CLIENTS {
            verified.clear();
        }
        verified.insert(self.digest(client, password).as_ref().to_vec());
    }
}

/// The users of one htpasswd file.
pub(crate) struct Users {
    by_name: HashMap<Vec<u8>, Arc<User>>,
    queue: Semaphore,
    /// Admits one request of this file to [`CPU`], so that files take turns.
    turn: Semaphore,
}

impl Users {
    /// Reads `NAME:HASH` lines, and ignores lines without an acceptable bcrypt hash.
    pub(crate) fn parse(file: &str) -> Self {
        let users = file.lines().filter_map(|line| {
            let (name, hash) = line.trim().split_once(':')?;
            let cost = hash.parse::<bcrypt::HashParts>().ok()?.get_cost();
            let user = User {
                hash: hash.to_owned(),
                verified: Mutex::default(),
            };
            (cost <= MAX_COST && !name.starts_with('#')).then(|| (name.into(), Arc::new(user)))
        });
        Self {
            by_name: users.collect(),
            queue: Semaphore::new(QUEUE),
            turn: Semaphore::new(1),
        }
    }

    /// Checks an `Authorization` header. bcrypt runs on a blocking thread.
    pub(crate) async fn verify(
        &self,
        client: IpAddr,
        header: Option<&HeaderValue>,
    ) -> Result<(), Failure> {
        let (name, password) = header.and_then(credentials).ok_or(Failure::Unauthorized)?;
        let user = self.by_name.get(&name);
        let is_cached = || user.is_some_and(|user| user.is_cached(client, &password));
        if is_cached() {
            return Ok(());
        }
        let _place = self.queue.try_acquire().or(Err(Failure::TooManyLogins))?;
        let _turn = self.turn.acquire().await;
        if is_cached() {
            return Ok(());
        }
        // An unknown name takes as long as a wrong password.
        let known = user.is_some();
        let user = user.or_else(|| self.by_name.values().next());
        let user = user.ok_or(Failure::Unauthorized)?.clone();
        let cpu = CPU.acquire().await;
        let verification = tokio::task::spawn_blocking(move || {
            let _cpu = cpu;
            let correct = bcrypt::verify(&password, &user.hash).unwrap_or(false) && known;
            if correct {
                user.cache(client, &password);
            }
            correct
        });
        match verification.await {
            Ok(true) => Ok(()),
            _ => Err(Failure::Unauthorized),
        }
    }
}

fn credentials(header: &HeaderValue) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || header.len() > MAX_HEADER {
        return None;
    }
    let mut name = STANDARD.decode(encoded.trim()).ok()?;
    let colon = name.iter().position(|&byte| byte == b':')?;
    let password = name.split_off(colon + 1);
    name.pop();
    Some((name, password))
}
