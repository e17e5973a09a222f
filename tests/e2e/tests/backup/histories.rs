//! Random histories of commands against the hostile S3 server. Whatever the server has done, a
//! backup that was reported exports exactly, or the commands say what is wrong with it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use ballast_e2e::guide::Shell;
use ballast_e2e::hostile_s3::{Fault, HostileS3, Kind};
use ballast_e2e::scratch::Scratch;
use serde_json::Value;

use super::hostile::{FROM_FILE, empty, only};
use super::{is_of, scribble};

const FAULTS: [Fault; 9] = [
    Fault::Down,
    Fault::CutBody,
    Fault::DoneButFailed,
    Fault::SLOW_DOWN,
    Fault::ACCESS_DENIED,
    Fault::Error(500, "InternalError"),
    Fault::Proxy(200),
    Fault::Proxy(404),
    Fault::Proxy(502),
];

const KINDS: [(Kind, &str); 7] = [
    (Kind::Put, "/packs/"),
    (Kind::Put, "/catalogs/"),
    (Kind::Put, "/keys/"),
    (Kind::Get, "/packs/"),
    (Kind::Get, "/catalogs/"),
    (Kind::List, ""),
    (Kind::BulkDelete, ""),
];

struct History {
    server: HostileS3,
    shell: Shell,
    random: DefaultHasher,
    /// The image of each backup that was reported, and that nobody has tried to delete.
    reported: BTreeMap<u64, String>,
    has_expired: bool,
}

impl History {
    fn below(&mut self, end: usize) -> usize {
        end.hash(&mut self.random);
        self.random.finish() as usize % end
    }

    /// Runs a command, and returns its output if it has succeeded.
    fn attempt(&mut self, command: &str) -> Option<String> {
        let retry = ["off", "1s"][self.below(2)];
        let said = self.shell.run(&format!("ballast-backup {command} --retry {retry}; echo $?"));
        let (output, code) = said.trim_end().rsplit_once('\n').unwrap_or(("", said.trim_end()));
        assert!(["0", "1", "3"].contains(&code), "{command}: {said}");
        (code == "0").then(|| output.to_owned())
    }

    fn misbehave(&mut self) {
        let (fault, (kind, part)) = (FAULTS[self.below(9)], KINDS[self.below(7)]);
        let mut packs = self.server.stored("/packs/");
        let pack = (!packs.is_empty()).then(|| packs.swap_remove(self.below(packs.len())));
        match (self.below(8), pack) {
            (0, Some(pack)) => self.server.set(|bucket| bucket.archived = Some(pack.leak())),
            (1, Some(pack)) if self.below(3) == 0 => {
                self.server.expire(&pack);
                self.has_expired = true;
            }
            (2, _) => self.server.fail(fault, only(kind, part)),
            (3..6, _) => self.server.fail_once(fault, only(kind, part)),
            _ => {}
        }
    }

    fn step(&mut self, step: usize) {
        match self.below(6) {
            0 if let Some((number, _)) = self.reported.pop_last() => {
                self.attempt(&format!("delete db@{number} --now"));
            }
            1 if let Some((number, _)) = self.reported.pop_first() => {
                self.attempt(&format!("delete db@{number} --now"));
            }
            2 => drop(self.attempt("repair db --discard")),
            _ => {
                let (first, count) = (self.below(240) as u64, 1 + self.below(16) as u64);
                scribble(&mut self.shell, "a", first, count);
                self.shell.run(&format!("cp a {step}"));
                let Some(made) = self.attempt("import db a -o json") else { return };
                let number = serde_json::from_str::<Value>(&made).unwrap()["number"].as_u64();
                assert_eq!(self.reported.insert(number.unwrap(), step.to_string()), None);
                // The pack that is archived stays so, and the new backup must do without it.
                self.server.heal();
                is_of(&mut self.shell, &format!("db@{}", number.unwrap()), "a");
            }
        }
    }

    /// With a server that behaves again.
    fn check(&mut self) {
        self.server.set(|bucket| bucket.archived = None);
        self.shell.run("ballast-backup repair || test $? = 3");
        let listed: Value =
            serde_json::from_str(&self.shell.run("ballast-backup list -o json")).unwrap();
        for (number, image) in &self.reported {
            let mut all = listed["backups"].as_array().unwrap().iter();
            let backup = all.find(|backup| backup["number"] == *number).expect("it is listed");
            match backup["state"].as_str().unwrap() {
                "stored" => is_of(&mut self.shell, &format!("db@{number}"), image),
                state => assert!(state == "suspect" && self.has_expired, "{backup}"),
            }
        }
    }
}

/// Returns how many backups were reported.
fn run(seed: u64) -> u64 {
    println!("seed {seed}");
    let scratch = Scratch::new(&format!("backup-history-{seed}"));
    let is_locked = seed % 3 == 2;
    let lock = if is_locked { "lock = '30d'" } else { "" };
    let (server, mut shell) = empty(&scratch, &format!("{FROM_FILE}\n{lock}"));
    server.set(|bucket| {
        (bucket.keeps_versions, bucket.has_opaque_etags) =
            (!seed.is_multiple_of(3), seed.is_multiple_of(2));
        bucket.lock_days = is_locked.then_some(40);
    });
    shell.run("ballast-backup init");
    let mut random = DefaultHasher::new();
    seed.hash(&mut random);
    let mut history =
        History { server, shell, random, reported: BTreeMap::new(), has_expired: false };
    let mut highest = 0;
    for step in 0..30 {
        history.misbehave();
        history.step(step);
        history.server.heal();
        highest = highest.max(history.reported.last_key_value().map_or(0, |(number, _)| *number));
        if step % 10 == 9 {
            history.check();
        }
    }
    highest
}

#[test]
fn a_reported_backup_exports_exactly_or_is_listed_as_damaged() {
    assert!(run(0) >= 5);
}

mod long {
    #[test]
    fn a_reported_backup_exports_exactly_in_buckets_with_versions_and_locks() {
        assert!((1..16).map(super::run).sum::<u64>() >= 100);
    }
}
