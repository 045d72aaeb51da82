//! The processes of the hosts, each with a tokio runtime, and the loop in which they take turns.

use crate::{
    clock,
    internet::{Host, Line},
    kernel::{Kernel, kernel},
    random,
};
use nsn_base::sync::lock;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    future::{pending, poll_fn},
    ops::RangeBounds,
    path::PathBuf,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Barrier, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    thread,
    time::Duration,
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinHandle,
};

thread_local! {
    /// The runtime of each host that is switched on.
    static RUNNERS: RefCell<BTreeMap<Host, Rc<Runner>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Runs a scenario on a new internet. It has a host of its own, from which it can use the handles of all nodes.
///
/// # Panics
/// If the scenario waits for something that cannot happen.
pub fn simulate<T>(seed: u64, scenario: impl Future<Output = T>) -> T {
    random::set_seed(seed);
    let previous = std::mem::replace(&mut *kernel(), Kernel::new(seed));
    // It may close descriptors, which takes the lock.
    drop(previous);

    let operator = kernel().internet.add_host(Line { mbit: 1, queue: Duration::ZERO, loss: 0.0 });
    let _process = Process::start(operator);

    let woken = Arc::new(WakeFlag::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut scenario = pin!(scenario);
    let mut scenario = pin!(poll_fn(|_| scenario.as_mut().poll(&mut Context::from_waker(&waker))));
    loop {
        // The kernel is unlocked before a panic, since printing a backtrace needs it.
        let next = kernel().next_turn();
        let host = next.expect("a host that has something to do");
        let Some(runner) = RUNNERS.with_borrow(|runners| runners.get(&host).cloned()) else {
            continue;
        };
        if host != operator {
            runner.take_turn(pin!(pending::<()>()));
            // Nodes reach each other only by packets, so this one can have woken no other.
            schedule_woken(host..=host);
            schedule_woken(operator..=operator);
        } else if let Some(result) = runner.take_turn(scenario.as_mut()) {
            return result;
        } else {
            schedule_woken(..);
        }
        if woken.0.swap(false, SeqCst) {
            kernel().set_due(operator, Some(clock::now()));
        }
    }
}

/// Gives a turn to those of the hosts whose tasks were woken from outside: by another host, or by a blocking task. Tokio
/// signals that only to a runtime that sleeps in `epoll_wait`, and between its turns none does.
fn schedule_woken(hosts: impl RangeBounds<Host>) {
    RUNNERS.with_borrow(|runners| {
        for (host, runner) in runners.range(hosts) {
            if runner.runtime.metrics().global_queue_depth() > 0 {
                kernel().set_due(*host, Some(clock::now()));
            }
        }
    });
}

/// Whether the scenario was woken. It is no task, so no queue of tokio shows that.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// Number of the tasks of all processes.
pub fn tasks() -> usize {
    RUNNERS.with_borrow(|all| all.values().map(|it| it.runtime.metrics().num_alive_tasks()).sum())
}

/// The process of a host. Dropping it cuts the power: its tasks end, and its peers are told nothing.
pub struct Process {
    host: Host,
    handle: Handle,
}

impl Process {
    /// Switches a host on.
    pub fn start(host: Host) -> Self {
        let runner = as_host(host, Runner::new);
        let handle = runner.runtime.handle().clone();
        RUNNERS.with_borrow_mut(|runners| runners.insert(host, Rc::new(runner)));
        kernel().set_due(host, Some(clock::now()));
        Self { host, handle }
    }

    /// Its host.
    pub fn host(&self) -> Host {
        self.host
    }

    /// Runs a function in it. The tasks and sockets that it creates belong to this process.
    pub fn enter<T>(&self, function: impl FnOnce() -> T) -> T {
        let _context = self.handle.enter();
        as_host(self.host, function)
    }

    /// Starts a task in it.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(task)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let runner = RUNNERS.with_borrow_mut(|runners| runners.remove(&self.host));
        if let Some(Runner { runtime, blocking }) = runner.and_then(Rc::into_inner) {
            as_host(self.host, || runtime.shutdown_background());
            blocking.run();
        }
    }
}

fn as_host<T>(host: Host, function: impl FnOnce() -> T) -> T {
    let caller = std::mem::replace(&mut kernel().current, host);
    let result = function();
    kernel().current = caller;
    result
}

/// A runtime that runs only in the turns of its host.
struct Runner {
    runtime: Runtime,
    blocking: Arc<BlockingThread>,
}

impl Runner {
    fn new() -> Self {
        let blocking = Arc::new(BlockingThread {
            is_waiting: false.into(),
            barrier: Barrier::new(2),
            proc_dir: Mutex::default(),
        });
        let [named, started, stopped] = [(); 3].map(|()| Arc::clone(&blocking));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(1)
            .thread_keep_alive(Duration::ZERO)
            // Tokio asks for the name just before it starts the thread.
            .thread_name_fn(move || {
                named.is_waiting.store(true, SeqCst);
                "blocking".into()
            })
            .on_thread_start(move || started.meet())
            .on_thread_stop(move || {
                let dir = fs::canonicalize("/proc/thread-self");
                *lock(&stopped.proc_dir) = dir.expect("a mounted /proc");
                stopped.meet();
            })
            .build();
        Self { runtime: runtime.expect("three free file descriptors for each host"), blocking }
    }

    /// Runs all tasks until they wait. Returns the result of `main` if that has ended.
    fn take_turn<T>(&self, mut main: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        let result = self.runtime.block_on(poll_fn(|cx| {
            if kernel().try_end_turn(cx.waker()) {
                return Poll::Ready(None);
            }
            main.as_mut().poll(cx).map(Some)
        }));
        self.blocking.run();
        result
    }
}

/// The thread for a runtime's blocking tasks. It runs between two turns, so that its speed changes nothing.
struct BlockingThread {
    is_waiting: AtomicBool,
    barrier: Barrier,
    /// Its folder in `/proc`, which exists until it has ended.
    proc_dir: Mutex<PathBuf>,
}

impl BlockingThread {
    /// Lets it start if it has work, and waits for its end.
    fn run(&self) {
        if self.is_waiting.swap(false, SeqCst) {
            self.meet();
            self.meet();
            // Its end frees its stack, whose address seeds the hash maps of the next thread.
            while lock(&self.proc_dir).exists() {
                thread::yield_now();
            }
        }
    }

    fn meet(&self) {
        self.barrier.wait();
    }
}
