//! Has a host without TLS prove that it has its lease's secret (DH-HMAC-CHAP).
//!
//! Connect is answered first, but its queue gets no association before the proof. So a stranger
//! ends no path.

use std::time::Duration;

use ballast_cluster::security::Traffic;
use ballast_env::clock::timeout;
use ballast_nvme_tcp::authentication::{AuthenticationError, Challenge, Claim, Progress, Verdict};
use ballast_nvme_tcp::names::Subsystem;
use ballast_nvme_tcp::{Connect, ConnectError, Event};
use ballast_secure::{Identity, LeaseSecrets, Role};

use super::admission;
use super::connection::Connection;
use crate::limits::NVME_HANDSHAKE_SECONDS_MAX;
use crate::security::{Caller, Denial};

/// Returns who the host is, and the controller's id that it was told; `None` if it has failed.
///
/// # Errors
/// Connect is not answered yet then.
pub(super) async fn prove(
    connection: &mut Connection,
    subsystem: Subsystem,
    connect: &Connect,
) -> Result<Option<(Caller, u16)>, ConnectError> {
    let hosts = connection.hosts.clone();
    let (env, security) = (&hosts.env, &hosts.config.security);
    let foreseen = admission::foresee(&hosts, subsystem, connect);
    let (holder, id) = foreseen.inspect_err(|error| note_refusal(connection, error))?;
    let identity = Identity::new(Role::Host, &holder).map_err(|_| ConnectError::OtherHost)?;
    let caller = Caller::Authenticated(identity);
    let secrets = LeaseSecrets::all(&hosts.config.keys, &connect.subsystem);
    let has_key = if secrets.is_empty() { Err(Denial::NoNvmeKey) } else { Ok(()) };
    if let Err(denial) = has_key.and(security.check(Traffic::Hosts, &caller, env.wall_ms())) {
        note_refusal(connection, &denial);
        return Err(ConnectError::NotNow("the host is not let in"));
    }
    let value = [env.random_16(), env.random_16()].concat().try_into().expect("they are 32 bytes");
    let challenge = Challenge { value, sequence: (env.random_u64() as u32).max(1) };
    connection.session.challenge(id, connect.clone(), challenge);
    let limit = Duration::from_secs(NVME_HANDSHAKE_SECONDS_MAX);
    let ended = timeout(env, limit, exchange(connection, &secrets)).await;
    let Err(error) = ended.unwrap_or(Err(AuthenticationError::NotTried)) else {
        return Ok(Some((caller, id)));
    };
    note_refusal(connection, &error);
    // Linux repeats the command, and waits a minute if the connection is closed meanwhile.
    timeout(env, limit, connection.next_event()).await;
    Ok(None)
}

fn note_refusal(connection: &Connection, why: &dyn std::fmt::Display) {
    let security = &connection.hosts.config.security;
    security.note_refusal(Traffic::Hosts, &connection.from, &Caller::Plain(None), why);
}

async fn exchange(
    connection: &mut Connection,
    secrets: &[LeaseSecrets],
) -> Result<(), AuthenticationError> {
    while let Some(Event::Authentication(progress)) = connection.next_event().await {
        match progress {
            Progress::Done => return Ok(()),
            Progress::Failed(error) => return Err(error),
            Progress::Claimed(claim) => {
                let verdict = judge(&claim, secrets);
                connection.session.judged(verdict);
                if verdict == Verdict::Wrong {
                    return Err(AuthenticationError::WrongSecret);
                }
            }
        }
    }
    Err(AuthenticationError::NotTried)
}

/// Any version of the key counts, so it can be replaced while hosts have the old secrets.
fn judge(Claim { signed, response, to_sign }: &Claim, secrets: &[LeaseSecrets]) -> Verdict {
    match secrets.iter().find(|pair| pair.host.has_signed(signed, response)) {
        Some(pair) => Verdict::Right(to_sign.as_ref().map(|bytes| pair.controller.sign(bytes))),
        None => Verdict::Wrong,
    }
}
