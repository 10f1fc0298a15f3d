//! Tells whether this process and its kopia processes are still doing work (`docs/design/movers.md#stalls`).
//!
//! A byte count of finished files stands still during a scan or one slow request. The kernel's counters for each thread
//! do not, so they cover every phase and backend. Threads that only keep time exclude themselves with [`Idle`].

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

/// The least work per second, of any one kind, that counts as progress. Each rate is well above what keep-alive
/// messages, lock refreshes and garbage collection cause.
const MIN_RATE: Usage = Usage {
    bytes: 256,
    cpu_ticks: 5,
    wakeups: 1,
    child_wakeups: 10,
};

static RECORDED: AtomicBool = AtomicBool::new(false);
static IDLE_THREADS: Mutex<Vec<Pid>> = Mutex::new(Vec::new());
static CHILDREN: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// Reports progress, or a deliberate wait, that involves too little work for the kernel's counters.
pub(crate) fn record() {
    RECORDED.store(true, Ordering::Relaxed);
}

/// Lists a thread or process until it is dropped.
struct Registration {
    list: &'static Mutex<Vec<Pid>>,
    id: Pid,
}

impl Registration {
    fn new(list: &'static Mutex<Vec<Pid>>, id: Pid) -> Self {
        list.lock().push(id);
        Self { list, id }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut list = self.list.lock();
        if let Some(index) = list.iter().position(|id| *id == self.id) {
            list.swap_remove(index);
        }
    }
}

/// While this value exists, nothing that its thread does counts as progress. Every loop that polls needs one.
#[must_use]
pub struct Idle {
    _registration: Registration,
}

impl Idle {
    pub fn current_thread() -> Self {
        Self {
            _registration: Registration::new(&IDLE_THREADS, rustix::thread::gettid()),
        }
    }
}

/// While this value exists, the work of a child process counts as progress.
pub(crate) struct Child {
    _registration: Registration,
}

impl Child {
    pub(crate) fn track(process: &std::process::Child) -> Self {
        record();
        Self {
            _registration: Registration::new(&CHILDREN, Pid::from_child(process)),
        }
    }
}

/// Kills the running kopia processes, before this process exits without unwinding.
pub fn kill_children() {
    for child in CHILDREN.lock().iter() {
        let _ = kill_process(*child, Signal::KILL);
    }
}

/// Counters from `proc_pid_io(5)`, `proc_pid_stat(5)` and `proc_pid_status(5)`.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// Read from or written to files, pipes and sockets.
    bytes: u64,
    /// Hundredths of a second.
    cpu_ticks: u64,
    /// How often this process has continued after a wait, for example for a file's metadata, a packet or a CPU.
    wakeups: u64,
    /// The same for kopia, whose runtime wakes several threads for each event.
    child_wakeups: u64,
}

/// The process that a thread belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Process {
    Own,
    Child,
}

/// Reads a file in `/proc`. A thread's name need not be UTF-8.
fn read_lossy(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn number(text: &str) -> u64 {
    text.trim().parse().unwrap_or(0)
}

/// The number on the line that starts with `name`, or 0.
fn field(text: &str, name: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name))
        .map_or(0, number)
}

impl Usage {
    fn of(thread: &Path, process: Process) -> io::Result<Self> {
        let io = read_lossy(&thread.join("io"))?;
        let stat = read_lossy(&thread.join("stat"))?;
        let status = read_lossy(&thread.join("status"))?;

        // The thread's name, in parentheses, may contain spaces. `utime` and `stime` are the 12th and 13th fields after it.
        let after_name = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let wakeups =
            field(&status, "voluntary_ctxt_switches:") + field(&status, "nonvoluntary_ctxt_switches:");
        let is_child = process == Process::Child;

        Ok(Self {
            bytes: field(&io, "rchar:") + field(&io, "wchar:"),
            cpu_ticks: after_name.skip(11).take(2).map(number).sum(),
            wakeups: if is_child { 0 } else { wakeups },
            child_wakeups: if is_child { wakeups } else { 0 },
        })
    }

    fn add_increase(&mut self, before: Self, after: Self) {
        self.bytes += after.bytes.saturating_sub(before.bytes);
        self.cpu_ticks += after.cpu_ticks.saturating_sub(before.cpu_ticks);
        self.wakeups += after.wakeups.saturating_sub(before.wakeups);
        self.child_wakeups += after.child_wakeups.saturating_sub(before.child_wakeups);
    }

    fn is_enough_for(self, seconds: u64) -> bool {
        self.bytes / seconds >= MIN_RATE.bytes
            || self.cpu_ticks / seconds >= MIN_RATE.cpu_ticks
            || self.wakeups / seconds >= MIN_RATE.wakeups
            || self.child_wakeups / seconds >= MIN_RATE.child_wakeups
    }
}

/// Adds up work until it is enough for one period. The thread that uses it must be [`Idle`].
#[derive(Debug)]
pub struct Monitor {
    period: Duration,
    /// The last counters of each thread, by its directory in `/proc`.
    threads: HashMap<PathBuf, Usage>,
    /// The last result of [`send_queues`].
    send_queues: HashMap<u64, u64>,
    work: Usage,
}

impl Monitor {
    #[must_use]
    pub fn new(period: Duration) -> Self {
        Self {
            period,
            threads: HashMap::new(),
            send_queues: HashMap::new(),
            work: Usage::default(),
        }
    }

    /// Whether the work since this method last returned true is enough for one period.
    ///
    /// # Errors
    /// If the kernel does not provide the counters, as in some sandboxed container runtimes.
    pub fn has_progressed(&mut self) -> io::Result<bool> {
        self.sample()?;

        let thread_usage = Usage::of(Path::new("/proc/thread-self"), Process::Own)?;
        if thread_usage.bytes == 0 || thread_usage.wakeups == 0 {
            return Err(io::Error::other("the kernel does not count the work of threads"));
        }

        let has_progressed =
            RECORDED.swap(false, Ordering::Relaxed) || self.work.is_enough_for(self.period.as_secs().max(1));
        if has_progressed {
            self.work = Usage::default();
        }
        Ok(has_progressed)
    }

    fn sample(&mut self) -> io::Result<()> {
        let process_dir = Path::new("/proc/self");
        let idle: Vec<_> = IDLE_THREADS
            .lock()
            .iter()
            .map(|thread| process_dir.join(format!("task/{}", thread.as_raw_nonzero())))
            .collect();
        let mut processes = vec![process_dir.to_owned()];
        for child in CHILDREN.lock().iter() {
            processes.push(format!("/proc/{}", child.as_raw_nonzero()).into());
        }

        // A slow link takes long to drain a socket's buffer, and the writer sleeps meanwhile.
        let queued = std::mem::replace(&mut self.send_queues, send_queues(&processes));
        for (socket, bytes) in &self.send_queues {
            self.work.bytes += queued
                .get(socket)
                .map_or(0, |before| before.saturating_sub(*bytes));
        }

        let before = std::mem::take(&mut self.threads);
        for process in processes {
            let owner = if process == process_dir {
                Process::Own
            } else {
                Process::Child
            };
            for thread in fs::read_dir(process.join("task")).into_iter().flatten().flatten() {
                let thread = thread.path();
                let usage = match Usage::of(&thread, owner) {
                    Ok(usage) => usage,
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
                    // The thread has exited.
                    Err(_) => continue,
                };
                if !idle.contains(&thread) {
                    self.work
                        .add_increase(before.get(&thread).copied().unwrap_or_default(), usage);
                }
                self.threads.insert(thread, usage);
            }
        }
        Ok(())
    }
}

/// The unacknowledged bytes of each TCP socket that these processes have open, by inode (`proc_net(5)`).
fn send_queues(processes: &[PathBuf]) -> HashMap<u64, u64> {
    let files = processes
        .iter()
        .flat_map(|process| fs::read_dir(process.join("fd")).into_iter().flatten().flatten());
    let open: HashSet<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();

    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default());
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(SendQueue::parse)
        .filter(|queue| open.contains(Path::new(&format!("socket:[{}]", queue.inode))))
        .map(|queue| (queue.inode, queue.bytes))
        .collect()
}

/// The unacknowledged bytes of one socket.
struct SendQueue {
    inode: u64,
    bytes: u64,
}

impl SendQueue {
    /// Parses a row of `/proc/net/tcp`.
    fn parse(line: &str) -> Option<Self> {
        const QUEUES_COLUMN: usize = 4;
        const INODE_COLUMN: usize = 9;

        let fields: Vec<_> = line.split_whitespace().collect();
        let (queued, _) = fields.get(QUEUES_COLUMN)?.split_once(':')?;
        Some(Self {
            inode: fields.get(INODE_COLUMN)?.parse().ok()?,
            bytes: u64::from_str_radix(queued, 16).ok()?,
        })
    }
}
