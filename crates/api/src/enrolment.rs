//! The client's side of `Enroll`, which `ballastd join` and `ballastctl login` share.

use std::sync::Arc;
use std::time::Instant;

use ballast_secure::{CertificateError, Certificates, Files, Key, Token};
use jiff::Timestamp;
use tonic::{Code, Status};

use crate::rpc::status_with_reason;
use crate::{Client, reason_of, v1};

/// The file with the cluster's endpoints, in a certificate folder that `ballastctl login` wrote.
pub const ENDPOINTS_FILE: &str = "endpoints";

/// Root's certificate folder, beside a node's CA or in the configuration directory.
pub const CLIENT_FOLDER: &str = "client";

/// Uses a token to get a certificate for `key`. A repeat with the same key costs no use. `request`
/// has the fields that depend on the machine.
pub async fn enroll(
    token: &Token,
    key: &Key,
    request: v1::EnrollRequest,
    deadline: Instant,
) -> Result<(Files, v1::EnrollResponse), Status> {
    let unusable = |error: CertificateError| Status::internal(error.to_string());
    let own = Arc::new(Certificates::of(token.files().clone()).map_err(unusable)?);
    let client = Client::with_certificates(token.endpoints(), Some(own));
    let client = client.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let signing_request = key.request().map_err(unusable)?;
    let secret = key.enrolment_secret(token.grant().id);
    let request = v1::EnrollRequest { signing_request, secret, ..request };
    let answer = client.with_deadline(deadline).enroll(request).await.map_err(|status| {
        let (cluster, why) = (token.certified().cluster, status.message());
        let reason = reason_of(&status).unwrap_or_default();
        let is_about_time = status.code() == Code::Unauthenticated || reason == "CLOCKS_DIFFER";
        let times = if is_about_time { times(token) } else { String::new() };
        let message = format!("cannot enrol in cluster {cluster}: {why}{times}");
        status_with_reason(status.code(), message, &reason)
    })?;
    let files = Files::new(token.files().trust.clone(), answer.certificate.clone(), key.pem());
    // A token may trust an older CA too, whose thief could pose as a node.
    match files.certified().map_err(unusable)?.issuer == token.certified().issuer {
        true => Ok((files, answer)),
        false => Err(Status::internal("the node has answered with a certificate of another CA")),
    }
}

/// What shows which clock is wrong.
fn times(token: &Token) -> String {
    let [from, to] = [token.certified().issued, token.certified().expires]
        .map(|second| Timestamp::from_second(second as i64).unwrap_or_default());
    let now = Timestamp::now();
    format!(" (the token lasts from {from} to {to}, and this machine's clock shows {now:.0})")
}
