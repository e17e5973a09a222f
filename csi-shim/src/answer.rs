//! How the CSI services answer: the gRPC method of each call, and its one line in the log.

use tonic::{Response, Status};

use crate::error::CallError;

/// Implements a service's trait from one row for each call, and then any methods written by hand:
///
/// ```text
/// method(Request.subject) -> Response = runner(handler);
/// ```
///
/// The runner is a method of the service. It takes the request, its [`Call`] and the handler, and
/// decides where the handler runs. The log shows the request's field `subject`, if one is named.
macro_rules! service {
    (
        impl $service:ident for $server:ident {
            $($method:ident($request:ident $(.$subject:ident)?) -> $response:ident
                = $runner:ident($handler:expr);)*
        }
        $($by_hand:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for $server {
            $(async fn $method(
                &self,
                request: tonic::Request<$request>,
            ) -> Result<tonic::Response<$response>, tonic::Status> {
                let name = stringify!($request).trim_end_matches("Request");
                let about = String::new() $(+ &request.get_ref().$subject)?;
                self.$runner(request, $crate::answer::Call { name, about }, $handler).await
            })*
            $($by_hand)*
        }
    };
}
pub(crate) use service;

/// A call as the log names it.
pub(crate) struct Call {
    pub name: &'static str,
    /// The volume or snapshot, if the call is about one.
    pub about: String,
}

impl Call {
    /// Logs the call's result and converts it to a gRPC response.
    pub fn answer<T>(&self, result: Result<T, CallError>) -> Result<Response<T>, Status> {
        let (call, about) = (self.name, self.about.as_str());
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
}
