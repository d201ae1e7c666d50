//! A bucket of any cloud as a store. `object_store` signs and retries the requests.

use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode};
use tokio::runtime::Runtime;
use zoo_core::storage::archive::{Cause, Created, Entry, ObjectStart, Store, StoreError};
use zoo_runtime::datadir::archived::THREAD_NAME;

use super::cloud::{Clients, Cloud, RETRIES_MAX};

/// The first pause before a write is repeated after a conflict. It doubles.
const CONFLICT_PAUSE: Duration = Duration::from_millis(100);
/// The error codes of S3 and of Azure for an object in an offline tier. Google has no such tier.
const OFFLINE_CODES: [&str; 2] = ["<Code>InvalidObjectState<", "<Code>BlobArchived<"];

#[derive(Debug)]
pub(super) struct BucketStore {
    cloud: Cloud,
    bucket: String,
    prefix: String,
    /// Built at the first request, on the thread that uses it.
    client: Mutex<Option<Arc<Client>>>,
}

struct Client {
    objects: Clients,
    /// Whether the bucket has taken an upload only with a checksum.
    needs_checksum: AtomicBool,
    /// Whether the service has taken a request with a condition.
    takes_conditions: AtomicBool,
    /// Runs on the calling thread. Only name lookups get other threads.
    runtime: Runtime,
}

impl std::fmt::Debug for Client {
    /// Shows nothing, because the client holds the credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Client")
    }
}

impl Client {
    async fn put(&self, path: &Path, bytes: &Bytes) -> Result<(), Error> {
        let Clients { plain, summing } = &self.objects;
        let Some(summing) = summing else { return self.put_with(&**plain, path, bytes).await };
        if !self.needs_checksum.load(Ordering::Relaxed) {
            match self.put_with(&**plain, path, bytes).await {
                // The services have different error codes for a missing checksum.
                Err(error) if error.to_string().contains("400 Bad Request") => {}
                result => return result,
            }
        }
        self.put_with(&**summing, path, bytes).await.inspect(|()| self.needs_checksum.store(true, Ordering::Relaxed))
    }

    /// In a service that has never taken a condition, this may overwrite an object. The archiver's test then refuses an
    /// ensemble. It tests only once, so later refusals of a condition are errors.
    async fn put_with(&self, objects: &dyn ObjectStore, path: &Path, bytes: &Bytes) -> Result<(), Error> {
        match objects.put_opts(path, bytes.clone().into(), PutMode::Create.into()).await {
            result @ (Ok(_) | Err(Error::AlreadyExists { .. })) => {
                self.takes_conditions.store(true, Ordering::Relaxed);
                result.map(drop)
            }
            Err(error) if refuses_conditions(&error) && !self.takes_conditions.load(Ordering::Relaxed) => {
                objects.put(path, bytes.clone().into()).await.map(drop)
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether the service has no conditional writes, or the operator has set `AWS_CONDITIONAL_PUT=disabled`.
fn refuses_conditions(error: &Error) -> bool {
    matches!(error, Error::NotImplemented { .. }) || error.to_string().contains("501 Not Implemented")
}

impl BucketStore {
    pub(super) fn new(cloud: Cloud, bucket: &str, prefix: &str) -> Self {
        Self { cloud, bucket: bucket.to_owned(), prefix: prefix.to_owned(), client: Mutex::default() }
    }

    fn client(&self) -> Result<Arc<Client>, String> {
        let mut client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let objects = self.cloud.clients(&self.bucket)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name(THREAD_NAME).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let built = Client { objects, needs_checksum: false.into(), takes_conditions: false.into(), runtime };
        Ok(client.insert(Arc::new(built)).clone())
    }

    fn path(&self, name: &str) -> Path {
        Path::parse(format!("{}/{name}", self.prefix))
            .expect("the prefix was checked, and the archive's names are valid")
    }

    fn failed(&self, operation: &'static str, name: &str, message: String) -> StoreError {
        let is_offline = OFFLINE_CODES.iter().any(|code| message.contains(code));
        StoreError {
            operation,
            name: format!("{}://{}/{}", self.cloud.scheme(), self.bucket, self.path(name)),
            cause: if is_offline { Cause::Offline } else { Cause::Other(message) },
        }
    }

    fn request<T>(
        &self,
        operation: &'static str,
        name: &str,
        send: impl AsyncFnOnce(&Client, &Path) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let result = self.client().and_then(|client| {
            let result = client.runtime.block_on(send(&client, &self.path(name)));
            result.map_err(|error| self.cloud.without_secrets(describe(&error)))
        });
        result.map_err(|message| self.failed(operation, name, message))
    }
}

/// The error and those of its causes that add something, on one line.
fn describe(error: &Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    // The parsers quote what they did not expect. That may be an issued token, or a proxy's page with the status 200.
    let text = text.split('`').next().unwrap_or_default();
    let text = text.split(" string \"").next().unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn read(objects: &dyn ObjectStore, path: &Path, len_max: usize) -> Result<Option<ObjectStart>, Error> {
    let range = (len_max < usize::MAX).then(|| (0..len_max as u64).into());
    match objects.get_opts(path, GetOptions { range, ..GetOptions::default() }).await {
        Ok(found) => Ok(Some(ObjectStart { object_len: found.meta.size, bytes: found.bytes().await? })),
        Err(Error::NotFound { .. }) => Ok(None),
        // An empty object has no first byte. `object_store` reveals the status only in the text.
        Err(error) if error.to_string().contains("416 Range Not Satisfiable") => Ok(Some(ObjectStart::default())),
        Err(error) => Err(error),
    }
}

impl Store for BucketStore {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        let found = self
            .request("list", folder, async |client, path| client.objects.plain.list_with_delimiter(Some(path)).await)?;
        let entry = |path: &Path, len| Some(Entry { name: path.filename()?.to_owned(), len });
        // A web console creates a folder as an empty object with the folder's own name.
        let objects = found.objects.iter().filter(|object| object.location != self.path(folder));
        let objects = objects.filter_map(|object| entry(&object.location, Some(object.size)));
        Ok(objects.chain(found.common_prefixes.iter().filter_map(|folder| entry(folder, None))).collect())
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        self.request("read", name, async |client, path| read(&*client.objects.plain, path, len_max).await)
    }

    fn read_all(&self, names: &[String]) -> Vec<Result<Option<Bytes>, StoreError>> {
        let start = |name: &String| {
            let (client, path) =
                (self.client().map_err(|message| self.failed("read", name, message))?, self.path(name));
            let objects = client.objects.plain.clone();
            Ok(client.runtime.spawn(async move { read(&*objects, &path, usize::MAX).await }))
        };
        let started: Vec<_> = names.iter().map(start).collect();
        let finish = |(name, task): (&String, Result<tokio::task::JoinHandle<_>, StoreError>)| {
            let task = task?;
            self.request("read", name, async |_, _| task.await?)
                .map(|found: Option<ObjectStart>| found.map(|whole| whole.bytes))
        };
        names.iter().zip(started).map(finish).collect()
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        let mut retries = 0;
        loop {
            let refusal = self.request("write", name, async |client, path| match client.put(path, &bytes).await {
                Err(Error::AlreadyExists { source, .. }) => Ok(Some(Error::Generic { store: "conflict", source })),
                result => result.map(|()| None),
            })?;
            let Some(refusal) = refusal else { return Ok(Created::New) };
            // `object_store` also reports each 409 so, which may only mean that another request was under way.
            match self.read(name, 1) {
                Ok(Some(_)) | Err(StoreError { cause: Cause::Offline, .. }) => return Ok(Created::Exists),
                Ok(None) if retries < RETRIES_MAX => self.request("write", name, async |_, _| {
                    tokio::time::sleep(CONFLICT_PAUSE * (1 << retries)).await;
                    Ok(())
                })?,
                Ok(None) => return Err(self.failed("write", name, self.cloud.without_secrets(describe(&refusal)))),
                Err(error) => return Err(error),
            }
            retries += 1;
        }
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        names.iter().try_for_each(|name| {
            self.request("remove", name, async |client, path| match client.objects.plain.delete(path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                result => result,
            })
        })
    }
}
