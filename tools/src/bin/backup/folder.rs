//! A directory as a repository's store, with lists that miss no name, room to delete in, and the
//! removal of the files of killed writers.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ballast_repository::{
    Generation, Listed, ObjectId, Part, Pending, Problem, Repository, SeriesId, Store, StoreError,
};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryFutureExt};
use nix::errno::Errno;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::output::Failure;
use crate::requests::{blocking, causes, spawn, warn_if_slow};

/// A delete writes two catalogs before it frees anything, so this file keeps room for them.
const RESERVE: &str = "reserve";
/// Enough for two catalogs of 200,000 packs, in bytes.
const RESERVE_BYTES: i64 = 8 << 20;

/// The top of a repository in a file system.
#[derive(Clone)]
pub struct Folder(pub PathBuf);

impl Folder {
    /// Makes only the last part of the path: the one above may be a mount point.
    pub fn make(&self) -> io::Result<()> {
        match fs::create_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(io::Error::other("the parent directory does not exist. Create or mount it"))
            }
            made => made.and_then(|()| File::open(self.0.join(".."))?.sync_all()),
        }
    }

    /// Whether a file with this path would lie inside it.
    pub fn has(&self, file: &Path) -> bool {
        let real = |path: &Path| path.canonicalize().ok();
        let both = real(&file.with_file_name(".")).zip(real(&self.0));
        both.is_some_and(|(beside, top)| beside.starts_with(top))
    }

    /// False on a bare mount point.
    fn has_label(&self) -> bool {
        self.0.join(Repository::LABEL).exists()
    }

    /// A file that is deleted meanwhile, or whose inode is damaged, stays in the list as an empty
    /// one. The library's list leaves the first out, so a writer that is paused within one could
    /// miss the claim that ended it.
    fn list(&self, folder: &str) -> io::Result<Vec<Listed>> {
        let entries = match fs::read_dir(self.0.join(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut listed = Vec::new();
        for entry in entries {
            let entry = entry?;
            let bytes = fs::metadata(entry.path()).map_or(0, |found| found.len());
            let name = entry.file_name().to_string_lossy().into_owned();
            listed.extend((name != "lost+found").then_some(Listed {
                name,
                bytes,
                is_archived: false,
            }));
        }
        Ok(listed)
    }

    /// As much of the range as the file has. The library would fill its buffer with zeroes first.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Part> {
        let read = || {
            let mut file = File::open(self.0.join(name))?;
            let length = file.metadata()?.len().min(range.end).saturating_sub(range.start);
            let mut bytes = Vec::with_capacity(length as usize);
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(Ok(bytes.into()))
        };
        read().or_else(|error: io::Error| match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENOENT | Errno::EISDIR) => Ok(Err(Problem::Missing)),
            // The disk has failed, or the file system has found the file damaged.
            Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN) => Ok(Err(Problem::Unreadable)),
            Some(Errno::EACCES | Errno::EPERM) if self.can_read_besides(name) => {
                Ok(Err(Problem::Refused(error.to_string())))
            }
            _ => Err(error),
        })
    }

    /// Whether a refusal concerns only that file, and not the whole directory.
    fn can_read_besides(&self, name: &str) -> bool {
        match name {
            Repository::LABEL => self.0.join(name).metadata().is_ok(),
            _ => File::open(self.0.join(Repository::LABEL)).is_ok(),
        }
    }

    /// Removes the files that writers below this generation were putting.
    pub async fn tidy(&self, series: SeriesId, below: Generation) {
        let folder = self.clone();
        blocking(move || folder.remove_drafts(series, below)).await;
    }

    fn remove_drafts(&self, series: SeriesId, below: Generation) {
        let folders =
            [series.packs(), series.catalogs()].map(|folder| fs::read_dir(self.0.join(folder)));
        for file in folders.into_iter().flatten().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let draft = name.split_once('#').filter(|(_, count)| count.parse::<u32>().is_ok());
            let object = draft.and_then(|(object, _)| ObjectId::parse(object));
            if object.is_some_and(|object| object.generation() < below) {
                // It only takes space, and the next writer tries again.
                let _ = fs::remove_file(file.path());
            }
        }
    }

    /// As much of it as fits. Where that fails, backups go on without one.
    fn keep_reserve(&self) {
        let open =
            || File::options().write(true).create(true).truncate(false).open(self.0.join(RESERVE));
        if let Some(Ok(file)) = self.has_label().then(open) {
            let mut sizes = (0..10).map(|halvings| RESERVE_BYTES >> halvings);
            sizes.any(|bytes| nix::fcntl::posix_fallocate(&file, 0, bytes).is_ok());
        }
    }

    /// Allocates the reserve, or gives it up so that a catalog can be written in a full directory.
    pub async fn set_reserve(&self, is_kept: bool) {
        let folder = self.clone();
        blocking(move || match is_kept {
            true => folder.keep_reserve(),
            // There may be none.
            false => drop(fs::remove_file(folder.0.join(RESERVE))),
        })
        .await;
    }
}

pub struct FolderStore {
    folder: Folder,
    files: Arc<LocalFileSystem>,
}

impl FolderStore {
    pub fn open(folder: Folder) -> Result<Self, Failure> {
        let path = &folder.0;
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(ballast_repository::Error::NoRepository.into());
        }
        path.read_dir().map_err(Failure::at(path))?;
        let files = LocalFileSystem::new_with_prefix(path).map_err(Failure::at(path))?;
        Ok(Self { folder, files: Arc::new(files.with_fsync(true)) })
    }

    fn change(
        &self,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<()>> + Send + 'static,
    ) -> Pending<()> {
        let (folder, needs_label) = (self.folder.clone(), name.starts_with("series/"));
        spawn(action, name, async move {
            // Without this, a put would begin a new tree on the bare mount point.
            if needs_label && !blocking(move || folder.has_label()).await {
                return Err("the file `repository` is missing. Check that the directory is \
                            mounted, and if it is, run `ballast-backup repair`"
                    .to_owned());
            }
            request.await.map_err(with_remedy)
        })
    }
}

impl Store for FolderStore {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let (files, key) = (self.files.clone(), Key::from(name));
        self.change("put", name, async move {
            files.put(&key, parts.into_iter().collect()).await.map(drop)
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        let (folder, own) = (self.folder.clone(), name.to_owned());
        spawn("read", name, warn_if_slow(blocking(move || folder.read(&own, range))))
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let (top, own) = (self.folder.clone(), folder.to_owned());
        spawn("list the directory", folder, blocking(move || top.list(&own)))
            .map_ok(|all| stream::iter(all).map(Ok))
            .try_flatten_stream()
            .boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        let (files, key) = (self.files.clone(), Key::from(folder));
        spawn("list the directory", folder, async move {
            let found = files.list_with_delimiter(Some(&key)).await.map_err(with_remedy)?;
            let names = found.common_prefixes.iter().filter_map(Key::filename);
            Ok::<_, String>(names.map(str::to_owned).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        let keys: Vec<_> = names.iter().map(|name| Ok(Key::from(name.as_str()))).collect();
        let files = self.files.clone();
        self.change("delete", names.first().map_or("", String::as_str), async move {
            let mut results = files.delete_stream(stream::iter(keys).boxed());
            while let Some(result) = results.next().await {
                if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                    result?;
                }
            }
            Ok(())
        })
    }
}

/// The system's error, which the library's text buries, and what to do about it.
fn with_remedy(error: object_store::Error) -> String {
    let cause: &(dyn Error + 'static) = causes(&error).last().unwrap_or(&error);
    match cause.downcast_ref().map(io::Error::kind) {
        Some(io::ErrorKind::StorageFull) => {
            format!("{cause}; free some space, as described in docs/guide/backups.md")
        }
        Some(io::ErrorKind::NotFound) => format!(
            "{cause}; check that the directory still exists, and that no other command is \
             working on these backups"
        ),
        _ => cause.to_string(),
    }
}
