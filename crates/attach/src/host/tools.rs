//! Runs external programs: mkfs, fsck, losetup.
//!
//! A program dies with the thread that waits for it, so a killed driver leaves none running
//! alongside the one that a repeated call starts. [`must_finish`] is the exception.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{HostError, poll};
use crate::limits::OUTPUT_BYTES_MAX;
use crate::steps;

/// How long a killed program may take to end.
const KILL_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Ended {
    /// Its exit code; 128 and more for a signal.
    pub code: i32,
    pub output: String,
    pub errors: String,
}

/// Runs a program to completion, whatever its exit status.
///
/// # Errors
/// When it can't be started, or times out and is killed.
pub fn run(program: &str, arguments: &[&str], time: Duration) -> Result<Ended, HostError> {
    run_with(IfLeft::Dies, program, arguments, time)
}

/// What becomes of a program when nobody waits for it any more.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfLeft {
    Dies,
    Finishes,
}

fn run_with(
    if_left: IfLeft,
    program: &str,
    arguments: &[&str],
    time: Duration,
) -> Result<Ended, HostError> {
    use std::os::unix::process::ExitStatusExt;
    let missing = |error| HostError::ProgramMissing { program: program.to_owned(), error };
    let start = Instant::now();
    let signal = if if_left == IfLeft::Dies { "KILL" } else { "clear" };
    let mut child = Command::new("setpriv")
        .args(["--pdeathsig", signal, "--", program])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(missing)?;
    steps::reached_start_of(program, arguments);
    let output = child.stdout.take().map(read_all);
    let errors = child.stderr.take().map(read_all);
    let Some(status) = poll(time, || child.try_wait().ok().flatten()) else {
        match if_left {
            IfLeft::Dies => end(program, child),
            IfLeft::Finishes => drop(std::thread::spawn(move || child.wait())),
        }
        return Err(HostError::Slow { what: program.to_owned(), after: time });
    };
    let text = |reader: Option<std::thread::JoinHandle<String>>| {
        reader.and_then(|reader| reader.join().ok()).unwrap_or_default()
    };
    let (output, errors) = (text(output), text(errors));
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    tracing::debug!(program, code, ms = start.elapsed().as_millis(), "ran");
    Ok(Ended { code, output, errors })
}

/// Kills a program and waits briefly for it to exit. A program blocked in the kernel on a server
/// dies only once unblocked; until then it holds its device, which a repeated call detects.
fn end(program: &str, mut child: Child) {
    // It may have ended by itself.
    let _ = child.kill();
    if poll(KILL_TIME, || child.try_wait().ok().flatten()).is_none() {
        tracing::warn!(
            program,
            pid = child.id(),
            "a killed program is still blocked in the kernel"
        );
        // Reap it in the background.
        std::thread::spawn(move || child.wait());
    }
}

/// Runs a program that must succeed and returns what it printed.
pub fn must(program: &str, arguments: &[&str], time: Duration) -> Result<String, HostError> {
    let ended = run(program, arguments, time)?;
    if ended.code == 0 { Ok(ended.output) } else { Err(failed(program, &ended)) }
}

/// As [`must`], for a program that does harm when it is killed and none when it ends late. Neither
/// a time-out nor the end of this process kills it.
pub fn must_finish(program: &str, arguments: &[&str], time: Duration) -> Result<(), HostError> {
    let ended = run_with(IfLeft::Finishes, program, arguments, time)?;
    if ended.code == 0 { Ok(()) } else { Err(failed(program, &ended)) }
}

pub fn failed(program: &str, ended: &Ended) -> HostError {
    let said = format!("{} {}", ended.errors.trim(), ended.output.trim());
    let words: Vec<&str> = said.split_whitespace().collect();
    let mut output = words.join(" ");
    // Truncate, because a gRPC status must fit in the reply's headers.
    if let Some((end, _)) = output.char_indices().nth(800) {
        output.truncate(end);
    }
    let status = format!("exit code {}", ended.code);
    HostError::Program { program: program.to_owned(), status, output }
}

fn read_all(mut pipe: impl Read + Send + 'static) -> std::thread::JoinHandle<String> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        // On a read error, keep the output so far.
        let _ = pipe.by_ref().take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
        let _ = std::io::copy(&mut pipe, &mut std::io::sink());
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_a_program_that_must_finish_survives_its_caller() {
        let signal = |if_left| {
            run_with(if_left, "setpriv", &["--dump"], Duration::from_secs(20)).unwrap().output
        };
        assert!(signal(IfLeft::Dies).contains("death signal: KILL"));
        assert!(signal(IfLeft::Finishes).contains("death signal: [none]"));
    }

    #[test]
    fn programs_end_well_badly_or_are_killed() {
        let second = Duration::from_secs(10);
        assert_eq!(must("echo", &["hello"], second).unwrap(), "hello\n");
        let error = must("sh", &["-c", "echo why >&2; exit 3"], second).unwrap_err().to_string();
        assert!(error.contains("exit code 3") && error.contains("why"), "{error}");
        let slow = run("sleep", &["60"], Duration::from_millis(50)).unwrap_err();
        assert_matches!(slow, HostError::Slow { .. });
        let much = must("head", &["--bytes=1000000", "/dev/zero"], second).unwrap();
        assert_eq!(much.len() as u64, OUTPUT_BYTES_MAX);
    }

    /// Models a program whose last request is blocked in the kernel, waiting for a server.
    #[test]
    fn a_process_that_survives_the_kill_is_not_waited_for() {
        let start = Instant::now();
        // The killed shell's child keeps the pipes open until it exits by itself.
        let holds = ["-c", "sleep 20 & wait"];
        let slow = run("sh", &holds, Duration::from_millis(500)).unwrap_err();
        assert_matches!(slow, HostError::Slow { .. });
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
    }
}
