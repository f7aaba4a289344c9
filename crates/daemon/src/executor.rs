//! Starts the async runtimes, which keep working while one of their threads waits for a disk.

use std::{io, num::NonZero, thread, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// Well below the silence after which a node is down.
const WAKE_INTERVAL: Duration = Duration::from_secs(2);
/// Idle blocking threads take turns, so with Tokio's ten seconds a little steady work would keep all threads of a burst
/// alive. Each holds about 300 KiB in its stack and the allocator's cache.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(200);
/// A slow request takes one thread, so even a small machine needs several.
const MIN_REQUEST_THREADS: usize = 4;

/// The daemon's runtimes. A manager adds its own for Raft and for the controllers.
pub(crate) struct Runtimes {
    /// Runs the agent, and all connections.
    pub(crate) main: Runtime,
    /// Runs the handlers of API requests, which could otherwise delay the agents' heartbeats.
    pub(crate) requests: Runtime,
}

pub(crate) fn start() -> io::Result<Runtimes> {
    let cpus = thread::available_parallelism().map_or(1, NonZero::get);
    let build = |name: &str, least: usize| {
        Builder::new_multi_thread()
            .thread_name(name)
            .worker_threads(cpus.max(least))
            .thread_keep_alive(THREAD_KEEP_ALIVE)
            .enable_all()
            .build()
    };
    let (main, requests) = (build("main", 2)?, build("request", MIN_REQUEST_THREADS)?);

    // Only one idle thread polls sockets and timers. If it takes a task and blocks, the others
    // sleep on. An empty task wakes one of them, which then takes over.
    let handles = [main.handle().clone(), requests.handle().clone()];
    thread::Builder::new()
        .name("waker".to_owned())
        .spawn(move || {
            loop {
                thread::sleep(WAKE_INTERVAL);
                for handle in &handles {
                    handle.spawn(async {});
                }
            }
        })?;
    Ok(Runtimes { main, requests })
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        sync::{Arc, Barrier, mpsc},
    };

    use tokio::time::sleep;

    use super::*;

    #[test]
    fn the_threads_of_a_burst_end_despite_steady_work() {
        const BURST: usize = 32;
        thread_local! {
            static HELD: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) };
        }

        let (runtime, barrier) = (start().unwrap().main, Arc::new(Barrier::new(BURST + 1)));
        for _ in 0..BURST {
            let barrier = barrier.clone();
            runtime.spawn_blocking(move || {
                barrier.wait();
                HELD.set(Some(barrier));
            });
        }
        barrier.wait();

        let has_shrunk = (0..400).any(|_| {
            runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
            thread::sleep(Duration::from_millis(50));
            Arc::strong_count(&barrier) < BURST / 2
        });
        assert!(has_shrunk);
    }

    #[test]
    fn timers_fire_while_a_task_blocks_its_thread() {
        let (runtime, (sender, receiver)) = (start().unwrap().main, mpsc::channel());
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
