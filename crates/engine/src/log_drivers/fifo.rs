//! The named pipe through which a log plugin reads one container's output.
//!
//! The plugin acknowledges nothing, so a batch counts as sent once it has left the pipe. A torn frame would ruin the stream, so
//! a pipe is never used again after either side has restarted.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    thread,
    time::Duration,
};

use nix::{libc::O_NONBLOCK, sys::stat::Mode, unistd::mkfifo};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use shoal_backoff::Backoff;
use tokio::{io::AsyncWriteExt as _, net::unix::pipe, time};

use super::{JobState, format::Batch};
use crate::{spawn::blocking, volumes::plugin_client::Driver};

/// Where a plugin sees [`LogPlugin::pipes`].
pub(crate) const PIPES_IN_PLUGIN: &str = "/run/docker/logging";
/// The time for a plugin to open the pipe after it has accepted it.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(250)];

/// An enabled log plugin.
#[derive(Debug, Clone)]
pub(crate) struct LogPlugin {
    pub(crate) driver: Driver,
    /// The directory of the pipes. The plugin cannot change it.
    pub(crate) pipes: PathBuf,
}

impl LogPlugin {
    /// Removes a pipe, and lets the plugin free what it holds for it. Blocks.
    fn release(&self, name: &str) {
        // The plugin may have exited, and a pipe that stays is released with the container's next one.
        let _ = fs::remove_file(self.pipes.join(name));
        let request = json!({"File": format!("{PIPES_IN_PLUGIN}/{name}")});
        let _ = self.driver.notify("LogDriver.StopLogging", &request);
    }
}

pub(super) struct Fifo {
    plugin: LogPlugin,
    name: String,
    pipe: pipe::Sender,
    /// The bytes of the current batch that have been written.
    written: usize,
}

impl Fifo {
    pub(super) async fn open(plugin: LogPlugin, job: &JobState) -> io::Result<Self> {
        let id = job.origin.id.clone();
        let name = format!("{id}-{:016x}", rand::random::<u64>());
        let (owner, path) = (plugin.clone(), plugin.pipes.join(&name));
        let reader = blocking(move || {
            // A daemon that was killed has left its pipe.
            for entry in fs::read_dir(&owner.pipes)? {
                if let Some(name) = entry?
                    .file_name()
                    .to_str()
                    .filter(|own| own.starts_with(&id))
                {
                    owner.release(name);
                }
            }
            mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            File::options()
                .read(true)
                .custom_flags(O_NONBLOCK)
                .open(&path)
        });

        // Opening needs a reader. Unlike Docker, the daemon then closes its own, so that it notices when the plugin exits.
        let reader = reader.await?;
        let pipe = pipe::OpenOptions::new().open_sender(plugin.pipes.join(&name))?;
        drop(reader);

        let request = json!({"File": format!("{PIPES_IN_PLUGIN}/{name}"), "Info": info(job)});
        let driver = plugin.driver.clone();
        let fifo = Self {
            plugin,
            name,
            pipe,
            written: 0,
        };
        blocking(move || driver.notify("LogDriver.StartLogging", &request)).await?;

        let (began, mut backoff) = (time::Instant::now(), Backoff::new(POLL[0], POLL[1]));
        while !fifo.has_reader()? {
            if began.elapsed() > OPEN_TIMEOUT {
                return Err(io::Error::other("it has not opened the container's pipe"));
            }
            time::sleep(backoff.next_delay()).await;
        }
        Ok(fifo)
    }

    /// Returns when the plugin has read all of `load`. After a cancellation, call it again with the same batch. After an error,
    /// `load` has the frames that the plugin has not read completely.
    pub(super) async fn send(&mut self, load: &mut Batch) -> io::Result<()> {
        let result = self.transfer(&load.packets.concat()).await;
        let mut read = std::mem::take(&mut self.written).saturating_sub(self.unread()?);
        let whole = load.packets.iter().map_while(|frame| {
            read = read.checked_sub(frame.len())?;
            Some(())
        });
        let count = whole.count();
        load.packets.drain(..count);
        result.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => io::Error::other("it has closed the container's pipe"),
            _ => error,
        })
    }

    async fn transfer(&mut self, bytes: &[u8]) -> io::Result<()> {
        while let Some(rest) = bytes.get(self.written..).filter(|rest| !rest.is_empty()) {
            self.written += self.pipe.write(rest).await?;
        }

        let mut backoff = Backoff::new(POLL[0], POLL[1]);
        while self.unread()? > 0 {
            if !self.has_reader()? {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            time::sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    fn unread(&self) -> io::Result<usize> {
        usize::try_from(rustix::io::ioctl_fionread(&self.pipe)?).map_err(io::Error::other)
    }

    fn has_reader(&self) -> io::Result<bool> {
        let mut events = [PollFd::new(&self.pipe, PollFlags::OUT)];
        poll(&mut events, Some(&Timespec::default()))?;
        Ok(!events[0].revents().contains(PollFlags::ERR))
    }
}

impl Drop for Fifo {
    fn drop(&mut self) {
        let (plugin, name) = (self.plugin.clone(), std::mem::take(&mut self.name));
        // The runtime would wait for a blocking task at its shutdown, and the plugin may hang.
        drop(thread::Builder::new().spawn(move || plugin.release(&name)));
    }
}

/// Returns Docker's description of a container for a plugin.
fn info(JobState { driver, origin, .. }: &JobState) -> Value {
    let details = origin.details.clone().unwrap_or_default();
    json!({
        "Config": driver.options,
        "ContainerID": origin.id,
        "ContainerName": format!("/{}", origin.name),
        "ContainerEntrypoint": details.command.first(),
        "ContainerArgs": details.command.get(1..),
        "ContainerImageID": origin.image_id,
        "ContainerImageName": origin.image,
        "ContainerCreated": origin.created,
        "ContainerEnv": details.env,
        "ContainerLabels": details.labels,
        "LogPath": "",
        "DaemonName": "docker",
    })
}
