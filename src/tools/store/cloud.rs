//! All that differs between the clouds: their schemes, their variables, and the clients that `object_store` has for them.
//!
//! The clients find roles and workload identities themselves. We pass each variable on instead of calling `from_env`,
//! which checks nothing and skips a value that is not UTF-8.

use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, Error, ObjectStore, RetryConfig};
use zoo_runtime::os::process::variables;

use super::form::Form;
use super::transport::{Connector, RETRY_TIME_MAX};

/// How often a request is repeated. The pauses grow from 100 ms. The archiver has longer pauses of its own.
pub(super) const RETRIES_MAX: usize = 5;

/// The clients of one bucket.
pub(super) struct Clients {
    pub(super) plain: Arc<dyn ObjectStore>,
    /// Adds a checksum to each upload. S3 demands one with Object Lock, and some compatible services refuse it.
    pub(super) summing: Option<Arc<dyn ObjectStore>>,
}

/// A kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3, or a compatible service.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl Cloud {
    pub(super) const ALL: [Self; 3] = [Self::S3, Self::Google, Self::Azure];

    pub(super) const fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }

    /// The start of the names of its variables.
    pub(super) const fn prefix(self) -> &'static str {
        match self {
            Self::S3 => "AWS_",
            Self::Google => "GOOGLE_",
            Self::Azure => "AZURE_",
        }
    }

    /// Builds the clients from the environment, and sends no request. An error names the variable that is wrong.
    pub(super) fn clients(self, bucket: &str) -> Result<Clients, String> {
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX, ..RetryConfig::default() };
        match self {
            Self::S3 => s3(bucket, &retry),
            Self::Google => Ok(Clients { plain: google(bucket, &retry)?, summing: None }),
            Self::Azure => Ok(Clients { plain: azure(bucket, &retry)?, summing: None }),
        }
    }

    /// Reads the variables that `object_store` has a key for. `others` are further names, with their keys.
    fn settings<K: std::str::FromStr + Copy>(
        self,
        others: &[(&str, K)],
        form_of: impl Fn(K) -> Form,
    ) -> Result<Vec<Setting<K>>, String> {
        let own = variables::names().into_iter().filter(|name| name.starts_with(self.prefix()));
        let own = own.filter_map(|name| name.to_ascii_lowercase().parse().ok().map(|key| (name, key)));
        let mut settings = Vec::new();
        for (name, key) in others.iter().map(|&(name, key)| (name.to_owned(), key)).chain(own) {
            settings.extend(form_of(key).read(&name)?.map(|value| Setting { name, key, value }));
        }
        Ok(settings)
    }

    /// Hides the values of its secret variables, because a server's error may repeat the request.
    pub(super) fn without_secrets(self, text: String) -> String {
        let is_secret = |name: &String| {
            let is_own = name.starts_with(self.prefix()) || name == "IDENTITY_HEADER";
            is_own && ["KEY", "KEY_BASE64", "SECRET", "TOKEN", "HEADER"].iter().any(|end| name.ends_with(end))
        };
        let values = variables::names().into_iter().filter(is_secret).filter_map(|name| variables::lossy(&name));
        values.fold(text, |text, value| hide(&text, value.trim()))
    }

    const fn connector(self) -> Connector {
        // No object of an archive is longer.
        Connector { response_len_max: 1 << 30, prefix: self.prefix() }
    }
}

/// Hides `secret`. A shared access signature goes into the URL, where it may be in another order and encoding. So this also
/// hides the runs of letters and digits of its signature, which no encoding changes.
fn hide(text: &str, secret: &str) -> String {
    let pairs = form_urlencoded::parse(secret.trim_start_matches('?').as_bytes());
    let signature: String = pairs.filter(|(name, _)| name == "sig").map(|(_, value)| value).collect();
    // Shorter ones would also match ordinary words.
    let runs = signature.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|run| run.len() >= 5);
    let parts = Some(secret).filter(|it| it.len() >= 8).into_iter().chain(runs);
    parts.fold(text.to_owned(), |text, part| text.replace(part, "********"))
}

/// A variable that is set. It has no `Debug`, because the value may be a secret.
struct Setting<K> {
    name: String,
    key: K,
    value: String,
}

/// Our words for an error in building a client. Its own text can quote any value, even a whole private key.
fn reason(error: &str) -> &'static str {
    const REASONS: [(&str, &str); 10] = [
        ("Missing AccessKeyId", "AWS_ACCESS_KEY_ID is not set"),
        ("Missing SecretAccessKey", "AWS_SECRET_ACCESS_KEY is not set"),
        ("as boolean", "a switch is neither true nor false"),
        ("Invalid encryption", "the key for encryption is missing or invalid"),
        ("Invalid Access Key", "the account's key is not Base64"),
        ("SAS", "the shared access signature is not NAME=VALUE&NAME=VALUE"),
        ("CryptoProvider", "the private_key in Google's credentials is no RSA key in PEM; check its line breaks"),
        ("external_account", "Google's credentials of the type external_account are not supported"),
        ("One of service account", "only one of them may be set"),
        ("service account file", "Google's key file cannot be read, lacks a field, or has an invalid one"),
    ];
    let known = REASONS.iter().find(|(part, _)| error.contains(part));
    known.map_or("a setting of the store is invalid, or needs another one", |&(_, reason)| reason)
}

/// The errors of `object_store` name no variable. So this names those without which the error is another one.
fn build<K, S: ObjectStore>(
    settings: &[Setting<K>],
    build: impl Fn(Vec<&Setting<K>>) -> Result<S, Error>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let error = match build(settings.iter().collect()) {
        Ok(store) => return Ok(Arc::new(store)),
        Err(error) => error.to_string(),
    };
    let matters = |name: &&str| {
        build(settings.iter().filter(|it| it.name != *name).collect()).err().is_none_or(|it| it.to_string() != error)
    };
    let names: Vec<_> = settings.iter().map(|it| it.name.as_str()).filter(matters).collect();
    let reason = reason(&error);
    Err(if names.is_empty() { reason.to_owned() } else { format!("{}: {reason}", names.join(", ")) })
}

fn is_set(name: &str) -> bool {
    variables::lossy(name).is_some_and(|value| !value.trim().is_empty())
}

fn s3(bucket: &str, retry: &RetryConfig) -> Result<Clients, String> {
    use AmazonS3ConfigKey as Key;
    // `object_store` takes the first complete kind of credentials. A platform may set the others, so they do not count.
    let has_key = is_set("AWS_ACCESS_KEY_ID") || is_set("AWS_SECRET_ACCESS_KEY");
    let is_web = !has_key && is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && is_set("AWS_ROLE_ARN");
    let is_before_pod = has_key || is_web || is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let is_pod = !is_before_pod
        && is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI")
        && is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
    // Only Amazon's host names contain the region. Ceph's regions have a colon.
    let has_endpoint = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"].into_iter().any(is_set);
    let is_amazon = !has_endpoint || is_set("AWS_S3_EXPRESS") || (is_web && !is_set("AWS_ENDPOINT_URL_STS"));
    let settings = Cloud::S3.settings(&[], |key| match key {
        Key::WebIdentityTokenFile | Key::RoleArn | Key::RoleSessionName | Key::StsEndpoint if !is_web => Form::Unused,
        Key::ContainerCredentialsRelativeUri if has_key || is_web => Form::Unused,
        Key::ContainerCredentialsFullUri | Key::ContainerAuthorizationTokenFile if !is_pod => Form::Unused,
        Key::MetadataEndpoint if is_before_pod || is_pod => Form::Unused,
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint => Form::Url,
        Key::ContainerCredentialsFullUri => Form::Url,
        Key::ContainerCredentialsRelativeUri => Form::UrlPath,
        Key::Region | Key::DefaultRegion if is_amazon => Form::Word,
        Key::WebIdentityTokenFile => Form::TokenFile,
        Key::ContainerAuthorizationTokenFile => Form::HeaderFile,
        Key::SecretAccessKey => Form::Line,
        _ => Form::Header,
    })?;
    check_encryption(&settings)?;
    let finish = |builder: AmazonS3Builder, settings: Vec<&Setting<Key>>| {
        let builder = settings.iter().fold(builder, |all, it| all.with_config(it.key, &it.value));
        let builder = builder.with_bucket_name(bucket).with_retry(retry.clone());
        // Some services lack the request that removes many objects, and it would not keep their order anyway.
        builder.with_disable_bulk_delete(true).with_http_connector(Cloud::S3.connector()).build()
    };
    let plain = build(&settings, |settings| finish(AmazonS3Builder::new(), settings))?;
    let summing = build(&settings, |settings| {
        finish(summing_builder(), settings.into_iter().filter(|it| it.key != Key::Checksum).collect())
    })?;
    Ok(Clients { plain, summing: Some(summing) })
}

/// Sends the checksum as Amazon's SDKs do. Some services look for the header with the algorithm's name.
fn summing_builder() -> AmazonS3Builder {
    let algorithm = (HeaderName::from_static("x-amz-sdk-checksum-algorithm"), HeaderValue::from_static("SHA256"));
    let options = ClientOptions::new().with_default_headers(HeaderMap::from_iter([algorithm]));
    AmazonS3Builder::new().with_client_options(options).with_checksum_algorithm(Checksum::SHA256)
}

/// `object_store` ignores a key without a kind of encryption, and names wrong kinds in its own error.
fn check_encryption(settings: &[Setting<AmazonS3ConfigKey>]) -> Result<(), String> {
    const KINDS: [&str; 4] = ["AES256", "aws:kms", "aws:kms:dsse", "sse-c"];
    let find = |key: &str| settings.iter().find(|it| it.key.as_ref() == key);
    match find("aws_server_side_encryption") {
        Some(kind) if !KINDS.contains(&kind.value.as_str()) => {
            Err(format!("AWS_SERVER_SIDE_ENCRYPTION must be one of {}", KINDS.join(", ")))
        }
        None if find("aws_sse_kms_key_id").is_some() => {
            Err("AWS_SSE_KMS_KEY_ID has no effect without AWS_SERVER_SIDE_ENCRYPTION=aws:kms".to_owned())
        }
        _ => Ok(()),
    }
}

fn google(bucket: &str, retry: &RetryConfig) -> Result<Arc<dyn ObjectStore>, String> {
    use GoogleConfigKey as Key;
    for name in ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"] {
        Form::Host.check_exact(name)?;
    }
    let settings = Cloud::Google.settings(&[], |key| match key {
        Key::BaseUrl => Form::Url,
        Key::ServiceAccount | Key::ApplicationCredentials => Form::JsonFile,
        Key::ServiceAccountKey => Form::Json,
        _ => Form::Header,
    })?;
    build(&settings, |settings| {
        // Only this builder would allow plain HTTP by default.
        let builder = GoogleCloudStorageBuilder::new().with_client_options(ClientOptions::new());
        let builder = settings.iter().fold(builder, |all, it| all.with_config(it.key, &it.value));
        let builder = builder.with_bucket_name(bucket).with_retry(retry.clone());
        // The reasons are the same as for S3.
        builder.with_disable_bulk_delete(true).with_http_connector(Cloud::Google.connector()).build()
    })
}

fn azure(container: &str, retry: &RetryConfig) -> Result<Arc<dyn ObjectStore>, String> {
    use AzureConfigKey as Key;
    Form::Header.check_exact("IDENTITY_HEADER")?;
    Form::Url.check_exact("AZURITE_BLOB_STORAGE_URL")?;
    // Azure's command line uses the first two names, and App Service sets the third.
    let others = [
        ("AZURE_STORAGE_ACCOUNT", Key::AccountName),
        ("AZURE_STORAGE_KEY", Key::AccessKey),
        ("IDENTITY_ENDPOINT", Key::MsiEndpoint),
    ];
    let settings = Cloud::Azure.settings(&others, |key| match key {
        Key::Endpoint | Key::AuthorityHost | Key::MsiEndpoint | Key::FabricTokenServiceUrl => Form::Url,
        Key::AccountName | Key::AuthorityId => Form::Word,
        Key::FederatedTokenFile => Form::TokenFile,
        Key::ClientSecret => Form::Line,
        _ => Form::Header,
    })?;
    if !settings.iter().any(|it| matches!(it.key, Key::AccountName | Key::UseEmulator)) {
        return Err("AZURE_STORAGE_ACCOUNT_NAME is not set".to_owned());
    }
    build(&settings, |settings| {
        let builder = settings.iter().fold(MicrosoftAzureBuilder::new(), |all, it| all.with_config(it.key, &it.value));
        let builder = builder.with_container_name(container).with_retry(retry.clone());
        builder.with_http_connector(Cloud::Azure.connector()).build()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_hidden_in_every_encoding() {
        let secret = "?sv=2022-11-02&sp=rwl&sig=Zm9vYmFy%2BYmF6cXV4%2FcXV1eDEy%3D";
        for page in ["sig=Zm9vYmFy%2bYmF6cXV4%2fcXV1eDEy%3d&amp;sp=rwl", "sig: Zm9vYmFy+YmF6cXV4/cXV1eDEy=, sp=rwl"] {
            let shown = hide(page, secret);
            assert!(
                ["Zm9v", "YmF6", "cXV1"].iter().all(|part| !shown.contains(part)) && shown.contains("sp=rwl"),
                "{shown}"
            );
        }
    }
}
