//! A prefix of an S3 bucket as a repository's store.

mod bucket;
mod credentials;
mod error;
mod lifecycle;
mod view;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ballast_repository::{
    Error, Listed, LockTime, Locks, Part, Pending, Problem, Repository, Store, StoreError, Version,
};
use ballast_secure::pem;
use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt, future};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{HttpConnector, ReqwestConnector};
use object_store::path::Path as Key;
use object_store::prefix::PrefixStore;
use object_store::{
    Certificate, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};
use url::Url;

use self::bucket::{Bucket, Listing, complaint, folder_prefix};
use self::error::{Kind, PAUSE_MAX, Retries, S3Error};
use self::lifecycle::Lifecycle;
use self::view::View;
use crate::output::Failure;
use crate::place::{Place, read_text};
use crate::requests::{failed, spawn, warn_if_slow};

/// For a whole request. A pack of 64 MiB then needs 75 kB/s.
const REQUEST_TIME_MAX: Duration = Duration::from_mins(15);
/// For the next bytes of an answer. It would also count an upload, so puts do without it.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// An object that shows how the server treats new objects, and that exists only during `init`.
const PROBE: &str = "keys/probe";

const LOCKED: &str = "only `locks` gives it out as that";
const READ_ONLY: &str = "a view is read-only, which its users check";

/// Clones are cheap, and each request's task has one.
#[derive(Clone)]
pub struct S3 {
    for_puts: Arc<PrefixStore<AmazonS3>>,
    for_gets: Arc<PrefixStore<AmazonS3>>,
    bucket: Arc<Bucket>,
    /// If backups are to be locked.
    lock: Option<LockTime>,
    /// If the bucket is read as of an earlier time.
    view: Option<Arc<View>>,
    keeps_versions: Arc<AtomicBool>,
    /// See [`Place::object_retry`].
    object_time: Duration,
}

impl S3 {
    /// Makes no request yet.
    pub fn at(place: &Place, bucket: &str, prefix: &str) -> Result<Self, Failure> {
        let refuse = |error: object_store::Error| format!("{}: {error}", place.url);
        let prefix = Key::parse(prefix).map_err(|error| refuse(error.into()))?;
        let (region, lock) = (region(place)?, place.lock()?);
        let server = server(place, region)?;
        let mut builder = AmazonS3Builder::new()
            .with_endpoint(&server)
            .with_region(region)
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        // Amazon takes no object without a checksum into a bucket that locks it.
        if lock.is_some() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        // Objects are encrypted and authenticated anyway.
        let patient = client_options(place)?.with_allow_http(server.starts_with("http:"));
        let options = patient.clone().with_read_timeout(SILENCE_MAX);
        let for_gets = credentials::configure(builder.clone(), place)?;
        let for_gets = for_gets.with_client_options(options.clone()).build().map_err(refuse)?;
        let credentials = for_gets.credentials().clone();
        let for_puts = builder.with_credentials(credentials.clone()).with_client_options(patient);
        let bucket = Arc::new(Bucket {
            client: ReqwestConnector::default().connect(&options).map_err(refuse)?,
            credentials,
            retries: Retries { time: place.retry()?, server: place.endpoint.clone() },
            region: region.to_owned(),
            url: format!("{server}/{bucket}"),
            prefix: folder_prefix(prefix.as_ref()),
        });
        Ok(Self {
            for_puts: Arc::new(PrefixStore::new(for_puts.build().map_err(refuse)?, prefix.clone())),
            for_gets: Arc::new(PrefixStore::new(for_gets, prefix)),
            view: place.as_of()?.map(|time| Arc::new(View::new(bucket.clone(), time))),
            bucket,
            lock,
            keeps_versions: Arc::default(),
            object_time: place.object_retry()?,
        })
    }

    /// Fails with what to change, if the bucket would delete or archive objects by itself.
    pub async fn check_rules(&self) -> Result<(), Failure> {
        let complaint = self.rules().await?.and_then(|rules| rules.complaint(&self.bucket.prefix));
        complaint.map_or(Ok(()), |text| Err(Failure::from(text)))?;
        self.check_expiration(Repository::LABEL).await
    }

    /// Without the permission to read the rules, only a stored object shows that it will expire.
    pub async fn check_new_objects(&self) -> Result<(), Failure> {
        if self.rules().await?.is_some() {
            return Ok(());
        }
        self.put(PROBE, Vec::new()).await.map_err(Error::Store)?;
        let checked = self.check_expiration(PROBE).await;
        // A store may refuse deletes. Readers and writers ignore the object.
        let _left = self.delete(vec![PROBE.to_owned()]).await;
        checked
    }

    async fn rules(&self) -> Result<Option<Lifecycle>, Error> {
        let rules = self.bucket.lifecycle().await;
        Ok(rules.map_err(failed("read the lifecycle rules of", &self.bucket.url))?)
    }

    async fn check_expiration(&self, name: &str) -> Result<(), Failure> {
        let announced = self.bucket.expiration(name).await;
        let announced = announced.map_err(failed("read", name)).map_err(Error::Store)?;
        announced.map_or(Ok(()), |header| Err(lifecycle::complaint_about_header(&header).into()))
    }

    /// Fails with what to change, if the bucket would not lock backups that are to be locked.
    pub async fn check_locking(&self) -> Result<(), Failure> {
        let (bucket, Some(time)) = (&self.bucket, self.lock) else { return Ok(()) };
        let found = bucket.locking().await.map_err(failed("read the object lock of", &bucket.url));
        complaint(found.map_err(Error::Store)?, time).map_or(Ok(()), |text| Err(text.into()))
    }

    async fn write(self, name: String, payload: PutPayload) -> error::Result<()> {
        let key = Key::from(name.as_str());
        let attempt = || async { Ok(self.for_puts.put(&key, payload.clone()).await?) };
        let version = self.bucket.retries.run(attempt).await?.version;
        if version.as_ref().is_some_and(|id| !["", "null"].contains(&id.as_str())) {
            self.keeps_versions.store(true, Ordering::Relaxed);
        }
        // A claim holds nothing, and a repair puts the label and the keys again.
        if self.lock.is_some() && name.starts_with("series/") && payload.content_length() > 0 {
            self.check_is_first(&name, version, payload).await?;
        }
        Ok(())
    }

    /// A writer's next names can be foreseen, and a view would read what a stranger has put there
    /// first. A put that was repeated has left the same bytes twice. ETags can't show that, because
    /// they differ under server-side encryption.
    async fn check_is_first(
        &self,
        name: &str,
        version: Option<String>,
        payload: PutPayload,
    ) -> error::Result<()> {
        let Some(first) = self.bucket.first_version(name).await? else {
            let text = "the store lists no version of the object, so it cannot lock backups";
            return Err(S3Error::new(Kind::Final, text));
        };
        let is_ours = Some(&first.version_id) == version.as_ref()
            || first.size == payload.content_length() as u64
                && self.read_version(name, Some(first.version_id), 0..first.size).await?
                    == Ok(payload.into());
        let text =
            "another client has already written an object with this name. Change the credentials";
        if is_ours { Ok(()) } else { Err(S3Error::new(Kind::Final, text)) }
    }

    async fn read(self, name: String, range: Range<u64>) -> error::Result<Part> {
        let Some(view) = &self.view else { return self.read_or_refusal(&name, None, range).await };
        match view.version_of(&name).await? {
            None => Ok(Err(Problem::Missing)),
            Some(found) if found.size <= range.start => Ok(Ok(Bytes::new())),
            Some(found) => self.read_or_refusal(&name, Some(found.version_id), range).await,
        }
    }

    /// Tells an object that the server does not return from a server that is in trouble. The object
    /// counts as refused if its reads fail before and after the server has answered for another.
    async fn read_or_refusal(
        &self,
        name: &str,
        version: Option<String>,
        range: Range<u64>,
    ) -> error::Result<Part> {
        let other = if name == Repository::LABEL { PROBE } else { Repository::LABEL };
        let (begun, mut answers_for_other) = (Instant::now(), false);
        loop {
            let error = match self.read_version(name, version.clone(), range.clone()).await {
                Err(error) if error.code.is_some() => error,
                ended => return ended,
            };
            let patience = match error.kind {
                Kind::Final => Duration::ZERO,
                Kind::Failed if !self.object_time.is_zero() => self.object_time,
                _ => return Err(error),
            };
            if answers_for_other && begun.elapsed() >= patience {
                return Ok(Err(Problem::Refused(error.to_string())));
            }
            tokio::time::sleep(patience.saturating_sub(begun.elapsed()).min(PAUSE_MAX)).await;
            answers_for_other = self.bucket.answers_for(other).await;
            if !answers_for_other {
                return Err(error);
            }
        }
    }

    /// Without a version, reads the current one.
    async fn read_version(
        &self,
        name: &str,
        version: Option<String>,
        range: Range<u64>,
    ) -> error::Result<Part> {
        let (key, start, is_current) = (Key::from(name), range.start, version.is_none());
        let options = GetOptions::new().with_range(Some(range)).with_version(version);
        let get = || async { self.for_gets.get_opts(&key, options.clone()).await?.bytes().await };
        let attempt = || async {
            let error = match warn_if_slow(get()).await {
                Ok(bytes) => return Ok(Ok(bytes)),
                Err(error) => S3Error::from(error),
            };
            match error.kind {
                Kind::Missing => Ok(Err(Problem::Missing)),
                Kind::Archived => Ok(Err(Problem::Archived)),
                // Stores refuse a range that begins beyond the end, each in its own words.
                Kind::Final | Kind::Malformed if is_current && self.ends_by(name, start).await => {
                    Ok(Ok(Bytes::new()))
                }
                _ => Err(error),
            }
        };
        self.bucket.retries.run(attempt).await
    }

    /// Asks for a list, because the headers of a proxy's page would pass for an object's.
    async fn ends_by(&self, name: &str, offset: u64) -> bool {
        let first = self.bucket.objects(name).next().await;
        matches!(first, Some(Ok(found)) if found.name.is_empty() && found.bytes <= offset)
    }
}

fn region(place: &Place) -> Result<&str, Failure> {
    let region = place.region.as_deref().unwrap_or("us-east-1");
    let is_plain = |character: char| character.is_ascii_alphanumeric() || character == '-';
    if region.is_empty() || !region.chars().all(is_plain) {
        return Err(
            format!("{region:?} is not a valid region. Use a name such as eu-central-1").into()
        );
    }
    Ok(region)
}

/// The server's URL, without a slash at its end.
fn server(place: &Place, region: &str) -> Result<String, Failure> {
    let Some(endpoint) = &place.endpoint else {
        return Ok(format!("https://s3.{region}.amazonaws.com"));
    };
    let is_plain =
        |url: &Url| url.username().is_empty() && url.query().or(url.fragment()).is_none();
    let url = Url::parse(endpoint).ok().filter(is_plain);
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or_else(|| {
        "the endpoint must look like https://s3.example.net:9000, without credentials".to_owned()
    })?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

fn client_options(place: &Place) -> Result<ClientOptions, Failure> {
    let options = ClientOptions::new().with_timeout(REQUEST_TIME_MAX);
    let Some(file) = &place.ca_file else { return Ok(options) };
    let text = read_text(file).map_err(Failure::at(file))?;
    let all = pem::certificates(text.as_bytes())
        .map_err(|error| format!("{} {error}", file.display()))?;
    let all: Result<Vec<_>, _> = all.iter().map(|der| Certificate::from_der(der)).collect();
    let all = all.map_err(Failure::at(file))?;
    let options = all.into_iter().fold(options, ClientOptions::with_root_certificate);
    Ok(options.with_no_system_certificates(true))
}

impl Store for S3 {
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        assert!(self.view.is_none(), "{READ_ONLY}");
        spawn("put", name, self.clone().write(name.to_owned(), parts.into_iter().collect()))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Pending<Part> {
        spawn("read", name, self.clone().read(name.to_owned(), range))
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let listed = match self.view.clone() {
            Some(view) => view.list(folder),
            None => self.bucket.objects(&folder_prefix(folder)),
        };
        // Some tools make an empty object for each folder.
        let objects = listed.try_filter(|object| future::ready(!object.name.is_empty()));
        objects.map_err(failed("list the directory", folder)).boxed_local()
    }

    fn folders(&self, folder: &str) -> Pending<Vec<String>> {
        let listing = if self.view.is_some() { Listing::Versions } else { Listing::Current };
        let (bucket, own) = (self.bucket.clone(), folder.to_owned());
        spawn("list the directory", folder, async move { bucket.folders(listing, &own).await })
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        assert!(self.view.is_none(), "{READ_ONLY}");
        let first = names.first().cloned().unwrap_or_default();
        spawn("delete", &first, self.bucket.clone().delete(names))
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    fn locks(&self) -> Option<&dyn Locks> {
        self.lock.map(|_| self as &dyn Locks)
    }
}

impl Locks for S3 {
    fn time(&self) -> LockTime {
        self.lock.expect(LOCKED)
    }

    fn first_versions(&self, prefix: &str) -> LocalBoxStream<'static, Result<Version, StoreError>> {
        let firsts = self.bucket.first_versions(prefix).map_ok(|stored| Version {
            name: stored.key,
            id: stored.version_id,
            bytes: stored.size,
        });
        firsts.map_err(failed("list the versions of", prefix)).boxed_local()
    }

    fn keep(&self, version: Version, until_ms: u64) -> Pending<()> {
        let (bucket, name) = (self.bucket.clone(), version.name.clone());
        spawn("renew the lock of", &name, async move { bucket.keep(&version, until_ms).await })
    }
}
