//! Rewrites the head of a connection's first request. It does no IO.

/// A longer request head is passed on unchanged.
pub(super) const HEAD_MAX: usize = 64 << 10;
pub(super) const UPGRADE: &[u8] = b"Connection: Upgrade\r\nUpgrade: tcp\r\n";

#[derive(Default)]
pub(super) struct Read {
    pub(super) bytes: Vec<u8>,
    pub(super) is_over: bool,
    /// The whole head must be read before any of it is passed on.
    pub(super) is_held: bool,
    /// The client gets streams without having requested an upgrade.
    pub(super) is_upgraded: bool,
    /// The head does not end before this offset.
    searched: usize,
}

impl Read {
    pub(super) fn take(&mut self, piece: &[u8]) {
        let was_over = self.is_over;
        self.encode(piece);
        if self.is_over && !was_over {
            let end = self.bytes.iter().position(|byte| *byte == b'\n');
            self.is_held = is_stream_request(&self.bytes[..end.unwrap_or(0)]);
        }
        if self.is_held {
            self.add_upgrade_header();
        }
    }

    /// Adds an upgrade request once the head is complete.
    fn add_upgrade_header(&mut self) {
        // As in hyper, a line may end without a carriage return.
        let ends_head = |at: &usize| {
            matches!(
                self.bytes[*at..],
                [b'\n', b'\n', ..] | [b'\n', b'\r', b'\n', ..]
            )
        };
        let Some(end) = (self.searched..self.bytes.len()).find(ends_head) else {
            self.searched = self.bytes.len().saturating_sub(2);
            self.is_held = self.bytes.len() < HEAD_MAX;
            return;
        };

        self.is_held = false;
        let head = self.bytes[..end].to_ascii_lowercase();
        if !head.windows(9).any(|part| part == b"\nupgrade:") {
            self.is_upgraded = true;
            let at = end + 1;
            self.bytes.splice(at..at, UPGRADE.iter().copied());
        }
    }

    fn encode(&mut self, piece: &[u8]) {
        for &byte in piece {
            self.is_over |= byte == b'\n';
            match byte {
                b'"' | b'<' | b'>' if !self.is_over => {
                    // `percent-encoding` would also encode the bytes outside ASCII.
                    self.bytes.extend(format!("%{byte:02X}").into_bytes());
                }
                _ => self.bytes.push(byte),
            }
        }
    }
}

/// `POST …/containers/ID/attach` and `POST …/exec/ID/start`.
pub(super) fn is_stream_request(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    let is_post = words.next() == Some("POST");
    let path = words.next().unwrap_or("");
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    let mut end = path.rsplit('/');
    let end = [end.next(), end.next(), end.next()].map(Option::unwrap_or_default);
    is_post
        && words.next() == Some("HTTP/1.1")
        && matches!(end, ["attach", _, "containers"] | ["start", _, "exec"])
}
