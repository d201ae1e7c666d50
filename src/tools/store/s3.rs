//! An S3 bucket as a store. `object_store` signs and retries the requests, and finds credentials, region and endpoint
//! in the usual `AWS_*` variables or in the machine's role.

use std::error::Error as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::Runtime;
use zoo_core::storage::archive::{Created, Entry, Store, StoreError};
use zoo_runtime::server::archiver::THREAD_NAME;

use super::transport::Connector;

/// How often a request is repeated. The pauses grow from 100 ms. The archiver has longer pauses of its own.
const RETRIES_MAX: usize = 5;
/// No request is repeated after this time.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct S3Store {
    bucket: String,
    prefix: String,
    /// Built at the first request, on the thread that uses it.
    client: Mutex<Option<Arc<Client>>>,
}

struct Client {
    s3: AmazonS3,
    /// Runs on the calling thread. Only name lookups get other threads.
    runtime: Runtime,
}

impl std::fmt::Debug for Client {
    /// Shows nothing, because the client holds the credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Client")
    }
}

impl S3Store {
    pub(super) fn new(bucket: &str, prefix: &str) -> Self {
        Self { bucket: bucket.to_owned(), prefix: prefix.to_owned(), client: Mutex::default() }
    }

    fn client(&self) -> Result<Arc<Client>, String> {
        let mut client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX, ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name(&self.bucket).with_retry(retry);
        check_encryption(&builder)?;
        // Some services lack the request that removes many objects, and it would not keep their order anyway.
        let s3 = builder.with_disable_bulk_delete(true).with_http_connector(Connector::ARCHIVE).build();
        let s3 = s3.map_err(|error| describe(&error))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name(THREAD_NAME).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        Ok(client.insert(Arc::new(Client { s3, runtime })).clone())
    }

    fn path(&self, name: &str) -> Path {
        Path::parse(format!("{}/{name}", self.prefix))
            .expect("the prefix was checked, and the archive's names are valid")
    }

    fn failed(&self, operation: &'static str, name: &str, message: String) -> StoreError {
        StoreError { operation, name: format!("s3://{}/{}", self.bucket, self.path(name)), message }
    }

    fn request<T>(
        &self,
        operation: &'static str,
        name: &str,
        send: impl AsyncFnOnce(&AmazonS3, &Path) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let result = self.client().and_then(|client| {
            client.runtime.block_on(send(&client.s3, &self.path(name))).map_err(|error| describe(&error))
        });
        result.map_err(|message| self.failed(operation, name, message))
    }
}

/// `object_store` ignores a key without a kind of encryption, and names wrong kinds in its own error.
fn check_encryption(builder: &AmazonS3Builder) -> Result<(), String> {
    const KINDS: [&str; 4] = ["AES256", "aws:kms", "aws:kms:dsse", "sse-c"];
    let value = |key: &str| builder.get_config_value(&key.parse().ok()?);
    match value("aws_server_side_encryption") {
        Some(kind) if !KINDS.contains(&kind.as_str()) => {
            Err(format!("AWS_SERVER_SIDE_ENCRYPTION must be one of {}", KINDS.join(", ")))
        }
        None if value("aws_sse_kms_key_id").is_some() => {
            Err("AWS_SSE_KMS_KEY_ID has no effect without AWS_SERVER_SIDE_ENCRYPTION=aws:kms".to_owned())
        }
        _ => Ok(()),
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
    // After its message, a response may repeat the request, and with it the session token.
    let text = text.split_inclusive("</Message>").next().unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn read(s3: &AmazonS3, path: &Path, len_max: usize) -> Result<Option<Bytes>, Error> {
    let range = (len_max < usize::MAX).then(|| (0..len_max as u64).into());
    match s3.get_opts(path, GetOptions { range, ..GetOptions::default() }).await {
        Ok(found) => found.bytes().await.map(Some),
        Err(Error::NotFound { .. }) => Ok(None),
        // An empty object has no first byte. `object_store` reveals the status only in the text.
        Err(error) if error.to_string().contains("416 Range Not Satisfiable") => Ok(Some(Bytes::new())),
        Err(error) => Err(error),
    }
}

impl Store for S3Store {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        let found = self.request("list", folder, async |s3, path| s3.list_with_delimiter(Some(path)).await)?;
        let entry = |path: &Path, len| Some(Entry { name: path.filename()?.to_owned(), len });
        // A web console creates a folder as an empty object with the folder's own name.
        let objects = found.objects.iter().filter(|object| object.location != self.path(folder));
        let objects = objects.filter_map(|object| entry(&object.location, Some(object.size)));
        Ok(objects.chain(found.common_prefixes.iter().filter_map(|folder| entry(folder, None))).collect())
    }

    fn read(&self, name: &str, len_max: usize) -> Result<Option<Bytes>, StoreError> {
        self.request("read", name, async |s3, path| read(s3, path, len_max).await)
    }

    fn read_all(&self, names: &[String]) -> Vec<Result<Option<Bytes>, StoreError>> {
        let start = |name: &String| {
            let (client, path) =
                (self.client().map_err(|message| self.failed("read", name, message))?, self.path(name));
            let s3 = client.s3.clone();
            Ok(client.runtime.spawn(async move { read(&s3, &path, usize::MAX).await }))
        };
        let started: Vec<_> = names.iter().map(start).collect();
        let finish = |(name, task): (&String, Result<tokio::task::JoinHandle<_>, StoreError>)| {
            let task = task?;
            self.request("read", name, async |_, _| task.await?)
        };
        names.iter().zip(started).map(finish).collect()
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        self.request("write", name, async |s3, path| {
            match s3.put_opts(path, bytes.clone().into(), PutMode::Create.into()).await {
                Ok(_) => Ok(Created::New),
                Err(Error::AlreadyExists { .. }) => Ok(Created::Exists),
                // The operator has set `AWS_CONDITIONAL_PUT=disabled`. The archiver's test then refuses an ensemble.
                Err(Error::NotImplemented { .. }) => s3.put(path, bytes.into()).await.map(|_| Created::New),
                Err(error) => Err(error),
            }
        })
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        names.iter().try_for_each(|name| {
            self.request("remove", name, async |s3, path| match s3.delete(path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                result => result,
            })
        })
    }
}
