//! Creates cgroups through systemd, which must own the cgroup tree on its hosts. Each container gets a transient scope.
//!
//! The calls go to systemd's private socket as D-Bus messages (D-Bus specification, "Message Protocol"). Each is a
//! single call to `org.freedesktop.systemd1.Manager`, so no bus is needed.
//!
//! zbus only encodes the calls. Its connections may start a thread, and this process must have only
//! one when it clones a container.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use serde::Serialize;
use zbus::{DynamicType, Message, Variant};

use super::error::{BundleError, Context};
use super::properties::{Property, Value};
use crate::plan::InvalidSpec;

const SOCKET: &str = "/run/systemd/private";

/// The timeout for systemd's reply, and then for the scope to appear.
const TIMEOUT: Duration = Duration::from_secs(25);

type Properties<'a> = Vec<(&'a str, Variant<'a>)>;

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
        let mut properties = vec![
            ("Description", Variant::from("Container")),
            ("Slice", self.slice.as_str().into()),
            ("PIDs", vec![pid].into()),
            ("Delegate", true.into()),
            ("DefaultDependencies", false.into()),
            ("CPUAccounting", true.into()),
            ("IOAccounting", true.into()),
            ("MemoryAccounting", true.into()),
            ("TasksAccounting", true.into()),
            // systemd must also unload the unit if the container's processes were killed.
            ("CollectMode", "inactive-or-failed".into()),
        ];
        properties.extend(variants(limits));
        let other_units: &[(&str, Properties<'_>)] = &[];
        let arguments = (&self.unit, "replace", properties, other_units);
        manager("StartTransientUnit", &arguments).context(what)?;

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
    let runtime_only = true;
    manager("SetUnitProperties", &(unit, runtime_only, variants(limits)))
        .context(format_args!("set the limits of {unit} in systemd"))
}

/// Stops a unit. It has no processes, so systemd may have stopped it already.
pub(super) fn forget(unit: &str) {
    let _ = manager("StopUnit", &(unit, "replace"));
}

fn variants(limits: &[Property]) -> Properties<'_> {
    let variants = limits.iter().map(|(name, value)| match value {
        Value::Number(number) => (*name, number.into()),
        Value::Mask(mask) => (*name, mask.into()),
    });
    variants.collect()
}

/// Calls a method of systemd's manager, and waits for the answer.
fn manager(method: &str, arguments: &(impl Serialize + DynamicType)) -> io::Result<()> {
    let call = Message::method_call("/org/freedesktop/systemd1", method)
        .interface("org.freedesktop.systemd1.Manager")
        .destination("org.freedesktop.systemd1")
        .build(arguments)
        .map_err(io::Error::other)?;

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
    socket.write_all(call.data())?;
    while !is_answer(&mut reader)? {}
    Ok(())
}

/// Reads a message. Returns `true` for the reply to the call, and `false` for any other message.
///
/// zbus cannot decode these messages: on its private socket, systemd gives its well-known name as
/// the sender, and zbus accepts only unique names there.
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
    fn limits_have_the_dbus_types_that_systemd_expects() {
        let limits = [("A", Value::Number(7)), ("B", Value::Mask(vec![5]))];
        let call = Message::method_call("/", "Call").build(&variants(&limits));
        let expected: &[u8] = &[
            41, 0, 0, 0, 0, 0, 0, 0, // the array's length, padding
            1, 0, 0, 0, b'A', 0, 1, b't', 0, 0, 0, 0, 0, 0, 0, 0, // name, type, padding
            7, 0, 0, 0, 0, 0, 0, 0, // value
            1, 0, 0, 0, b'B', 0, 2, b'a', b'y', 0, 0, 0, 1, 0, 0, 0, 5,
        ];
        assert_eq!(call.unwrap().body().data().bytes(), expected);
    }

    #[test]
    fn the_dbus_client_distinguishes_error_replies_from_successful_replies_and_signals() {
        let call = Message::method_call("/", "Call").build(&()).unwrap();
        let read = |message: zbus::message::Builder<'_>, text: &str| {
            // zbus refuses to encode systemd's sender too, so replace a name of the same length.
            let message = message.sender(":rg.freedesktop.systemd1").build(&text);
            let mut bytes = message.unwrap().data().to_vec();
            let sender = bytes.windows(3).position(|name| name == b":rg").unwrap();
            bytes[sender] = b'o';
            is_answer(&mut bytes.as_slice())
        };

        assert!(read(Message::method_return(&call.header()), "done").unwrap());
        assert!(!read(Message::signal("/", "a.b", "News"), "news").unwrap());
        let error = read(Message::error(&call.header(), "a.Exists"), "Unit exists");
        assert_eq!(error.unwrap_err().to_string(), "Unit exists");
    }
}
