//! The end of every call: one line in the log, and the reply.

use tonic::{Response, Status};

use crate::error::Refusal;

/// Logs a call's result and converts it to a gRPC response.
pub(crate) fn answer<T>(
    call: &'static str,
    about: &str,
    result: Result<T, Refusal>,
) -> Result<Response<T>, Status> {
    match result {
        Ok(answer) => {
            tracing::info!(call, about, "done");
            Ok(Response::new(answer))
        }
        Err(refusal) => {
            tracing::warn!(call, about, code = ?refusal.code(), %refusal, "refused");
            Err(refusal.into())
        }
    }
}
