//! Lists events, and mutes reasons of the status.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_node::cluster::limits::NOTICE_NAME_BYTES_MAX;
use ballast_node::cluster::notices::Event;
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::Service;
use crate::admin::errors;

pub(super) async fn events(
    service: &Service,
    request: api::ListEventsRequest,
) -> Result<api::ListEventsResponse, Status> {
    service.check_has_joined().await?;
    let all =
        service.ask(async |node: Node| node.admin().cluster_state().notices().clone()).await?;
    let newer = all.events().filter(|(number, _)| *number > request.after).cloned();
    let events =
        newer.map(|(number, Event { at_ms, by, text })| api::Event { number, at_ms, by, text });
    Ok(api::ListEventsResponse {
        events: events.collect(),
        earlier_hash: all.hash_until(request.after).into(),
    })
}

pub(super) async fn mute(
    service: &Service,
    request: Request<api::MuteStatusRequest>,
) -> Result<api::MuteStatusResponse, Status> {
    let api::MuteStatusRequest { code, seconds } = request.get_ref().clone();
    let is_word = code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    if !is_word || !(1..=NOTICE_NAME_BYTES_MAX).contains(&code.len()) {
        return Err(Status::invalid_argument(format!(
            "{code:?} is no code: give a REASON of `ballastctl status`, such as pool-nearly-full"
        )));
    }
    let change = service.event(&request, if seconds > 0 { "mute" } else { "end mute" }, &code);
    let lasts = Duration::from_secs(seconds.into());
    let mute = async move |node: Node| node.admin().mute(code, lasts).await.map_err(errors::status);
    change.came_to(service.ask(mute).await.flatten()).map(|()| api::MuteStatusResponse {})
}
