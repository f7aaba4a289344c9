//! Sends the result of a build to the client, as a directory or as an archive.

use std::{
    collections::HashMap,
    io::{self, Read},
};

use rustix::fs::FileType;
use shoal_engine::{FileStatus, Tree};
use tokio::io::AsyncRead;

use super::session::send_all;
use crate::{
    directory::Directory,
    grpc::{Call, Status},
    messages::{Empty, Stat},
};

/// Sends an archive, and waits until the client has stored it.
pub(super) async fn archive(mut call: Call, archive: impl AsyncRead + Unpin) -> Result<(), Status> {
    send_all(archive, call.sender).await?;
    while call.messages.next::<Empty>().await?.is_some() {}
    Ok(())
}

/// The files of a result, as a directory that can be sent.
pub(super) struct Files(pub(super) Tree);

impl Directory for Files {
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()> {
        let (tree, mut first) = (&self.0, HashMap::new());
        let children = |directory: &[u8]| -> io::Result<Vec<Vec<u8>>> {
            // Push the names in reverse order, so that the stack pops them in sorted order.
            let names = tree.names(directory)?.into_iter().rev();
            let paths = names.map(|name| match directory {
                b"" => name,
                directory => [directory, b"/", &name].concat(),
            });
            Ok(paths.collect())
        };
        let mut stack = children(b"")?;
        while let Some(path) = stack.pop() {
            let Some(status) = tree.status(&path)? else {
                continue;
            };
            if status.kind == FileType::Socket {
                continue;
            }
            let mut stat = stat(&path, &status);
            match status.kind {
                FileType::Directory => stack.extend(children(&path)?),
                FileType::Symlink => stat.link = tree.target(&path)?,
                FileType::RegularFile if status.names > 1 => {
                    // A hard link to a file that was listed earlier.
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

/// The files of several platforms, each in its own directory. Sorted by the directory's name.
pub(super) struct PlatformFiles(pub(super) Vec<(String, Files)>);

impl Directory for PlatformFiles {
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()> {
        for (name, files) in &self.0 {
            let inside = |path: &[u8]| [name.as_bytes(), b"/", path].concat();
            each(Stat {
                path: name.clone().into_bytes(),
                mode: Stat::DIRECTORY | 0o755,
                ..Stat::default()
            })?;
            files.list(&mut |mut stat| {
                stat.path = inside(&stat.path);
                if stat.is_file() && !stat.link.is_empty() {
                    stat.link = inside(&stat.link);
                }
                each(stat)
            })?;
        }
        Ok(())
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        let found = self.0.iter().find_map(|(name, files)| {
            Some((
                files,
                path.strip_prefix(name.as_bytes())?.strip_prefix(b"/")?,
            ))
        });
        let (files, path) = found.ok_or(io::ErrorKind::NotFound)?;
        files.open(path)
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

#[cfg(test)]
mod tests {
    use shoal_engine::{Bundle, NewFile};

    use super::{super::receive::receive, *};
    use crate::grpc::{self, Channel, Request};

    /// Sends `tree` over a connection, and returns it as received.
    async fn transfer(tree: Tree) -> Result<Tree, Status> {
        let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
        let handler = move |request: Request| {
            let (call, response) = Call::accept(request.messages);
            let (sender, spool) = (sender.clone(), tempfile::tempfile().unwrap());
            tokio::spawn(async move {
                assert!(sender.send(receive(call, spool, None).await).is_ok());
            });
            std::future::ready(Ok(response))
        };
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        tokio::spawn(grpc::serve(theirs, 1 << 14, handler));
        let (channel, connection) = Channel::connect(ours, 1 << 14).await.unwrap();
        tokio::spawn(connection);
        let call = channel.call("/output", Default::default()).await?;
        crate::directory::send(call, Box::new(Files(tree))).await?;
        Ok(received.recv().await.unwrap()?.0)
    }

    #[tokio::test]
    async fn files_arrive_unchanged() {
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
        let found = transfer(Tree::bundle(bundle)).await.unwrap();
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
        let new_file = |mode| NewFile {
            mode,
            ..NewFile::default()
        };
        for path in ["b.c", "b/c", "a"] {
            bundle.add_file(path.as_bytes(), new_file(0o4755)).unwrap();
        }
        bundle.add_name(b"d", b"a").unwrap();
        bundle.add_link(b"e", new_file(0o777), b"a").unwrap();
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
        // Sorted by component: the entries of `b` come before `b.c`.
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
