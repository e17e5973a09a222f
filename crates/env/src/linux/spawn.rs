use super::LinuxEnv;
use crate::spawn::{AnyFuture, Spawn, Task};

impl Spawn for LinuxEnv {
    fn spawn(&self, future: AnyFuture) -> Task {
        Task::start(future)
    }
}
