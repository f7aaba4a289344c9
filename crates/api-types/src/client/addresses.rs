//! Chooses among the addresses of a cluster's managers.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{net::lookup_host, time::timeout};

/// How long an address may be silent before the next one is tried as well.
const HEAD_START: Duration = Duration::from_secs(1);
/// A deleted server drops packets, so nothing else ends the attempt within minutes.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The manager that this process uses for each list. A build's connections must all reach one.
static CHOSEN: Mutex<BTreeMap<String, Address>> = Mutex::new(BTreeMap::new());

/// An entry of the list, and one of the addresses that it resolves to.
type Address = (String, SocketAddr);

/// Connects to the first address in the comma-separated `list` for which `connect` succeeds.
pub(super) async fn first<T, F>(list: &str, connect: impl Fn(Address) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let attempt = |address: Address| {
        let connection = timeout(TIMEOUT, connect(address.clone()));
        async move { Ok::<_, io::Error>((address, connection.await??)) }
    };

    let chosen = CHOSEN.lock().get(list).cloned();
    if let Some(address) = chosen {
        if let Ok((_, connection)) = attempt(address).await {
            return Ok(connection);
        }
        CHOSEN.lock().remove(list);
    }

    let (mut addresses, mut error) = (Vec::new(), io::Error::from(io::ErrorKind::NotFound));
    let names: Vec<String> = list.split(',').map(str::to_owned).collect();
    let lookups = join_all(names.clone().into_iter().map(lookup_host)).await;
    for (name, found) in names.into_iter().zip(lookups) {
        match found {
            Ok(found) => addresses.extend(found.map(|address| (name.clone(), address))),
            Err(failure) => error = failure,
        }
    }

    let (mut addresses, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let (address, connection) = loop {
        attempts.extend(addresses.next().map(&attempt));
        match timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(found))) => break found,
            // A failed handshake says more than a closed port.
            Ok(Some(Err(failure))) if error.kind() != io::ErrorKind::Other => error = failure,
            Ok(None) => return Err(error),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    };

    // A concurrent call may have been faster.
    let chosen = CHOSEN
        .lock()
        .entry(list.to_owned())
        .or_insert_with(|| address.clone())
        .clone();
    if chosen == address {
        return Ok(connection);
    }
    Ok(attempt(chosen).await?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_and_refusing_addresses_are_skipped_and_the_choice_lasts() {
        let with_managers = |ports: &'static [u16]| {
            first(
                "192.0.2.1:1,192.0.2.1:2,192.0.2.1:3",
                move |(_, address)| async move {
                    match address.port() {
                        port if ports.contains(&port) => Ok(port),
                        1 => std::future::pending().await,
                        _ => Err(io::Error::other("not a manager")),
                    }
                },
            )
        };

        assert_eq!(with_managers(&[3]).await.unwrap(), 3);
        assert_eq!(with_managers(&[1, 2, 3]).await.unwrap(), 3);
        assert_eq!(with_managers(&[2]).await.unwrap(), 2);
        assert_eq!(
            with_managers(&[]).await.unwrap_err().to_string(),
            "not a manager"
        );
    }
}
