//! Gives the client what was built: its files one by one, or as one archive.

use std::{
    collections::HashMap,
    io::{self, Read},
};

use bytes::Bytes;
use rustix::fs::FileType;
use shoal_engine::{FileStatus, Tree};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{
    PIECE,
    grpc::{Call, Status, encode},
    messages::{BytesMessage, Empty, Stat},
};
use crate::buildkit::directory::{self, Directory};

/// Lists all files, and sends those that the client asks for.
pub(in crate::server::routes::build) async fn files(call: Call, tree: Tree) -> Result<(), Status> {
    directory::send(call, Box::new(Files(tree))).await
}

struct Files(Tree);

impl Directory for Files {
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()> {
        let (tree, mut first) = (&self.0, HashMap::new());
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
                FileType::Symlink => stat.link = tree.target(&path)?,
                FileType::RegularFile if status.names > 1 => {
                    // Another name of a file that has gone before.
                    if let Some(known) = first.get(&status.inode) {
                        stat.link.clone_from(known);
                        stat.size = 0;
                    } else {
                        first.insert(status.inode, path);
                    }
                }
                _ => {}
            }
            each(stat)?;
        }
        Ok(())
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(self.0.open(path)?))
    }
}

pub(super) fn stat(path: &[u8], status: &FileStatus) -> Stat {
    Stat {
        path: path.to_vec(),
        mode: Stat::mode_of(status.kind.as_raw_mode() | status.mode),
        uid: status.uid,
        gid: status.gid,
        size: match status.kind {
            FileType::RegularFile => i64::try_from(status.size).unwrap_or(i64::MAX),
            _ => 0,
        },
        modified: status.modified.saturating_mul(1_000_000_000),
        link: Vec::new(),
        device_major: status.device.0.into(),
        device_minor: status.device.1.into(),
        version: 0,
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
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use shoal_engine::{Bundle, NewFile};

    use super::{
        super::{Sessions, files::receive, grpc::Messages},
        *,
    };

    /// Takes one directory as clients do, which is how the daemon takes those of clients.
    async fn taken_over(tree: Tree) -> Result<Bundle, Status> {
        let (give, taken) = tokio::sync::oneshot::channel();
        let give = parking_lot::Mutex::new(Some(give));
        let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let (call, answer) = Call::accept(Messages::new(request.into_body()));
            let spool = tempfile::tempfile().unwrap();
            let give = give.lock().take().unwrap();
            tokio::spawn(async move {
                assert!(give.send(receive(call, spool).await).is_ok());
            });
            std::future::ready(Ok::<_, std::convert::Infallible>(answer))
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
        let mut sent = Vec::new();
        let listed = Files(Tree::bundle(bundle)).list(&mut |stat| {
            sent.push(stat);
            Ok(())
        });
        listed.unwrap();
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let named: Vec<(&str, &str)> = sent
            .iter()
            .map(|stat| (text(&stat.path), text(&stat.link)))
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
        assert_eq!(sent[0].mode, 1 << 23 | 0o755);
    }
}
