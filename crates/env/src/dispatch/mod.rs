//! [`Env`], the one type through which the node reaches the outside world.
//!
//! Owns only the choice of backend: Linux is called directly, any other through boxed futures. So
//! the crates above are compiled once, not once per backend. Never adds behaviour of its own.

mod boxed;

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, FutureExt, TryFutureExt};

pub use boxed::{AnyFile, AnyListener};

use boxed::{BoxedBackend, BoxedDisk};

use crate::clock::{Clock, Instant};
use crate::disk::{Disk, OpenMode};
use crate::knobs::Knob;
use crate::linux::{self, LinuxEnv, LinuxShard};
use crate::network::Address;
use crate::planted::PlantedBug;
use crate::spawn::Task;
use crate::{AnyStream, Backend};

/// One of two implementations of something: Linux's own, or any other behind a pointer.
#[derive(Clone)]
enum Kind<L, B> {
    Linux(L),
    Boxed(B),
}

/// The outside world of one shard. Cheap to clone; clones share everything.
///
/// Its methods are those of the backend's traits, which state the contracts.
#[derive(Clone)]
pub struct Env {
    backend: Kind<LinuxEnv, Rc<dyn BoxedBackend>>,
    /// Opens files in place of the backend.
    disk: Option<Rc<dyn BoxedDisk>>,
}

impl LinuxShard {
    /// Runs `main` and the tasks it spawns on the calling thread until `main` returns. Then drops
    /// the remaining tasks at their await points and waits for the kernel to finish their disk
    /// operations.
    ///
    /// # Errors
    /// When the runtime or the ring can't be created.
    pub fn run<F, Fut>(main: F) -> io::Result<Fut::Output>
    where
        F: FnOnce(Env) -> Fut,
        Fut: Future,
    {
        Self::run_on_backend(|linux| main(Env::linux(linux)))
    }
}

impl Env {
    /// The real clock, disks and network.
    pub fn linux(linux: LinuxEnv) -> Self {
        Self { backend: Kind::Linux(linux), disk: None }
    }

    /// Any other backend, at the cost of an allocation per operation.
    pub fn boxed(backend: impl Backend) -> Self {
        Self { backend: Kind::Boxed(Rc::new(backend)), disk: None }
    }

    /// The same environment, except that `disk` opens its files.
    pub fn with_disk(&self, disk: impl Disk + 'static) -> Self {
        Self { backend: self.backend.clone(), disk: Some(Rc::new(disk)) }
    }

    #[inline]
    pub fn now(&self) -> Instant {
        match &self.backend {
            Kind::Linux(_) => linux::now(),
            Kind::Boxed(other) => other.now(),
        }
    }

    pub fn wall_ms(&self) -> u64 {
        match &self.backend {
            Kind::Linux(_) => linux::wall_ms(),
            Kind::Boxed(other) => other.wall_ms(),
        }
    }

    #[inline]
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        match &self.backend {
            Kind::Linux(_) => Either::Left(linux::sleep(duration)),
            Kind::Boxed(other) => Either::Right(other.sleep_boxed(duration)),
        }
    }

    pub fn random_u64(&self) -> u64 {
        match &self.backend {
            Kind::Linux(_) => linux::random_u64(),
            Kind::Boxed(other) => other.random_u64(),
        }
    }

    /// 16 random bytes, for ids.
    pub fn random_16(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.random_u64().to_le_bytes());
        bytes[8..].copy_from_slice(&self.random_u64().to_le_bytes());
        bytes
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) -> Task {
        match &self.backend {
            Kind::Linux(_) => Task::start(Box::pin(future)),
            Kind::Boxed(other) => other.spawn(Box::pin(future)),
        }
    }

    /// Lets the shard poll its sockets and its disk, and run the tasks that are ready.
    pub async fn yield_now(&self) {
        tokio::task::yield_now().await;
    }

    /// Whether the code must behave as if it had `bug`. A release build contains none of them.
    #[inline]
    pub fn is_planted(&self, bug: PlantedBug) -> bool {
        cfg!(debug_assertions)
            && matches!(&self.backend, Kind::Boxed(other) if other.planted() == Some(bug))
    }

    /// The value of `knob`: always `usual` on Linux.
    #[inline]
    pub fn knob<T: TryFrom<u64>>(&self, knob: Knob, usual: T) -> T {
        let Kind::Boxed(other) = &self.backend else { return usual };
        other.turned(knob).and_then(|value| value.try_into().ok()).unwrap_or(usual)
    }

    pub fn open(
        &self,
        path: &Path,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<AnyFile>> + use<> {
        match (&self.disk, &self.backend) {
            (Some(disk), _) => disk.open_boxed(path, mode),
            (None, Kind::Linux(linux)) => {
                linux.open(path, mode).map_ok(|file| AnyFile(Kind::Linux(file))).boxed_local()
            }
            (None, Kind::Boxed(other)) => other.open_boxed(path, mode),
        }
    }

    pub async fn listen(&self, address: &Address) -> io::Result<AnyListener> {
        match &self.backend {
            Kind::Linux(_) => Ok(AnyListener(Kind::Linux(linux::listen(address).await?))),
            Kind::Boxed(other) => other.listen_boxed(address).await,
        }
    }

    /// Resolves a host name to its current addresses; any other address is returned unchanged. The
    /// name server may take many seconds. Only Linux has one.
    pub async fn resolve(&self, address: &Address) -> io::Result<Vec<Address>> {
        match (&self.backend, address) {
            (Kind::Linux(_), Address::Host(name, port)) => linux::resolve(name, *port).await,
            _ => Ok(vec![address.clone()]),
        }
    }

    pub fn connect(
        &self,
        address: &Address,
    ) -> impl Future<Output = io::Result<AnyStream>> + use<> {
        match &self.backend {
            Kind::Linux(_) => linux::connect(address.clone()).boxed_local(),
            Kind::Boxed(other) => other.connect_boxed(address),
        }
    }
}

impl Clock for Env {
    fn now(&self) -> Instant {
        Env::now(self)
    }

    fn wall_ms(&self) -> u64 {
        Env::wall_ms(self)
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        Env::sleep(self, duration)
    }
}
