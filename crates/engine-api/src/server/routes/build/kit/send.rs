//! Gives the client what was built: its files one by one (tonistiigi/fsutil:send.go), or as one archive.

use std::{
    collections::HashMap,
    io::{self, Read},
};

use bytes::Bytes;
use rustix::fs::FileType;
use shoal_engine::{FileStatus, Tree};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::mpsc,
};

use super::{
    PIECE,
    files::go_mode,
    grpc::{Call, Status, encode},
    messages::{BytesMessage, Empty, Packet, Stat},
};

/// Lists all files, and sends those that the client asks for.
pub(in crate::server::routes::build) async fn files(call: Call, tree: Tree) -> Result<(), Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    // Numbers of files: as many at most as were listed.
    let (wanted, orders) = mpsc::unbounded_channel();
    let (packets, files) = (sender.clone(), tree);
    let sending = tokio::task::spawn_blocking(move || serve(&files, &packets, orders));
    let mut heard = Ok(());
    loop {
        match messages.next::<Packet>().await {
            Ok(Some(packet)) if packet.kind == Packet::REQUEST => {
                // It has failed already, and says why.
                let _ = wanted.send(packet.id);
            }
            Ok(Some(packet)) if packet.kind == Packet::FINISH => break,
            Ok(Some(packet)) if packet.kind == Packet::ERROR => {
                let text = String::from_utf8_lossy(&packet.data).into_owned();
                heard = Err(Status::new(Status::UNKNOWN, text));
                break;
            }
            Ok(Some(_)) => {}
            Ok(None) => {
                heard = Err(Status::new(Status::UNAVAILABLE, "the client took no files"));
                break;
            }
            Err(status) => {
                heard = Err(status);
                break;
            }
        }
    }
    drop(wanted);
    if heard.is_err() {
        // The client reads no more, so what still waits is not sent.
        drop(messages);
        return heard;
    }
    let sent = sending.await;
    let sent = sent.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    sent.map_err(|error| Status::new(Status::UNKNOWN, format!("send files: {error}")))?;
    let finish = encode(&Packet::of(Packet::FINISH, 0));
    // The client may have ended the call by itself.
    let _ = sender.send(finish).await;
    drop(sender);
    while messages.next::<Packet>().await?.is_some() {}
    Ok(())
}

fn serve(
    tree: &Tree,
    packets: &mpsc::Sender<Bytes>,
    mut orders: mpsc::UnboundedReceiver<u32>,
) -> io::Result<()> {
    let send = |packet: &Packet| {
        let sent = packets.blocking_send(encode(packet));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    let paths = list(tree, &send)?;
    send(&Packet::of(Packet::STAT, 0))?;
    let mut buffer = vec![0; PIECE];
    while let Some(id) = orders.blocking_recv() {
        let path = paths.get(id as usize);
        let path =
            path.ok_or_else(|| io::Error::other("the client asks for a file that is not there"))?;
        let mut file = tree.open(path)?;
        loop {
            let count = file.read(&mut buffer)?;
            let data = Bytes::copy_from_slice(&buffer[..count]);
            send(&Packet {
                data,
                ..Packet::of(Packet::DATA, id)
            })?;
            if count == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// Names everything, directories before what is in them; the place of a path is its number.
fn list(tree: &Tree, send: &impl Fn(&Packet) -> io::Result<()>) -> io::Result<Vec<Vec<u8>>> {
    let (mut paths, mut first) = (Vec::new(), HashMap::new());
    let below = |directory: &[u8]| -> io::Result<Vec<Vec<u8>>> {
        // The last is taken first.
        let names = tree.names(directory)?.into_iter().rev();
        let whole = names.map(|name| match directory {
            b"" => name,
            directory => [directory, b"/", &name].concat(),
        });
        Ok(whole.collect())
    };
    let mut open = below(b"")?;
    while let Some(path) = open.pop() {
        let Some(status) = tree.status(&path)? else {
            continue;
        };
        if status.kind == FileType::Socket {
            continue;
        }
        let mut stat = stat(&path, &status);
        match status.kind {
            FileType::Directory => open.extend(below(&path)?),
            FileType::Symlink => {
                stat.link = String::from_utf8_lossy(&tree.target(&path)?).into_owned();
            }
            FileType::RegularFile if status.names > 1 => {
                // Another name of a file that has gone before.
                if let Some(known) = first.get(&status.inode) {
                    stat.link.clone_from(known);
                    stat.size = 0;
                } else {
                    first.insert(status.inode, stat.path.clone());
                }
            }
            _ => {}
        }
        send(&Packet {
            stat: Some(stat),
            ..Packet::of(Packet::STAT, 0)
        })?;
        paths.push(path);
    }
    Ok(paths)
}

pub(super) fn stat(path: &[u8], status: &FileStatus) -> Stat {
    Stat {
        path: String::from_utf8_lossy(path).into_owned(),
        mode: go_mode(status),
        uid: status.uid,
        gid: status.gid,
        size: match status.kind {
            FileType::RegularFile => i64::try_from(status.size).unwrap_or(i64::MAX),
            _ => 0,
        },
        modified: status.modified.saturating_mul(1_000_000_000),
        link: String::new(),
        device_major: status.device.0.into(),
        device_minor: status.device.1.into(),
    }
}

/// Sends all that can be read, and waits until the client has it.
pub(in crate::server::routes::build) async fn archive(
    call: Call,
    mut archive: impl AsyncRead + Unpin,
) -> Result<(), Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    let mut buffer = vec![0; PIECE];
    loop {
        let count = archive.read(&mut buffer).await;
        let count = count.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))?;
        let data = Bytes::copy_from_slice(&buffer[..count]);
        // One who has stopped to listen says why at the end.
        if count == 0 || sender.send(encode(&BytesMessage { data })).await.is_err() {
            break;
        }
    }
    drop(sender);
    while messages.next::<Empty>().await?.is_some() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use shoal_engine::{Bundle, NewFile};

    use super::{
        super::{
            Sessions,
            files::receive,
            grpc::{Messages, answer},
        },
        *,
    };

    /// Takes one directory as clients do, which is how the daemon takes those of clients.
    async fn taken_over(tree: Tree) -> Result<Bundle, Status> {
        let (give, taken) = tokio::sync::oneshot::channel();
        let give = std::sync::Mutex::new(Some(give));
        let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let (sender, receiver) = mpsc::channel(4);
            let messages = Messages::new(request.into_body());
            let spool = tempfile::tempfile().unwrap();
            let give = give.lock().unwrap().take().unwrap();
            tokio::spawn(async move {
                let bundle = receive(Call { sender, messages }, spool).await;
                assert!(give.send(bundle).is_ok());
            });
            let packets = futures_util::stream::unfold(receiver, |mut receiver| async {
                Some((Ok(receiver.recv().await?), receiver))
            });
            std::future::ready(Ok::<_, std::convert::Infallible>(answer(packets)))
        });
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(theirs), service));
        let sessions = Sessions::default();
        let held = sessions.clone();
        tokio::spawn(async move { held.hold("x".to_owned(), String::new(), ours).await });
        let call = sessions.get("x").await?.output(0).await?;
        files(call, tree).await?;
        taken.await.unwrap()
    }

    #[tokio::test]
    async fn files_arrive_as_they_are() {
        let mut bundle = Bundle::new(tempfile::tempfile().unwrap());
        let mut texts = Vec::new();
        for number in 0..300_usize {
            let path = format!("d{}/f{number}", number % 7);
            let text = vec![u8::try_from(number % 251).unwrap(); number * 997 % 100_000];
            let file = bundle
                .add_file(path.as_bytes(), NewFile::default())
                .unwrap();
            bundle.append(file, &text).unwrap();
            texts.push((path, text));
        }
        bundle.add_name(b"other", b"d0/f7").unwrap();
        let found = Tree::bundle(taken_over(Tree::bundle(bundle)).await.unwrap());
        for (path, text) in texts {
            let there = found.read(path.as_bytes(), u64::MAX).unwrap();
            assert!(there == Some(text), "{path}");
        }
        let other = found.status(b"other").unwrap().unwrap();
        assert_eq!(other.names, 2);
    }

    #[test]
    fn files_are_listed_in_the_order_that_clients_expect() {
        let mut bundle = Bundle::new(tempfile::tempfile().unwrap());
        let look = |mode| NewFile {
            mode,
            ..NewFile::default()
        };
        for path in ["b.c", "b/c", "a"] {
            bundle.add_file(path.as_bytes(), look(0o4755)).unwrap();
        }
        bundle.add_name(b"d", b"a").unwrap();
        bundle.add_link(b"e", look(0o777), b"a").unwrap();
        let tree = Tree::bundle(bundle);
        let sent = RefCell::new(Vec::new());
        let paths = list(&tree, &|packet| {
            let stat = packet.stat.clone().unwrap();
            sent.borrow_mut().push((stat.path, stat.link, stat.mode));
            Ok(())
        });
        let sent = sent.into_inner();
        let named: Vec<(&str, &str)> = sent
            .iter()
            .map(|(path, link, _)| (path.as_str(), link.as_str()))
            .collect();
        // By whole names: what is in `b` comes before `b.c`.
        let expected = [
            ("a", ""),
            ("b", ""),
            ("b/c", ""),
            ("b.c", ""),
            ("d", "a"),
            ("e", "a"),
        ];
        assert_eq!(named, expected);
        assert_eq!(sent[0].2, 1 << 23 | 0o755);
        assert_eq!(paths.unwrap().len(), 6);
    }
}
