//! Creates cgroups through systemd, which must own the cgroup tree on its hosts. Each container gets a transient scope.
//!
//! The calls go to systemd's private socket as D-Bus messages (D-Bus specification, "Message Protocol"). Each is a
//! single call to `org.freedesktop.systemd1.Manager`, so no bus is needed.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use super::error::{BundleError, Context};
use super::properties::{Property, Value};
use crate::plan::InvalidSpec;

const SOCKET: &str = "/run/systemd/private";

/// The timeout for systemd's reply, and then for the scope to appear.
const TIMEOUT: Duration = Duration::from_secs(25);

/// The scope of a container.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Scope {
    slice: String,
    pub(super) unit: String,
}

impl Scope {
    /// Parses `slice:prefix:name`, the form of a cgroup path with systemd.
    pub(super) fn new(path: &str, id: &str) -> Result<Self, BundleError> {
        if path.is_empty() {
            let (slice, unit) = ("system.slice".to_owned(), format!("shoal-{id}.scope"));
            return Ok(Self { slice, unit });
        }
        let invalid = |reason: &str| {
            let reason = format!("{path:?} {reason}");
            Err(InvalidSpec::invalid("linux.cgroupsPath", reason).into())
        };
        let parts: Vec<&str> = path.split(':').collect();
        let [slice, prefix, name] = parts[..] else {
            return invalid("must have the form slice:prefix:name with --systemd-cgroup");
        };
        let is_unit = |text: &str| !text.is_empty() && !text.contains('/');
        let slice = if slice.is_empty() {
            "system.slice"
        } else {
            slice
        };
        if !is_unit(slice) || slice.strip_suffix(".slice").is_none() {
            return invalid("must start with a slice name, such as system.slice");
        }
        if !is_unit(name) || prefix.contains('/') || name.strip_suffix(".slice").is_some() {
            return invalid("must end with a scope name, without slashes");
        }
        let dash = if prefix.is_empty() { "" } else { "-" };
        Ok(Self {
            slice: slice.to_owned(),
            unit: format!("{prefix}{dash}{name}.scope"),
        })
    }

    /// Returns the scope's cgroup path. A slice is nested in the slices whose names are prefixes of
    /// its own (systemd.slice(5)).
    pub(super) fn path(&self) -> String {
        let name = self.slice.trim_end_matches(".slice");
        let mut path = String::new();
        if name != "-" {
            let ends = name.match_indices('-').map(|(end, _)| end);
            for end in ends.chain([name.len()]) {
                path.push_str(&name[..end]);
                path.push_str(".slice/");
            }
        }
        path + &self.unit
    }

    /// Creates the scope, with a process in it.
    pub(super) fn start(&self, pid: u32, limits: &[Property]) -> Result<(), BundleError> {
        let what = format_args!("create the systemd unit {}", self.unit);
        let mut call = Body::default();
        call.text(&self.unit);
        call.text("replace");
        call.array(8, |properties| {
            properties.property("Description", "s", |value| value.text("Container"));
            properties.property("Slice", "s", |value| value.text(&self.slice));
            properties.property("PIDs", "au", |value| {
                value.array(4, |pids| pids.number(pid));
            });
            properties.property("Delegate", "b", |value| value.number(1));
            properties.property("DefaultDependencies", "b", |value| value.number(0));
            for name in [
                "CPUAccounting",
                "IOAccounting",
                "MemoryAccounting",
                "TasksAccounting",
            ] {
                properties.property(name, "b", |value| value.number(1));
            }
            // systemd must also unload the unit if the container's processes were killed.
            properties.property("CollectMode", "s", |value| value.text("inactive-or-failed"));
            properties.limits(limits);
        });
        call.array(8, |_| {});
        manager("StartTransientUnit", "ssa(sv)a(sa(sv))", &call.bytes).context(what)?;
        // The reply only confirms that the job was queued.
        let file = format!("/proc/{pid}/cgroup");
        let deadline = Instant::now() + TIMEOUT;
        let place = format!("/{}", self.unit);
        while !fs::read_to_string(&file).context(what)?.contains(&place) {
            if Instant::now() > deadline {
                return Err(io::Error::from(io::ErrorKind::TimedOut)).context(what);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// Changes the limits of a unit until it ends.
pub(super) fn set_properties(unit: &str, limits: &[Property]) -> Result<(), BundleError> {
    if limits.is_empty() {
        return Ok(());
    }
    let mut call = Body::default();
    call.text(unit);
    call.number(1); // runtime only
    call.array(8, |properties| properties.limits(limits));
    manager("SetUnitProperties", "sba(sv)", &call.bytes)
        .context(format_args!("set the limits of {unit} in systemd"))
}

/// Stops a unit. It has no processes, so systemd may have stopped it already.
pub(super) fn forget(unit: &str) {
    let mut call = Body::default();
    call.text(unit);
    call.text("replace");
    let _ = manager("StopUnit", "ss", &call.bytes);
}

/// Calls a method of systemd's manager, and waits for the answer.
fn manager(method: &str, signature: &str, body: &[u8]) -> io::Result<()> {
    let mut socket = UnixStream::connect(SOCKET)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let user = rustix::process::getuid().as_raw().to_string();
    // Hex-encode the ASCII digits, which puts a 3 before each.
    let user: String = user.chars().flat_map(|digit| ['3', digit]).collect();
    socket.write_all(format!("\0AUTH EXTERNAL {user}\r\n").as_bytes())?;
    let mut reader = BufReader::new(socket.try_clone()?);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    if !line.starts_with("OK ") {
        return Err(io::Error::other(format!(
            "systemd rejected the authentication: {:?}",
            line.trim_end()
        )));
    }
    socket.write_all(b"BEGIN\r\n")?;
    socket.write_all(&message(method, signature, body))?;
    while !is_answer(&mut reader)? {}
    Ok(())
}

fn message(method: &str, signature: &str, body: &[u8]) -> Vec<u8> {
    const CALL: u8 = 1;
    let mut header = Body::default();
    header.bytes.extend([b'l', CALL, 0, 1]);
    header.number(u32::try_from(body.len()).expect("a call is short"));
    header.number(1); // its number on this connection
    header.array(8, |fields| {
        for (code, kind, value) in [
            (1, "o", "/org/freedesktop/systemd1"),
            (2, "s", "org.freedesktop.systemd1.Manager"),
            (3, "s", method),
            (6, "s", "org.freedesktop.systemd1"),
            (8, "g", signature),
        ] {
            fields.align(8);
            fields.bytes.push(code);
            fields.signature(kind);
            if kind == "g" {
                fields.signature(value);
            } else {
                fields.text(value);
            }
        }
    });
    header.align(8);
    header.bytes.extend(body);
    header.bytes
}

/// Reads a message. Returns `true` for the reply to the call, and `false` for any other message.
fn is_answer(socket: &mut impl Read) -> io::Result<bool> {
    const RETURN: u8 = 2;
    const ERROR: u8 = 3;
    /// The maximum size of a message (D-Bus specification).
    const LIMIT: usize = 128 << 20;
    let mut head = [0; 16];
    socket.read_exact(&mut head)?;
    let number = |at: usize| {
        let bytes = head[at..at + 4].try_into().expect("four bytes");
        let number = match head[0] {
            b'B' => u32::from_be_bytes(bytes),
            _ => u32::from_le_bytes(bytes),
        };
        number as usize
    };
    let (body, fields) = (number(4), number(12).next_multiple_of(8));
    if body.saturating_add(fields) > LIMIT {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut rest = vec![0; fields + body];
    socket.read_exact(&mut rest)?;
    match head[1] {
        RETURN => Ok(true),
        ERROR => {
            // The text, after its length.
            let text = rest.get(fields + 4..).unwrap_or_default();
            let text = String::from_utf8_lossy(text);
            Err(io::Error::other(text.trim_end_matches('\0').to_owned()))
        }
        _ => Ok(false),
    }
}

/// Values in the D-Bus wire format, each aligned to its size.
#[derive(Default)]
struct Body {
    bytes: Vec<u8>,
}

impl Body {
    fn align(&mut self, to: usize) {
        self.bytes.resize(self.bytes.len().next_multiple_of(to), 0);
    }

    /// Writes a number or a boolean.
    fn number(&mut self, value: u32) {
        self.align(4);
        self.bytes.extend(value.to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.number(u32::try_from(text.len()).expect("a name is short"));
        self.bytes.extend(text.bytes());
        self.bytes.push(0);
    }

    fn signature(&mut self, text: &str) {
        self.bytes
            .push(u8::try_from(text.len()).expect("a signature is short"));
        self.bytes.extend(text.bytes());
        self.bytes.push(0);
    }

    /// An array, whose elements are aligned to `to`.
    fn array(&mut self, to: usize, fill: impl FnOnce(&mut Self)) {
        self.number(0);
        let length_at = self.bytes.len() - 4;
        // The padding before the first element is not part of the length.
        self.align(to);
        let start = self.bytes.len();
        fill(self);
        let length = u32::try_from(self.bytes.len() - start).expect("an array is short");
        self.bytes[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Elements of an `a(sv)`.
    fn limits(&mut self, limits: &[Property]) {
        for (name, value) in limits {
            match value {
                Value::Number(number) => self.property(name, "t", |body| {
                    body.align(8);
                    body.bytes.extend(number.to_le_bytes());
                }),
                Value::Mask(mask) => self.property(name, "ay", |body| {
                    body.array(1, |body| body.bytes.extend(mask));
                }),
            }
        }
    }

    /// An element of an `a(sv)`.
    fn property(&mut self, name: &str, signature: &str, value: impl FnOnce(&mut Self)) {
        self.align(8);
        self.text(name);
        self.signature(signature);
        value(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_systemd_slice_is_converted_to_nested_cgroup_directories() {
        let path = |path: &str| Scope::new(path, "box").expect("valid").path();
        assert_eq!(
            path("machine.slice:libpod:ab"),
            "machine.slice/libpod-ab.scope"
        );
        let pod = path("kubepods-besteffort-pod1.slice:cri:ab");
        let above = "kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-pod1.slice";
        assert_eq!(pod, format!("{above}/cri-ab.scope"));
        assert_eq!(path("-.slice::ab"), "ab.scope");
        assert_eq!(path(""), "system.slice/shoal-box.scope");
        for wrong in [
            "/a/b",
            "a:b",
            "a.scope:b:c",
            "a.slice:b:",
            "a/../b.slice:b:c",
            "a.slice:b:c/d",
        ] {
            let text = Scope::new(wrong, "box").expect_err(wrong).to_string();
            assert!(text.starts_with("linux.cgroupsPath: "), "{text}");
        }
    }

    #[test]
    fn method_calls_to_systemd_are_encoded_in_the_dbus_wire_format() {
        let mut body = Body::default();
        body.text("a.scope");
        body.array(8, |list| {
            list.property("PIDs", "au", |value| value.array(4, |v| v.number(7)));
        });
        let expected: &[u8] = &[
            7, 0, 0, 0, b'a', b'.', b's', b'c', b'o', b'p', b'e',
            0, // the text ends with a zero
            24, 0, 0, 0, // the array's length, without what aligns its first element
            4, 0, 0, 0, b'P', b'I', b'D', b's', 0, 2, b'a', b'u', 0, 0, 0, 0, // its type
            4, 0, 0, 0, 7, 0, 0, 0,
        ];
        assert_eq!(body.bytes, expected);
        let message = message("Call", "s", &body.bytes);
        assert_eq!(message[..4], [b'l', 1, 0, 1]);
        assert_eq!(message[4..8], [40, 0, 0, 0]);
        assert_eq!((message.len() - 40) % 8, 0);
        assert!(message.ends_with(expected));
    }

    #[test]
    fn dbus_messages_to_systemd_have_the_correct_padding() {
        let mut body = Body::default();
        body.limits(&[("A", Value::Number(7)), ("B", Value::Mask(vec![5]))]);
        let expected: &[u8] = &[
            1, 0, 0, 0, b'A', 0, 1, b't', 0, 0, 0, 0, 0, 0, 0, 0, // name, type, padding
            7, 0, 0, 0, 0, 0, 0, 0, // value
            1, 0, 0, 0, b'B', 0, 2, b'a', b'y', 0, 0, 0, 1, 0, 0, 0, 5,
        ];
        assert_eq!(body.bytes, expected);
    }

    #[test]
    fn the_dbus_client_distinguishes_error_replies_from_successful_replies_and_signals() {
        let message = |kind: u8, text: &str| {
            let mut body = Body::default();
            body.text(text);
            let mut bytes = vec![b'l', kind, 0, 1];
            bytes.extend(
                u32::try_from(body.bytes.len())
                    .expect("short")
                    .to_le_bytes(),
            );
            bytes.extend([1, 0, 0, 0, 3, 0, 0, 0, 9, 9, 9, 0, 0, 0, 0, 0]);
            bytes.extend(body.bytes);
            bytes
        };
        assert!(is_answer(&mut message(2, "done").as_slice()).expect("an answer"));
        assert!(!is_answer(&mut message(4, "news").as_slice()).expect("a signal"));
        let error = is_answer(&mut message(3, "Unit exists").as_slice()).expect_err("an error");
        assert_eq!(error.to_string(), "Unit exists");
    }
}
