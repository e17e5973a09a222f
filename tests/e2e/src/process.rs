//! Processes that end with the test, one way or the other.
//!
//! Kills by process id only, and only what the test started.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait;

/// Seconds that any single command of a client may take.
const COMMAND_LIMIT: &str = "600";

/// Runs a command to its end and returns what it printed.
///
/// # Panics
/// When it fails; the message holds its output.
#[track_caller]
pub fn run(program: &str, arguments: &[&str]) -> String {
    let output = output(program, arguments);
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy_owned(output.stdout)
}

/// Runs a command and returns its output, even if it fails.
#[track_caller]
pub fn output(program: &str, arguments: &[&str]) -> Output {
    let output = Command::new("timeout")
        .args(["-k", "5", COMMAND_LIMIT, program])
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    output.unwrap_or_else(|error| panic!("{program}: {error}"))
}

/// A process in the background. Dropping it kills it; so does the death of the test.
#[derive(Debug)]
pub struct Running {
    child: Child,
    name: String,
    log: PathBuf,
}

impl Running {
    /// Starts a command; its standard error goes to the log file, and so does its standard output
    /// unless it is to be read from [`Running::child`].
    #[track_caller]
    pub fn start(log: &Path, command: &[&str], piped: bool) -> Running {
        let errors = File::options().create(true).append(true).open(log);
        let errors = errors.unwrap_or_else(|error| panic!("{}: {error}", log.display()));
        let out = match piped {
            true => Stdio::piped(),
            false => errors.try_clone().expect("a descriptor").into(),
        };
        // The kernel kills the child when this thread exits, even if no destructor runs.
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .args(command)
            .stdin(if piped { Stdio::piped() } else { Stdio::null() })
            .stdout(out)
            .stderr(errors)
            .spawn();
        let child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Running { child, name: command.join(" "), log: log.to_path_buf() }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The child, for access to its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// What it wrote so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits for its end and returns the exit code, or 128 plus the signal.
    #[track_caller]
    pub fn wait(&mut self, seconds: u64) -> i32 {
        use std::os::unix::process::ExitStatusExt;
        let what = format!("the end of {}", self.name);
        let status = wait::until(&what, seconds, || self.child.try_wait().ok().flatten());
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
    }

    pub fn signal(&self, signal: Signal) {
        send(self.pid(), signal);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.is_running() {
            // The child may exit between the check and the kill.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Sends a signal to a process that must be there.
#[track_caller]
pub fn send(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid as i32), signal).unwrap_or_else(|e| panic!("{signal} to {pid}: {e}"));
}

/// Whether a process runs; one that is dead and not yet reaped does not.
///
/// Its first thread may be dead while others still hold its files and locks: then it still runs.
pub fn is_alive(pid: u32) -> bool {
    let state = letter(Path::new(&format!("/proc/{pid}/stat")));
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    match state {
        None => false,
        Some('Z' | 'X') => threads() > 1,
        Some(_) => true,
    }
}

/// Whether all threads of a process have stopped after SIGSTOP. One thread handles the signal, and
/// the others keep running while that thread waits for a CPU.
pub fn is_stopped(pid: u32) -> bool {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let mut states = tasks.flatten().map(|task| letter(&task.path().join("stat")));
    states.all(|state| state == Some('T'))
}

/// The state letter in a `stat` file of /proc.
fn letter(stat: &Path) -> Option<char> {
    let stat = fs::read_to_string(stat).unwrap_or_default();
    stat.rsplit(") ").next().and_then(|rest| rest.chars().next())
}

/// Sends SIGKILL and waits until the process has exited and closed its files.
#[track_caller]
pub fn kill_and_wait(pid: u32) {
    // It may be gone already.
    let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
    wait::until_true(&format!("the end of process {pid}"), 20, || !is_alive(pid));
}

pub fn resident_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// The most memory that a process has had resident, in bytes.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, key: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// The argument after `word` on a process's command line.
pub fn word_after(pid: u32, word: &str) -> Option<String> {
    command_line(pid).split('\0').skip_while(|other| *other != word).nth(1).map(str::to_owned)
}

/// All other processes with a path under `folder` on their command line.
pub fn with_argument_below(folder: &Path) -> Vec<u32> {
    let folder = folder.display().to_string();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|e| e.file_name().to_string_lossy().parse().ok());
    pids.filter(|pid: &u32| *pid != std::process::id())
        .filter(|pid| command_line(*pid).contains(&folder))
        .collect()
}

/// The arguments with a NUL after each; empty if the process is gone.
fn command_line(pid: u32) -> String {
    String::from_utf8_lossy_owned(fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default())
}
