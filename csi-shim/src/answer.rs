//! The end of every call: one line in the log, and the reply.

use tonic::{Response, Status};

use crate::error::CallError;

/// Logs a call's result and converts it to a gRPC response.
pub(crate) fn answer<T>(
    call: &'static str,
    about: &str,
    result: Result<T, CallError>,
) -> Result<Response<T>, Status> {
    match result {
        Ok(answer) => {
            tracing::info!(call, about, "done");
            Ok(Response::new(answer))
        }
        Err(error) => {
            tracing::warn!(call, about, code = ?error.code(), refusal = %error, "refused");
            Err(error.into())
        }
    }
}
