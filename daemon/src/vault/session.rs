//! A node's token: reads it or logs in, renews it, and notices when it may have stopped working.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::calls::{self, Grant};
use super::{Secret, Vault, VaultError};

/// How often a node repeats what its start needs from Vault: the login and each decryption.
pub const RECHECK_PERIOD: Duration = Duration::from_hours(1);

/// A token is renewed after a third of its lease, which leaves time for further attempts.
const RENEWALS_PER_LEASE: u32 = 3;

/// The pause after a failed renewal doubles with each failure: up to this limit during an outage,
/// and up to [`RECHECK_PERIOD`] if Vault refuses.
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Vault rounds leases to seconds. This long after its lease, a token has certainly ended.
const END_MARGIN: Duration = Duration::from_secs(2);

/// [`Instant::now`], except in tests.
pub type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

struct Token {
    text: Secret,
    obtained_at: Instant,
    renew_at: Instant,
    /// Follows the next failed renewal.
    pause: Duration,
    /// If Vault has told.
    ends_at: Option<Instant>,
}

impl Token {
    fn new(text: Secret, now: Instant) -> Self {
        Self { text, obtained_at: now, renew_at: now, pause: PAUSE_MIN, ends_at: None }
    }

    fn extend(&mut self, grant: &Grant, now: Instant) {
        // The limit keeps the sums below from overflowing.
        let lease = Duration::from_secs(grant.lease_duration.min(u32::MAX.into()));
        let period = match grant.renewable && !lease.is_zero() {
            true => RECHECK_PERIOD.min(lease / RENEWALS_PER_LEASE),
            false => RECHECK_PERIOD,
        };
        (self.renew_at, self.pause) = (now + period, PAUSE_MIN);
        self.ends_at = (!lease.is_zero()).then_some(now + lease + END_MARGIN);
    }

    fn back_off(&mut self, pause_max: Duration, now: Instant) {
        let pause = self.pause.min(pause_max);
        (self.renew_at, self.pause) = (now + pause, pause * 2);
    }
}

/// Its methods block, so call them outside any runtime.
pub struct Session {
    vault: Vault,
    clock: Clock,
    token: Option<Token>,
    is_in_doubt: bool,
}

impl Session {
    pub fn new(vault: Vault, clock: Clock) -> Self {
        Self { vault, clock, token: None, is_in_doubt: false }
    }

    /// Whether, since the last call, the token has changed or ended or Vault has refused to renew
    /// the token. Only a decryption can tell whether that is a problem: many tokens that work are
    /// not renewable.
    pub fn take_doubt(&mut self) -> bool {
        std::mem::take(&mut self.is_in_doubt)
    }

    /// Renews the token if that is due. Call it every second.
    pub fn keep_alive(&mut self) {
        let _reported_by_the_next_decryption = self.follow_token_file();
        self.renew_if_due();
        let now = (self.clock)();
        let Some(token) = &mut self.token else { return };
        if token.ends_at.take_if(|end| *end <= now).is_some() {
            self.is_in_doubt = true;
            if self.vault.role.is_some() {
                self.token = None;
            }
        }
    }

    fn follow_token_file(&mut self) -> Result<(), VaultError> {
        let Some(path) = &self.vault.token_file else { return Ok(()) };
        let text = calls::read_token("token_file", path);
        if text.as_ref().ok() != self.token.as_ref().map(|token| &token.text) {
            let now = (self.clock)();
            self.token = text.as_ref().ok().map(|text| Token::new(text.clone(), now));
            self.is_in_doubt = true;
        }
        text.map(drop)
    }

    fn renew_if_due(&mut self) {
        let now = (self.clock)();
        let Some(token) = self.token.as_mut().filter(|token| token.renew_at <= now) else { return };
        let answer = calls::renew(&self.vault, &token.text);
        let now = (self.clock)();
        if let Err(error) = &answer
            && token.pause == PAUSE_MIN
        {
            tracing::info!(%error, "the Vault token was not renewed");
        }
        match answer {
            Ok(grant) if grant.lease_duration > 0 => token.extend(&grant, now),
            Err(error) if error.is_transient() => token.back_off(OUTAGE_PAUSE_MAX, now),
            _ => {
                token.back_off(RECHECK_PERIOD, now);
                self.is_in_doubt = true;
            }
        }
    }

    /// The plain text of `ciphertext`, in base64.
    pub fn decrypt(&mut self, ciphertext: &str) -> Result<Secret, VaultError> {
        self.follow_token_file()?;
        let (now, logs_in) = ((self.clock)(), self.vault.role.is_some());
        // A token may stay valid long after logins have stopped working, and a start needs a login.
        let is_old = |token: &Token| token.obtained_at + RECHECK_PERIOD <= now;
        if logs_in && self.token.as_ref().is_some_and(is_old) {
            self.log_out();
        }
        let may_log_in_again = logs_in && self.token.is_some();
        let mut answer = self.decrypt_once(ciphertext);
        if may_log_in_again
            && matches!(answer, Err(VaultError::TokenInvalid | VaultError::Denied(_)))
        {
            self.log_out();
            answer = self.decrypt_once(ciphertext);
        }
        // Hundreds of files can take longer than a short lease.
        if answer.is_ok() {
            self.renew_if_due();
        }
        answer
    }

    fn decrypt_once(&mut self, ciphertext: &str) -> Result<Secret, VaultError> {
        let token = match self.token.take() {
            Some(token) => token,
            None => self.log_in()?,
        };
        calls::decrypt(&self.vault, &self.token.insert(token).text, ciphertext)
    }

    fn log_in(&self) -> Result<Token, VaultError> {
        let role = self.vault.role.as_deref().expect("a table without a token's file has a role");
        let grant = calls::log_in(&self.vault, role)?;
        let now = (self.clock)();
        let mut token = Token::new(grant.client_token.clone(), now);
        token.extend(&grant, now);
        Ok(token)
    }

    /// Revokes the token of a login, so that unused tokens do not pile up in Vault.
    fn log_out(&mut self) {
        if let Some(token) = self.token.take() {
            let _ends_by_itself = calls::revoke(&self.vault, &token.text);
        }
    }
}
