//! A stock Debian kernel in an emulated machine, for testing the kernel's NBD client.
//!
//! All tests of a process take turns on one guest. The guest reaches this host's loopback at
//! [`HOST`]; tests reach its shell and the CSI driver's socket through forwarded ports. Its console
//! goes to a file, which is printed when a test fails.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Deref;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use crate::process::{self, Running};
use crate::scratch::{self, Scratch};
use crate::wait;

/// This host's loopback, as the guest sees it.
pub const HOST: &str = "10.0.2.2";

/// Our binaries that are installed in the guest.
const PROGRAMS: [&str; 3] = ["ballast-csi", "ballastctl", "ballastd"];

/// Ports of the guest (scripts/kernel-guest.sh).
const RELAY: u16 = 9000;
const SHELL: u16 = 9001;

/// Seconds for a boot: about 15 on a quiet machine, whose processors are emulated.
const BOOT: u64 = 180;

/// How long a script may be silent.
const SILENCE: Duration = Duration::from_mins(2);

/// Lines of its console that a failed test prints.
const CONSOLE_LINES: usize = 120;

static GUEST: Mutex<Option<Guest>> = Mutex::new(None);

#[derive(Debug)]
pub struct Guest {
    qemu: Running,
    shell: u16,
    relay: u16,
    /// Kept open, because its folder is removed after the boot.
    console: File,
}

/// One test's exclusive use of the guest. A failing test kills it, and the next boots a new one.
#[derive(Debug)]
pub struct Held(MutexGuard<'static, Option<Guest>>);

impl Deref for Held {
    type Target = Guest;

    fn deref(&self) -> &Guest {
        self.0.as_ref().expect("it was booted when it was taken")
    }
}

impl Held {
    /// Powers the guest off as an init system does last, without a sync. The next test boots anew.
    #[track_caller]
    pub fn power_off(mut self, seconds: u64) {
        let mut shell = TcpStream::connect(("127.0.0.1", self.shell)).expect("QEMU listens");
        shell.write_all(b"busybox poweroff -n -f\n").expect("QEMU reads");
        let guest = self.0.as_mut().expect("it was booted when it was taken");
        wait::until_true("the guest's end", seconds, || !guest.qemu.is_running());
        assert!(guest.console().contains("Power down"), "it has crashed instead");
        *self.0 = None;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        if let Some(guest) = self.0.take() {
            let console = guest.console();
            let lines: Vec<&str> = console.lines().collect();
            let end = &lines[lines.len().saturating_sub(CONSOLE_LINES)..];
            eprintln!("the end of the guest's console:\n{}", end.join("\n"));
        }
    }
}

impl Guest {
    /// Waits for its turn, and boots the machine if there is none.
    #[track_caller]
    pub fn take() -> Held {
        let mut slot = GUEST.lock().unwrap_or_else(PoisonError::into_inner);
        if slot.is_none() {
            *slot = Some(boot());
        }
        Held(slot)
    }

    /// Runs a script in the guest under `set -e`, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (code, output) = self.output(script);
        // The quiet console does not say where a program has crashed.
        let kernel_log = || self.output("dmesg | tail -n 20").1;
        assert_eq!(
            code,
            0,
            "in the guest: {script}\n{output}\nits kernel's log:\n{}",
            kernel_log()
        );
        output
    }

    /// Runs a script in it to its end, and returns its exit code and what it printed.
    #[track_caller]
    pub fn output(&self, script: &str) -> (i32, String) {
        let mut shell = TcpStream::connect(("127.0.0.1", self.shell)).expect("QEMU listens");
        shell.set_read_timeout(Some(SILENCE)).expect("a time above zero");
        let wrapped =
            format!("(set -e\n{script}\n) </dev/null 2>&1\necho \"exit code $?\"\nexit\n");
        shell.write_all(wrapped.as_bytes()).expect("QEMU reads");
        let mut said = Vec::new();
        let ended = shell.read_to_end(&mut said);
        let said = String::from_utf8_lossy(&said).into_owned();
        let end = said.trim_end().rsplit_once("exit code ");
        let code = end.and_then(|(_, code)| code.parse().ok());
        match (ended, end, code) {
            (Ok(_), Some((output, _)), Some(code)) => (code, output.to_owned()),
            (ended, ..) => panic!("no end ({ended:?}) of {script}\nin the guest, it said {said:?}"),
        }
    }

    /// Where the guest's `/run/csi.sock` answers on this host.
    pub fn relay(&self) -> String {
        format!("http://127.0.0.1:{}", self.relay)
    }

    /// What it wrote on its console so far.
    pub fn console(&self) -> String {
        let bytes = self.console.metadata().expect("it is open").len();
        let mut console = vec![0; usize::try_from(bytes).expect("it fits into memory")];
        self.console.read_exact_at(&mut console, 0).expect("it only grows");
        String::from_utf8_lossy(&console).into_owned()
    }
}

fn boot() -> Guest {
    let scratch = Scratch::new("guest");
    let folder = scratch::binaries().parent().expect("it lies in target").join("kernel-guest");
    let initrd = scratch.file("initrd");
    make(&folder, &initrd);
    // Not in `folder`, which the guests of all processes share.
    let (console_path, log) = (scratch.file("console"), scratch.path().join("qemu.log"));
    let console = File::create(&console_path).and_then(|_| File::open(&console_path));
    let console = console.expect("a file can be made");
    let [relay, shell] = free_ports();
    let words = command(&folder, &initrd, &console_path, relay, shell);
    let mut guest = Guest { qemu: start(log, words), shell, relay, console };
    wait::until_true("the guest", BOOT, || {
        let running = guest.qemu.is_running();
        assert!(running, "QEMU ended: {}\n{}", guest.qemu.log(), guest.console());
        guest.console().contains("guest is ready")
    });
    guest
}

#[track_caller]
fn make(folder: &Path, initrd: &str) {
    let script = crate::repository().join("scripts/kernel-guest.sh").display().to_string();
    let programs = PROGRAMS.map(|name| scratch::program(name).display().to_string());
    let mut arguments = vec![script, folder.display().to_string(), initrd.to_owned()];
    arguments.extend(programs);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    process::run("bash", &arguments);
}

/// Two ports that are free now. Both are held at once, or the kernel could give the same twice.
fn free_ports() -> [u16; 2] {
    let listeners =
        [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("there are free ports"));
    listeners.map(|listener| listener.local_addr().expect("it is bound").port())
}

fn command(folder: &Path, initrd: &str, console: &str, relay: u16, shell: u16) -> Vec<String> {
    let forward = |port: u16, to: u16| format!("hostfwd=tcp:127.0.0.1:{port}-:{to}");
    let network = format!("user,id=net,{},{}", forward(relay, RELAY), forward(shell, SHELL));
    let kernel = folder.join("vmlinuz").display().to_string();
    let console = format!("file,id=console,path={console}");
    // Always emulate, so that the machine is the same everywhere. Use one thread: with more, QEMU
    // 7.2 mishandles self-modifying code. `no_timer_check`: on a busy host the kernel would see too
    // few ticks while it tests its timer, and panic.
    let words = "qemu-system-x86_64 -nodefaults -no-user-config -no-reboot -display none \
                 -machine q35 -accel tcg,thread=single -cpu max -smp 4 -m 1024 \
                 -device virtio-net-pci,netdev=net,romfile= -serial chardev:console";
    let more = [
        ("-kernel", kernel.as_str()),
        ("-initrd", initrd),
        ("-append", "console=ttyS0 quiet panic=-1 mitigations=off net.ifnames=0 no_timer_check"),
        ("-netdev", &network),
        ("-chardev", &console),
    ];
    let more = more.into_iter().flat_map(|(option, value)| [option, value]);
    words.split_whitespace().chain(more).map(str::to_owned).collect()
}

/// Starts QEMU from a thread that never exits: our children die with the thread that started them,
/// and QEMU must last for several tests.
fn start(log: PathBuf, words: Vec<String>) -> Running {
    let (started, start) = mpsc::channel();
    std::thread::spawn(move || {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        // If the caller has panicked, the send fails and drops the value, which kills QEMU.
        let _ = started.send(Running::start(&log, &words, false));
        loop {
            std::thread::park();
        }
    });
    start.recv().expect("QEMU is installed")
}
