//! Runs the commands of `docs/guide` as they are printed.
//!
//! A test replaces the guide's example names, paths and addresses with its own, and nothing else.
//! Every function here panics on failure.

use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;

use crate::cluster::Cluster;
use crate::process::{self, Running};
use crate::scratch::{self, Scratch};

/// The guide's example of a lease's epoch, which stands for the one that `attach` printed.
const EXAMPLE_LEASE: &str = "lease=41";

/// The text below one heading of a page, up to the next heading.
///
/// Dropping it fails the test if a displayed command was not taken, so that a command which is
/// added to the guide is added to its test too.
pub struct Section {
    name: String,
    prose: String,
    displayed: VecDeque<String>,
}

impl Section {
    /// Reads the section `heading` of a page of the guide, without the commands for Kubernetes.
    #[track_caller]
    pub fn of(page: &str, heading: &str) -> Section {
        Section::read(page, heading, |command| !is_for_kubernetes(command))
    }

    /// Reads a section, with only the commands for Kubernetes.
    #[track_caller]
    pub fn for_kubernetes(page: &str, heading: &str) -> Section {
        Section::read(page, heading, is_for_kubernetes)
    }

    /// Reads a section, with all its commands.
    #[track_caller]
    pub fn whole(page: &str, heading: &str) -> Section {
        Section::read(page, heading, |_| true)
    }

    #[track_caller]
    fn read(page: &str, heading: &str, is_wanted: fn(&str) -> bool) -> Section {
        let path = crate::repository().join(format!("docs/guide/{page}.md"));
        let text = fs::read_to_string(&path).expect("the page is there");
        let name = format!("{page}.md, {heading:?}");
        let is_heading = |line: &str| line.starts_with('#');
        let is_ours =
            |line: &str| is_heading(line) && line.trim_start_matches(['#', ' ']) == heading;
        let mut lines = text.lines().skip_while(|line| !is_ours(line));
        assert!(lines.next().is_some(), "there is no section {name}");
        let (displayed, prose): (Vec<&str>, Vec<&str>) =
            lines.take_while(|line| !is_heading(line)).partition(|line| line.starts_with("    "));
        let displayed = displayed.into_iter().map(|line| line.trim().to_owned());
        let displayed = displayed.filter(|line| is_wanted(line)).collect();
        let prose = prose.into_iter().map(str::trim).collect::<Vec<_>>().join(" ");
        Section { name, prose, displayed }
    }

    /// Takes the next command that is displayed on a line of its own.
    #[track_caller]
    pub fn take(&mut self) -> String {
        self.displayed.pop_front().unwrap_or_else(|| panic!("{} has no more commands", self.name))
    }

    /// Takes all displayed commands, of which there must be `N`.
    #[track_caller]
    pub fn all<const N: usize>(mut self) -> [String; N] {
        std::array::from_fn(|_| self.take())
    }

    /// The first command within a sentence that begins with these words.
    #[track_caller]
    pub fn inline(&self, words: &str) -> String {
        let mut quoted = self.prose.split('`').skip(1).step_by(2);
        let found = quoted.find(|command| command.starts_with(words));
        found.unwrap_or_else(|| panic!("{} has no `{words}`", self.name)).to_owned()
    }
}

impl Drop for Section {
    fn drop(&mut self) {
        let is_done = self.displayed.is_empty() || std::thread::panicking();
        assert!(is_done, "{} has commands that were not run: {:?}", self.name, self.displayed);
    }
}

fn is_for_kubernetes(command: &str) -> bool {
    command.starts_with("kubectl ") || command.starts_with("helm ")
}

/// The reader's shell, in a test's folder. Variables last from one command to the next.
pub struct Shell {
    folder: PathBuf,
    /// The words before `bash` on its command line.
    pub(crate) launcher: Vec<String>,
    replacements: Vec<(String, String)>,
}

impl Shell {
    /// A shell that finds our programs, and whose `ballastctl` asks `endpoints`.
    pub fn new(scratch: &Scratch, endpoints: &str) -> Shell {
        let mut shell = Shell::launched_by(Vec::new(), scratch.path().to_owned());
        let programs = scratch::binaries().display().to_string();
        shell.run(&format!("PATH='{programs}':$PATH BALLAST_ENDPOINT={endpoints}"));
        shell
    }

    /// A shell that another command starts, such as one that enters a network namespace.
    pub(crate) fn launched_by(launcher: Vec<String>, folder: PathBuf) -> Shell {
        fs::write(folder.join("variables"), "").expect("a file can be written");
        Shell { folder, launcher, replacements: Vec::new() }
    }

    /// Writes a file in the shell's folder, as the reader's editor would.
    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.join(name), text).expect("a file can be written");
    }

    /// A shell in which the guide's addresses are those of this cluster.
    pub fn beside(cluster: &Cluster) -> Shell {
        let nodes = cluster.nodes();
        let endpoints: Vec<&str> = nodes.iter().map(|node| node.grpc.as_str()).collect();
        let mut shell = Shell::new(&cluster.scratch, &endpoints.join(","));
        for node in &nodes {
            shell.replace(&format!("http://10.0.0.{}:7431", node.id), &node.grpc);
            shell.replace(
                &format!("nbd://10.0.0.{}:10809", node.id),
                node.nbd.trim_end_matches('/'),
            );
        }
        shell
    }

    /// From now on the guide's `example` stands for `ours`. Where two examples begin at the same
    /// place, the one given last counts.
    pub fn replace(&mut self, example: &str, ours: &str) -> &mut Shell {
        self.replacements.push((example.to_owned(), ours.to_owned()));
        self
    }

    /// Runs a command that must succeed, and returns what it printed.
    #[track_caller]
    pub fn run(&mut self, command: &str) -> String {
        let printed = process::run("env", &self.bash(&[&self.script(command)]));
        if let Some(epoch) = number_after(&printed, "lease=") {
            self.replace(EXAMPLE_LEASE, &format!("lease={epoch}"));
        }
        printed
    }

    /// Runs a command that must fail, and returns its error message.
    #[track_caller]
    pub fn run_failing(&self, command: &str) -> String {
        let output = process::output("env", &self.bash(&[&self.script(command)]));
        assert!(!output.status.success(), "`{command}` did not fail: {output:?}");
        String::from_utf8_lossy_owned(output.stderr)
    }

    /// Runs the section's next `count` commands, and returns what they printed.
    #[track_caller]
    pub fn follow(&mut self, section: &mut Section, count: usize) -> String {
        (0..count).map(|_| self.run(&section.take())).collect()
    }

    /// Runs a command on a terminal, and types `answer` at its question.
    #[track_caller]
    pub fn run_typing(&self, command: &str, answer: &str) -> String {
        let typing = "echo \"$0\" | SHELL=$BASH script --quiet --return --command \"$1\" /dev/null";
        process::run("env", &self.bash(&[typing, answer, &self.script(command)]))
    }

    /// Starts a command that keeps running, with its output in the file `log`.
    #[track_caller]
    pub fn start(&self, command: &str, log: &str) -> Running {
        let script = self.script(&format!("exec {command}"));
        Running::start(&self.folder.join(log), &self.bash(&[&script]), false)
    }

    fn bash<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        let launcher = self.launcher.iter().map(String::as_str);
        launcher.chain(["bash", "-c"]).chain(arguments.iter().copied()).collect()
    }

    fn script(&self, command: &str) -> String {
        let mut script = format!(
            "cd '{}' && . ./variables || exit\n\
             set -a -o pipefail\ntrap 'export -p >variables' EXIT\n",
            self.folder.display()
        );
        // In one pass, so that nothing is replaced within a replacement.
        let mut rest = command;
        while let Some(first) = rest.chars().next() {
            let found = self.replacements.iter().rfind(|(example, _)| rest.starts_with(example));
            let (length, text) = match found {
                Some((example, ours)) => (example.len(), ours.as_str()),
                None => (first.len_utf8(), &rest[..first.len_utf8()]),
            };
            script += text;
            rest = &rest[length..];
        }
        script
    }
}

/// The first number that follows `words` in what a command printed.
pub fn number_after(printed: &str, words: &str) -> Option<u64> {
    let mut following = printed.split(words).skip(1);
    following.find_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
}
