//! `ballastctl login`: gets a certificate with a join token, and renews that certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_api::enrolment::{ENDPOINTS_FILE, enroll};
use ballast_api::{Client, reason_of, v1};
use ballast_secure::{Certificates, Certified, Files, Folder, Key, Role, Token, Trust};
use ballast_tools::time::{now_ms, show_time};
use clap::Args;

use crate::context::{GlobalOptions, endpoints_in};
use crate::failure::Failure;
use crate::output::object;

/// How long another command waits for a renewal that is due, before it goes on without.
const IN_PASSING_MAX: Duration = Duration::from_secs(3);

const HELP: &str = "\
Reads the token from standard input, or asks for it. Create the token on a storage node, with
`ballastctl cluster token`. The certificate goes to --tls-dir, by default /etc/ballast/client for
root and ~/.config/ballast for other users, where other commands find it without options.";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Login {
    /// Take no token: renew the certificate if it is due, and update the endpoints and CAs
    #[arg(long)]
    renew: bool,
    /// Renew the certificate even if it is not due
    #[arg(long, requires = "renew")]
    force: bool,
}

impl Login {
    pub async fn run(&self, options: &GlobalOptions) -> Result<String, Failure> {
        let folder = options.tls_dir.clone().or_else(crate::context::default_folder);
        let folder: PathBuf =
            folder.ok_or(Failure::Usage("HOME is not set: give --tls-dir".to_owned()))?;
        let own = match self.renew {
            true => renew(&folder, self.force, Instant::now() + options.timeout).await?,
            false => log_in(&folder, &Token::read()?, options.timeout).await?,
        };
        let (identity, key) = (own.identity.to_string(), own.key.to_string());
        let (folder, expires_at_ms) = (folder.display().to_string(), own.expires * 1000);
        Ok(options.show(&object!(identity, key, expires_at_ms, folder), || {
            let end = show_time(expires_at_ms);
            format!("{folder} has a certificate for {identity}, valid until {end}\n")
        }))
    }
}

fn write_endpoints(folder: &Folder, endpoints: &[String]) -> Result<(), Failure> {
    let text = String::from_iter(endpoints.iter().map(|endpoint| format!("{endpoint}\n")));
    Ok(folder.write(ENDPOINTS_FILE, text.as_bytes())?)
}

async fn log_in(path: &Path, token: &Token, timeout: Duration) -> Result<Certified, Failure> {
    if token.grant().role == Role::Node {
        return Err(Failure::Usage(
            "the token is for a node: use it with `ballastd join`".to_owned(),
        ));
    }
    Files::check_is_no_authority(path)?;
    let old = Files::read(path).and_then(|files| files.certified()).ok();
    if let Some(old) = &old
        && (old.cluster != token.certified().cluster || old.identity.role() == Role::Node)
    {
        return Err(Failure::Usage(format!(
            "{} has the certificate of {} of cluster {}: give another --tls-dir, or delete that \
             directory",
            path.display(),
            old.identity,
            old.cluster
        )));
    }
    let folder = Folder::lock(path)?;
    let key = Key::for_token(&folder, token.grant().id)?;
    let present_key = old.map_or_default(|old| old.key.to_string());
    let request = v1::EnrollRequest { present_key, ..Default::default() };
    let deadline = Instant::now() + timeout;
    let (files, answer) = match enroll(token, &key, request.clone(), deadline).await {
        Err(status) if reason_of(&status).is_some_and(|reason| reason == "PRESENT_KEY_NEEDED") => {
            enroll(token, &Key::from_pem(Files::read(path)?.key())?, request, deadline).await?
        }
        enrolled => enrolled?,
    };
    // First, because this file keeps a storage node from writing its own certificate here.
    write_endpoints(&folder, &answer.endpoints)?;
    files.overwrite(path)?;
    let own = files.certified()?;
    if answer.needs_readmission {
        let Certified { identity, key, .. } = &own;
        eprintln!(
            "warning: {identity} is revoked. The certificate works once an administrator has run \
             `ballastctl cluster readmit {identity} --key {key}`"
        );
    }
    Ok(own)
}

async fn renew(path: &Path, force: bool, deadline: Instant) -> Result<Certified, Failure> {
    let Some(endpoints) = endpoints_in(path) else {
        let path = path.display();
        return Err(Failure::Failed(format!("{path} was not written by `ballastctl login`")));
    };
    let old = Files::read(path)?;
    let certificates = Arc::new(Certificates::of(old.clone())?);
    let own = certificates.own();
    let client =
        Client::with_certificates([endpoints], Some(certificates))?.with_deadline(deadline);
    let signing_request = Key::from_pem(old.key())?.request()?;
    let answer = client.renew(v1::RenewRequest { signing_request }).await?;
    let (mut new, mut trust, now) = (old.clone(), Trust::from_pem(&old.trust)?, now_ms() / 1000);
    trust.remove(|ca| ca != own.issuer && answer.dropped_cas.contains(&ca.to_string()));
    new.trust = trust.pem();
    if force || own.wants_renewal_at(now) {
        new.chain = answer.certificate;
        let renewed = new.certified()?;
        let is_same = (&renewed.identity, renewed.issuer) == (&own.identity, own.issuer);
        if !is_same || !renewed.is_valid_at(now) {
            return Err(Failure::Failed(format!(
                "the certificate is kept, because the new one is not valid by this machine's clock \
                 ({}): it lasts from {} to {}. Correct the wrong clock",
                show_time(now * 1000),
                show_time(renewed.issued * 1000),
                show_time(renewed.expires * 1000)
            )));
        }
    }
    let folder = Folder::lock(path)?;
    // A login or a renewal in between has the newer files.
    if Files::read(path)? == old {
        write_endpoints(&folder, &answer.endpoints)?;
        new.overwrite(path)?;
    }
    Ok(new.certified()?)
}

/// Renews a certificate from `login` if it is due. A failure does not stop the command at hand.
pub async fn renew_in_passing(certificates: &Certificates) {
    let own = certificates.own();
    if let Some(folder) = certificates.folder()
        && own.is_renewable
        && own.wants_renewal_at(now_ms() / 1000)
        && renew(folder, false, Instant::now() + IN_PASSING_MAX).await.is_ok()
    {
        certificates.reread();
    }
}
