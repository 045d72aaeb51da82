//! Other processes of a benchmark.

use super::report::Failure;
use nix::{sched::sched_getaffinity, unistd::Pid};
use serde_json::Value;
use std::{
    ffi::OsStr,
    fs,
    io::{BufRead, BufReader, Lines, Write as _},
    process::{Child, ChildStdout, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// Cores of the measured node and of the load.
pub const NODE_CORE: usize = 0;
pub const LOAD_CORE: usize = 1;

/// A command that runs on one core. On a machine without that core, nothing is restricted.
pub fn on_core(core: usize, program: impl AsRef<OsStr>) -> Command {
    if !sched_getaffinity(Pid::from_raw(0)).and_then(|all| all.is_set(core)).unwrap_or(false) {
        return Command::new(program);
    }
    let mut command = Command::new("taskset");
    command.args(["-c", &core.to_string()]).arg(program);
    command
}

/// A child process, killed when dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A child process that is controlled by lines on its standard input and output.
pub struct PipedProcess {
    process: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl PipedProcess {
    pub fn start(command: &mut Command) -> Result<Self, Failure> {
        let mut process = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let lines = BufReader::new(process.0.stdout.take().ok_or("no standard output")?).lines();
        Ok(Self { process, lines })
    }

    pub fn write_line(&mut self, line: &str) -> Result<(), Failure> {
        Ok(writeln!(self.process.0.stdin.as_mut().ok_or("no standard input")?, "{line}")?)
    }

    pub fn read_line(&mut self) -> Result<String, Failure> {
        Ok(self.lines.next().ok_or("the process has ended; its messages are above")??)
    }

    pub fn read_json(&mut self) -> Result<Value, Failure> {
        Ok(serde_json::from_str(&self.read_line()?)?)
    }

    /// Closes its standard input, and waits until it has ended without an error.
    pub fn finish(mut self) -> Result<(), Failure> {
        let status = self.process.0.wait()?;
        if status.success() { Ok(()) } else { Err(format!("a process ended with {status}").into()) }
    }
}

/// Runs a command until it succeeds, which it does not while its node is starting.
pub fn retry(command: &mut Command, limit: Duration) -> Result<Output, Failure> {
    let began = Instant::now();
    loop {
        let output = command.output()?;
        if output.status.success() {
            return Ok(output);
        }
        if began.elapsed() > limit {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        sleep(Duration::from_millis(500));
    }
}

/// Memory of a process in KiB, without the system's socket buffers. It is named as in `/proc`.
pub fn resident_kib(process: &str) -> Result<u32, Failure> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    Ok(line.and_then(|line| line.split_whitespace().next()).ok_or("no VmRSS")?.parse()?)
}
