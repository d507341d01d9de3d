//! Ends a tokio runtime without waiting for its blocking tasks.

use tokio::runtime::Runtime;

/// Use this instead of [`Runtime::shutdown_background`], which wakes the idle threads and then detaches each. In glibc,
/// detaching a thread while it exits can read its stack after that has been unmapped, and crash the process (bug 19951).
/// So another thread joins them, and is itself never detached.
pub fn abandon(runtime: Runtime) {
    // If no thread can be started, the runtime is dropped here, which waits.
    std::mem::forget(std::thread::Builder::new().spawn(move || drop(runtime)));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvError, channel};

    #[test]
    fn its_tasks_end_although_a_blocking_one_does_not() {
        let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
        let ((_release, blocked), (alive, events)) = (channel::<()>(), channel());
        let started = alive.clone();
        runtime.spawn_blocking(move || {
            started.send(()).unwrap();
            drop(started);
            blocked.recv()
        });
        runtime.spawn(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        events.recv().unwrap();
        super::abandon(runtime);
        assert_eq!(events.recv(), Err(RecvError));
    }
}
