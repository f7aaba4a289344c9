//! Starts an async runtime that keeps working while one of its threads waits for a disk.

use std::{io, thread, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// Well below the silence after which a node is down.
const WAKE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn start() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if !thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 1) {
        builder.worker_threads(2);
    }
    let runtime = builder.enable_all().build()?;

    // Only one idle thread polls sockets and timers. If it takes a task and blocks, the others
    // sleep on. An empty task wakes one of them, which then takes over.
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("waker".to_owned())
        .spawn(move || {
            loop {
                thread::sleep(WAKE_INTERVAL);
                handle.spawn(async {});
            }
        })?;
    Ok(runtime)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn timers_fire_while_a_task_blocks_its_thread() {
        let (runtime, (sender, receiver)) = (start().unwrap(), mpsc::channel());
        let (blocks, is_blocked) = mpsc::channel();
        let blocked = runtime.spawn(async move {
            sleep(Duration::from_millis(50)).await;
            blocks.send(()).unwrap();
            receiver.recv_timeout(Duration::from_mins(1))
        });

        is_blocked.recv().unwrap();
        runtime.block_on(async {
            sleep(Duration::from_millis(50)).await;
            sender.send(()).unwrap();
            blocked.await.unwrap().unwrap();
        });
    }
}
