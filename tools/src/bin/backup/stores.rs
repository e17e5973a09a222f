//! A directory or a prefix of a bucket as a repository's store. Each request is a task of its own,
//! so it goes on while the caller computes.

use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Once};
use std::time::Duration;

use ballast_repository::{Error, Listed, Part, Pending, Problem, Store, StoreError};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, future};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{
    Certificate, ClientOptions, ObjectStore, ObjectStoreExt, StaticCredentialProvider,
};
use url::Url;

use crate::credentials;
use crate::folder::Folder;
use crate::output::{Failure, warn};
use crate::place::{Location, Place, read_text};
use crate::store_errors::{is_bad_sector, is_unanswered, words};

/// For a whole request. A pack of 64 MiB then needs 75 kB/s.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(900);
/// For the next bytes of an answer. It would also count an upload, so puts do without it.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// After so long, the user is told what a read waits for.
const SLOW: Duration = Duration::from_secs(15);

/// The objects of one repository.
pub struct Objects {
    for_puts: Arc<dyn ObjectStore>,
    for_the_rest: Arc<dyn ObjectStore>,
    /// If it is a directory.
    pub folder: Option<Folder>,
    /// If it is not, and not Amazon's.
    server: Option<String>,
}

impl Objects {
    /// Makes no request yet, and no folder.
    pub fn at(place: &Place) -> Result<Self, Failure> {
        let (for_puts, for_the_rest, folder) = match place.location()? {
            Location::Folder(folder) if folder.try_exists().is_ok_and(|exists| !exists) => {
                return Err(Error::NoRepository.into());
            }
            Location::Folder(folder) => {
                folder.read_dir().map_err(Failure::at(&folder))?;
                let store =
                    LocalFileSystem::new_with_prefix(&folder).map_err(Failure::at(&folder))?;
                let store: Arc<dyn ObjectStore> = Arc::new(store.with_fsync(true));
                (store.clone(), store, Some(Folder(folder)))
            }
            Location::S3 { bucket, prefix } => {
                let refuse = |error: object_store::Error| format!("{}: {error}", place.url);
                let prefix = Key::parse(prefix).map_err(|error| refuse(error.into()))?;
                let (builder, options) = s3(place, &bucket)?;
                let build = |options: ClientOptions| -> Result<Arc<dyn ObjectStore>, String> {
                    let store = builder.clone().with_client_options(options).build();
                    Ok(Arc::new(PrefixStore::new(store.map_err(refuse)?, prefix.clone())))
                };
                (build(options.clone())?, build(options.with_read_timeout(SILENCE_MAX))?, None)
            }
        };
        let server = place.endpoint.clone().filter(|_| folder.is_none());
        Ok(Self { for_puts, for_the_rest, folder, server })
    }

    fn change(
        &self,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<()>> + Send + 'static,
    ) -> Pending<()> {
        // Without this, a put would begin a new tree on the bare mount point.
        if name.starts_with("series/") && self.folder.as_ref().is_some_and(|it| !it.has_label()) {
            let problem = "the file `repository` is gone: check that the folder is mounted, and if \
                           it is, run `ballast-backup repair`";
            let (name, problem) = (name.to_owned(), problem.to_owned());
            return future::err(StoreError { action, name, problem }).boxed_local();
        }
        self.spawn(action, name, request)
    }

    fn spawn<T: Send + 'static>(
        &self,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Pending<T> {
        let failed = self.failed(action, name);
        tokio::spawn(request).map(|it| it.expect("no request panics").map_err(failed)).boxed_local()
    }

    fn failed<E: std::error::Error + 'static>(
        &self,
        action: &'static str,
        name: &str,
    ) -> impl Fn(E) -> StoreError + use<E> {
        let (name, server) = (format!("{name:?}"), self.server.clone());
        move |error| StoreError {
            action,
            name: name.clone(),
            problem: words(&error, server.as_deref()),
        }
    }
}

fn s3(place: &Place, bucket: &str) -> Result<(AmazonS3Builder, ClientOptions), Failure> {
    let credentials = credentials::find(place.credentials_file.as_deref())?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_credentials(Arc::new(StaticCredentialProvider::new(credentials)));
    let mut options = ClientOptions::new().with_timeout(REQUEST_TIME_MAX);
    if let Some(region) = &place.region {
        if region.is_empty() || !region.chars().all(|it| it.is_ascii_alphanumeric() || it == '-') {
            return Err(format!("{region:?} is no region: write such as eu-central-1").into());
        }
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = &place.endpoint {
        let is_plain =
            |url: &Url| url.username().is_empty() && url.query().or(url.fragment()).is_none();
        let url = Url::parse(endpoint).ok().filter(is_plain);
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
            "the endpoint must be like https://s3.example.net:9000, without credentials".to_owned()
        })?;
        // Objects are encrypted and authenticated anyway.
        options = options.with_allow_http(url.scheme() == "http");
        builder = builder.with_endpoint(url);
    }
    if let Some(file) = &place.ca_file {
        let text = read_text(file).map_err(Failure::at(file))?;
        let all = Certificate::from_pem_bundle(text.as_bytes()).unwrap_or_default();
        if all.is_empty() {
            return Err(Failure::at(file)("it has no certificate in PEM"));
        }
        options = all.into_iter().fold(options, ClientOptions::with_root_certificate);
        options = options.with_no_system_certificates(true);
    }
    Ok((builder, options))
}

/// Every command begins with a read, so this tells of a store that hangs.
async fn warn_if_slow<T>(request: impl Future<Output = T>) -> T {
    static WARNED: Once = Once::new();
    let mut request = pin!(request);
    if let Ok(answer) = tokio::time::timeout(SLOW, &mut request).await {
        return answer;
    }
    WARNED.call_once(|| {
        warn(format!("the store takes over {} s for a read; waiting", SLOW.as_secs()))
    });
    request.await
}

impl Store for Objects {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let (store, key) = (self.for_puts.clone(), Key::from(name));
        self.change("put", name, async move {
            store.put(&key, parts.into_iter().collect()).await.map(drop)
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        let (store, key) = (self.for_the_rest.clone(), Key::from(name));
        self.spawn("read", name, async move {
            match warn_if_slow(store.get_range(&key, range.clone())).await {
                Ok(bytes) => Ok(Ok(bytes)),
                Err(object_store::Error::NotFound { .. }) => Ok(Err(Problem::Missing)),
                Err(error) if is_unanswered(&error) => Err(error),
                Err(error) if is_bad_sector(&error) => Ok(Err(Problem::Unreadable)),
                // Stores refuse a range that begins beyond the end, each in its own words.
                Err(error) => match store.head(&key).await {
                    Ok(found) if found.size <= range.start => Ok(Ok(Bytes::new())),
                    _ => Err(error),
                },
            }
        })
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        if let Some(top) = &self.folder {
            let listed =
                future::ready(top.list(folder).map_err(self.failed("list the folder", folder)));
            return listed
                .map_ok(|all| stream::iter(all).map(Ok))
                .try_flatten_stream()
                .boxed_local();
        }
        let prefix = format!("{folder}/");
        let listed = self.for_the_rest.list(Some(&Key::from(folder))).map_ok(move |found| {
            let name = found.location.as_ref();
            Listed {
                name: name.strip_prefix(&prefix).unwrap_or(name).to_owned(),
                bytes: found.size,
            }
        });
        // Some tools make an empty object for each folder.
        let objects = listed.try_filter(|it| future::ready(!it.name.is_empty()));
        objects.map_err(self.failed("list the folder", folder)).boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        let (store, key) = (self.for_the_rest.clone(), Key::from(folder));
        self.spawn("list the folder", folder, async move {
            let found = store.list_with_delimiter(Some(&key)).await?.common_prefixes;
            Ok(found.iter().filter_map(|it| Some(it.filename()?.to_owned())).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        let keys: Vec<_> = names.iter().map(|name| Ok(Key::from(name.as_str()))).collect();
        let store = self.for_the_rest.clone();
        self.change("delete", names.first().map_or("", String::as_str), async move {
            let mut results = store.delete_stream(stream::iter(keys).boxed());
            while let Some(result) = results.next().await {
                if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                    result?;
                }
            }
            Ok(())
        })
    }
}
