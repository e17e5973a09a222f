//! A node's wrapping keys: follows their folder, and has Vault decrypt the files that it has
//! encrypted. Notices when a restart would lose a key. Never keeps the node from starting.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_secure::AUDIT;
use ballast_secure::at_rest::{
    KeyFile, KeyFileError, KeyProblem, KeyText, Keyring, WrappingKey, read_key_folder,
};
use ballast_secure::limits::REREAD_SECONDS;
use serde::Deserialize;

use crate::process::forbid_core_dumps;
use crate::vault::{Clock, RECHECK_PERIOD, Session, Vault, VaultError};

/// Between two looks at the token, whose lease may be only a few seconds.
const TICK: Duration = Duration::from_secs(1);

/// How long Vault may be out before a key in memory counts as a problem: enough for a restart.
const OUTAGE_PATIENCE: Duration = Duration::from_mins(5);

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KeysTable {
    pub dir: PathBuf,
    /// Who decrypts those that are not plain.
    pub vault: Option<Vault>,
}

impl Default for KeysTable {
    fn default() -> Self {
        Self { dir: "keys".into(), vault: None }
    }
}

/// The last key that a file gave.
#[derive(Clone)]
struct Held {
    key: Arc<WrappingKey>,
    /// From then on the key is loaded again, even if the file is the same.
    recheck_at: Instant,
    /// While the file gives no key: from when on that is reported.
    report_at: Option<Instant>,
}

struct Failure {
    error: KeyFileError,
    /// How long the failure may last unreported, if the file's key is in memory.
    patience: Duration,
}

fn problem(error: impl ToString, held: Option<&Held>) -> KeyProblem {
    let only_in_memory = held.map(|held| held.key.id().clone());
    KeyProblem { message: error.to_string(), only_in_memory }
}

struct Follower {
    dir: PathBuf,
    ring: Arc<Keyring>,
    vault: Option<Session>,
    clock: Clock,
    known: BTreeMap<PathBuf, Held>,
    reread_at: Instant,
}

impl Follower {
    fn new(KeysTable { dir, vault }: KeysTable, ring: Arc<Keyring>, clock: Clock) -> Self {
        let vault = vault.map(|vault| Session::new(vault, clock.clone()));
        Self { dir, ring, vault, known: BTreeMap::new(), reread_at: clock(), clock }
    }

    fn tick(&mut self) {
        let is_in_doubt = self.vault.as_mut().is_some_and(|vault| {
            vault.keep_alive();
            vault.take_doubt()
        });
        let now = (self.clock)();
        if is_in_doubt {
            self.known.values_mut().for_each(|held| held.recheck_at = now);
        }
        if is_in_doubt || self.reread_at <= now {
            self.reread(None);
            self.reread_at = (self.clock)() + Duration::from_secs(REREAD_SECONDS);
        }
    }

    /// Only a file that is gone takes its key away. One that can't be read keeps its last, so
    /// neither a half-written file nor an outage of Vault stops a volume. Once `vault_error` is
    /// set, it stands for Vault's answer.
    fn reread(&mut self, mut vault_error: Option<VaultError>) {
        let (mut known, mut problems) = (BTreeMap::new(), Vec::new());
        let files = read_key_folder(&self.dir).unwrap_or_else(|error| {
            known = self.known.clone();
            problems.extend(self.known.values().map(|held| problem(&error, Some(held))));
            problems.extend(self.known.is_empty().then(|| problem(&error, None)));
            Vec::new()
        });
        let mut loaded = BTreeSet::new();
        for file in files {
            let file = match file {
                Ok(file) => file,
                Err(error) => {
                    problems.push(problem(error, None));
                    continue;
                }
            };
            let held = match self.load(&file, &mut vault_error) {
                Ok(held) => {
                    loaded.insert(held.key.id().fingerprint);
                    Some(held)
                }
                Err(failure) => self.keep(&file, failure, &mut problems),
            };
            known.extend(held.map(|held| (file.path, held)));
        }
        for problem in &mut problems {
            // Another file may hold the same key.
            problem.only_in_memory.take_if(|key| loaded.contains(&key.fingerprint));
        }
        self.tell(&known, &problems);
        self.ring.set(known.values().map(|held| held.key.clone()).collect(), problems);
        self.known = known;
    }

    fn load(
        &mut self,
        file: &KeyFile,
        vault_error: &mut Option<VaultError>,
    ) -> Result<Held, Failure> {
        let mut patience = Duration::ZERO;
        let text = KeyText::read(&file.path).map_err(|error| Failure { error, patience })?;
        if let Some(last) = self.known.get(&file.path)
            && last.key.file_fingerprint() == text.fingerprint()
            && (self.clock)() < last.recheck_at
        {
            return Ok(Held { report_at: None, ..last.clone() });
        }
        forbid_core_dumps();
        let key = file.key(&text, |ciphertext| {
            let answer = match (self.vault.as_mut(), vault_error.clone()) {
                (None, _) => Err(VaultError::NotSet),
                (Some(_), Some(error)) => Err(error),
                (Some(vault), None) => vault.decrypt(ciphertext),
            };
            answer.map_err(|error| {
                if error.is_transient() {
                    patience = OUTAGE_PATIENCE;
                }
                if error.is_costly_to_repeat() {
                    *vault_error = Some(error.clone());
                }
                error.to_string()
            })
        });
        let key = Arc::new(key.map_err(|error| Failure { error, patience })?);
        Ok(Held { key, recheck_at: (self.clock)() + RECHECK_PERIOD, report_at: None })
    }

    /// The last key of a file that gives none now. Adds the problem once its patience has run out.
    fn keep(
        &self,
        file: &KeyFile,
        failure: Failure,
        problems: &mut Vec<KeyProblem>,
    ) -> Option<Held> {
        let Failure { error, patience } = failure;
        let Some(last) = self.known.get(&file.path) else {
            problems.push(problem(error, None));
            return None;
        };
        let now = (self.clock)();
        let report_at = last.report_at.map_or(now + patience, |at| at.min(now + patience));
        if report_at <= now {
            problems.push(problem(error, Some(last)));
        } else if last.report_at.is_none() {
            tracing::info!(%error, "cannot check a key with Vault, and will try again");
        }
        Some(Held { report_at: Some(report_at), ..last.clone() })
    }

    fn tell(&self, known: &BTreeMap<PathBuf, Held>, problems: &[KeyProblem]) {
        for (these, others, what) in [(known, &self.known, "read"), (&self.known, known, "gone")] {
            let ids = these.values().map(|held| held.key.id());
            for key in ids.filter(|id| others.values().all(|other| other.key.id() != *id)) {
                let fingerprint = format!("{:016x}", key.fingerprint);
                tracing::info!(target: AUDIT, %key, fingerprint, "wrapping key {what}");
            }
        }
        let told = self.ring.problems();
        for problem in problems.iter().filter(|problem| !told.contains(problem)) {
            tracing::warn!(
                problem = problem.message.as_str(),
                only_in_memory = problem.only_in_memory.is_some(),
                "cannot load a key from a file in keys.dir"
            );
        }
    }
}

/// Fills `ring` with the plain keys now, and keeps it up to date until the process ends. That has
/// its own thread, because Vault or the folder's disk may hang.
pub fn follow(table: KeysTable, ring: Arc<Keyring>) {
    if table.vault.is_some() {
        forbid_core_dumps();
    }
    let mut follower = Follower::new(table, ring, Arc::new(Instant::now));
    follower.reread(Some(VaultError::NotAsked));
    std::thread::spawn(move || {
        loop {
            follower.tick();
            std::thread::sleep(TICK);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::{Mutex, MutexGuard};

    use ballast_secure::at_rest::write_new_key;

    use super::*;
    use crate::vault::mock::{Model, Server, refusal, table};

    /// The problems, a line each.
    fn lines(ring: &Keyring) -> String {
        Vec::from_iter(ring.problems().into_iter().map(|problem| problem.message)).join("\n")
    }

    /// For each problem, the version of the key that a restart would lose.
    fn at_risk(ring: &Keyring) -> Vec<Option<u32>> {
        let keys = ring.problems().into_iter().map(|problem| problem.only_in_memory);
        keys.map(|key| key.map(|key| key.version)).collect()
    }

    #[test]
    fn a_restart_loses_no_key_that_another_file_holds() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("keys");
        let (_, first) = write_new_key(&dir, "a").unwrap();
        fs::copy(&first, dir.join("copy.1")).unwrap();
        let keys = KeysTable { dir, vault: None };
        let mut follower = Follower::new(keys, Arc::default(), Arc::new(Instant::now));
        follower.reread(None);
        fs::write(&first, "ab").unwrap();
        follower.reread(None);
        assert_eq!(at_risk(&follower.ring), [None]);
    }

    #[test]
    fn a_key_outlasts_a_broken_file_but_not_a_removed_one() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("keys");
        let keys = KeysTable { dir: dir.clone(), vault: None };
        let ring = Arc::new(Keyring::default());
        let mut follower = Follower::new(keys, ring.clone(), Arc::new(Instant::now));
        let mut state = || {
            follower.reread(None);
            let keys = Vec::from_iter(follower.ring.keys().iter().map(|key| key.id().to_string()));
            (keys, lines(&follower.ring))
        };
        assert_eq!(state(), (Vec::<String>::new(), String::new()), "without the folder");
        let (_, first) = write_new_key(&dir, "a").unwrap();
        write_new_key(&dir, "a").unwrap();
        fs::create_dir(dir.join("..data")).unwrap();
        let whole = state();
        assert_eq!(whole, (vec!["a.1".into(), "a.2".into()], String::new()));
        fs::write(&first, "ab").unwrap();
        fs::write(dir.join("b.1"), "vault:v1:abc").unwrap();
        let broken = state();
        assert_eq!(broken.0, whole.0);
        assert!(
            broken.1.contains("holds no key") && broken.1.contains("[keys.vault]"),
            "{broken:?}"
        );
        assert_eq!(at_risk(&ring), [Some(1), None], "only the first file has given a key");
        assert_eq!(write_new_key(&dir, "b"), Err(KeyFileError::InVault(dir.join("b.1"))));
        fs::remove_file(&first).unwrap();
        assert_eq!(state().0, ["a.2"]);
    }

    const HOUR: u64 = 3600;
    const MONTH: u64 = 32 * 24 * HOUR;

    /// A node with two key files from a Vault whose model is also the node's clock.
    struct Node {
        follower: Follower,
        model: Arc<Mutex<Model>>,
        server: Server,
        scratch: tempfile::TempDir,
    }

    impl Node {
        /// Without a role, the node has the token `first` in a file.
        fn start(role: Option<&str>, mut model: Model) -> Self {
            let scratch = tempfile::tempdir().unwrap();
            let [dir, token, jwt] = ["keys", "token", "jwt"].map(|name| scratch.path().join(name));
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("a.1"), "vault:v1:one").unwrap();
            fs::write(dir.join("a.2"), "vault:v1:two").unwrap();
            fs::write(&token, "first\n").unwrap();
            fs::write(&jwt, "jwt").unwrap();
            model.grant("first");
            let model = Arc::new(Mutex::new(model));
            let (served, timed, start) = (model.clone(), model.clone(), Instant::now());
            let server = Server::start(None, move |request| served.lock().unwrap().answer(request));
            let base = table(&server.url);
            let vault = match role {
                Some(role) => Vault { role: Some(role.to_owned()), jwt_file: Some(jwt), ..base },
                None => Vault { token_file: Some(token), ..base },
            };
            let clock: Clock =
                Arc::new(move || start + Duration::from_secs(timed.lock().unwrap().now));
            let keys = KeysTable { dir, vault: Some(vault) };
            let mut follower = Follower::new(keys, Arc::default(), clock);
            follower.tick();
            Self { follower, model, server, scratch }
        }

        fn vault(&self) -> MutexGuard<'_, Model> {
            self.model.lock().unwrap()
        }

        fn write(&self, file: &str, text: &str) {
            fs::write(self.scratch.path().join(file), text).unwrap();
        }

        /// Lets `seconds` pass before the next tick, and returns the problems. The keys must stay.
        fn after(&mut self, seconds: u64) -> String {
            self.vault().now += seconds;
            self.follower.tick();
            assert_eq!(self.follower.ring.keys().len(), 2);
            lines(&self.follower.ring)
        }

        #[track_caller]
        fn stays_well(&mut self, ticks: u64, seconds_each: u64) {
            for tick in 0..ticks {
                assert_eq!(self.after(seconds_each), "", "at tick {tick}");
            }
        }

        #[track_caller]
        fn reports(&mut self, seconds: u64, words: &str) {
            let problems = self.after(seconds);
            assert!(problems.contains(words), "{problems}");
            assert!(at_risk(&self.follower.ring).iter().all(Option::is_some), "{problems}");
        }

        fn count(&self, path: &str) -> usize {
            self.server.requests().iter().filter(|request| request.contains(path)).count()
        }
    }

    fn with_ttl(ttl: u64) -> Model {
        Model { ttl, ..Model::default() }
    }

    #[test]
    fn a_short_token_is_renewed_even_across_a_failed_attempt() {
        for role in [None, Some("node")] {
            let mut node = Node::start(role, with_ttl(3));
            node.stays_well(10, 1);
            node.vault().fault = Some(("/", refusal(503, "Vault is sealed")));
            node.stays_well(1, 1);
            node.vault().fault = None;
            node.stays_well(10, 1);
            assert_eq!(node.count("/decrypt/"), 2);
            assert_eq!(node.vault().logins, usize::from(role.is_some()));
        }
    }

    #[test]
    fn a_token_that_cannot_be_renewed_is_no_problem_while_it_decrypts() {
        let refusals = [refusal(400, "lease is not renewable"), refusal(403, "permission denied")];
        for fault in refusals.map(|reply| Some(("renew-self", reply))).into_iter().chain([None]) {
            let mut node = Node::start(None, Model { fault, ..with_ttl(0) });
            node.stays_well(600, 30);
            assert!(node.count("renew-self") < 20, "the attempts become rare");
        }
    }

    #[test]
    fn a_revoked_token_is_reported_at_the_next_renewal_until_it_is_replaced() {
        let mut node = Node::start(None, with_ttl(60));
        node.vault().tokens.clear();
        node.reports(20, "put a valid token");
        node.vault().grant("second");
        node.write("token", "second");
        node.stays_well(100, 1);
    }

    #[test]
    fn the_end_of_a_token_at_its_maximum_ttl_is_noticed_at_once() {
        let mut node = Node::start(None, Model { last: Some(100), ..with_ttl(60) });
        node.stays_well(100, 1);
        node.reports(1, "has expired");
    }

    #[test]
    fn each_file_is_decrypted_again_every_hour_and_soon_after_a_failure() {
        let mut node = Node::start(None, with_ttl(MONTH));
        node.vault().fault = Some(("decrypt", refusal(400, "encryption key not found")));
        node.stays_well(59, 60);
        node.reports(60, "no transit key");
        node.vault().fault = Some(("/", refusal(503, "Vault is sealed")));
        node.reports(REREAD_SECONDS, "sealed");
        node.vault().fault = None;
        let before = node.count("/decrypt/");
        node.stays_well(3, REREAD_SECONDS);
        assert_eq!(node.count("/decrypt/"), before + 2);
    }

    #[test]
    fn only_a_long_outage_is_reported() {
        let mut node = Node::start(None, with_ttl(MONTH));
        for is_long in [false, true] {
            node.vault().fault = Some(("/", refusal(503, "Vault is sealed")));
            node.stays_well(1, HOUR);
            node.stays_well(4, 60);
            if is_long {
                node.reports(60, "unseal Vault");
            }
            node.vault().fault = None;
            node.stays_well(1, REREAD_SECONDS);
        }
    }

    #[test]
    fn a_node_logs_in_again_when_its_token_is_refused_or_has_ended() {
        let mut node = Node::start(Some("node"), with_ttl(60));
        node.vault().tokens.clear();
        node.stays_well(1, 20);
        assert_eq!(node.vault().logins, 2);
        node.vault().fault = Some(("renew-self", refusal(500, "internal error")));
        node.stays_well(62, 1);
        assert_eq!(node.vault().logins, 3);
    }

    #[test]
    fn the_login_is_repeated_every_hour_with_the_current_file() {
        let mut node = Node::start(Some("node"), with_ttl(MONTH));
        node.write("jwt", "of another service account");
        node.reports(HOUR, "refused the login");
        node.write("jwt", "jwt");
        node.stays_well(1, REREAD_SECONDS);
        assert_eq!(Vec::from_iter(node.vault().tokens.keys().cloned()), ["first", "login-2"]);
    }
}
