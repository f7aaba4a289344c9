//! HTTP basic authentication against an htpasswd file.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use aws_lc_rs::digest::{self, Digest, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use foldhash::{HashMap, HashSet};
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::failure::Failure;
use crate::limits::network;

/// The highest bcrypt cost. One verification at this cost takes about 250 ms.
const MAX_COST: u32 = 12;
/// The most client addresses that wait for a verification against one file.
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
    /// Admits one request of each client address to `turn`, so that addresses take turns.
    waiting: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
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
            waiting: Mutex::default(),
            turn: Semaphore::new(1),
        }
    }

    fn queue_of(&self, client: IpAddr) -> Result<Arc<Semaphore>, Failure> {
        let mut waiting = self.waiting.lock();
        if let Some(queue) = waiting.get(&network(client)).and_then(Weak::upgrade) {
            return Ok(queue);
        }
        waiting.retain(|_, queue| queue.strong_count() > 0);
        if waiting.len() >= QUEUE {
            return Err(Failure::TooManyLogins);
        }
        let queue = Arc::new(Semaphore::new(1));
        waiting.insert(network(client), Arc::downgrade(&queue));
        Ok(queue)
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
        let queue = self.queue_of(client)?;
        let _first = queue.acquire().await;
        if is_cached() {
            return Ok(());
        }
        let _turn = self.turn.acquire().await;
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::{join, join_all};

    use super::*;

    async fn login(users: &Users, host: u8, login: &str) -> Result<(), Failure> {
        let header = format!("Basic {}", STANDARD.encode(login))
            .try_into()
            .unwrap();
        users.verify([192, 0, 2, host].into(), Some(&header)).await
    }

    fn users() -> Users {
        Users::parse(&format!("ann:{}", bcrypt::hash("right", 4).unwrap()))
    }

    #[tokio::test]
    async fn guesses_from_one_address_do_not_delay_another() {
        let (users, refused) = (users(), Cell::new(0));
        let guesses = join_all((0..8).map(|_| async {
            assert_eq!(
                login(&users, 1, "ann:wrong").await,
                Err(Failure::Unauthorized)
            );
            refused.update(|count| count + 1);
        }));
        let other = async { (login(&users, 2, "ann:right").await, refused.get()) };
        let (_, (result, refused_before)) = join(guesses, other).await;
        assert_eq!(result, Ok(()));
        assert!(refused_before < 8);
    }

    #[tokio::test]
    async fn a_full_queue_admits_only_addresses_that_have_logged_in() {
        let users = users();
        login(&users, 200, "ann:right").await.unwrap();
        let queues = (0..128).map(|host| users.queue_of([192, 0, 2, host].into()).unwrap());
        let _queues: Vec<_> = queues.collect();
        assert_eq!(login(&users, 200, "ann:right").await, Ok(()));
        assert_eq!(
            login(&users, 201, "ann:right").await,
            Err(Failure::TooManyLogins)
        );
    }
}
