//! Who is at the other end of a connection for administration. Every request carries that.

use std::fmt::Display;
use std::sync::Arc;

use ballast_node::cluster::security::Traffic;
use ballast_node::security::{Caller, Security};
use ballast_secure::Role;
use tonic::{Code, Request, Status};

/// The client of a connection.
#[derive(Clone)]
pub struct Visitor {
    /// Who it is.
    pub caller: Caller,
    /// Its address.
    pub from: String,
    /// The node's rules.
    pub security: Arc<Security>,
}

impl Visitor {
    /// The sender of a request.
    pub fn of<T>(request: &Request<T>) -> &Self {
        request.extensions().get().expect("every connection has one")
    }

    /// Logs and counts a refusal, and returns it.
    pub fn refuse(&self, code: Code, why: impl Display) -> Status {
        self.security.note_refusal(Traffic::Admin, &self.from, &self.caller, &why);
        Status::new(code, why.to_string())
    }

    /// Refuses `what` if it `is_asked` by anybody but an administrator.
    pub fn check_is_admin_if(&self, is_asked: bool, what: &str) -> Result<(), Status> {
        if !is_asked || self.caller.role() == Role::Admin {
            return Ok(());
        }
        let why = format!("{} may not {what}: that needs the role admin", self.caller);
        Err(self.refuse(Code::PermissionDenied, why))
    }
}
